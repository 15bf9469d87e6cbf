#include "patch/disk/unpack.h"

#include <stdlib.h>

#include "base/path.h"
#include "base/publish.h"
#include "patch/codec/inside.h"
#include "patch/disk/rebuild.h"

enum { CHUNKS_PER_WORKER = 64, TABLES_FIELD = 32 };

_Static_assert((int)GW_UNPACK_HEADER_BYTES == (int)GW_PATCH_HEADER, "the header of proto/PATCH.md");

struct chunk {
	const struct gw_patch_tensor *tensor;
	uint64_t at; /* in its file */
	uint32_t file, index;
	int err, undecodable;
};

struct worker {
	struct gw_tile_decoder *decoder;
	struct gw_file *file; /* that of its last chunk, which the next one usually shares; or NULL */
	uint32_t file_number;
};

struct gw_unpack {
	const struct gw_patch *pt;
	const char *dir;
	struct gw_unpack_options opt;
	struct worker *workers;
	struct chunk *chunks; /* those before `done` are written */
	size_t count, most, done, cursor;
	uint64_t written;
	/* while a file is being laid out */
	struct gw_file *file;
	uint32_t file_number;
};

uint64_t gw_unpack_tables_at(const uint8_t *header)
{
	return gw_le64(header + TABLES_FIELD);
}

uint64_t gw_unpack_files_at(const struct gw_patch *anchor)
{
	for (uint32_t i = anchor->info.tensors; i-- > 0;)
		if (anchor->tensors[i].blob.chunks)
			return anchor->tensors[i].blob.at[anchor->tensors[i].blob.chunks];
	return GW_PATCH_HEADER;
}

static int open_file(const struct gw_unpack *u, uint32_t number, unsigned flags, struct gw_file **out)
{
	return gw_fs_open_in(u->opt.fs, u->dir, u->pt->files[number].name, GW_OPEN_WRITE | flags, out);
}

static void close_file(const struct gw_unpack *u, struct worker *w)
{
	if (w->file)
		gw_fs_close(u->opt.fs, w->file);
	w->file = NULL;
}

static int cannot_write(const struct gw_unpack *u, uint32_t file, int err, struct gw_diag *why)
{
	return err ? gw_diag_set(why, err, "cannot write %s: %s", u->pt->files[file].name, gw_err_text(err)) : 0;
}

/* --- all but the tensors --- */

static int put(void *ctx, uint64_t at, const uint8_t *p, uint64_t n, unsigned width)
{
	struct gw_unpack *u = ctx;

	(void)width;
	u->written += n;
	return n ? gw_fs_pwrite(u->opt.fs, u->file, p, n, at) : 0;
}

static int note_tensor(void *ctx, uint64_t at, const struct gw_patch_tensor *t)
{
	struct gw_unpack *u = ctx;

	if (t->blob.chunks > u->most - u->count)
		return GW_EMALFORMED; /* Several shards claim the same tensor. */
	for (uint32_t i = 0; i < t->blob.chunks; i++)
		u->chunks[u->count++] = (struct chunk){t, at + (uint64_t)i * GW_PATCH_CHUNK, u->file_number, i, 0, 0};
	u->written += t->bytes;
	return 0;
}

static int lay_out_files(struct gw_unpack *u, struct gw_diag *why)
{
	const struct gw_sink sink = {.put = put, .ctx = u, .whole = note_tensor};
	struct gw_rebuild *rb = NULL;
	int err = gw_rebuild_new(&rb, u->pt, NULL, u->opt.pool, u->opt.watch);

	for (uint32_t i = 0; !err && i < u->pt->info.files; i++) {
		if (u->pt->files[i].kind == GW_PATCH_GONE)
			continue;
		u->file_number = i;
		err = open_file(u, i, GW_OPEN_CREATE | GW_OPEN_EXCL, &u->file);
		if (!err) {
			err = gw_rebuild_file(rb, &u->pt->files[i], &sink, why);
			gw_fs_close(u->opt.fs, u->file);
		}
		(void)cannot_write(u, i, err, why);
	}
	gw_rebuild_free(rb);
	return err;
}

int gw_unpack_new(struct gw_unpack **out, const struct gw_patch *anchor, const char *dir,
		  const struct gw_unpack_options *opt, struct gw_diag *why)
{
	struct gw_unpack *u = calloc(1, sizeof *u);
	int err;

	if (!u)
		return GW_ENOMEM;
	*u = (struct gw_unpack){.pt = anchor, .dir = dir, .opt = *opt};
	for (uint32_t i = 0; i < anchor->info.tensors; i++)
		u->most += anchor->tensors[i].blob.chunks;
	u->chunks = calloc(u->most + 1, sizeof *u->chunks);
	u->workers = calloc(opt->pool->width, sizeof *u->workers);
	err = u->chunks && u->workers ? 0 : GW_ENOMEM;
	for (unsigned i = 0; !err && i < opt->pool->width; i++)
		err = gw_tile_decoder_new(&u->workers[i].decoder);
	if (!err)
		err = lay_out_files(u, why);
	if (err)
		gw_unpack_free(u);
	else
		*out = u;
	return err;
}

void gw_unpack_free(struct gw_unpack *u)
{
	if (!u)
		return;
	for (unsigned i = 0; u->workers && i < u->opt.pool->width; i++) {
		close_file(u, &u->workers[i]);
		gw_tile_decoder_free(u->workers[i].decoder);
	}
	free(u->workers);
	free(u->chunks);
	free(u);
}

/* --- the tensors --- */

static int write_chunk(void *arg, size_t i, unsigned worker)
{
	struct gw_unpack *u = arg;
	struct chunk *c = &u->chunks[u->done + i];
	struct worker *w = &u->workers[worker];
	const uint8_t *p;
	size_t n;

	c->err = (u->opt.is_verified ? gw_blob_verified_chunk : gw_blob_chunk)(w->decoder, u->pt, &c->tensor->blob,
									       c->index, &p, &n);
	c->undecodable = c->err != 0;
	if (w->file_number != c->file)
		close_file(u, w);
	w->file_number = c->file;
	if (!c->err && !w->file)
		c->err = open_file(u, c->file, GW_OPEN_CROWDED, &w->file);
	if (!c->err)
		c->err = gw_fs_pwrite(u->opt.fs, w->file, p, n, c->at);
	return c->err;
}

static int has_arrived(const struct gw_unpack *u, const struct chunk *c)
{
	const uint64_t *at = c->tensor->blob.at + c->index;

	return !u->opt.is_verified || u->opt.is_verified(u->opt.ctx, at[0], at[1] - at[0]);
}

/* Moves chunks that have arrived to the front of those that are left. The search goes on where the last one stopped. */
static size_t choose_batch(struct gw_unpack *u)
{
	size_t most = (size_t)CHUNKS_PER_WORKER * u->opt.pool->width, n = 0;

	for (size_t left = u->count - u->done; left && n < most && u->done + n < u->count; left--, u->cursor++) {
		struct chunk c;

		if (u->cursor < u->done + n || u->cursor >= u->count)
			u->cursor = u->done + n;
		c = u->chunks[u->cursor];
		if (has_arrived(u, &c)) {
			u->chunks[u->cursor] = u->chunks[u->done + n];
			u->chunks[u->done + n++] = c;
		}
	}
	return n;
}

int gw_unpack_some(struct gw_unpack *u, struct gw_diag *why)
{
	size_t n = choose_batch(u);
	int err = u->opt.pool->run(u->opt.pool, n, write_chunk, u);

	for (const struct chunk *c = u->chunks + u->done; c < u->chunks + u->done + n; c++) {
		if (c->undecodable)
			return gw_diag_set(why, c->err, "patch file: %s, chunk %u: %s", c->tensor->name, c->index,
					   gw_err_text(c->err));
		if (c->err)
			return cannot_write(u, c->file, c->err, why);
		gw_progress_add(u->opt.watch, gw_patch_chunk_bytes(c->tensor->bytes, c->index));
	}
	u->done += err ? 0 : n;
	return err ? err : (int)n;
}

static int sync_file(const struct gw_unpack *u, uint32_t number, struct gw_diag *why)
{
	struct gw_file *f;
	int err = open_file(u, number, 0, &f);

	if (!err) {
		err = gw_publish_sync(u->opt.fs, f, why);
		gw_fs_close(u->opt.fs, f);
	}
	return cannot_write(u, number, err, why);
}

int gw_unpack_finish(struct gw_unpack *u, struct gw_disk_report *report, struct gw_diag *why)
{
	uint32_t files = 0;
	int err;

	while ((err = gw_unpack_some(u, why)) > 0)
		continue;
	for (unsigned i = 0; i < u->opt.pool->width; i++)
		close_file(u, &u->workers[i]);
	if (!err && u->done < u->count)
		err = GW_ETRUNC;
	for (uint32_t i = 0; !err && i < u->pt->info.files; i++) {
		if (u->pt->files[i].kind == GW_PATCH_GONE)
			continue;
		err = sync_file(u, i, why);
		files++;
	}
	if (report) {
		report->written_bytes = u->written;
		report->files = files;
	}
	return err;
}
