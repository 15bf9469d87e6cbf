#include "board/board.h"

#include "base/log.h"
#include "board/inner.h"
#include "trust/name.h"

enum { MAGIC = 0x626f6172, MUTE_AFTER = 3, VERIFY_A_LINK = 32, NOWHERE_RETRIES = 10 };
#define MUTE_NS (60 * SECOND)

static void defaults(struct gw_board_config *c)
{
	if (!c->freshness_floor_ns)
		c->freshness_floor_ns = GW_FRESHNESS_FLOOR_NS;
	if (!c->digest_interval_ns)
		c->digest_interval_ns = 10 * SECOND;
	if (!c->ask_timeout_ns)
		c->ask_timeout_ns = 2 * SECOND;
	if (!c->stage_retry_ns)
		c->stage_retry_ns = 60 * SECOND;
	if (!c->retain)
		c->retain = 320;
}

int gw_board_new(struct gw_board **out, const struct gw_board_config *cfg, struct gw_diag *why)
{
	struct gw_board *b = calloc(1, sizeof *b);
	int err;

	if (!b)
		return GW_ENOMEM;
	b->magic = MAGIC;
	b->cfg = *cfg;
	b->cfg.persisted = (struct gw_bytes){0};
	if (cfg->follows && strlen(cfg->follows) < sizeof b->follows)
		memcpy(b->follows, cfg->follows, strlen(cfg->follows));
	if (cfg->serves && strlen(cfg->serves) < sizeof b->serves)
		memcpy(b->serves, cfg->serves, strlen(cfg->serves));
	b->cfg.follows = b->cfg.serves = NULL;
	b->base.state = cfg->expects_held ? GW_BASE_READING : GW_BASE_NONE;
	b->ask_first = GW_HOST_NONE;
	b->cfg.publishes = cfg->publishes ? cfg->publishes : "";
	b->disk.directory.number = b->disk.base.number = b->disk.reload.number = GW_VERSION_NONE;
	defaults(&b->cfg);
	gw_rng_init(&b->rng, cfg->seed);
	gw_map_init(&b->entries, gw_rng_u64(&b->rng));
	gw_map_init(&b->links, gw_rng_u64(&b->rng));
	gw_map_init(&b->refused, gw_rng_u64(&b->rng));
	err = gw_board_load(b, &cfg->persisted, why);
	if (err) {
		gw_board_free(b);
		return err;
	}
	*out = b;
	return 0;
}

void gw_board_free(struct gw_board *b)
{
	size_t i;

	if (!b)
		return;
	assert(b->magic == MAGIC);
	for (i = 0; i < b->policy_count; i++) {
		free(b->policies[i]->head);
		free(b->policies[i]->raw);
		free(b->policies[i]);
	}
	gw_map_free(&b->entries, gw_board_entry_free);
	gw_map_free(&b->links, free);
	gw_map_free(&b->refused, NULL);
	free(b->near);
	free(b->near_ids);
	free(b);
}

/* --- what the other files use --- */

void gw_board_log(struct gw_board *b, gw_host host, const struct gw_log_event *event)
{
	struct gw_action *a = gw_actions_add(b->out, GW_ACT_LOG);

	a->host = host;
	a->log = event;
}

void gw_board_timer(struct gw_board *b, uint64_t which, uint64_t *slot, uint64_t at_ns)
{
	struct gw_action *a = gw_actions_add(b->out, GW_ACT_TIMER);

	a->at_ns = *slot = at_ns;
	a->key = GW_KEY(GW_KEY_BOARD, which);
}

void gw_board_wake(struct gw_board *b, uint64_t at_ns)
{
	if (at_ns > b->now && (!b->plan_at || b->plan_at > at_ns))
		gw_board_timer(b, TIMER_PLAN, &b->plan_at, at_ns);
}

int gw_board_follows(const struct gw_board *b, const char *policy)
{
	return !b->follows[strspn(b->follows, ", ")] || gw_name_listed(b->follows, policy);
}

static const struct served *served_of(const struct gw_board *b, const uint8_t run[GW_RUN_BYTES])
{
	static const struct served nothing = {.version = GW_VERSION_NONE, .staged = GW_VERSION_NONE};

	for (size_t i = 0; i < b->served_count; i++)
		if (memcmp(b->served[i].run, run, GW_RUN_BYTES) == 0)
			return &b->served[i];
	return &nothing;
}

uint64_t gw_board_served_version(const struct gw_board *b, const uint8_t run[GW_RUN_BYTES])
{
	return served_of(b, run)->version;
}

uint64_t gw_board_position(const struct gw_board *b, const uint8_t run[GW_RUN_BYTES])
{
	const struct served *s = served_of(b, run);

	return s->staged != GW_VERSION_NONE ? s->staged : s->version;
}

uint64_t gw_board_loaded_version(const struct gw_board *b, const uint8_t run[GW_RUN_BYTES])
{
	return served_of(b, run)->is_staged ? gw_board_served_version(b, run) : gw_board_position(b, run);
}

int gw_board_is_zero(const struct gw_digest *id)
{
	static const struct gw_digest zero;

	return memcmp(id, &zero, sizeof zero) == 0;
}

struct link *gw_board_link(const struct gw_board *b, gw_host host)
{
	return gw_map_get(&b->links, &host, sizeof host);
}

int gw_board_link_knows(const struct link *l, const struct gw_digest *id)
{
	size_t i;

	for (i = 0; i < LINK_IDS; i++)
		if (gw_digest_equal(&l->known[i], id))
			return 1;
	return 0;
}

void gw_board_link_learn(struct link *l, const struct gw_digest *id)
{
	if (gw_board_link_knows(l, id))
		return;
	l->known[l->known_at] = *id;
	l->known_at = (uint8_t)((l->known_at + 1) % LINK_IDS);
}

struct link *gw_board_link_any(struct gw_board *b, gw_host but)
{
	size_t n = gw_map_count(&b->links), at = 0, skip;
	const struct gw_map_entry *e;
	struct link *l = NULL;

	if (!n)
		return NULL;
	if (n > 1 && gw_board_link(b, but))
		n--;
	else
		but = GW_HOST_NONE;
	skip = (size_t)gw_rng_below(&b->rng, n);
	while ((e = gw_map_next(&b->links, &at))) {
		l = e->value;
		if (l->host != but && skip-- == 0)
			break;
	}
	return l;
}

int gw_board_is_near(const struct gw_board *b, gw_host host)
{
	return host / 8 < b->near_cap && b->near[host / 8] >> host % 8 & 1;
}

int gw_board_has_neighbour(const struct gw_board *b)
{
	const struct gw_map_entry *e;
	size_t at = 0;

	while ((e = gw_map_next(&b->links, &at)))
		if (gw_board_is_near(b, ((const struct link *)e->value)->host))
			return 1;
	return 0;
}

static void set_near(struct gw_board *b, gw_host host, int near, const uint8_t *identity)
{
	struct link *l = gw_board_link(b, host);

	if (host == GW_HOST_MIRROR || gw_board_is_near(b, host) == near)
		return;
	if (host / 8 >= b->near_cap) {
		uint32_t cap = host / 8 + 128;
		uint64_t *ids = reallocarray(b->near_ids, cap, 8 * sizeof *ids);
		uint8_t *v = ids ? realloc(b->near, cap) : NULL;

		if (ids)
			b->near_ids = ids;
		if (!v) {
			b->err = GW_ENOMEM;
			return;
		}
		memset(v + b->near_cap, 0, cap - b->near_cap);
		b->near = v;
		b->near_cap = cap;
	}
	b->near[host / 8] ^= (uint8_t)(1 << host % 8);
	b->near_count += near ? 1 : UINT32_MAX;
	gw_board_count_company(b);
	if (!near) {
		gw_board_supplier_down(b, b->near_ids[host]);
		return;
	}
	b->near_ids[host] = identity ? gw_le64(identity) : 0;
	gw_board_expect_greeting(b);
	if (l && l->region != 0) /* The link came first, and was not told. */
		gw_board_tell_offers(b, gw_board_send_digest(b, l));
}

static void link_up(struct gw_board *b, gw_host host, uint32_t region)
{
	struct link *l = gw_board_link(b, host);
	struct gw_m_board_digest *digest;

	if (host == GW_HOST_SELF || host == GW_HOST_NONE)
		return;
	if (!l) {
		if (gw_map_count(&b->links) >= GW_BOARD_LINKS_MAX)
			return;
		l = calloc(1, sizeof *l);
		if (!l || gw_map_put(&b->links, &host, sizeof host, l, NULL) != 0) {
			free(l);
			b->err = GW_ENOMEM;
			return;
		}
		l->host = host;
	}
	l->region = region;
	gw_board_count_company(b);
	digest = gw_board_send_digest(b, l);
	if (region == 0)
		gw_board_tell_offers(b, digest);
	gw_board_send_proof(b, l);
	gw_board_send_past_entries(b, l);
	if (!b->digest_at)
		gw_board_timer(b, TIMER_DIGEST, &b->digest_at,
			       b->now + b->cfg.digest_interval_ns / 2 +
				       gw_rng_below(&b->rng, b->cfg.digest_interval_ns));
	b->reconsider = 1; /* somebody to ask */
}

/* --- verification --- */

static struct verifying *verifying_slot(struct gw_board *b, uint64_t key)
{
	size_t i;

	for (i = 0; i < GW_BOARD_VERIFY_MAX; i++)
		if (b->verifying[i].key == key)
			return &b->verifying[i];
	return NULL;
}

int gw_board_is_verifying(const struct gw_board *b, const struct gw_digest *id)
{
	size_t i;

	for (i = 0; i < GW_BOARD_VERIFY_MAX; i++)
		if (b->verifying[i].key && gw_digest_equal(&b->verifying[i].id, id))
			return 1;
	return 0;
}

static void verified(struct gw_board *b, struct verifying *v)
{
	struct link *l = gw_board_link(b, v->host);

	if (l && l->verifying)
		l->verifying--;
	v->key = 0;
}

void gw_board_refuse(struct gw_board *b, const struct gw_digest *id, int err)
{
	struct refusal *r = &b->refusals[b->refusal_at];

	if (gw_map_get(&b->refused, id, sizeof *id))
		return;
	if (r->err)
		gw_map_del(&b->refused, &r->id, sizeof r->id);
	r->id = *id;
	r->err = err;
	if (gw_map_put(&b->refused, id, sizeof *id, r, NULL) != 0) {
		r->err = 0;
		b->err = GW_ENOMEM;
		return;
	}
	b->refusal_at = (b->refusal_at + 1) % GW_BOARD_REFUSED_MAX;
}

/* Known for what it is without another look: current, or refused before. */
static int is_known_head(struct gw_board *b, const struct gw_digest *id)
{
	const struct refusal *r = gw_map_get(&b->refused, id, sizeof *id);

	if (gw_board_policy_of_head(b, id))
		return 1;
	if (!r)
		return 0;
	if (r->err == GW_EROLLBACK)
		b->counts.heads_rolled_back++;
	else
		b->counts.heads_refused++;
	return 1;
}

static int is_known_manifest(struct gw_board *b, const struct gw_digest *id)
{
	return gw_board_entry(b, id) || gw_map_get(&b->refused, id, sizeof *id);
}

void gw_board_verify(struct gw_board *b, struct link *l, const struct gw_bytes *raw, int is_head)
{
	struct verifying *v;
	struct gw_action *a;
	struct gw_digest id;
	uint8_t *copy;

	gw_digest_of(raw->p, raw->n, &id);
	if (l)
		gw_board_link_learn(l, &id);
	if (is_head ? is_known_head(b, &id) : is_known_manifest(b, &id))
		return;
	v = verifying_slot(b, 0);
	if (!v || gw_board_is_verifying(b, &id) || (l && l->verifying >= VERIFY_A_LINK))
		return;
	copy = gw_arena_copy(&b->out->arena, raw->p, raw->n);
	if (!copy) {
		b->err = GW_ENOMEM;
		return;
	}
	v->key = GW_KEY(GW_KEY_BOARD, ++b->verify_key);
	v->id = id;
	v->host = l ? l->host : GW_HOST_SELF;
	v->is_head = (uint8_t)is_head;
	if (l)
		l->verifying++;
	a = gw_actions_add(b->out, is_head ? GW_ACT_VERIFY_HEAD : GW_ACT_VERIFY_MANIFEST);
	a->host = v->host;
	a->key = v->key;
	a->object = id;
	a->data.p = copy;
	a->data.n = raw->n;
}

/* A signature that does not hold is the sender's fault: three of them, and it is not listened to for a minute. What
 * may be our own lack (an older root, no memory) is not held against anyone. */
static void on_refused(struct gw_board *b, const struct gw_event *ev)
{
	struct verifying *v = GW_KEY_MACHINE(ev->key) == GW_KEY_BOARD ? verifying_slot(b, ev->key) : NULL;
	struct link *l;

	if (!v)
		return;
	l = gw_board_link(b, v->host);
	if (v->is_head)
		b->counts.heads_refused++;
	gw_board_log(b, v->host, v->is_head ? GW_LOGGED(head_unverified) : GW_LOGGED(manifest_unverified));
	if (!gw_err_retryable(ev->err)) {
		gw_board_refuse(b, &v->id, ev->err);
		if (l && ++l->refused >= MUTE_AFTER) {
			l->refused = 0;
			l->muted_until_ns = b->now + MUTE_NS;
			gw_board_log(b, l->host, GW_LOGGED(board_peer_muted));
		}
	}
	if (!v->is_head) {
		gw_board_asked_done(b, &v->id);
		gw_board_heads_go(b, &v->id);
	}
	verified(b, v);
	b->reconsider = 1;
}

/* The id of verified bytes, and the end of their verification. */
static void verified_by_key(struct gw_board *b, const struct gw_event *ev)
{
	struct verifying *v = GW_KEY_MACHINE(ev->key) == GW_KEY_BOARD ? verifying_slot(b, ev->key) : NULL;
	struct link *l = v ? gw_board_link(b, v->host) : NULL;

	if (l)
		l->refused = 0;
	if (v)
		verified(b, v);
}

/* --- the step --- */

static void on_block_sent(struct gw_board *b, const struct gw_event *ev)
{
	struct entry *e = gw_board_entry(b, &ev->object);

	if (e)
		e->asked_ns = b->now;
}

static void on_open(struct gw_board *b, const struct gw_event *ev)
{
	struct entry *e = gw_board_entry(b, &ev->object);

	if (!e)
		return;
	e->pieces = ev->piece_count;
	e->here = 0;
	for (uint32_t i = 0; ev->have && i < ev->piece_count; i++)
		e->here += ev->have[i / 8] >> i % 8 & 1;
	b->reconsider |= e->here != 0 || (e->mine && e->m.kind == GW_KIND_ANCHOR);
}

/* The way is chosen anew with the next head, not for a piece. */
static void on_piece(struct gw_board *b, const struct gw_event *ev)
{
	struct entry *e = gw_board_entry(b, &ev->object);

	if (!e)
		return;
	e->here += e->here < e->pieces;
	b->reconsider |= e->nowhere_until_ns > b->now;
	e->nowhere_until_ns = 0;
}

static void on_msg(struct gw_board *b, const struct gw_event *ev)
{
	const struct gw_msg *m = ev->msg;
	struct link *l = gw_board_link(b, ev->host);

	if (!l || l->muted_until_ns > b->now)
		return;
	switch (m->type) {
	case GW_MSG_head:
		gw_board_verify(b, l, &m->u.head.head, 1);
		if (m->u.head.manifest.n)
			gw_board_verify(b, l, &m->u.head.manifest, 0);
		break;
	case GW_MSG_manifest:
		gw_board_verify(b, l, &m->u.manifest.manifest, 0);
		break;
	case GW_MSG_manifest_ask:
		gw_board_on_manifest_ask(b, l, &m->u.manifest_ask);
		break;
	case GW_MSG_board_digest:
		gw_board_on_digest(b, l, &m->u.board_digest, ev->region == 0);
		break;
	case GW_MSG_head_ask:
		gw_board_on_head_ask(b, l, &m->u.head_ask);
		break;
	default:
		break;
	}
}

static void on_timer(struct gw_board *b, const struct gw_event *ev)
{
	struct link *l;

	if (GW_KEY_MACHINE(ev->key) != GW_KEY_BOARD)
		return;
	if ((ev->key & 0xff) == TIMER_DIGEST && b->digest_at && b->now >= b->digest_at) {
		b->digest_at = 0;
		l = gw_board_link_any(b, GW_HOST_NONE);
		if (!l)
			return; /* the next link starts it again */
		gw_board_send_digest(b, l);
		gw_board_timer(b, TIMER_DIGEST, &b->digest_at,
			       b->now + b->cfg.digest_interval_ns / 2 +
				       gw_rng_below(&b->rng, b->cfg.digest_interval_ns));
	} else if ((ev->key & 0xff) == TIMER_ASK && b->ask_at && b->now >= b->ask_at) {
		b->ask_at = 0;
		gw_board_ask_again(b);
		b->reconsider = 1;
	} else if ((ev->key & 0xff) == TIMER_PLAN && b->plan_at && b->now >= b->plan_at) {
		b->plan_at = 0;
		b->reconsider = 1;
	}
}

/* A run that has ended is taken to be of any policy. */
static int is_of_same_policy(const struct gw_board *b, const uint8_t *run, const uint8_t *other)
{
	const struct policy *p = gw_board_policy_of_run(b, run), *q = gw_board_policy_of_run(b, other);

	return !p || !q || p == q;
}

/* SERVED, HELD and STAGED. */
static void on_served(struct gw_board *b, const struct gw_event *ev)
{
	size_t i;

	if (!ev->run)
		return;
	b->cfg.expects_held = 0;
	for (i = 0; i < b->served_count; i++) /* Engines stage in one run at a time. */
		if (b->served[i].is_staged && is_of_same_policy(b, b->served[i].run, ev->run)) {
			b->served[i].staged = GW_VERSION_NONE;
			b->served[i].is_staged = 0;
		}
	for (i = 0; i < b->served_count; i++)
		if (memcmp(b->served[i].run, ev->run, GW_RUN_BYTES) == 0)
			break;
	if (i == GW_BOARD_POLICIES_MAX) { /* the one told of longest ago gives way */
		memmove(&b->served[0], &b->served[1], (--i) * sizeof b->served[0]);
		b->served_count = i;
	}
	if (i == b->served_count) {
		memcpy(b->served[i].run, ev->run, GW_RUN_BYTES);
		b->served[i].version = GW_VERSION_NONE;
		b->served_count++;
	}
	if (ev->kind != GW_EV_STAGED)
		b->served[i].version = ev->kind == GW_EV_SERVED ? ev->version : GW_VERSION_NONE;
	b->served[i].staged = ev->kind == GW_EV_SERVED ? GW_VERSION_NONE : ev->version;
	b->served[i].is_staged = ev->kind == GW_EV_STAGED;
	/* An earlier run may be any policy's, because the bridges that tell arrive after the head that has ended it. */
	for (i = 0; i < b->policy_count; i++)
		if (memcmp(b->policies[i]->counters.run, ev->run, GW_RUN_BYTES) == 0 ||
		    !gw_board_policy_of_run(b, ev->run))
			memset(&b->policies[i]->path_told, 0, sizeof b->policies[i]->path_told);
	b->reconsider = 1;
}

static void on_stage_failed(struct gw_board *b, const struct gw_event *ev)
{
	struct entry *e = gw_board_entry(b, &ev->object);
	size_t i;

	if (!e)
		return;
	e->failed_until_ns = b->now + b->cfg.stage_retry_ns;
	gw_board_log(b, GW_HOST_SELF, GW_LOGGED(path_changed));
	for (i = 0; i < b->policy_count; i++)
		if (gw_digest_equal(&b->policies[i]->path_told, &ev->object))
			memset(&b->policies[i]->path_told, 0, sizeof b->policies[i]->path_told);
	b->reconsider = 1;
}

static void on_keep(struct gw_board *b, const struct gw_event *ev)
{
	struct policy *p = gw_board_policy_of_run(b, ev->run);

	if (!p || (p->knows_keeping && p->duties == ev->key))
		return;
	p->knows_keeping = 1;
	p->duties = (uint8_t)ev->key;
	b->reconsider = 1;
}

/* A publisher whose encoder writes other bytes than this host's will do so next time too. */
static void on_rebuilt(struct gw_board *b, const struct gw_event *ev)
{
	struct entry *e = gw_board_entry(b, &ev->object);
	struct policy *p = e ? gw_board_policy_of_run(b, e->m.run) : NULL;

	b->is_rebuilding = 0;
	if (e && ev->err)
		e->rebuilt = REBUILD_FAILED;
	if (p && ev->err == GW_EDIGEST)
		p->differs_until_ns = b->now + DIFFERS_NS;
	b->reconsider = 1;
}

/* Longer than after a failure of this host's own: it comes when it comes, and another way takes its time too. */
static void on_nowhere(struct gw_board *b, const struct gw_event *ev)
{
	struct entry *e = gw_board_entry(b, &ev->object);

	if (!e || e->whole)
		return;
	e->nowhere_until_ns = b->now + NOWHERE_RETRIES * b->cfg.stage_retry_ns;
	b->reconsider = 1;
}

/* A flood that was missed would be healed by the next digest; somebody waits for it. */
static void on_sought(struct gw_board *b)
{
	struct link *l = gw_board_link_any(b, GW_HOST_NONE);

	if (!l || b->now < b->sought_ns + SECOND)
		return;
	b->sought_ns = b->now;
	gw_board_send_digest(b, l);
}

static void dispatch(struct gw_board *b, const struct gw_event *ev)
{
	struct entry *e;

	switch (ev->kind) {
	case GW_EV_START:
		gw_board_load_heads(b);
		break;
	case GW_EV_TIMER:
		on_timer(b, ev);
		break;
	case GW_EV_MSG:
		on_msg(b, ev);
		break;
	case GW_EV_MEMBER_UP:
	case GW_EV_MEMBER_DOWN:
		set_near(b, ev->host, ev->kind == GW_EV_MEMBER_UP && ev->region == 0, ev->identity);
		break;
	case GW_EV_LINK_UP:
		link_up(b, ev->host, ev->region);
		break;
	case GW_EV_LINK_DOWN:
	case GW_EV_MEMBER_FORGOTTEN:
		free(gw_map_del(&b->links, &ev->host, sizeof ev->host));
		gw_board_count_company(b);
		break;
	case GW_EV_HEAD:
		verified_by_key(b, ev);
		gw_board_on_head(b, ev);
		break;
	case GW_EV_MANIFEST:
		verified_by_key(b, ev);
		gw_board_on_manifest(b, ev);
		break;
	case GW_EV_REFUSED:
		on_refused(b, ev);
		break;
	case GW_EV_OBJECT_OPEN:
		on_open(b, ev);
		break;
	case GW_EV_BLOCK_SENT:
		on_block_sent(b, ev);
		break;
	case GW_EV_PIECE_OK:
		on_piece(b, ev);
		break;
	case GW_EV_OBJECT_WHOLE:
		e = gw_board_entry(b, &ev->object);
		/* News of an evicted object is stale until the store has opened it again. */
		if (e && !e->whole && (!e->evicted_pieces || e->pieces)) {
			e->whole = 1;
			if (e->m.kind == GW_KIND_ANCHOR)
				gw_board_anchor_is_whole(b, e);
			b->reconsider = 1;
		}
		break;
	case GW_EV_SERVED:
	case GW_EV_HELD:
	case GW_EV_STAGED:
		on_served(b, ev);
		break;
	case GW_EV_STAGE_FAILED:
		on_stage_failed(b, ev);
		break;
	case GW_EV_BASE:
		gw_board_on_base(b, ev);
		break;
	case GW_EV_DISK:
		b->disk = *ev->disk;
		break;
	case GW_EV_STOP_AT:
		b->stop = gw_run_version_of(ev->run, ev->version);
		b->reconsider = 1;
		break;
	case GW_EV_SOUGHT:
		on_sought(b);
		break;
	case GW_EV_KEEP:
		on_keep(b, ev);
		break;
	case GW_EV_REBUILT:
		on_rebuilt(b, ev);
		break;
	case GW_EV_COLLECT:
		e = gw_board_entry(b, &ev->object);
		if (e && !gw_board_is_preserved(b, &e->m.id))
			gw_board_collect(b, e);
		break;
	case GW_EV_NOWHERE:
		on_nowhere(b, ev);
		break;
	default:
		break;
	}
}

int gw_board_step(struct gw_board *b, const struct gw_event *ev, struct gw_actions *out)
{
	assert(b->magic == MAGIC);
	b->now = ev->now_ns;
	b->wall = ev->wall_ns;
	b->out = out;
	b->err = 0;
	b->trim = ev->kind == GW_EV_TRIM ? ev : NULL;
	dispatch(b, ev);
	if (b->reconsider)
		gw_board_reach(b);
	b->reconsider |= b->trim || ev->kind == GW_EV_DISK;
	while (b->reconsider) {
		b->reconsider = 0;
		gw_board_plan(b);
		b->trim = NULL;
	}
	b->out = NULL;
	return b->err ? b->err : out->err;
}
