#include "patch/codec/patch.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/err.h"
#include "base/names.h"
#include "patch/codec/inside.h"

static int read_header(struct gw_patch *pt, struct gw_patch_counts *counts, uint64_t *tables_at, struct gw_diag *why)
{
	struct gw_patch_info *info = &pt->info;
	uint8_t magic[8];
	uint16_t version, flags;
	struct gw_rd r;

	gw_rd_init(&r, pt->p, pt->n);
	gw_rd_copy(&r, magic, sizeof magic);
	version = gw_rd_u16(&r);
	flags = gw_rd_u16(&r);
	counts->tensors = gw_rd_u32(&r);
	counts->files = gw_rd_u32(&r);
	counts->models = gw_rd_u32(&r);
	info->file_bytes = gw_rd_u64(&r);
	*tables_at = gw_rd_u64(&r);
	for (int i = 0; i < 2; i++)
		info->from_print[i] = gw_rd_u64(&r);
	for (int i = 0; i < 2; i++)
		info->to_print[i] = gw_rd_u64(&r);
	counts->changed = gw_rd_u64(&r);
	info->elements = gw_rd_u64(&r);
	info->bytes = gw_rd_u64(&r);
	(void)gw_rd_bytes(&r, GW_DIGEST_BYTES);
	if (pt->n >= sizeof magic && memcmp(magic, GW_PATCH_MAGIC, sizeof magic))
		return gw_diag_set(why, GW_EMALFORMED, "not a patch file");
	if (r.err)
		return gw_diag_set(why, r.err, "patch file: truncated inside the header, after %zu bytes; copy it again",
				   pt->n);
	info->compact = version == GW_PATCH_VERSION_COMPACT;
	if (version != GW_PATCH_VERSION && !info->compact)
		return gw_diag_set(why, GW_EVERSION,
				   "patch file: format version %u is not supported; this program reads versions %d and %d",
				   version, GW_PATCH_VERSION, GW_PATCH_VERSION_COMPACT);
	if (info->file_bytes > pt->n)
		return gw_diag_set(why, GW_ETRUNC, "patch file: truncated to %zu of %llu bytes; copy it again", pt->n,
				   (unsigned long long)info->file_bytes);
	if (info->file_bytes < pt->n)
		return gw_diag_set(why, GW_ETRAILING, "patch file: %llu extra bytes follow the end of the patch",
				   (unsigned long long)(pt->n - info->file_bytes));
	if (*tables_at < GW_PATCH_HEADER || *tables_at > pt->n)
		return gw_diag_set(why, GW_EMALFORMED, "patch file: the offset of the tables is outside the file");
	if (pt->n - *tables_at > GW_PATCH_TABLES_MAX)
		return gw_diag_set(why, GW_ELIMIT, "patch file: the tables exceed %d bytes", GW_PATCH_TABLES_MAX);
	info->anchor = flags & GW_PATCH_FROM_NOTHING;
	if (flags & ~GW_PATCH_FROM_NOTHING || (info->anchor && (info->from_print[0] | info->from_print[1])))
		return gw_diag_set(why, GW_EMALFORMED, "patch file: the header has unknown or inconsistent flags");
	return 0;
}

int gw_patch_open(struct gw_patch **out, const void *p, size_t n, struct gw_diag *why)
{
	return gw_patch_open_on(out, p, n, NULL, why);
}

int gw_patch_open_on(struct gw_patch **out, const void *p, size_t n, struct gw_pool *pool, struct gw_diag *why)
{
	struct gw_patch_counts counts;
	struct gw_patch *pt = calloc(1, sizeof *pt);
	uint64_t tables_at;
	int err;

	if (!pt)
		return GW_ENOMEM;
	pt->p = p;
	pt->n = n;
	err = read_header(pt, &counts, &tables_at, why);
	if (!err)
		err = gw_patch_read_tables(pt, &counts, tables_at, pool, why);
	if (err) {
		gw_patch_close(pt);
		return gw_diag_set(why, err, "patch file: %s", gw_err_text(err));
	}
	*out = pt;
	return 0;
}

void gw_patch_close(struct gw_patch *pt)
{
	if (!pt)
		return;
	for (unsigned i = 0; i < GW_PATCH_DTYPES; i++)
		gw_model_free(pt->model[i]);
	for (unsigned i = 0; i < GW_PATCH_SLICES_MAX; i++)
		gw_arena_reset(&pt->slice_arenas[i]);
	free(pt->tensors);
	gw_arena_reset(&pt->arena);
	free(pt);
}

void gw_patch_info(const struct gw_patch *pt, struct gw_patch_info *info)
{
	*info = pt->info;
}

const struct gw_patch_tensor *gw_patch_tensor(const struct gw_patch *pt, uint32_t i)
{
	assert(i < pt->info.tensors);
	return &pt->tensors[i];
}

const struct gw_patch_file *gw_patch_file(const struct gw_patch *pt, uint32_t i)
{
	assert(i < pt->info.files);
	return &pt->files[i];
}

const struct gw_patch_tensor *gw_patch_find(const struct gw_patch *pt, const char *name)
{
	return gw_names_seek(pt->tensors, pt->info.tensors, sizeof *pt->tensors, name, &(size_t){0});
}

const struct gw_patch_file *gw_patch_find_file(const struct gw_patch *pt, const char *name)
{
	return gw_names_seek(pt->files, pt->info.files, sizeof *pt->files, name, &(size_t){0});
}

const struct gw_patch_carried *gw_patch_find_carried(const struct gw_patch_file *f, const char *name)
{
	return gw_names_seek(f->carried, f->carried_count, sizeof *f->carried, name, &(size_t){0});
}
