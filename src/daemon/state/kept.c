#include "daemon/state/kept.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/map.h"
#include "io/os/clock.h"
#include "io/os/process/bar.h"

#define SLOT "kept"
static const char magic[8] = "GWKEPT1";

struct kept_object {
	struct gw_digest id;
	uint64_t bytes;
	uint32_t parent;    /* 1 + its index, which is lower than this one's; 0 for an anchor or an adapter */
	uint8_t is_version; /* The version that it ends in is kept, and not only later ones. */
};

struct gw_kept {
	struct gw_slots *slots;
	struct gw_map by_id; /* The planner asks about every object in every plan. */
	struct kept_object objects[GW_KEPT_OBJECTS_MAX];
	uint32_t count;
};

static struct kept_object *find(const struct gw_kept *k, const struct gw_digest *id)
{
	return gw_map_get(&k->by_id, id->b, sizeof id->b);
}

static void index_objects(struct gw_kept *k)
{
	gw_map_free(&k->by_id, NULL);
	gw_map_init(&k->by_id, gw_clock_mono_ns());
	for (struct kept_object *o = k->objects; o < k->objects + k->count; o++)
		if (gw_map_put(&k->by_id, o->id.b, sizeof o->id.b, o, NULL))
			gw_abort("out of memory for the list of kept versions");
}

static int save(struct gw_kept *k)
{
	struct gw_wr w;
	int err;

	index_objects(k);
	gw_wr_init(&w, GW_STORE_SLOT_MAX);
	gw_wr_bytes(&w, magic, sizeof magic);
	for (const struct kept_object *o = k->objects; o < k->objects + k->count; o++) {
		gw_wr_bytes(&w, o->id.b, sizeof o->id.b);
		gw_wr_u64(&w, o->bytes);
		gw_wr_u32(&w, o->parent);
		gw_wr_u8(&w, o->is_version);
	}
	err = w.err ? w.err : gw_slots_put(k->slots, SLOT, (struct gw_bytes){w.p, w.n});
	gw_wr_free(&w);
	return err;
}

static int parse(struct gw_kept *k, const uint8_t *record, size_t n)
{
	struct gw_rd rd;

	if (n < sizeof magic || memcmp(record, magic, sizeof magic) != 0)
		return GW_EMALFORMED;
	gw_rd_init(&rd, record + sizeof magic, n - sizeof magic);
	while (!rd.err && gw_rd_left(&rd)) {
		struct kept_object o;

		gw_rd_copy(&rd, o.id.b, sizeof o.id.b);
		o.bytes = gw_rd_u64(&rd);
		o.parent = gw_rd_u32(&rd);
		o.is_version = gw_rd_u8(&rd);
		if (k->count == GW_KEPT_OBJECTS_MAX || o.parent > k->count)
			return GW_EMALFORMED;
		k->objects[k->count++] = o;
	}
	return rd.err;
}

int gw_kept_open(struct gw_kept **out, struct gw_slots *slots, struct gw_diag *why)
{
	struct gw_kept *k = calloc(1, sizeof *k);
	uint8_t *record = NULL;
	size_t n;
	int err = k ? gw_store_get(slots->store, SLOT, &record, &n, why) : GW_ENOMEM;

	if (!err)
		err = parse(k, record, n);
	free(record);
	if (err && err != GW_ENOENT) {
		free(k);
		return gw_diag_set(why, err,
				   "cannot read the list of kept versions (slot " SLOT "); restore that file from a "
				   "backup, or remove it to release them all");
	}
	k->slots = slots;
	index_objects(k);
	*out = k;
	return 0;
}

void gw_kept_free(struct gw_kept *k)
{
	if (k)
		gw_map_free(&k->by_id, NULL);
	free(k);
}

int gw_kept_has(const struct gw_kept *k, const struct gw_digest *object)
{
	return k && k->count && find(k, object);
}

size_t gw_kept_count(const struct gw_kept *k)
{
	return k ? k->count : 0;
}

uint64_t gw_kept_bytes(const struct gw_kept *k)
{
	uint64_t bytes = 0;

	for (size_t i = 0; i < gw_kept_count(k); i++)
		bytes += k->objects[i].bytes;
	return bytes;
}

const struct gw_digest *gw_kept_next_version(const struct gw_kept *k, size_t *at)
{
	while (*at < gw_kept_count(k))
		if (k->objects[(*at)++].is_version)
			return &k->objects[*at - 1].id;
	return NULL;
}

int gw_kept_add(struct gw_kept *k, const struct gw_archive_version *version, struct gw_diag *why)
{
	const struct gw_archive_version *v = version;
	struct kept_object *shared = NULL;
	uint32_t added = 0;
	int err;

	assert(version);
	for (; v && !(shared = find(k, &v->manifest->id)); v = v->source)
		added++;
	if (!added && shared->is_version)
		return 0;
	if (k->count + added > GW_KEPT_OBJECTS_MAX)
		return gw_diag_set(why, GW_ELIMIT,
				   "kept versions may need at most %d patches and anchors together; release one with "
				   "`godwit keep --release`, or save this one with `godwit export`",
				   GW_KEPT_OBJECTS_MAX);
	v = version;
	for (uint32_t i = k->count + added; i-- > k->count; v = v->source) {
		const uint32_t first_parent = shared ? (uint32_t)(shared - k->objects) + 1 : 0;

		k->objects[i] = (struct kept_object){v->manifest->id, v->manifest->object_bytes,
						     i > k->count ? i : first_parent, 0};
	}
	k->count += added;
	(added ? &k->objects[k->count - 1] : shared)->is_version = 1;
	err = save(k);
	if (!err)
		return 0;
	gw_kept_release(k, &version->manifest->id);
	return gw_diag_set(why, err, "cannot save the list of kept versions: %s", gw_err_text(err));
}

void gw_kept_release(struct gw_kept *k, const struct gw_digest *object)
{
	/* Each entry is first whether the object stays, and then 1 + its new index. */
	uint32_t place[GW_KEPT_OBJECTS_MAX + 1] = {0}, count = 0;

	for (uint32_t i = k->count; i; i--) {
		struct kept_object *o = &k->objects[i - 1];

		assert(o->parent < i);
		o->is_version &= object && !gw_digest_equal(object, &o->id);
		place[i] |= o->is_version;
		place[o->parent] |= o->parent && place[i];
	}
	for (uint32_t i = 1; i <= k->count; i++) {
		if (!place[i])
			continue;
		k->objects[count] = k->objects[i - 1];
		k->objects[count].parent = place[k->objects[count].parent];
		place[i] = ++count;
	}
	k->count = count;
	(void)save(k);
}

void gw_kept_explain(const struct gw_kept *k, int err, struct gw_diag *why)
{
	const struct gw_diag cause = *why;
	char bytes[GW_BAR_TEXT];

	if (err == GW_ENOSPACE && gw_kept_count(k))
		(void)snprintf(why->text, sizeof why->text,
			       "%.360s; kept versions take %s of this disk, and `godwit keep --release` frees them",
			       cause.text[0] ? cause.text : gw_err_text(err), gw_bytes_text(bytes, gw_kept_bytes(k)));
}
