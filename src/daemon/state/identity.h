/*
 * Who this host is: its keys, the root that it trusts, its member record, and how it came by them.
 *
 *     STATE/host.key   Ed25519 and CURVE keys, 0600; made when missing, with host.key.pub beside it
 *     STATE/root       the signed root record (or where trust.root says)
 *     STATE/member     this host's signed member record (or where trust.certificate says)
 *     STATE/notices    what the mesh was told since: later roots, revocations (trust/notices.h)
 *     STATE/members    records of members known when the daemon last looked: whom to dial first
 *     STATE/bootstraps join addresses (bootstraps.h)
 *
 * All files appear whole or not at all. Blocks; call before the loop runs, or on a worker.
 */
#ifndef GW_DAEMON_IDENTITY_H
#define GW_DAEMON_IDENTITY_H

#include "base/file.h"
#include "config/config.h"
#include "trust/key.h"
#include "trust/member.h"
#include "trust/notices.h"
#include "trust/token.h"

struct gw_identity {
	struct gw_key *key;         /* a secret (trust/key.h) */
	struct gw_notices *notices; /* the root in force, and who is out */
	struct gw_member member;
	uint8_t *member_bytes; /* signed, as on disk */
	size_t member_n;
};

/* GW_ENOENT, with what to do, where this host has not joined yet. A member record whose addresses are not those of
 * the configuration is signed anew and stored. Region and island are the certificate's: GW_ECONFIG where the
 * configuration says others. */
int gw_identity_load(struct gw_identity *id, struct gw_fs *fs, const struct gw_config *c, struct gw_diag *why);
int gw_identity_save_notices(struct gw_fs *fs, const struct gw_config *c, const struct gw_notices *s, struct gw_diag *why);
/* Signs and stores the presence again if the configuration moved the host, or if its stamp is below above_ns. */
int gw_identity_refresh(struct gw_identity *id, struct gw_fs *fs, const struct gw_config *c, uint64_t above_ns,
			struct gw_diag *why);
/* Certifies this host anew by an `own` delegation that was verified, and stores the record. GW_EEXIST where it does not last
 * longer than what is there. */
int gw_identity_renew(struct gw_identity *id, struct gw_fs *fs, const struct gw_config *c, const struct gw_delegation *d,
		      struct gw_bytes signed_bytes, struct gw_diag *why);
/* Wipes the keys; a zeroed one is fine. */
void gw_identity_free(struct gw_identity *id);

/* Whether there is a member record, good or not. */
int gw_identity_has_joined(struct gw_fs *fs, const struct gw_config *c);
/* Becomes a member: makes keys where there are none, signs the member record with the token's key, tells a member
 * (unless the token names none: then this is the mesh's first host, and trust.root must be the token's), and stores
 * what came back, checked against the pinned root. */
int gw_identity_join(struct gw_fs *fs, const struct gw_config *c, const char *token, size_t n, struct gw_diag *why);
/* Asks the hosts that the token names whether they still accept this host's member record. Returns 0 if one does. */
int gw_identity_confirm(const struct gw_identity *id, const struct gw_config *c, const char *token, size_t n);

/* Members known before: those that were in; after an empty record (n 0) those that were dead; after another those that had
 * left. The last two must be let in too: should every other host have started again, nobody else would know them. */
enum { GW_IDENTITY_STATES = 3 };

/* Calls `each` for every stored record; bad ones are skipped, a missing file is no error. */
int gw_identity_members(struct gw_fs *fs, const struct gw_config *c,
			int (*each)(void *ctx, const void *record, size_t n), void *ctx, struct gw_diag *why);
int gw_identity_save_members(struct gw_fs *fs, const struct gw_config *c, const struct gw_bytes *records, size_t count,
			     struct gw_diag *why);

/* A secret key from its file; GW_EACCESS where others can read that. Files in $CREDENTIALS_DIRECTORY are this service's. */
int gw_identity_read_key(struct gw_key *k, struct gw_fs *fs, const char *path, struct gw_diag *why);
/* A whole small file, malloced; GW_ELIMIT above max. */
int gw_identity_read_file(struct gw_fs *fs, const char *path, size_t max, uint8_t **p, size_t *n, struct gw_diag *why);
/* The same of one that must be for its owner alone; GW_EACCESS where others can read it. */
int gw_identity_read_secret(struct gw_fs *fs, const char *path, size_t max, uint8_t **p, size_t *n, struct gw_diag *why);

#endif
