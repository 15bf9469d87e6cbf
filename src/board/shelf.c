/*
 * Manifests: what the heads reach is kept and asked for; what they do not reach any more goes.
 */
#include "base/log.h"
#include "board/inner.h"

enum { ANSWER_BYTES_MAX = 128 * 1024 };
#define NEIGHBOURS_FIRST_NS (30 * MS)

struct entry *gw_board_entry(const struct gw_board *b, const struct gw_digest *id)
{
	return gw_map_get(&b->entries, id, sizeof *id);
}

struct entry *gw_board_newest_anchor(const struct gw_board *b, const struct gw_head *h)
{
	const struct gw_head_entry *best = NULL;

	for (uint32_t i = 0; i < h->anchor_count; i++)
		if (!best || h->anchors[i].to > best->to)
			best = &h->anchors[i];
	return best ? gw_board_entry(b, &best->manifest) : NULL;
}

void gw_board_entry_free(void *v)
{
	struct entry *e = v;

	free(e->raw);
	free(e);
}

static void tell(struct gw_board *b, const struct entry *e, enum gw_event_kind kind)
{
	struct gw_action *a = gw_actions_add(b->out, GW_ACT_TELL);

	a->event.kind = kind;
	a->event.now_ns = b->now;
	a->event.wall_ns = b->wall;
	a->event.object = e->m.id;
}

/* Takes it off the shelf; `drop`: its object leaves the disk too. */
static void entry_remove(struct gw_board *b, struct entry *e, int drop)
{
	if (e->told)
		tell(b, e, GW_EV_FORGET);
	if (drop && (e->mine || e->told))
		gw_actions_add(b->out, GW_ACT_OBJECT_DROP)->object = e->m.id;
	gw_map_del(&b->entries, &e->m.id, sizeof e->m.id);
	gw_board_entry_free(e);
}

/* It leads to the version that this host serves or starts from. */
static int is_own(const struct gw_board *b, const struct entry *e)
{
	return e->m.kind != GW_KIND_ADAPTER &&
	       (gw_board_served_version(b, e->m.run) == e->m.to || gw_board_position(b, e->m.run) == e->m.to);
}

/* Of one that no head reaches: all is known that its run's head does, so no missing manifest will lead to it. */
static int is_left_behind(struct gw_board *b, const struct entry *e)
{
	const struct policy *p = gw_board_policy_of_run(b, e->m.run);

	return p && p->head && p->chain_known && e->m.kind != GW_KIND_ADAPTER && e->m.to < p->head->newest &&
	       !e->refuted && !is_own(b, e);
}

/* A publisher's past versions stay until the planner evicts them, and a kept one until it is released. */
static int stays_in_archive(const struct gw_board *b, const struct entry *e)
{
	return (e->mine || e->whole) && (gw_board_publishes(b, e->m.policy) || gw_board_is_preserved(b, &e->m.id));
}

static int is_loose(const struct gw_board *b, const struct entry *e)
{
	return !e->was_reachable && !stays_in_archive(b, e);
}

/* Room for one more: the oldest that no head reaches goes; from the disk only where none will. */
static int make_room(struct gw_board *b)
{
	const struct gw_map_entry *me;
	size_t loose = 0;

	for (size_t at = 0; (me = gw_map_next(&b->entries, &at));)
		loose += is_loose(b, me->value) != 0;
	if (gw_map_count(&b->entries) < GW_BOARD_MANIFESTS_MAX && loose < GW_BOARD_LOOSE_MAX)
		return 1;
	for (size_t at = 0; (me = gw_map_next(&b->entries, &at));) {
		struct entry *e = me->value;

		if (e->reachable || gw_board_is_preserved(b, &e->m.id) || (loose >= GW_BOARD_LOOSE_MAX && !is_loose(b, e)))
			continue;
		entry_remove(b, e, !e->was_reachable && is_left_behind(b, e));
		return 1;
	}
	return 0;
}

static struct entry *entry_add(struct gw_board *b, const struct gw_event *ev)
{
	struct entry *e = calloc(1, sizeof *e);
	uint8_t *raw = malloc(ev->raw.n ? ev->raw.n : 1);
	const uint8_t *digests = ev->manifest->digests;

	if (!e || !raw || gw_map_put(&b->entries, &ev->manifest->id, sizeof ev->manifest->id, e, NULL) != 0) {
		free(e);
		free(raw);
		b->err = GW_ENOMEM;
		return NULL;
	}
	if (ev->raw.n)
		memcpy(raw, ev->raw.p, ev->raw.n);
	e->m = *ev->manifest;
	e->raw = raw;
	e->n = ev->raw.n;
	e->m.digests = NULL;
	if (digests && digests >= ev->raw.p && digests < ev->raw.p + ev->raw.n)
		e->m.digests = raw + (digests - ev->raw.p);
	return e;
}

static int answer(struct gw_board *b, struct link *l, const struct entry *e, size_t *bytes)
{
	struct gw_m_manifest *m;

	*bytes += e->n;
	if (*bytes > ANSWER_BYTES_MAX)
		return 0;
	m = &gw_actions_send(b->out, l->host, GW_MSG_manifest)->u.manifest;
	m->manifest.p = gw_arena_copy(&b->out->arena, e->raw, e->n);
	m->manifest.n = m->manifest.p ? e->n : 0;
	return 1;
}

void gw_board_send_manifest(struct gw_board *b, struct link *l, const struct entry *e)
{
	size_t bytes = 0;

	(void)answer(b, l, e, &bytes);
	gw_board_link_learn(l, &e->m.id);
}

/* A head runs ahead of its manifest, so who is told of it may ask too early: it gets the manifest when it comes. */
static void owe(struct link *l, const struct gw_digest *id)
{
	size_t i;

	for (i = 0; i < LINK_OWED; i++)
		if (gw_digest_equal(&l->owed[i], id))
			return;
	l->owed[l->owed_at] = *id;
	l->owed_at = (uint8_t)((l->owed_at + 1) % LINK_OWED);
}

static void pay(struct gw_board *b, const struct entry *e)
{
	const struct gw_map_entry *me;
	size_t i, at = 0, bytes;

	while ((me = gw_map_next(&b->links, &at))) {
		struct link *l = me->value;

		for (i = 0; i < LINK_OWED; i++) {
			if (!gw_digest_equal(&l->owed[i], &e->m.id))
				continue;
			memset(&l->owed[i], 0, sizeof l->owed[i]);
			bytes = 0;
			answer(b, l, e, &bytes);
		}
	}
}

void gw_board_on_manifest(struct gw_board *b, const struct gw_event *ev)
{
	struct entry *e = gw_board_entry(b, &ev->manifest->id);
	int asked = ev->host == GW_HOST_SELF;
	size_t i;

	for (i = 0; i < b->ask_count; i++)
		asked |= gw_digest_equal(&b->asks[i].id, &ev->manifest->id);
	gw_board_asked_done(b, &ev->manifest->id);
	if (!e) {
		if (!make_room(b)) {
			gw_board_log(b, ev->host, GW_LOGGED(too_many_manifests));
			return;
		}
		e = entry_add(b, ev);
		if (!e)
			return;
		b->counts.manifests_accepted++;
		b->counts.manifests_unasked += !asked;
		pay(b, e);
		gw_board_compare(b, e);
	}
	if (ev->host == GW_HOST_SELF)
		e->mine = 1;
	gw_board_heads_go(b, &ev->manifest->id);
	b->reconsider = 1;
}

/* No manifest names the bridges into a run that has ended, so they go along with its first anchor. */
static int answer_with_bridges(struct gw_board *b, struct link *l, const struct entry *e, size_t *bytes)
{
	const struct gw_map_entry *me;
	size_t at = 0;

	if (!answer(b, l, e, bytes))
		return 0;
	while (e->past && e->m.kind == GW_KIND_ANCHOR && (me = gw_map_next(&b->entries, &at))) {
		const struct entry *bridge = me->value;

		if (bridge->m.kind == GW_KIND_BRIDGE && bridge->m.to == e->m.to &&
		    !memcmp(bridge->m.run, e->m.run, GW_RUN_BYTES) && !answer(b, l, bridge, bytes))
			return 0;
	}
	return 1;
}

void gw_board_on_manifest_ask(struct gw_board *b, struct link *l, const struct gw_m_manifest_ask *m)
{
	size_t i, bytes = 0, back = gw_min_u64(m->back, BACK_MAX);
	const struct entry *e = NULL, *first = NULL;
	struct gw_digest id;

	for (i = 0; i < m->ids.n; i++) {
		memcpy(id.b, m->ids.v[i].object, sizeof id.b);
		e = gw_board_entry(b, &id);
		if (i == 0)
			first = e;
		if (!e)
			owe(l, &id);
		else if (!answer_with_bridges(b, l, e, &bytes))
			return;
	}
	for (e = first; e && back--;) {
		e = gw_board_entry(b, &e->m.previous);
		if (e && !answer_with_bridges(b, l, e, &bytes))
			return;
	}
}

/* --- asking --- */

void gw_board_asked_done(struct gw_board *b, const struct gw_digest *id)
{
	size_t i;

	for (i = 0; i < b->ask_count; i++) {
		if (memcmp(&b->asks[i].id, id, sizeof *id) != 0)
			continue;
		memmove(&b->asks[i], &b->asks[i + 1], (--b->ask_count - i) * sizeof b->asks[0]);
		return;
	}
}

static int ends_in_a_known_version(const struct gw_board *b, const struct gw_head *h, const struct gw_head_entry *v,
				   uint32_t n, const struct gw_digest *id)
{
	for (uint32_t i = 0; i < n; i++)
		if (gw_digest_equal(&v[i].manifest, id))
			return gw_board_version(b, h->run, v[i].to) != NULL;
	return 0;
}

/* That of a newest version, where the one before is known; or an anchor or a skip to a version that is known. */
static int is_next(const struct gw_board *b, const struct gw_digest *id)
{
	for (size_t i = 0; i < b->policy_count; i++) {
		const struct gw_head *h = b->policies[i]->head;

		if (h && gw_digest_equal(&h->manifest, id))
			return gw_board_version(b, h->run, h->newest - 1) != NULL;
		if (h && (ends_in_a_known_version(b, h, h->anchors, h->anchor_count, id) ||
			  ends_in_a_known_version(b, h, h->skips, h->skip_count, id)))
			return 1;
	}
	return 0;
}

static void ask_send(struct gw_board *b, gw_host host, const struct gw_digest *ids, size_t n)
{
	struct gw_m_manifest_ask *m = &gw_actions_send(b->out, host, GW_MSG_manifest_ask)->u.manifest_ask;
	size_t i;

	m->ids.v = gw_arena_array(&b->out->arena, n, sizeof *m->ids.v);
	if (!m->ids.v) {
		b->err = GW_ENOMEM;
		return;
	}
	for (i = 0; i < n; i++)
		memcpy(m->ids.v[i].object, ids[i].b, sizeof ids[i].b);
	m->ids.n = n;
	m->back = is_next(b, &ids[0]) ? 0 : BACK_MAX;
}

/* All that nobody was asked for yet goes to one host: who sent the head, or after that anybody. */
static void ask_flush(struct gw_board *b, gw_host preferred, gw_host but)
{
	struct link *l = gw_board_link(b, preferred);
	struct gw_digest ids[ASK_IDS_MAX];
	size_t i, n = 0;

	if (!l)
		l = gw_board_link_any(b, but);
	if (!l)
		return;
	for (i = 0; i < b->ask_count && n < ASK_IDS_MAX; i++) {
		if (b->asks[i].host != GW_HOST_NONE)
			continue;
		b->asks[i].host = l->host;
		b->asks[i].at_ns = b->now;
		ids[n++] = b->asks[i].id;
	}
	if (!n)
		return;
	ask_send(b, l->host, ids, n);
	if (!b->ask_at)
		gw_board_timer(b, TIMER_ASK, &b->ask_at, b->now + b->cfg.ask_timeout_ns);
}

/* A neighbour brings it in a moment: if all that hear from another region asked there, it would cross as many times. */
static int comes_by_itself(struct gw_board *b, gw_host from)
{
	return gw_board_link(b, from) && !gw_board_is_near(b, from) && gw_board_has_neighbour(b);
}

void gw_board_ask_again(struct gw_board *b)
{
	gw_host last = GW_HOST_NONE;
	size_t i;

	for (i = 0; i < b->ask_count; i++) {
		if (b->asks[i].host == GW_HOST_NONE || b->now < b->asks[i].at_ns + b->cfg.ask_timeout_ns)
			continue;
		last = b->asks[i].host;
		b->asks[i].host = GW_HOST_NONE;
	}
	ask_flush(b, b->ask_first, last);
	b->ask_first = GW_HOST_NONE;
	if (b->ask_count && !b->ask_at)
		gw_board_timer(b, TIMER_ASK, &b->ask_at, b->now + b->cfg.ask_timeout_ns);
}

void gw_board_ask(struct gw_board *b, const struct gw_digest *id)
{
	size_t i;

	for (i = 0; i < b->ask_count; i++) {
		if (!gw_digest_equal(&b->asks[i].id, id))
			continue;
		b->asks[i].needed = 1;
		return;
	}
	if (b->ask_count == GW_BOARD_ASKS_MAX)
		return; /* when these are here */
	b->asks[b->ask_count++] = (struct asking){.id = *id, .host = GW_HOST_NONE, .needed = 1};
}

/* What no head leads to any more others have forgotten, too. */
static void give_up_asks(struct gw_board *b)
{
	size_t n = 0;

	for (size_t i = 0; i < b->ask_count; i++)
		if (b->asks[i].needed)
			b->asks[n++] = b->asks[i];
	b->ask_count = n;
}

/* --- reach --- */

/* The old run's head is still renewed while the next run's anchor and bridges are being made, but it gets no new version. */
static int is_of_an_earlier_run(const struct gw_board *b, const struct policy *p, const struct entry *e)
{
	const struct entry *newest = gw_board_entry(b, &p->head->manifest);

	return e->m.created_ns < p->head->created_ns &&
	       (e->was_reachable || (newest && e->m.created_ns < newest->m.created_ns));
}

/* No head reaches it, and none will: it was reached before, is older than what is kept, or of a run that ended. What
 * this host serves stays, and so does what proves that the publisher said two things. */
static int is_over(const struct gw_board *b, const struct entry *e)
{
	size_t i;

	if (e->reachable || is_own(b, e) || gw_board_is_open_here(b, e) || gw_board_leads_to_first_anchor(b, &e->m))
		return 0;
	for (i = 0; i < b->policy_count; i++) {
		const struct policy *p = b->policies[i];

		if (!p->head || strcmp(p->name, e->m.policy) != 0)
			continue;
		if (e->m.kind == GW_KIND_ADAPTER) /* the head that lists it may be yet to come */
			return e->was_reachable || e->m.created_ns + GW_HEAD_LIFE_MAX_NS < p->head->created_ns;
		if (memcmp(p->head->run, e->m.run, GW_RUN_BYTES) != 0)
			return is_of_an_earlier_run(b, p, e) && b->now >= p->pending_until_ns &&
			       gw_board_served_version(b, e->m.run) == GW_VERSION_NONE;
		if (e->refuted)
			return 0;
		if (gw_digest_equal(&p->path_told, &e->m.id) &&
		    gw_board_served_version(b, e->m.run) != p->head->newest)
			return 0; /* the engine may be at it */
		return e->was_reachable || (p->chain_known && e->m.to < p->lowest);
	}
	return e->was_reachable; /* its policy has given up its place */
}

void gw_board_collect(struct gw_board *b, struct entry *e)
{
	if (!e->mine && !e->told && !e->whole)
		return;
	if (e->told)
		tell(b, e, GW_EV_FORGET);
	gw_actions_add(b->out, GW_ACT_OBJECT_DROP)->object = e->m.id;
	e->mine = e->told = e->whole = 0;
	e->rebuilt = REBUILD_NOT_TRIED;
	e->evicted_pieces = e->m.object_pieces;
	e->pieces = e->here = 0;
	e->key = 0;
}

void gw_board_reach(struct gw_board *b)
{
	const struct gw_map_entry *me;
	gw_host from = GW_HOST_NONE;
	size_t i, at = 0;

	while ((me = gw_map_next(&b->entries, &at))) {
		struct entry *e = me->value;

		e->reachable = e->past = 0;
	}
	for (i = 0; i < b->ask_count; i++)
		b->asks[i].needed = 0;
	for (i = 0; i < b->policy_count; i++) {
		const size_t asked = b->ask_count;

		if (!b->policies[i]->head)
			continue;
		gw_board_reach_policy(b, b->policies[i]);
		if (from == GW_HOST_NONE || b->ask_count > asked)
			from = b->policies[i]->from;
	}
	give_up_asks(b);
	at = 0;
	while ((me = gw_map_next(&b->entries, &at))) {
		struct entry *e = me->value;

		e->is_archived = (uint8_t)is_over(b, e);
		if (e->is_archived && !stays_in_archive(b, e))
			entry_remove(b, e, 1);
	}
	if (!b->ask_count || !comes_by_itself(b, from)) {
		ask_flush(b, from, GW_HOST_NONE);
		return;
	}
	b->ask_first = from;
	if (!b->ask_at || b->ask_at > b->now + NEIGHBOURS_FIRST_NS)
		gw_board_timer(b, TIMER_ASK, &b->ask_at, b->now + NEIGHBOURS_FIRST_NS);
}
