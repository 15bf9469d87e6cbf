#include "daemon/publish/mirror_bucket.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/hex.h"
#include "base/num.h"
#include "daemon/common/s3_signer.h"
#include "trust/key.h"

enum { KEY_BYTES = sizeof "manifests/" + 64, FOREIGN_MAX = 65536 };

static const char *key_of(char key[KEY_BYTES], const char *directory, const uint8_t id[32])
{
	char name[65];

	(void)snprintf(key, KEY_BYTES, "%s/%s", directory, gw_hex(name, id, 32));
	return key;
}

static uint64_t table_bytes(const struct gw_manifest *m)
{
	return m->table_pieces ? 32ULL * m->object_pieces : 0;
}

/* Reads the object's file as proto/MIRROR.md lays it out: the piece table, and then the object. */
static int read_object(const void *ctx, uint64_t at, void *p, size_t n)
{
	const struct gw_mirror_copy *c = ctx;
	struct gw_object *o = c->object;
	const struct gw_manifest *m = gw_object_manifest(o);
	int err = gw_foreground_yield(c->yield, c->stop);

	for (size_t done = 0, step = 0; !err && done < n; done += step) {
		int in_table = at + done < table_bytes(m);
		uint64_t place = at + done - (in_table ? 0 : table_bytes(m));
		uint64_t unit = in_table ? GW_TABLE_LEAF_BYTES : m->piece_bytes;
		uint32_t piece = (uint32_t)(place / unit) + (in_table ? 0 : m->table_pieces);

		step = (size_t)gw_min_u64(n - done, gw_manifest_piece_size(m, piece) - place % unit);
		err = gw_object_read(o, piece, place % unit, (uint8_t *)p + done, step);
	}
	return err;
}

int gw_mirror_bucket_upload(struct gw_mirror_bucket *b, const struct gw_mirror_copy *c, struct gw_diag *why)
{
	const struct gw_manifest *m = gw_object_manifest(c->object);
	struct gw_http_source body = {.read = read_object, .ctx = c, .size = table_bytes(m) + m->object_bytes};
	char key[KEY_BYTES];

	return gw_bucket_put(b->client, key_of(key, "objects", m->id.b), &body, 0, why);
}

int gw_mirror_bucket_drop(struct gw_mirror_bucket *b, const struct gw_root *root, const char *policy,
			  const uint8_t id[32], struct gw_diag *why)
{
	uint8_t bytes[GW_MANIFEST_MAX];
	struct gw_diag failure = {""};
	struct gw_manifest m;
	char key[KEY_BYTES];
	size_t n;
	int err;

	if (gw_map_get(&b->foreign, id, 32))
		return 0;
	err = gw_bucket_get(b->client, key_of(key, "manifests", id), bytes, sizeof bytes, &n, &failure);
	if (err)
		return err == GW_ENOENT || err == GW_ELIMIT ? 0 : gw_diag_set(why, err, "%s", failure.text);
	if (gw_root_open_manifest(root, bytes, n, &m, NULL))
		return 0;
	if (strcmp(m.policy, policy) != 0) {
		if (gw_map_count(&b->foreign) == FOREIGN_MAX) {
			gw_map_free(&b->foreign, NULL);
			gw_map_init(&b->foreign, gw_fs_nonce(b->s3.fs));
		}
		return gw_map_put(&b->foreign, id, 32, b, NULL);
	}
	err = gw_bucket_delete(b->client, key_of(key, "objects", id), why);
	return err ? err : gw_bucket_delete(b->client, key_of(key, "manifests", id), why);
}

int gw_mirror_bucket_new(struct gw_mirror_bucket **out, const struct gw_config *settings, struct gw_fs *fs,
			 const char *url, const atomic_int *stop, struct gw_diag *why)
{
	struct gw_mirror_bucket *b = calloc(1, sizeof *b);
	struct gw_bucket_config cfg;
	int err;

	if (!b)
		return GW_ENOMEM;
	gw_map_init(&b->foreign, gw_fs_nonce(fs));
	cfg = (struct gw_bucket_config){
		.url = b->s3.url, .prefix = b->s3.prefix, .ca = b->s3.ca, .signer = gw_s3_signer(&b->s3), .stop = stop};
	err = gw_s3_resolve(&b->s3, settings, fs, url, why);
	if (!err)
		err = gw_bucket_new(&b->client, &cfg, why);
	if (err) {
		gw_mirror_bucket_free(b);
		return err;
	}
	*out = b;
	return 0;
}

void gw_mirror_bucket_free(struct gw_mirror_bucket *b)
{
	if (!b)
		return;
	gw_bucket_free(b->client);
	gw_map_free(&b->foreign, NULL);
	gw_wipe(b, sizeof *b);
	free(b);
}
