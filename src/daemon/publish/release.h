/*
 * The release key that publish.release_key names: a key file (0600, or one of systemd's credentials), or the socket of
 * `godwit sign`, a process of its own that holds the key and signs nothing but manifests and heads. Then the key never is in
 * this process. Each signature is one short connection, so the signer may be restarted at any time.
 */
#ifndef GW_DAEMON_RELEASE_H
#define GW_DAEMON_RELEASE_H

#include "base/file.h"
#include "config/config.h"
#include "trust/key.h"
#include "trust/signed.h"

struct gw_release {
	struct gw_release *before; /* the one whose place it took: jobs may still sign with it */
	struct gw_signer signer;   /* thread-safe */
	struct gw_key *key;        /* a secret; NULL where a socket is asked */
	char socket[GW_CONFIG_TEXT_MAX];
};

/* Where it is a socket, the signer is asked who it is. */
int gw_release_open(struct gw_release **out, struct gw_fs *fs, const struct gw_config *c, struct gw_diag *why);
/* With all before it. */
void gw_release_free(struct gw_release *r);

#endif
