/*
 * A publisher that says two things: manifests and heads that contradict each other, each signed. They are the proof
 * themselves, so they are kept and spread as they are: whoever has both comes to the same end, and nobody is held to
 * blame who passed one on. Rules: proto/MANIFEST.md, "Contradictions".
 */
#include "base/log.h"
#include "board/inner.h"

enum { PROOF_MAX = 16 }; /* manifests that a new link is told of */

/* The same bits on the same way: signed anew after a crash, at the most. */
static int is_same_object(const struct gw_manifest *a, const struct gw_manifest *b)
{
	return a->object_bytes == b->object_bytes && a->piece_bytes == b->piece_bytes &&
	       a->digest_count == b->digest_count && gw_digest_equal(&a->tensor_table, &b->tensor_table) &&
	       !memcmp(&a->after, &b->after, sizeof a->after) && !memcmp(&a->before, &b->before, sizeof a->before) &&
	       (!a->digests || !b->digests ||
		!memcmp(a->digests, b->digests, a->digest_count * sizeof(struct gw_digest)));
}

static int ends_in_a_version(const struct gw_manifest *m)
{
	return m->kind <= GW_KIND_ANCHOR || m->kind == GW_KIND_BRIDGE;
}

static int contradict(const struct gw_manifest *a, const struct gw_manifest *b)
{
	if (a->to != b->to || !ends_in_a_version(a) || !ends_in_a_version(b) ||
	    memcmp(a->run, b->run, sizeof a->run) || strcmp(a->policy, b->policy))
		return 0;
	if (memcmp(&a->after, &b->after, sizeof a->after))
		return 1;
	return a->kind == b->kind && a->kind != GW_KIND_BRIDGE && a->from == b->from && !is_same_object(a, b);
}

static void spread(struct gw_board *b, const struct entry *e)
{
	const struct gw_map_entry *me;
	size_t at = 0;

	while ((me = gw_map_next(&b->links, &at)))
		if (!gw_board_link_knows(me->value, &e->m.id))
			gw_board_send_manifest(b, me->value, e);
}

static void refute(struct gw_board *b, struct entry *e)
{
	e->refuted = 1;
	spread(b, e);
}

void gw_board_compare(struct gw_board *b, struct entry *e)
{
	const struct gw_map_entry *me;
	size_t at = 0;

	while ((me = gw_map_next(&b->entries, &at))) {
		struct entry *other = me->value;

		if (other == e || !contradict(&e->m, &other->m))
			continue;
		if (!e->refuted)
			gw_board_log(b, GW_HOST_SELF, GW_LOGGED(manifest_equivocates));
		refute(b, e);
		refute(b, other);
	}
}

void gw_board_send_proof(struct gw_board *b, struct link *l)
{
	const struct gw_map_entry *me;
	size_t at = 0, left = PROOF_MAX;

	while (left && (me = gw_map_next(&b->entries, &at))) {
		const struct entry *e = me->value;

		if (!e->refuted)
			continue;
		gw_board_send_manifest(b, l, e);
		left--;
	}
}

void gw_board_refute_head(struct gw_board *b, struct policy *p, const struct gw_event *ev)
{
	const struct gw_map_entry *me;
	size_t at = 0;

	p->refuted = 1;
	while ((me = gw_map_next(&b->links, &at))) {
		struct link *l = me->value;
		struct gw_m_head *m;

		if (gw_board_link_knows(l, &ev->head->id))
			continue;
		m = &gw_actions_send(b->out, l->host, GW_MSG_head)->u.head;
		m->head.p = gw_arena_copy(&b->out->arena, ev->raw.p, ev->raw.n);
		m->head.n = m->head.p ? ev->raw.n : 0;
		gw_board_link_learn(l, &ev->head->id);
	}
	b->reconsider = 1;
}

uint64_t gw_board_contradicted(const struct gw_board *b, const struct policy *p)
{
	const struct gw_map_entry *me;
	uint64_t newest = GW_VERSION_NONE;
	size_t at = 0;

	if (p->refuted && p->head)
		return p->head->newest;
	while ((me = gw_map_next(&b->entries, &at))) {
		const struct entry *e = me->value;

		if (e->refuted && !memcmp(e->m.run, p->counters.run, GW_RUN_BYTES) &&
		    (newest == GW_VERSION_NONE || e->m.to > newest))
			newest = e->m.to;
	}
	return newest;
}
