#include "daemon/publish/publish_record.h"

#include <stdlib.h>
#include <string.h>

/* The one before stays listed until the newest is spread. */
enum { ANCHORS_KEPT = 2, RECORD_MAX = 8192 };

static const char record_magic[8] = "GWPUBL1";

static void write_entries(struct gw_wr *w, const struct gw_head_entry *v, uint32_t n, int both)
{
	for (uint32_t i = 0; i < n; i++) {
		gw_wr_bytes(w, v[i].manifest.b, sizeof v[i].manifest.b);
		if (both)
			gw_wr_u64(w, v[i].from);
		gw_wr_u64(w, v[i].to);
	}
}

static void read_entries(struct gw_rd *r, struct gw_head_entry *v, uint32_t *n, int both)
{
	*n = gw_rd_u32(r);
	if (*n > GW_HEAD_LIST_MAX)
		gw_rd_fail(r, GW_EMALFORMED);
	for (uint32_t i = 0; !r->err && i < *n; i++) {
		gw_rd_copy(r, v[i].manifest.b, sizeof v[i].manifest.b);
		v[i].from = both ? gw_rd_u64(r) : 0;
		v[i].to = gw_rd_u64(r);
		if (!both)
			v[i].from = v[i].to;
	}
}

int gw_publish_record_put(const struct gw_publish_record *r, struct gw_store *store, const char *slot, struct gw_diag *why)
{
	struct gw_wr w;
	int err;

	gw_wr_init(&w, RECORD_MAX);
	gw_wr_bytes(&w, record_magic, sizeof record_magic);
	gw_wr_bytes(&w, r->run, sizeof r->run);
	gw_wr_u64(&w, r->newest);
	gw_wr_bytes(&w, r->manifest.b, sizeof r->manifest.b);
	gw_wr_u64(&w, r->sequence_limit);
	gw_wr_u32(&w, r->anchor_count);
	write_entries(&w, r->anchors, r->anchor_count, 0);
	gw_wr_u32(&w, r->skip_count);
	write_entries(&w, r->skips, r->skip_count, 1);
	if (r->run_name[0] || r->adapters.count) {
		gw_wr_u8(&w, (uint8_t)strlen(r->run_name));
		gw_wr_bytes(&w, r->run_name, strlen(r->run_name));
	}
	gw_head_adapters_write(&r->adapters, &w);
	err = w.err ? w.err : gw_store_put(store, slot, w.p, w.n, why);
	gw_wr_free(&w);
	return err;
}

static void read_name(struct gw_rd *r, char name[GW_RUN_NAME_MAX + 1])
{
	size_t n = gw_rd_u8(r);

	if (n <= GW_RUN_NAME_MAX)
		gw_rd_copy(r, name, n);
	if ((!n && !gw_rd_left(r)) || strlen(name) != n)
		gw_rd_fail(r, GW_EMALFORMED);
}

static int read_record(struct gw_publish_record *r, const uint8_t *p, size_t n)
{
	uint8_t magic[sizeof record_magic];
	struct gw_rd rd;

	memset(r, 0, sizeof *r);
	gw_rd_init(&rd, p, n);
	gw_rd_copy(&rd, magic, sizeof magic);
	gw_rd_copy(&rd, r->run, sizeof r->run);
	r->newest = gw_rd_u64(&rd);
	gw_rd_copy(&rd, r->manifest.b, sizeof r->manifest.b);
	r->sequence_limit = gw_rd_u64(&rd);
	if (memcmp(magic, record_magic, sizeof magic))
		gw_rd_fail(&rd, GW_EMALFORMED);
	read_entries(&rd, r->anchors, &r->anchor_count, 0);
	if (gw_rd_left(&rd)) /* records of earlier releases end here */
		read_entries(&rd, r->skips, &r->skip_count, 1);
	if (gw_rd_left(&rd))
		read_name(&rd, r->run_name);
	gw_head_adapters_read(&r->adapters, &rd);
	return gw_rd_end(&rd);
}

int gw_publish_record_get(struct gw_publish_record *r, struct gw_store *store, const char *slot, struct gw_diag *why)
{
	uint8_t *bytes = NULL;
	size_t n;
	int err = gw_store_get(store, slot, &bytes, &n, why);

	if (!err)
		err = read_record(r, bytes, n);
	free(bytes);
	return err;
}

/* --- lists --- */

static void take_out(struct gw_head_entry *v, uint32_t *n, uint32_t i)
{
	memmove(&v[i], &v[i + 1], (--*n - i) * sizeof *v);
}

static int is_anchor(const struct gw_publish_record *r, uint64_t version)
{
	for (uint32_t i = 0; i < r->anchor_count; i++)
		if (r->anchors[i].to == version)
			return 1;
	return 0;
}

static void keep_anchors(struct gw_publish_record *r, uint32_t n)
{
	while (r->anchor_count > n)
		take_out(r->anchors, &r->anchor_count, 0);
	for (uint32_t i = r->skip_count; i-- > 0;)
		if (!is_anchor(r, r->skips[i].from))
			take_out(r->skips, &r->skip_count, i);
}

void gw_publish_record_anchor(struct gw_publish_record *r, const struct gw_digest *manifest, uint64_t version)
{
	keep_anchors(r, ANCHORS_KEPT - 1);
	r->anchors[r->anchor_count++] = (struct gw_head_entry){*manifest, version, version};
}

void gw_publish_record_retire(struct gw_publish_record *r)
{
	keep_anchors(r, 1);
}

void gw_publish_record_skip(struct gw_publish_record *r, const struct gw_digest *manifest, uint64_t from, uint64_t to)
{
	for (uint32_t i = r->skip_count; i-- > 0;)
		if (r->skips[i].from == from)
			take_out(r->skips, &r->skip_count, i);
	r->skips[r->skip_count++] = (struct gw_head_entry){*manifest, from, to};
}

uint64_t gw_publish_record_start(const struct gw_publish_record *r)
{
	return r->anchor_count ? r->anchors[r->anchor_count - 1].to : UINT64_MAX;
}

const struct gw_head_entry *gw_publish_record_skip_from_start(const struct gw_publish_record *r)
{
	for (uint32_t i = 0; i < r->skip_count; i++)
		if (r->skips[i].from == gw_publish_record_start(r))
			return &r->skips[i];
	return NULL;
}
