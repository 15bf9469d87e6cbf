#include "patch/disk/proof.h"

#include <sodium.h>

#include "base/num.h"

enum { SAMPLES_MAX = 4096, SAMPLE_BYTES = 4096 };

static void absorb(uint8_t digest[16], const uint8_t *p, uint64_t n)
{
	(void)crypto_generichash(digest, 16, p, n, digest, 16);
}

struct gw_checkpoint_proof gw_checkpoint_prove(const struct gw_checkpoint *c)
{
	const uint64_t count = gw_checkpoint_tensors(c), samples = gw_min_u64(count, SAMPLES_MAX);
	struct gw_checkpoint_proof proof = {{0}, {0}};

	for (uint64_t i = 0; i < samples; i++) {
		const struct gw_tensor *t = gw_checkpoint_tensor(c, (uint32_t)(i * count / samples));

		absorb(proof.weights, t->p, gw_min_u64(t->bytes, SAMPLE_BYTES));
	}
	for (uint32_t i = 0; i < gw_checkpoint_others(c); i++)
		absorb(proof.files, gw_checkpoint_other(c, i)->p, gw_checkpoint_other(c, i)->bytes);
	return proof;
}

struct gw_checkpoint_proof gw_checkpoint_prove_path(struct gw_fs *fs, const char *path)
{
	struct gw_checkpoint_proof proof = {{0}, {0}};
	struct gw_checkpoint *c;

	if (!gw_checkpoint_open_model(&c, fs, path, NULL)) {
		proof = gw_checkpoint_prove(c);
		gw_checkpoint_close(c);
	}
	return proof;
}
