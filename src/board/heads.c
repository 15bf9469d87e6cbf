/*
 * Heads: the rules, the flood, the comparison with a neighbour.
 */
#include "base/log.h"
#include "board/inner.h"
#include "trust/name.h"

enum { ANSWERS_MAX = 16 }; /* heads sent, or asked for, for one digest */
#define OUTAGE_NS (60 * SECOND)

struct policy *gw_board_policy_by_name(const struct gw_board *b, const char *name)
{
	size_t i;

	for (i = 0; i < b->policy_count; i++)
		if (strcmp(b->policies[i]->name, name) == 0)
			return b->policies[i];
	return NULL;
}

struct policy *gw_board_policy_of_run(const struct gw_board *b, const uint8_t run[GW_RUN_BYTES])
{
	size_t i;

	for (i = 0; i < b->policy_count; i++)
		if (memcmp(b->policies[i]->counters.run, run, GW_RUN_BYTES) == 0)
			return b->policies[i];
	return NULL;
}

struct policy *gw_board_policy_of_head(const struct gw_board *b, const struct gw_digest *id)
{
	size_t i;

	for (i = 0; i < b->policy_count; i++)
		if (b->policies[i]->head && gw_digest_equal(&b->policies[i]->head->id, id))
			return b->policies[i];
	return NULL;
}

/* Since when it needs no counters to refuse its heads; UINT64_MAX where it is in use here. One whose head no longer verifies comes
 * behind all that can be dated. */
static uint64_t ended_ns(const struct gw_board *b, const struct policy *p)
{
	if (gw_name_listed(b->follows, p->name) || gw_board_position(b, p->counters.run) != GW_VERSION_NONE)
		return UINT64_MAX;
	if (!p->head)
		return gw_board_is_starting(b) ? UINT64_MAX : b->wall - 1;
	return p->head->expires_ns + gw_min_u64(b->cfg.freshness_floor_ns, UINT64_MAX - p->head->expires_ns);
}

/* Empties the one that ended first; NULL where none has. */
static struct policy *policy_end(struct gw_board *b)
{
	struct policy *p = b->policies[0];

	for (size_t i = 1; i < b->policy_count; i++)
		if (ended_ns(b, b->policies[i]) < ended_ns(b, p))
			p = b->policies[i];
	if (ended_ns(b, p) >= b->wall)
		return NULL;
	free(p->head);
	free(p->raw);
	return memset(p, 0, sizeof *p);
}

static struct policy *policy_add(struct gw_board *b)
{
	struct policy *p = calloc(1, sizeof *p);

	if (p)
		b->policies[b->policy_count++] = p;
	else
		b->err = GW_ENOMEM;
	return p;
}

static struct policy *policy_make(struct gw_board *b, const char *name)
{
	struct policy *p = gw_board_policy_by_name(b, name);

	if (p)
		return p;
	p = b->policy_count < GW_BOARD_POLICIES_MAX ? policy_add(b) : policy_end(b);
	if (!p)
		return NULL;
	memcpy(p->name, name, strlen(name) + 1);
	p->fetched = GW_VERSION_NONE;
	return p;
}

/* --- sending --- */

/* The first of the links to its region. */
static int leads_there(const struct gw_board *b, const struct link *l)
{
	const struct gw_map_entry *e;
	size_t at = 0;

	while ((e = gw_map_next(&b->links, &at)) && e->value != l)
		if (((const struct link *)e->value)->region == l->region)
			return 0;
	return 1;
}

/* From 0 to 1; the lower, the more goes over that link. What is published here goes to one host of each region, since nobody
 * there can have it yet. */
static double lot_of(struct gw_board *b, const struct policy *p, const struct link *l)
{
	return gw_board_is_near(b, l->host) || (p->from == GW_HOST_SELF && leads_there(b, l)) ? 0 : gw_rng_unit(&b->rng);
}

static int wins(double lot, uint64_t others)
{
	return lot * (double)(others + 1) < HEADS_ACROSS;
}

/* Of large ones as many leave a large region as one of its hosts has links across. */
static int rides_along(const struct gw_board *b, const struct entry *e, double lot)
{
	return e->n <= SMALL_MANIFEST || b->near_count < HEADS_ACROSS || lot * (double)(b->near_count + 1) < 1;
}

static void send_head(struct gw_board *b, struct policy *p, struct link *l, double lot)
{
	const struct entry *e = gw_board_entry(b, &p->head->manifest);
	struct gw_m_head *m = &gw_actions_send(b->out, l->host, GW_MSG_head)->u.head;

	/* Copies: a later event of the same step may replace them. */
	m->head.p = gw_arena_copy(&b->out->arena, p->raw, p->n);
	m->head.n = m->head.p ? p->n : 0;
	if (e && !gw_board_link_knows(l, &e->m.id) && rides_along(b, e, lot)) {
		m->manifest.p = gw_arena_copy(&b->out->arena, e->raw, e->n);
		m->manifest.n = m->manifest.p ? e->n : 0;
		gw_board_link_learn(l, &e->m.id);
	}
	if (!m->head.p)
		b->err = GW_ENOMEM;
	gw_board_link_learn(l, &p->head->id);
}

void gw_board_send_head(struct gw_board *b, struct policy *p, struct link *l)
{
	send_head(b, p, l, lot_of(b, p, l));
}

static void flood(struct gw_board *b, struct policy *p)
{
	const struct gw_map_entry *e;
	size_t at = 0;

	while ((e = gw_map_next(&b->links, &at))) {
		struct link *l = e->value;
		double lot = lot_of(b, p, l);

		if (!gw_board_link_knows(l, &p->head->id) && wins(lot, gw_min_u64(b->company, l->company)))
			send_head(b, p, l, lot);
	}
}

void gw_board_count_company(struct gw_board *b)
{
	const uint32_t company = b->near_count >= HEADS_ACROSS && gw_board_has_neighbour(b) ? b->near_count : 0;
	const struct gw_map_entry *e;
	size_t at = 0;

	if (company <= 2 * b->company && 2 * company >= b->company)
		return;
	b->company = company;
	while ((e = gw_map_next(&b->links, &at)))
		if (!gw_board_is_near(b, ((const struct link *)e->value)->host))
			gw_board_send_digest(b, e->value);
}

void gw_board_heads_go(struct gw_board *b, const struct gw_digest *manifest)
{
	size_t i;

	for (i = 0; i < b->policy_count; i++) {
		struct policy *p = b->policies[i];

		if (!p->held || !gw_digest_equal(&p->head->manifest, manifest))
			continue;
		p->held = 0;
		flood(b, p);
	}
}

/* --- who follows what --- */

static uint32_t followed_ago(const struct gw_board *b, const struct policy *p)
{
	if (gw_board_follows(b, p->name))
		return 1;
	return p->heard ? (uint32_t)gw_min_u64((b->now - p->followed_ns) / SECOND, UINT32_MAX - 1) + 1 : 0;
}

int gw_board_is_followed(const struct gw_board *b, const struct policy *p)
{
	const uint32_t ago = followed_ago(b, p);

	return ago && ago <= FOLLOWED_S;
}

/* News of it do not wait for the next comparison: nobody keeps it for the region before. */
static void tell_followed(struct gw_board *b)
{
	const struct gw_map_entry *e;
	size_t at = 0;

	while ((e = gw_map_next(&b->links, &at)))
		gw_board_send_digest(b, e->value);
}

/* The latest that anybody has heard: so it goes around by itself, and dies out an hour after the last who follows it. */
static void hear_followed(struct gw_board *b, struct policy *p, uint32_t followed)
{
	uint64_t ago = (followed - 1) * SECOND;
	int known = gw_board_is_followed(b, p);

	if (!followed || (p->heard && ago >= b->now - p->followed_ns))
		return;
	p->heard = 1;
	p->followed_ns = b->now - ago;
	if (!known && gw_board_is_followed(b, p))
		tell_followed(b);
}

/* --- taking --- */

static void refused(struct gw_board *b, const struct gw_event *ev, struct policy *p, int err)
{
	struct link *l = gw_board_link(b, ev->host);

	if (err != GW_EEXPIRED) /* the clock may be what is wrong */
		gw_board_refuse(b, &ev->head->id, err);
	switch (err) {
	case GW_EROLLBACK:
		if (ev->host == GW_HOST_SELF || ev->host == GW_HOST_MIRROR)
			break; /* the one of the slot, when this host's publisher was faster; a mirror is often behind */
		b->counts.heads_rolled_back++;
		if (ev->host != GW_HOST_SELF) /* ours: stored before, and a newer one came while it was verified */
			gw_board_log(b, ev->host, GW_LOGGED(head_replayed));
		if (l && p && p->head)
			gw_board_send_head(b, p, l); /* it may only be behind */
		break;
	case GW_EEQUIVOCATE:
		b->counts.heads_refused++;
		gw_board_log(b, GW_HOST_SELF, GW_LOGGED(head_equivocates));
		if (p && p->head)
			gw_board_refute_head(b, p, ev);
		break;
	case GW_EEXPIRED:
		b->counts.heads_refused++;
		gw_board_log(b, ev->host, GW_LOGGED(head_too_old));
		break;
	default:
		b->counts.heads_refused++;
		gw_board_log(b, ev->host, GW_LOGGED(head_refused));
	}
}

/* Heads have been missed for long: it was this host that nothing reached, and what did not come may well be there. */
static void heed_outage(struct gw_board *b, const struct policy *p, const struct gw_head *next)
{
	const struct gw_map_entry *e;
	size_t at = 0;

	if (!p->head || next->sequence <= p->head->sequence + 1 || b->now < p->came_ns + OUTAGE_NS)
		return;
	while ((e = gw_map_next(&b->entries, &at)))
		((struct entry *)e->value)->nowhere_until_ns = 0;
}

/* Puts it in the place of the one before. */
static int install(struct gw_board *b, struct policy *p, const struct gw_event *ev)
{
	struct gw_head *head = malloc(sizeof *head);
	uint64_t life;
	uint8_t *raw = malloc(ev->raw.n ? ev->raw.n : 1);

	if (!head || !raw) {
		free(head);
		free(raw);
		return GW_ENOMEM;
	}
	heed_outage(b, p, ev->head);
	if (p->head && memcmp(p->head->run, ev->head->run, GW_RUN_BYTES) != 0) {
		p->pending_until_ns = p->needs_anchor_ns = 0;
		p->memory = (struct gw_planner_memory){0};
	}
	*head = *ev->head;
	if (ev->raw.n)
		memcpy(raw, ev->raw.p, ev->raw.n);
	free(p->head);
	free(p->raw);
	p->head = head;
	p->raw = raw;
	p->n = ev->raw.n;
	p->from = ev->host;
	p->came_ns = b->now;
	p->refuted = 0;
	/* A wall clock that is set back must not make it fresh again. */
	life = head->expires_ns - gw_min_u64(gw_max_u64(b->wall, head->created_ns), head->expires_ns);
	p->stale_ns = b->now + life;
	return 0;
}

void gw_board_on_head(struct gw_board *b, const struct gw_event *ev)
{
	enum gw_freshness fresh = GW_HEAD_FRESH;
	struct gw_digest old = {{0}};
	struct policy *p = gw_board_policy_by_name(b, ev->head->policy);
	const struct gw_counters none = {0};
	int err;

	err = gw_head_judge(p ? &p->counters : &none, ev->head, b->wall, b->cfg.freshness_floor_ns, &fresh, NULL);
	if (err) {
		refused(b, ev, p, err);
		return;
	}
	if (fresh == GW_HEAD_KNOWN && p->head)
		return;
	p = policy_make(b, ev->head->policy);
	if (!p) {
		if (!b->err)
			gw_board_log(b, ev->host, GW_LOGGED(too_many_policies));
		return;
	}
	if (p->head)
		old = p->head->id;
	if (install(b, p, ev) != 0) {
		b->err = GW_ENOMEM;
		return;
	}
	if (!gw_board_is_zero(&old))
		gw_board_refuse(b, &old, GW_EROLLBACK); /* its replay need not be verified again */
	if (fresh != GW_HEAD_KNOWN)
		gw_counters_advance(&p->counters, p->head);
	if (fresh != GW_HEAD_KNOWN && ev->host != GW_HOST_SELF)
		gw_board_persist(b);
	/* Its neighbours would ask for the manifest, which is a round trip: the head goes on with it. */
	p->held = !gw_board_entry(b, &p->head->manifest) &&
		  !gw_map_get(&b->refused, &p->head->manifest, sizeof p->head->manifest);
	if (!p->held)
		flood(b, p);
	/* A host's own head leaves first. Its publisher's record keeps that sequence from being signed again, and after a
	 * crash here the board is only in the state of one that has not heard of the head yet. */
	if (fresh != GW_HEAD_KNOWN && ev->host == GW_HOST_SELF)
		gw_board_persist(b);
	if (gw_board_is_zero(&old) && b->follows[0])
		tell_followed(b); /* or asks */
	b->reconsider = 1;
}

/* --- comparing --- */

struct gw_m_board_digest *gw_board_send_digest(struct gw_board *b, struct link *l)
{
	struct gw_m_board_digest *m = &gw_actions_send(b->out, l->host, GW_MSG_board_digest)->u.board_digest;
	struct gw_r_head_line *v = gw_arena_array(&b->out->arena, DIGEST_HEADS_MAX, sizeof *v);
	size_t i;

	if (!v) {
		b->err = GW_ENOMEM;
		return m;
	}
	m->heads.v = v;
	m->company = b->company;
	for (i = 0; i < b->policy_count && m->heads.n < DIGEST_HEADS_MAX; i++) {
		const struct policy *p = b->policies[i];

		if (!p->head)
			continue;
		memcpy(v[m->heads.n].run, p->head->run, GW_RUN_BYTES);
		v[m->heads.n].root_epoch = p->head->root_epoch;
		v[m->heads.n].sequence = p->head->sequence;
		memcpy(v[m->heads.n].id, p->head->id.b, sizeof p->head->id.b);
		v[m->heads.n].followed = followed_ago(b, p);
		m->heads.n++;
	}
	return m;
}

/* Below, equal, above: like memcmp. */
static int compare(const struct gw_head *h, const struct gw_r_head_line *line)
{
	if (h->root_epoch != line->root_epoch)
		return h->root_epoch < line->root_epoch ? -1 : 1;
	if (h->sequence != line->sequence)
		return h->sequence < line->sequence ? -1 : 1;
	return 0;
}

static int mentions(const struct gw_m_board_digest *m, const uint8_t run[GW_RUN_BYTES])
{
	size_t i;

	for (i = 0; i < m->heads.n; i++)
		if (memcmp(m->heads.v[i].run, run, GW_RUN_BYTES) == 0)
			return 1;
	return 0;
}

void gw_board_on_digest(struct gw_board *b, struct link *l, const struct gw_m_board_digest *m, int near)
{
	/* Not from the first: heads that the other side refuses would use up the answers every time. */
	const size_t start = (size_t)gw_rng_below(&b->rng, GW_BOARD_POLICIES_MAX);
	size_t i, answers = 0;
	int asks = 0; /* it does not know of a policy that others in its region follow it */

	l->company = m->company;
	if (near)
		gw_board_hear_news(b, l, m);
	for (i = 0; i < m->heads.n && answers < ANSWERS_MAX; i++) {
		const struct gw_r_head_line *line = &m->heads.v[(start + i) % m->heads.n];
		struct policy *p = gw_board_policy_of_run(b, line->run);
		int cmp = p && p->head ? compare(p->head, line) : -1;
		struct gw_digest id;

		if (p && near)
			hear_followed(b, p, line->followed);
		asks |= p && near && !line->followed && gw_board_is_followed(b, p);
		memcpy(id.b, line->id, sizeof id.b);
		if (cmp > 0) {
			gw_board_send_head(b, p, l);
			answers++;
		} else if (cmp < 0 && !gw_map_get(&b->refused, &id, sizeof id)) {
			memcpy(gw_actions_send(b->out, l->host, GW_MSG_head_ask)->u.head_ask.run, line->run,
			       GW_RUN_BYTES);
			answers++;
		}
	}
	for (i = 0; i < b->policy_count && answers < ANSWERS_MAX; i++) {
		struct policy *p = b->policies[(start + i) % b->policy_count];

		if (!p->head || mentions(m, p->head->run))
			continue;
		gw_board_send_head(b, p, l);
		answers++;
	}
	if (asks)
		gw_board_send_digest(b, l);
}

void gw_board_on_head_ask(struct gw_board *b, struct link *l, const struct gw_m_head_ask *m)
{
	struct policy *p = gw_board_policy_of_run(b, m->run);

	if (p && p->head)
		gw_board_send_head(b, p, l);
}
