/*
 * Every object leads to a later version of its run, or into a later run, and later runs have greater IDs. So one pass
 * over the objects in the order of their results finds the best chain to every version.
 */
#include "board/archive.h"

#include "board/inner.h"
#include "board/shortcut.h"
#include "trust/precision_run.h"

enum { OBJECT_COST = 4096 };

/* Planning calls this file, so it reads the board's tables itself, and calls none of the files that planning does. */
static struct entry *entry_of(const struct gw_board *b, const struct gw_digest *id)
{
	return gw_map_get(&b->entries, id, sizeof *id);
}

static int compare_version(const struct gw_manifest *m, const uint8_t *run, uint64_t number)
{
	const int order = memcmp(m->run, run, GW_RUN_BYTES);

	return order ? order : (m->to > number) - (m->to < number);
}

static int compare_entries(const void *a, const void *b)
{
	const struct entry *x = *(const struct entry *const *)a, *y = *(const struct entry *const *)b;
	const int order = compare_version(&x->m, y->m.run, y->m.to);

	return order ? order : memcmp(&x->m.id, &y->m.id, sizeof x->m.id);
}

static int has_fingerprint(const struct gw_archive_version *v, const struct gw_model_print *fingerprint)
{
	return !memcmp(&v->manifest->after, fingerprint, sizeof *fingerprint);
}

const struct gw_archive_version *gw_archive_find(const struct gw_archive *a, const uint8_t *run, uint64_t number)
{
	size_t low = 0, high = a->count;

	for (size_t i = 0; !run && i < a->count; i++)
		if (a->versions[i].is_in_lineage && a->versions[i].manifest->to == number)
			return &a->versions[i];
	while (run && low < high) {
		const size_t middle = low + (high - low) / 2;
		const int order = compare_version(a->versions[middle].manifest, run, number);

		if (!order)
			return &a->versions[middle];
		if (order < 0)
			low = middle + 1;
		else
			high = middle;
	}
	return NULL;
}

/* The manifest that a bridge names as its source may be gone, although another chain leads to that version. */
static const struct gw_archive_version *find_source(const struct gw_archive *a, const struct gw_board *b,
						    const struct gw_manifest *patch)
{
	const struct entry *named = entry_of(b, &patch->previous);
	const uint8_t *run = patch->kind != GW_KIND_BRIDGE ? patch->run : named ? named->m.run : NULL;
	const struct gw_archive_version *source = run ? gw_archive_find(a, run, patch->from) : NULL;

	for (size_t i = 0; !run && i < a->count; i++)
		if (a->versions[i].manifest->to == patch->from && has_fingerprint(&a->versions[i], &patch->before))
			source = &a->versions[i];
	return source && has_fingerprint(source, &patch->before) ? source : NULL;
}

static uint64_t cost_of(const struct gw_board *b, const struct gw_archive_version *v, enum gw_archive_goal goal)
{
	const uint64_t bytes = gw_min_u64(v->manifest->object_bytes, GW_OBJECT_MAX_BYTES) + OBJECT_COST;
	const int is_kept = goal != GW_ARCHIVE_READ && gw_board_is_preserved(b, &v->manifest->id);

	if (!v->source)
		return is_kept ? 0 : bytes;
	if (goal != GW_ARCHIVE_RETAIN)
		return v->source->cost + (is_kept ? 0 : bytes);
	/* Without an anchor now and then, evicting the oldest object would lose every version. */
	if (v->length > GW_SHORTCUT_STEPS_MAX)
		return GW_OBJECT_MAX_BYTES + bytes;
	return is_kept ? 0 : bytes;
}

static void add_object(struct gw_archive *a, const struct gw_board *b, const struct gw_manifest *m,
		       enum gw_archive_goal goal)
{
	struct gw_archive_version v = {.manifest = m, .length = 1};
	struct gw_archive_version *last = a->count ? &a->versions[a->count - 1] : NULL;

	if (m->kind != GW_KIND_ANCHOR) {
		v.source = find_source(a, b, m);
		if (!v.source || v.source->length == GW_ARCHIVE_CHAIN_MAX ||
		    !compare_version(v.source->manifest, m->run, m->to))
			return;
		v.length += v.source->length;
	}
	v.cost = cost_of(b, &v, goal);
	if (!last || compare_version(last->manifest, m->run, m->to))
		a->versions[a->count++] = v;
	else if (v.cost < last->cost)
		*last = v;
}

static int compare_runs(const uint8_t *a, const uint8_t *b)
{
	return memcmp(a, b, GW_RUN_SHARED_BYTES);
}

/* A trainer may have resumed with other weights than it had published under that number. */
static int leads_to_branch(const struct gw_archive_version *v, const struct gw_branch_point *point)
{
	return v->manifest->to < point->version ||
	       (v->manifest->to == point->version && has_fingerprint(v, &point->fingerprint));
}

void gw_archive_mark_lineage(struct gw_archive *a, const uint8_t run[GW_RUN_BYTES],
			     const struct gw_branch_point *points, size_t count)
{
	const struct gw_branch_point *earliest = NULL;
	uint64_t lowest_marked = UINT64_MAX;

	for (size_t i = a->count; i--;) {
		struct gw_archive_version *v = &a->versions[i];

		while (count && compare_runs(v->manifest->run, run) < 0) {
			const struct gw_branch_point *point = &points[--count];

			if (compare_runs(point->run, run))
				continue;
			run = point->parent;
			if (!earliest || point->version < earliest->version)
				earliest = point;
		}
		if (compare_runs(v->manifest->run, run) || v->manifest->to >= lowest_marked)
			continue;
		v->is_in_lineage = !earliest || leads_to_branch(v, earliest);
		if (v->is_in_lineage)
			lowest_marked = v->manifest->to;
	}
}

int gw_archive_make(struct gw_archive *out, const struct gw_board *b, const char *policy, enum gw_archive_goal goal)
{
	const struct entry **stored = calloc(gw_map_count(&b->entries) + 1, sizeof(struct entry *));
	const struct gw_map_entry *me;
	size_t count = 0;

	*out = (struct gw_archive){calloc(gw_map_count(&b->entries) + 1, sizeof *out->versions), 0};
	if (!stored || !out->versions) {
		free(stored);
		return GW_ENOMEM;
	}
	for (size_t at = 0; (me = gw_map_next(&b->entries, &at));) {
		const struct entry *e = me->value;

		if (gw_board_is_readable(e) && gw_manifest_applies(&e->m) && !strcmp(e->m.policy, policy))
			stored[count++] = e;
	}
	qsort(stored, count, sizeof(struct entry *), compare_entries);
	for (size_t i = 0; i < count; i++)
		add_object(out, b, &stored[i]->m, goal);
	free(stored);
	return 0;
}

void gw_archive_free(struct gw_archive *a)
{
	free(a->versions);
	*a = (struct gw_archive){0};
}

void gw_board_mark_archives(struct gw_board *b)
{
	const struct gw_map_entry *me;

	for (size_t at = 0; (me = gw_map_next(&b->entries, &at));)
		((struct entry *)me->value)->is_in_archive = 0;
	for (size_t i = 0; !b->err && i < b->policy_count; i++) {
		struct gw_archive archive;

		if (!gw_board_publishes(b, b->policies[i]->name))
			continue;
		b->err = gw_archive_make(&archive, b, b->policies[i]->name, GW_ARCHIVE_RETAIN);
		for (size_t k = 0; k < archive.count; k++)
			entry_of(b, &archive.versions[k].manifest->id)->is_in_archive = 1;
		gw_archive_free(&archive);
	}
}
