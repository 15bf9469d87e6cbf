/* The functions of board.h that only read the board. */
#include "board/inner.h"

size_t gw_board_policy_count(const struct gw_board *b)
{
	return b->policy_count;
}

void gw_board_policy(const struct gw_board *b, size_t i, uint64_t wall_ns, struct gw_board_policy *out)
{
	const struct policy *p = b->policies[i];

	assert(i < b->policy_count);
	out->policy = p->name;
	out->run = p->counters.run;
	out->head = p->head;
	out->stale = !p->head || b->now >= p->stale_ns || !gw_head_is_fresh(p->head, wall_ns);
	out->served = gw_board_served_version(b, p->counters.run);
	out->fetched = p->fetched;
	out->steps = p->steps;
	out->path_bytes = p->path_bytes;
	out->no_path = p->no_path;
	out->lost = p->start == GW_PLANNER_FROM_OLDER_ANCHOR;
	out->goes_back_to_base = p->start == GW_PLANNER_FROM_FALLBACK;
	out->build_ns = p->build_ns;
	out->front = &p->front;
	out->contradicted = gw_board_contradicted(b, p);
	out->followed = gw_board_is_followed(b, p);
}

const struct gw_manifest *gw_board_manifest(const struct gw_board *b, const struct gw_digest *id, struct gw_bytes *raw)
{
	const struct entry *e = gw_board_entry(b, id);

	if (e && raw)
		*raw = (struct gw_bytes){e->raw, e->n};
	return e ? &e->m : NULL;
}

int gw_board_is_on_way(const struct gw_board *b, const struct gw_digest *id)
{
	const struct entry *e = gw_board_entry(b, id);

	return e && e->use.is_own;
}

int gw_board_is_front_of_catch_up(const struct gw_board *b, const struct gw_manifest *m)
{
	const struct policy *p = gw_board_policy_by_name(b, m->policy);

	return p && p->fetched != GW_VERSION_NONE && gw_digest_equal(&p->front, &m->id) && !b->disk.stream.count;
}

size_t gw_board_policy_advanced_by(const struct gw_board *b, const struct gw_digest *id)
{
	const struct entry *e = gw_board_entry(b, id);

	for (size_t i = 0; e && i < b->policy_count; i++) {
		const struct policy *p = b->policies[i];
		const struct entry *front = strcmp(p->name, e->m.policy) ? NULL : gw_board_entry(b, &p->front);

		if (p->build_ns ? e->use.is_source && !strcmp(p->name, e->m.policy)
				: front && e->use.is_own && e->key >= front->key)
			return i;
	}
	return SIZE_MAX;
}

const struct gw_manifest *gw_board_version(const struct gw_board *b, const uint8_t run[GW_RUN_BYTES], uint64_t version)
{
	const struct gw_manifest *best = NULL, *m;
	size_t at = 0;

	while ((m = gw_board_next(b, &at, NULL))) {
		if (m->to != version || memcmp(m->run, run, GW_RUN_BYTES) != 0 || !gw_manifest_applies(m))
			continue;
		if (!best || best->kind == GW_KIND_BRIDGE ||
		    (m->kind == GW_KIND_TRANSITION && (best->kind != GW_KIND_TRANSITION || m->from > best->from)))
			best = m;
	}
	return best;
}

const struct gw_manifest *gw_board_next(const struct gw_board *b, size_t *at, struct gw_bytes *raw)
{
	const struct gw_map_entry *me = gw_map_next(&b->entries, at);
	const struct entry *e = me ? me->value : NULL;

	if (e && raw)
		*raw = (struct gw_bytes){e->raw, e->n};
	return e ? &e->m : NULL;
}

const struct gw_head *gw_board_head(const struct gw_board *b, const char *policy)
{
	for (size_t i = 0; i < b->policy_count; i++)
		if (!strcmp(b->policies[i]->name, policy))
			return b->policies[i]->refuted ? NULL : b->policies[i]->head;
	return NULL;
}

const struct gw_manifest *gw_board_next_step(const struct gw_board *b, const char *policy)
{
	for (size_t i = 0; i < b->policy_count; i++)
		if (b->policies[i]->steps && !strcmp(b->policies[i]->name, policy))
			return gw_board_manifest(b, &b->policies[i]->next_step, NULL);
	return NULL;
}

int gw_board_is_starting(const struct gw_board *b)
{
	for (size_t i = 0; i < GW_BOARD_VERIFY_MAX; i++)
		if (b->verifying[i].key && b->verifying[i].host == GW_HOST_SELF)
			return 1;
	return 0;
}

int gw_board_awaits_manifests(const struct gw_board *b)
{
	for (size_t i = 0; i < GW_BOARD_VERIFY_MAX; i++)
		if (b->verifying[i].key && !b->verifying[i].is_head)
			return 1;
	return b->ask_count != 0;
}

const struct gw_digest *gw_board_missing(const struct gw_board *b, size_t i)
{
	if (i < b->ask_count)
		return &b->asks[i].id;
	return i - b->ask_count < b->policy_count ? &b->policies[i - b->ask_count]->own_end : NULL;
}

const struct gw_board_disk_plan *gw_board_disk_plan(const struct gw_board *b)
{
	return &b->disk_plan;
}

int gw_board_stored(const struct gw_board *b, size_t *at, struct gw_board_stored *out)
{
	const struct gw_map_entry *me;

	while ((me = gw_map_next(&b->entries, at))) {
		const struct entry *e = me->value;

		if (!e->mine && !e->told)
			continue;
		out->manifest = &e->m;
		out->whole = e->whole;
		out->needed = e->use.is_own || e->use.is_kept || e->use.is_source || e->use.is_backlog ||
			      gw_board_is_announced(b, e) || gw_board_is_preserved(b, &e->m.id);
		out->is_readable = gw_board_is_readable(e);
		return 1;
	}
	return 0;
}

void gw_board_counts(const struct gw_board *b, struct gw_board_counts *out)
{
	*out = b->counts;
}
