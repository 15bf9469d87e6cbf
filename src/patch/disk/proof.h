/* Shows that a rank can read a checkpoint itself, so that the daemon reads no files for it that it has no right to. */
#ifndef GW_PATCH_PROOF_H
#define GW_PATCH_PROOF_H

#include "weights/checkpoint.h"

struct gw_checkpoint_proof {
	uint8_t weights[16]; /* a digest of samples of the tensors */
	uint8_t files[16];   /* a digest of all other files */
};

struct gw_checkpoint_proof gw_checkpoint_prove(const struct gw_checkpoint *c);
/* The same for a user's directory. The proof is zero if that cannot be read. */
struct gw_checkpoint_proof gw_checkpoint_prove_path(struct gw_fs *fs, const char *path);

#endif
