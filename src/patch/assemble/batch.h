/*
 * Batches: the records in which a rank describes its share of a version. Format: proto/PUBLISH.md. This is the writer;
 * patch/assemble/assembly.h reads.
 */
#ifndef GW_PATCH_BATCH_H
#define GW_PATCH_BATCH_H

#include <string.h>

#include "patch/assemble/box.h"
#include "patch/diff/scan.h"

enum {
	GW_PUT_PROTOCOL = 1,
	GW_PUT_RANKS_MAX = 4096,
	GW_BATCH_MAX = 240 * 1024,     /* bytes */
	GW_BATCH_STRETCH = 224 * 1024, /* bytes of the elements that one record tells of, at most */
	GW_BATCH_CHANGES_MAX = 16384,  /* So many changes of any width fit into one record. */
	GW_OLD_BITS_MAX = 96 * 1024,   /* bytes of one pub_old */
	GW_RING_SLOTS = 32,	       /* batches of a rank under way */
	GW_RING_BYTES = GW_RING_SLOTS * GW_BATCH_MAX,
};

enum gw_batch_record {
	GW_BATCH_PART = 1,
	GW_BATCH_CHANGES = 2,
	GW_BATCH_BITS = 3,
	/* Only a rank that owns tiles sends these: */
	GW_BATCH_CLAIM = 4,
	GW_BATCH_TILE_CHANGES = 5,
	GW_BATCH_PROPOSAL = 6,
	GW_BATCH_TILE = 7,
	GW_BATCH_BODY = 8,
	GW_BATCH_OLD_BITS = 9,
};

/* Such a rank sends a version in three passes, and waits for the daemon's answer after each. */
enum gw_batch_pass { GW_PASS_CLAIMS, GW_PASS_PROPOSALS, GW_PASS_BODIES, GW_PASSES };

/* With these values of a pub_ping, a rank says that it waits for the other ranks, exits with success, or exits with
 * an error. */
enum { GW_PING_WAITING = 2, GW_PING_FAREWELL = 3, GW_PING_FAILING = 4 };

/* Whether a rank would compare with the daemon's base, and keep no copy of its own. */
enum gw_sharing { GW_SHARING_NEVER, GW_SHARING_POSSIBLE, GW_SHARING_WANTED };

/* How the old bits of a claim are corrected. The first four are the top bits of a record's number in pub_old. */
enum gw_correction {
	GW_CORRECTION_BITS,
	GW_CORRECTION_CHANGES,
	GW_CORRECTION_PATCHES,
	GW_CORRECTION_CONTINUED,
	GW_CORRECTION_NONE,
	GW_CORRECTION_PENDING, /* The fingerprints alone do not decide it. */
	GW_CORRECTION_UNKNOWN,
};
enum { GW_CORRECTION_SHIFT = 30 };
enum gw_bodies { GW_BODIES_ALONE, GW_BODIES_OF_SCALES, GW_BODIES_AFTER_SCALES };

struct gw_batch_writer {
	uint8_t *p; /* room for GW_BATCH_MAX bytes */
	size_t n;
	/* Takes the n bytes at p. */
	int (*send)(void *ctx, struct gw_batch_writer *w);
	void *ctx;
};

/* The tensors that the daemon holds for ranks that keep scales. */
static inline int gw_batch_is_scale(const char *name)
{
	return strstr(name, "scale") != NULL;
}

/* All errors are those of `send`. This begins a record; *rest is room for so many bytes behind its number. */
int gw_batch_record(struct gw_batch_writer *w, enum gw_batch_record kind, uint32_t number, size_t bytes, uint8_t **rest);
/* Writes a part. With `prints`, which are the old fingerprint and the new, it is a claim, and nothing follows it. */
int gw_batch_part(struct gw_batch_writer *w, uint32_t tensor, const struct gw_box *box, const uint64_t prints[4]);
/* One of these two follows a part of that many elements. */
int gw_batch_bits(struct gw_batch_writer *w, uint64_t elements, unsigned width, const uint8_t *bits);
int gw_batch_changes(struct gw_batch_writer *w, uint64_t elements, unsigned width, const struct gw_tile_changes *c);
/* Writes a count, the places less `first`, and the new bits, which take 4 + count * (4 + width) bytes. */
void gw_batch_pack_changes(uint8_t *out, const uint32_t *at, const uint8_t *bits, size_t count, unsigned width, uint32_t first);
int gw_batch_flush(struct gw_batch_writer *w);

int gw_batch_has_only_proposals(const uint8_t *batch, size_t n);

#endif
