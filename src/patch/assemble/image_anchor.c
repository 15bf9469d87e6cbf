/* An image keeps the content of its files, so that it can be written as an anchor when the stored one is damaged. */
#include <stdlib.h>
#include <string.h>

#include "patch/assemble/assembly_inside.h"
#include "patch/diff/fold_inside.h"

#define KEPT_BYTES_MAX (512ULL << 20)

/* --- the content of the files --- */

struct keeping {
	struct gw_image *im;
	struct gw_chain *chain;
	struct gw_map kept;
	uint64_t bytes;
};

static uint8_t *copy_verified(const struct gw_diff_stored *s, const uint8_t *p, uint64_t bytes)
{
	uint8_t digest[GW_FILE_DIGEST_BYTES], *copy = p && bytes == s->bytes ? malloc(bytes) : NULL;

	if (!copy)
		return NULL;
	gw_hash_of(memcpy(copy, p, bytes), bytes, digest, sizeof digest);
	if (!memcmp(digest, s->digest, sizeof digest))
		return copy;
	free(copy);
	return NULL;
}

static void keep(struct keeping *k, const struct gw_diff_file *f, const struct gw_diff_stored *s)
{
	const uint8_t *p = s->fresh ? s->p : NULL;
	uint8_t *content, *own = NULL;
	uint64_t bytes = s->bytes;

	if (!bytes || bytes > KEPT_BYTES_MAX - k->bytes || gw_map_get(&k->kept, s->digest, sizeof s->digest))
		return;
	content = gw_map_del(&k->im->contents, s->digest, sizeof s->digest);
	if (!content && !p && k->chain &&
	    gw_chain_stored(k->chain, f->is.name, s == &f->is ? NULL : s->name, &own, &p, &bytes))
		p = NULL;
	if (!content)
		content = copy_verified(s, p, bytes);
	free(own);
	if (content && gw_map_put(&k->kept, s->digest, sizeof s->digest, content, NULL))
		free(content);
	else if (content)
		k->bytes += s->bytes;
}

void gw_image_keep_files(struct gw_image *im, const struct gw_image_source *from)
{
	struct gw_pool serial = gw_pool_serial();
	struct gw_chain chain = {.pool = &serial};
	struct keeping k = {.im = im};

	if (from) {
		chain = (struct gw_chain){
			.base = from->base, .patches = from->patches, .n = from->count, .pool = &serial};
		k.chain = gw_chain_init(&chain) ? NULL : &chain;
	}
	gw_map_init(&k.kept, 0);
	for (const struct gw_diff_file *f = im->files.files; f < im->files.files + im->files.count; f++) {
		keep(&k, f, &f->is);
		for (uint32_t i = 0; i < f->carried_count; i++)
			keep(&k, f, &f->carried[i]);
	}
	gw_chain_free(&chain);
	gw_map_free(&im->contents, free);
	im->contents = k.kept;
}

/* --- the anchor --- */

static int find_content(const struct gw_image *im, struct gw_diff_stored *s, struct gw_diag *why)
{
	s->fresh = 1;
	s->p = gw_map_get(&im->contents, s->digest, sizeof s->digest);
	return s->p || !s->bytes
		       ? 0
		       : gw_diag_set(why, GW_ENOENT, "%s is damaged, or too large to be kept in memory", s->name);
}

static int plan_file(const struct gw_image *im, const struct gw_diff_file *from, struct gw_diff *d)
{
	struct gw_diff_file *f = &d->files[d->file_count++];
	int err;

	*f = *from;
	f->carried = calloc(f->carried_count + 1, sizeof *f->carried);
	err = f->carried ? find_content(im, &f->is, d->why) : GW_ENOMEM;
	for (uint32_t i = 0; !err && i < f->carried_count; i++) {
		f->carried[i] = from->carried[i];
		err = find_content(im, &f->carried[i], d->why);
	}
	return err;
}

int gw_image_anchor(const struct gw_image *im, struct gw_fs *fs, struct gw_pool *pool,
		    const struct gw_diff_options *opt, struct gw_diff_report *report, struct gw_diag *why)
{
	struct gw_diff d = {.why = why, .files = calloc(im->files.count + 1, sizeof *d.files)};
	int err = d.files ? 0 : GW_ENOMEM;

	for (uint32_t i = 0; !err && i < im->files.count; i++)
		if (im->files.files[i].kind != GW_PATCH_GONE)
			err = plan_file(im, &im->files.files[i], &d);
	d.pool = pool;
	d.opt = opt;
	if (!err)
		err = gw_diff_anchor(&d, im->checkpoint, fs);
	*report = d.report;
	gw_diff_free(&d);
	return err;
}
