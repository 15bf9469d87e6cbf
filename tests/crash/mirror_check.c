#include "mirror_check.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "tests/unit/support/unit.h"
#include "base/hex.h"
#include "daemon/state/identity.h"
#include "io/os/clock.h"

static uint8_t *read_mirror(struct crash_fs *disk, const char *folder, const char *name, size_t *n)
{
	char path[128];
	uint8_t *p;

	(void)snprintf(path, sizeof path, "/mirror/%s/%s", folder, name);
	return gw_identity_read_file(crash_fs_table(disk), path, 1 << 24, &p, n, NULL) ? NULL : p;
}

/* The manifest and every piece. Sets *is_missing if the mirror lacks them. */
static struct gw_manifest check_mirrored(struct crash_fs *disk, const struct gw_root *root, const struct gw_digest *id,
					 int *is_missing)
{
	char name[65];
	size_t n, bytes;
	uint8_t *p = read_mirror(disk, "manifests", gw_hex(name, id->b, sizeof id->b), &n);
	uint8_t *object = read_mirror(disk, "objects", name, &bytes);
	struct gw_manifest m;
	struct gw_digest d;

	if (!p || !object) {
		*is_missing = 1;
		free(object);
		free(p);
		return (struct gw_manifest){0};
	}
	ck_assert_int_eq(gw_root_open_manifest(root, p, n, &m, NULL), 0);
	ck_assert(gw_digest_equal(&m.id, id));
	ck_assert_uint_eq(bytes, m.object_bytes);
	for (uint32_t i = 0; i < m.object_pieces; i++) {
		uint64_t at = (uint64_t)i * m.piece_bytes;

		gw_digest_of(object + at, (size_t)gw_manifest_piece_size(&m, i), &d);
		ck_assert_mem_eq(d.b, m.digests + 32 * i, 32);
	}
	free(object);
	free(p);
	return m;
}

/* An anchor of that version, or a skip to it from one. */
static int starts_at(const struct gw_head *h, uint64_t version)
{
	for (uint32_t i = 0; i < h->anchor_count; i++) {
		if (h->anchors[i].to == version)
			return 1;
		for (uint32_t k = 0; k < h->skip_count; k++)
			if (h->skips[k].from == h->anchors[i].to && h->skips[k].to == version)
				return 1;
	}
	return 0;
}

uint64_t mirror_check(struct crash_fs *disk, const struct gw_root *root)
{
	size_t n;
	uint8_t *p = read_mirror(disk, "heads", "demo", &n);
	struct gw_head h;
	struct gw_manifest m;
	int is_missing = 0;

	if (!p)
		return UINT64_MAX;
	ck_assert_int_eq(gw_root_open_head(root, gw_clock_wall_ns(), p, n, &h, NULL), 0);
	for (uint32_t i = 0; i < h.anchor_count; i++)
		(void)check_mirrored(disk, root, &h.anchors[i].manifest, &is_missing);
	for (uint32_t i = 0; i < h.skip_count; i++)
		(void)check_mirrored(disk, root, &h.skips[i].manifest, &is_missing);
	m = check_mirrored(disk, root, &h.manifest, &is_missing);
	while (!is_missing && m.kind != GW_KIND_ANCHOR && !starts_at(&h, m.to) && !starts_at(&h, m.from))
		m = check_mirrored(disk, root, &m.previous, &is_missing);
	if (is_missing) { /* A running host may have written the next head since, and then removed an old anchor. */
		size_t next_n;
		uint8_t *next = read_mirror(disk, "heads", "demo", &next_n);

		ck_assert_msg(next && (next_n != n || memcmp(next, p, n) != 0),
			      "the mirror lacks an object that its head of version %llu needs", (unsigned long long)h.newest);
		free(next);
	}
	free(p);
	return is_missing ? mirror_check(disk, root) : h.newest;
}
