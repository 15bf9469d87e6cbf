/* Small files that the verbs of keys and records share: reading them whole, and keys by their kind. */
#ifndef GW_TOOLS_RECORDS_H
#define GW_TOOLS_RECORDS_H

#include "config/precisions.h"
#include "tools/cli/cmd.h"
#include "trust/key.h"
#include "trust/root.h"

/* First, in a verb that makes or reads secret keys: libsodium starts, and the process closes itself (io/os/process/private.h). */
int secrets_init(void);

/* The whole file, malloced (at least one byte); GW_ELIMIT beyond max. The message names the path. */
int record_read(struct args *a, const char *path, size_t max, uint8_t **p, size_t *n);

/* The record that --root names, which the verb declares; with the digest `pin`, where that is not NULL. */
int record_root(struct args *a, const struct gw_digest *pin, struct gw_root *root);

/* A secret key file of that kind; refused where others than its owner may read it. Wipe it after use. */
int record_secret_key(struct args *a, const char *path, enum gw_key_kind kind, struct gw_key *k);

/* Writes PATH (secret, 0600) and PATH.pub, or neither; existing ones are not replaced. */
int record_write_key(struct args *a, const char *path, const struct gw_key *k);

/* The newest root of a mesh folder: root.v1, then root.v2, … as far as they go, each verified by the one before. */
int record_newest_root(struct args *a, const char *dir, struct gw_root *root);
/* Signs `next` with the root keys in that directory, and writes it to `path` (cmd_rotate.c). */
int record_sign_root(struct args *a, const char *dir, const struct gw_root *old, struct gw_root *next, const char *path);

/* These mark the entries of a root record that declare a precision, and that say that one quantises its activations. */
enum { DECLARATION_UNTIL_NS = 1, ACTIVATIONS_UNTIL_NS = 2 };
#define ACTIVATIONS_SUFFIX ".a"

struct declared_precisions {
	unsigned n;
	char name[GW_PRECISIONS_MAX][16], policy[GW_PRECISIONS_MAX][GW_POLICY_NAME_MAX + 1];
	uint8_t quantises_activations[GW_PRECISIONS_MAX];
};

void record_precisions(struct declared_precisions *out, const struct gw_root *root);

#endif
