#include "daemon/derive/new_object.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "base/path.h"
#include "daemon/common/startup_files.h"
#include "daemon/derive/object_table.h"
#include "io/os/clock.h"
#include "trust/anchor_lifetime.h"
#include "trust/tensor_table.h"

enum { BLOCK_BYTES_MIN = 512 << 10 };

struct object {
	struct gw_new_object *made;
	const struct gw_workspace *ws;
	struct gw_diag *why;
	struct gw_patch *opened;
	struct gw_patch_info info;
	struct gw_wr table;
	uint64_t table_bytes;
	struct gw_digest table_digest;
	struct gw_bytes patch;
	uint8_t *blocks; /* one for each worker, of whole pieces */
	size_t block_bytes;
	uint8_t *digests; /* 32 bytes a piece */
	uint32_t piece_bytes, pieces;
	uint64_t bytes;
	uint64_t tag_ns; /* of an anchor's start-up files, or 0 */
};

/* Takes from the patch's tables what the object and its manifest need. */
static int describe(struct object *o)
{
	struct gw_startup files = {0};
	const struct gw_patch *pt = o->opened;
	int err;

	gw_patch_info(pt, &o->info);
	gw_patch_remark(pt, o->made->remark, sizeof o->made->remark);
	err = gw_object_table_make(pt, o->ws->pool, &o->table, o->why);
	if (!err && o->made->spec.kind == GW_KIND_ANCHOR)
		err = gw_startup_apply_patch(&files, pt, o->why);
	o->tag_ns = files.count ? gw_startup_tag_ns(&files) : 0;
	gw_startup_free(&files);
	return !err && o->table_bytes && o->table_bytes != o->table.n ? GW_ESTATE : err;
}

/* Gathers a block of the object, and hashes and writes it while it is in the cache. */
static int store_block(void *arg, size_t i, unsigned worker)
{
	struct object *o = arg;
	const uint64_t at = i * o->block_bytes;
	const size_t n = gw_min_u64(o->block_bytes, o->bytes - at), table_at = gw_min_u64(at, o->table_bytes);
	const size_t of_table = gw_min_u64(n, o->table_bytes - table_at),
		     unwritten = o->made->draft_offset ? of_table : n;
	struct gw_file *f = gw_draft_file(o->made->draft);
	uint8_t *block = o->blocks + worker * o->block_bytes, *rest = block + of_table;
	/* An anchor is there already. Reading a hole allocates its pages, which a write would do under a lock. */
	int err = gw_fs_pread(o->ws->fs, f, block, n, at);

	if (of_table)
		memcpy(block, o->table.p + table_at, of_table);
	if (!err && o->made->bodies)
		err = gw_assembly_read(o->made->bodies, o->patch.p, at - table_at, n - of_table, rest, worker);
	else if (!o->made->draft_offset)
		memcpy(rest, o->patch.p + (at - table_at), n - of_table);
	for (size_t done = 0; !err && done < n; done += o->piece_bytes) {
		struct gw_digest d;

		gw_digest_of(block + done, gw_min_u64(o->piece_bytes, n - done), &d);
		memcpy(o->digests + (at + done) / o->piece_bytes * 32, d.b, 32);
	}
	return err || !unwritten ? err : gw_fs_pwrite(o->ws->fs, f, block, unwritten, at);
}

/* One worker hashes the table, while the others store the blocks. */
static int hash_table_or_store(void *arg, size_t i, unsigned worker)
{
	struct object *o = arg;

	if (i)
		return store_block(o, i - 1, worker);
	gw_digest_of(o->table.p, o->table.n, &o->table_digest);
	return 0;
}

static int write_object(struct object *o, const struct gw_mapping *patch)
{
	struct gw_pool *pool = o->ws->pool;
	int err = gw_patch_open_on(&o->opened, o->patch.p, o->patch.n, pool, o->why);

	if (!err)
		err = describe(o);
	if (err)
		return err;
	o->table_bytes = o->table.n;
	o->bytes = o->table_bytes + o->patch.n;
	o->piece_bytes = gw_piece_bytes_for(o->bytes);
	if (o->bytes > GW_OBJECT_MAX_BYTES)
		return gw_diag_set(o->why, GW_ELIMIT, "the patch or anchor has %llu bytes, but the limit is %llu",
				   (unsigned long long)o->bytes, GW_OBJECT_MAX_BYTES);
	o->pieces = (uint32_t)gw_div_up(o->bytes, o->piece_bytes);
	o->digests = malloc(32 * (size_t)o->pieces);
	o->block_bytes = gw_max_u64(o->piece_bytes, BLOCK_BYTES_MIN);
	o->blocks = malloc(pool->width * o->block_bytes);
	if (!o->digests || !o->blocks)
		return GW_ENOMEM;
	gw_meter_begin_run(o->ws->meter, GW_ACTIVITY_STORING, o->bytes);
	err = gw_fs_resize(o->ws->fs, gw_draft_file(o->made->draft), o->bytes);
	if (!err)
		err = pool->run(pool, gw_div_up(o->bytes, o->block_bytes) + 1, hash_table_or_store, o);
	if (!err)
		err = gw_fs_mapping_check(o->ws->fs, patch);
	return err ? gw_diag_set(o->why, err, "cannot write the patch or anchor to the store: %s", gw_err_text(err))
		   : 0;
}

/* Leaves of the piece table: their digests go into the manifest. */
static void hash_leaves(const struct object *o, struct gw_manifest *m, uint8_t *leaf_digests)
{
	size_t bytes = 32 * (size_t)o->pieces;

	m->table_pieces = 0;
	m->digest_count = o->pieces;
	m->digests = o->digests;
	if (o->pieces <= GW_INLINE_DIGESTS)
		return;
	m->table_pieces = (uint32_t)((bytes + GW_TABLE_LEAF_BYTES - 1) / GW_TABLE_LEAF_BYTES);
	m->digest_count = m->table_pieces;
	m->digests = leaf_digests;
	for (uint32_t i = 0; i < m->table_pieces; i++) {
		size_t at = (size_t)i * GW_TABLE_LEAF_BYTES, n = bytes - at;
		struct gw_digest d;

		gw_digest_of(o->digests + at, n < GW_TABLE_LEAF_BYTES ? n : GW_TABLE_LEAF_BYTES, &d);
		memcpy(leaf_digests + 32 * i, d.b, 32);
	}
}

static void fill_manifest(struct object *o, const struct gw_patch_info *info, struct gw_manifest *m)
{
	const struct gw_object_spec *spec = &o->made->spec;
	const int is_anchor = spec->kind == GW_KIND_ANCHOR;

	memset(m, 0, sizeof *m);
	m->kind = (uint16_t)spec->kind;
	m->encoding = GW_ENCODING_PLAIN;
	(void)snprintf(m->policy, sizeof m->policy, "%s", o->ws->policy);
	memcpy(m->run, spec->run, sizeof m->run);
	m->from = is_anchor ? spec->to : spec->from;
	m->to = spec->to;
	m->created_ns = gw_clock_wall_ns();
	m->expires_ns = m->created_ns + (is_anchor ? gw_anchor_lifetime_ns(info->bytes, o->bytes, o->tag_ns)
						   : GW_MANIFEST_LIFE_S * GW_LIFETIME_SECOND_NS);
	m->before = spec->adapter_base;
	if (!info->anchor)
		memcpy(m->before.lane, info->from_print, sizeof m->before.lane);
	memcpy(m->after.lane, info->to_print, sizeof m->after.lane);
	m->previous = spec->previous;
	m->object_bytes = o->bytes;
	m->tensor_table_bytes = o->table.n;
	m->changed = info->changed;
	m->elements = info->named_elements;
	m->piece_bytes = o->piece_bytes;
	m->object_pieces = o->pieces;
	m->tensor_table = o->table_digest;
}

static int has_same_bytes(const struct gw_manifest *a, const struct gw_manifest *b)
{
	return a->object_bytes == b->object_bytes && a->piece_bytes == b->piece_bytes && a->digests && b->digests &&
	       a->digest_count == b->digest_count && !memcmp(a->digests, b->digests, 32 * (size_t)a->digest_count);
}

/* Replaces m, which describes what was built, with the given manifest if that describes the same bytes. */
static int adopt(const struct object *o, struct gw_manifest *m)
{
	const struct gw_bytes given = o->made->action.manifest;
	const struct gw_manifest built = *m;
	int err = gw_root_open_manifest(o->ws->root, given.p, given.n, m, o->why);

	if (err || has_same_bytes(m, &built))
		return err;
	return gw_diag_set(
		o->why, GW_EDIGEST,
		"this host encodes it differently; the publisher may run another release of Godwit or libzstd");
}

static int sign_and_store(struct object *o)
{
	struct gw_new_object *made = o->made;
	const int signs = made->action.kind == GW_OBJECT_SIGN;
	uint8_t leaf_digests[32 * GW_INLINE_DIGESTS];
	struct gw_bytes manifest, table = {0};
	struct gw_manifest m;
	int err;

	fill_manifest(o, &o->info, &m);
	hash_leaves(o, &m, leaf_digests);
	err = signs ? gw_manifest_sign_by(&m, &made->action.signer, &made->manifest, &made->manifest_bytes, o->why)
		    : adopt(o, &m);
	if (err)
		return gw_diag_set(o->why, err, "cannot sign the manifest: %s", gw_err_text(err));
	manifest = signs ? (struct gw_bytes){made->manifest, made->manifest_bytes} : made->action.manifest;
	if (m.table_pieces)
		table = (struct gw_bytes){o->digests, 32 * (size_t)o->pieces};
	if (made->defers_sync)
		err = gw_draft_reveal(made->draft, &m, manifest.p, manifest.n, table.p, table.n, &made->unsynced,
				      o->why);
	else
		err = gw_draft_commit(made->draft, &m, manifest.p, manifest.n, table.p, table.n, o->why);
	made->draft = NULL;
	made->id = m.id;
	made->bytes = o->bytes;
	made->pieces = o->pieces;
	return err;
}

static int read_built(void *ctx, uint32_t piece, uint8_t *p, size_t n)
{
	const struct object *o = ctx;
	const struct gw_manifest *m = gw_object_manifest(o->made->action.damaged);

	if (piece >= m->table_pieces)
		return gw_fs_pread(o->ws->fs, gw_draft_file(o->made->draft), p, n,
				   (uint64_t)(piece - m->table_pieces) * m->piece_bytes);
	memcpy(p, o->digests + (size_t)piece * GW_TABLE_LEAF_BYTES, n);
	return 0;
}

static int repair(struct object *o)
{
	enum { ROUNDS_MAX = 1000 };
	uint8_t leaf_digests[32 * GW_INLINE_DIGESTS];
	struct gw_manifest built = {.object_bytes = o->bytes, .piece_bytes = o->piece_bytes};
	int err = GW_EAGAIN;

	hash_leaves(o, &built, leaf_digests);
	if (!has_same_bytes(gw_object_manifest(o->made->action.damaged), &built))
		return gw_diag_set(o->why, GW_EDIGEST, "another release has encoded it differently");
	for (int round = 0; err == GW_EAGAIN && round < ROUNDS_MAX; round++) /* Peers may be sending the same pieces. */
		err = gw_object_fill(o->made->action.damaged, read_built, o);
	return err;
}

static int map_file(struct gw_fs *fs, const char *path, struct gw_mapping *out, struct gw_diag *why)
{
	const int err = gw_fs_map_path(fs, path, 0, out);

	if (err)
		(void)gw_diag_set(why, err, "cannot read %s: %s", path, gw_err_text(err));
	return err;
}

int gw_new_object_finish(struct gw_new_object *made, const struct gw_workspace *ws, const char *path,
			 struct gw_diag *why)
{
	const uint64_t offset = made->draft_offset;
	struct object o = {made, ws, why, .table.max = GW_TENSOR_TABLE_MAX,
			   .table_bytes = offset ? offset : made->table_bytes};
	/* The small syncs that precede a head would have to wait for whatever the disk has been given. */
	const unsigned hints = GW_OPEN_CROWDED | (made->defers_sync ? GW_OPEN_FILLED : GW_OPEN_EAGER);
	struct gw_mapping file;
	int err =
		made->draft ? gw_fs_map(ws->fs, gw_draft_file(made->draft), &file) : map_file(ws->fs, path, &file, why);

	if (!err) {
		o.patch = file.n > offset ? (struct gw_bytes){file.p + offset, file.n - offset} : o.patch;
		err = made->draft ? 0 : gw_draft_new(&made->draft, ws->store, hints, why);
		if (!err)
			err = write_object(&o, &file);
		gw_patch_close(o.opened);
		(void)gw_fs_unmap(ws->fs, &file);
	}
	if (!err)
		err = made->action.kind == GW_OBJECT_REPAIR ? repair(&o) : sign_and_store(&o);
	gw_new_object_abandon(made);
	free(o.blocks);
	free(o.digests);
	gw_wr_free(&o.table);
	return err;
}

int gw_new_object_begin(struct gw_new_object *o, const struct gw_workspace *ws, struct gw_diff_target *target,
			struct gw_diff_options *opt, struct gw_diag *why)
{
	int err = gw_draft_new(&o->draft, ws->store, GW_OPEN_CROWDED | GW_OPEN_EAGER, why);

	if (!err)
		*target = (struct gw_diff_target){gw_draft_file(o->draft), GW_TENSOR_TABLE_HEADER, gw_tensor_row_bytes};
	opt->target = target;
	opt->watch = gw_meter_begin(ws->meter, GW_ACTIVITY_ENCODING, 0);
	return err;
}

int gw_new_object_encode(struct gw_new_object *o, const struct gw_workspace *ws, const struct gw_checkpoint *c,
			 struct gw_diff_options opt, struct gw_diff_report *report, struct gw_diag *why)
{
	struct gw_diff_target target;
	int err = gw_new_object_begin(o, ws, &target, &opt, why);

	if (!err)
		err = gw_diff(NULL, c, ws->fs, ws->pool, &opt, "the anchor", report, why);
	o->draft_offset = err ? 0 : report->offset;
	return err;
}

void gw_new_object_abandon(struct gw_new_object *o)
{
	gw_draft_abort(o->draft);
	o->draft = NULL;
	o->draft_offset = o->table_bytes = 0;
	o->bodies = NULL;
}

int gw_mapped_patch_open(struct gw_mapped_patch *out, struct gw_fs *fs, const char *path, struct gw_diag *why)
{
	int err = map_file(fs, path, &out->bytes, why);

	if (!err && (err = gw_patch_open(&out->patch, out->bytes.p, out->bytes.n, why)))
		(void)gw_fs_unmap(fs, &out->bytes);
	return err;
}

void gw_mapped_patch_close(struct gw_mapped_patch *p, struct gw_fs *fs)
{
	gw_patch_close(p->patch);
	(void)gw_fs_unmap(fs, &p->bytes); /* whether it shrank was asked before anything was signed */
}

int gw_stored_manifest(struct gw_store *store, const struct gw_digest *id, struct gw_manifest *out)
{
	uint8_t *bytes;
	size_t n;
	int err = gw_store_manifest(store, id, &bytes, &n);

	if (err)
		return err;
	err = gw_manifest_reopen(bytes, n, out);
	out->digests = NULL;
	free(bytes);
	return err;
}
