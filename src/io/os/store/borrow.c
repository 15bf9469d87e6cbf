#include "io/os/store/borrow.h"

#include <limits.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/hex.h"
#include "base/path.h"
#include "io/os/store/store_impl.h"

struct check {
	const struct gw_manifest *manifest;
	const uint8_t *data, *piece_table;
};

static int check_piece(void *arg, size_t piece, unsigned)
{
	const struct check *c = arg;
	const struct gw_manifest *m = c->manifest;
	const uint8_t *bytes = piece < m->table_pieces ? c->piece_table + piece * GW_TABLE_LEAF_BYTES
						       : c->data + (piece - m->table_pieces) * m->piece_bytes;
	struct gw_digest expected, found;
	const int err = gw_manifest_piece_digest(m, (uint32_t)piece, c->piece_table, &expected);

	gw_digest_of(bytes, gw_manifest_piece_size(m, (uint32_t)piece), &found);
	return err || !gw_digest_equal(&expected, &found) ? GW_EDIGEST : 0;
}

static int path_of(char path[PATH_MAX], const char *dir, const struct gw_digest *id, const char *file)
{
	char name[2 * sizeof id->b + 1];

	return snprintf(path, PATH_MAX, "%s/objects/%s/%s", dir, gw_hex(name, id->b, sizeof id->b), file) < PATH_MAX
		       ? 0
		       : GW_ELIMIT;
}

static int map_data(struct gw_borrowed *b, struct gw_fs *fs, struct gw_pool *pool, const char *path)
{
	const struct gw_manifest *m = &b->manifest;
	uint64_t table_at, total_bytes;
	int err = gw_store_layout(m, &table_at, &total_bytes);

	if (!err)
		err = gw_fs_map_path(fs, path, 0, &b->mapping);
	if (err)
		return err;
	err = b->mapping.n != total_bytes ? GW_EDIGEST
					  : pool->run(pool, gw_manifest_pieces(m), check_piece,
						      &(struct check){m, b->mapping.p, b->mapping.p + table_at});
	if (err) {
		(void)gw_borrow_end(b, fs);
		return err;
	}
	b->payload = b->mapping.p + m->tensor_table_bytes;
	b->payload_bytes = gw_manifest_payload_bytes(m);
	return 0;
}

int gw_borrow_object(struct gw_borrowed *out, struct gw_fs *fs, struct gw_pool *pool, const char *dir,
		     const struct gw_digest *id)
{
	char path[PATH_MAX];
	uint8_t *signed_bytes = NULL;
	size_t n;
	int err = path_of(path, dir, id, "manifest");

	if (!err)
		err = gw_store_read_file(fs, path, GW_MANIFEST_MAX, &signed_bytes, &n);
	if (!err && (gw_manifest_reopen(signed_bytes, n, &out->manifest) || !gw_digest_equal(&out->manifest.id, id)))
		err = GW_EDIGEST;
	if (!err)
		err = path_of(path, dir, id, "data");
	if (!err)
		err = map_data(out, fs, pool, path);
	out->manifest.digests = NULL;
	free(signed_bytes);
	return err;
}

int gw_borrow_end(struct gw_borrowed *b, struct gw_fs *fs)
{
	return gw_fs_unmap(fs, &b->mapping);
}
