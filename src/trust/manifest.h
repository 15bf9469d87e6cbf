/*
 * Manifests and heads: the two signed records of a policy. Formats: proto/MANIFEST.md.
 *
 * Signed form: trust/signed.h, the raw bytes begin with "godwit-manifest1" or "godwit-head----1". Always verify
 * first (trust/root.h says by which key), then parse. Digests are BLAKE2b-256. A record's id is the digest
 * of its whole signed form; an object is named by its manifest's id.
 *
 * The object of a manifest is one byte string: the tensor table, then the payload (a patch file; for an
 * anchor the patch file from nothing). It is cut into pieces of piece_bytes (the last may be shorter).
 * Their digests stand in the manifest where they fit (at most 512); else the digests form the piece
 * table, cut into leaves of 64 KiB, and the manifest holds the digests of those leaves. Pieces are then
 * numbered: leaves of the piece table first (0 … table_pieces-1), then the object's.
 */
#ifndef GW_TRUST_MANIFEST_H
#define GW_TRUST_MANIFEST_H

#include <stdint.h>

#include "base/err.h"
#include "trust/signed.h"

enum {
	GW_MANIFEST_MAX = 32 * 1024,
	GW_HEAD_MAX = 4 * 1024,
	GW_INLINE_DIGESTS = 512,
	GW_TABLE_LEAF_BYTES = 64 * 1024,
	GW_PIECE_MIN = 64 * 1024,
	GW_PIECE_MAX = 4 * 1024 * 1024,
	GW_RUN_BYTES = 16,
	GW_POLICY_NAME_MAX = 64,
	GW_HEAD_LIST_MAX = 32,
	GW_HEAD_BRIDGES_MAX = 2,   /* that a publisher lists */
	GW_HEAD_ADAPTERS_MAX = 48, /* with the longest names they fit a head of two anchors, two bridges and two skips */
	GW_ADAPTER_NAME_MAX = 32,
};
/* The most that a manifest can describe: 4 TiB in 2^20 pieces, and the leaves of their table. */
#define GW_OBJECT_MAX_BYTES (1ull * GW_INLINE_DIGESTS * (GW_TABLE_LEAF_BYTES / 32) * GW_PIECE_MAX)
enum { GW_OBJECT_PIECES_MAX = GW_INLINE_DIGESTS + GW_INLINE_DIGESTS * (GW_TABLE_LEAF_BYTES / 32) };
#define GW_HEAD_LIFE_MAX_NS (3600ull * 1000000000) /* from created to expires; usual are 2 to 5 minutes */

enum gw_manifest_kind { GW_KIND_TRANSITION = 1, GW_KIND_ANCHOR = 2, GW_KIND_ADAPTER = 3, GW_KIND_BRIDGE = 4 };
enum gw_encoding { GW_ENCODING_PLAIN = 1, GW_ENCODING_SEALED = 2 };

/* A whole-model fingerprint, see patch/fingerprint.h. */
struct gw_model_print {
	uint64_t lane[2];
};

struct gw_manifest {
	uint16_t kind;       /* unknown ones parse, are carried, and are never applied */
	uint16_t encoding;
	char policy[GW_POLICY_NAME_MAX + 1];
	uint8_t run[GW_RUN_BYTES];
	uint64_t from, to;   /* versions; for an anchor from = to */
	uint64_t created_ns, expires_ns; /* since the epoch */
	struct gw_model_print before, after; /* for an anchor before is all zero */
	struct gw_digest previous; /* id of the manifest published before this one in the run; zero for the first;
				      of a bridge, the manifest that ends in its source */
	uint64_t object_bytes;     /* tensor table and payload */
	uint64_t tensor_table_bytes;
	uint64_t changed, elements; /* elements changed; elements of the changed tensors: for people */
	uint32_t piece_bytes;
	uint32_t object_pieces;    /* ceil(object_bytes / piece_bytes) */
	uint32_t table_pieces;     /* leaves of the piece table; 0 where digests are inline */
	uint32_t digest_count;     /* of digests[]: object_pieces, or table_pieces */
	struct gw_digest tensor_table; /* digest of the tensor table alone */
	const uint8_t *digests;    /* digest_count * 32 bytes: points into the parsed bytes, or the caller's when built */
	struct gw_digest id;       /* set by parse and sign */
};

/* Which piece size a payload gets: clamp(power of two of bytes / 1024, 64 KiB, 4 MiB). */
uint32_t gw_piece_bytes_for(uint64_t object_bytes);
/* The size of the patch file, which is the object without its tensor table. */
uint64_t gw_manifest_payload_bytes(const struct gw_manifest *m);
/* Pieces in all, table leaves included. */
uint32_t gw_manifest_pieces(const struct gw_manifest *m);
/* Size in bytes of piece i. */
uint64_t gw_manifest_piece_size(const struct gw_manifest *m, uint32_t i);
/* What piece i must hash to; `table` is the whole piece table, or NULL while it is not there (then
 * GW_EAGAIN for pieces that need it). */
int gw_manifest_piece_digest(const struct gw_manifest *m, uint32_t i, const uint8_t *table, struct gw_digest *out);

struct gw_head_entry {
	struct gw_digest manifest;
	uint64_t from, to;
};

/* The newest version of each adapter: proto/ADAPTERS.md. */
struct gw_head_adapter {
	struct gw_digest manifest;
	uint64_t version;
	char name[GW_ADAPTER_NAME_MAX + 1];
};

struct gw_head_adapters {
	uint32_t count;
	struct gw_head_adapter v[GW_HEAD_ADAPTERS_MAX];
};

struct gw_head {
	char policy[GW_POLICY_NAME_MAX + 1];
	uint8_t run[GW_RUN_BYTES];
	uint64_t root_epoch, sequence;
	uint64_t newest;           /* version */
	struct gw_digest manifest; /* of the transition, or anchor, that ends in newest */
	/* Not 0 while the publisher's disk lacks the patch to `newest`: by so much is the version before it lower. */
	uint64_t lost_steps;
	uint64_t created_ns, expires_ns;
	uint32_t anchor_count, skip_count;
	struct gw_head_entry anchors[GW_HEAD_LIST_MAX], skips[GW_HEAD_LIST_MAX];
	struct gw_head_adapters adapters;
	struct gw_digest id;       /* set by parse and sign */
};

/* The newest version that a host can be expected to serve. Hosts still fetch a lost one, in case a peer has it. */
static inline uint64_t gw_head_available(const struct gw_head *h)
{
	return h->newest - h->lost_steps;
}

/* Raw bytes of a record, unsigned: appended to w. */
void gw_manifest_write(const struct gw_manifest *m, struct gw_wr *w);
void gw_head_write(const struct gw_head *h, struct gw_wr *w);
/* The last part of a record; none at all where the list is empty. */
void gw_head_adapters_write(const struct gw_head_adapters *l, struct gw_wr *w);
void gw_head_adapters_read(struct gw_head_adapters *l, struct gw_rd *r);

/* raw + trailer. *signed_bytes is malloced. Sets ->id. GW_EINVAL where open would
 * refuse the record. */
int gw_manifest_sign_by(struct gw_manifest *m, const struct gw_signer *s, uint8_t **signed_bytes, size_t *n, struct gw_diag *why);
int gw_head_sign_by(struct gw_head *h, const struct gw_signer *s, uint8_t **signed_bytes, size_t *n, struct gw_diag *why);

/* Verifies against the public key, then parses strictly. GW_ESIGNATURE, or what is wrong with the bytes;
 * `why` names the record. Neither looks at the clock. gw_root_open_manifest and gw_root_open_head find the key. */
int gw_manifest_open(const void *p, size_t n, const uint8_t pk[32], struct gw_manifest *m, struct gw_diag *why);
int gw_head_open(const void *p, size_t n, const uint8_t pk[32], struct gw_head *h, struct gw_diag *why);

/* Parses without verifying: for the bytes of a host's own store alone, which were verified on their way in. */
int gw_manifest_reopen(const void *p, size_t n, struct gw_manifest *m);

/* Whether entry i of the head's anchors is a bridge, which it is if it has the version of the entry before it. */
int gw_head_is_bridge(const struct gw_head *h, uint32_t i);

/* A kind and an encoding that this program can apply; others are carried. */
int gw_manifest_applies(const struct gw_manifest *m);
/* Why a manifest that the head lists as an adapter must not be loaded, or NULL. base: one that ends in its `from`, if known. */
const char *gw_adapter_unbound(const struct gw_manifest *m, const struct gw_head *h, const struct gw_manifest *base);

#endif
