/* Writes a publisher's record, which is what makes an object published (proto/STORE.md). */
#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "daemon/publish/publish_inside.h"

#define RANKS_SLOT "last-round"

static int write_record(struct gw_publisher *p, const struct gw_publish_record *record, struct gw_diag *why)
{
	const struct gw_publish_record announced = gw_unsynced_record(p, record);

	return gw_publish_record_put(&announced, p->cfg.store, p->slot, why);
}

void gw_publisher_discard(struct gw_publisher *p, const struct gw_unrecorded *made)
{
	for (size_t i = 0; made && i < sizeof made->objects / sizeof *made->objects; i++)
		if (!gw_digest_is_zero(&made->objects[i]))
			(void)gw_store_drop(p->cfg.store, &made->objects[i], NULL);
}

int gw_publisher_end_doubt(struct gw_publisher *p, struct gw_diag *why)
{
	int err;

	if (!p->in_doubt)
		return 0;
	err = write_record(p, &p->rec, why);
	if (err)
		return gw_diag_wrap(why, err, "cannot write the publication record of policy %s", p->cfg.policy);
	gw_publisher_discard(p, &p->doubtful);
	p->in_doubt = 0;
	return 0;
}

int gw_publisher_commit(struct gw_publisher *p, const struct gw_publish_record *next, const struct gw_unrecorded *made,
			struct gw_diag *why)
{
	int err = gw_publisher_end_doubt(p, why);

	assert(next != &p->rec && next->sequence_limit >= p->rec.sequence_limit);
	if (err) {
		gw_publisher_discard(p, made);
		return err;
	}
	err = write_record(p, next, why);
	if (!err) {
		p->rec = *next;
		return 0;
	}
	/* The write may have failed only after it had reached the disk, so the old record is written again. */
	p->in_doubt = 1;
	p->doubtful = made ? *made : (struct gw_unrecorded){0};
	(void)gw_publisher_end_doubt(p, NULL);
	return err;
}

/* --- The ranks of a version. The slot holds its manifest's ID, with their tokens in the first eight bytes by XOR. ---
 */

/* If this fails, the further precisions refuse the version. */
void gw_publisher_save_ranks(struct gw_publisher *p, const struct gw_digest *manifest, uint64_t tokens)
{
	struct gw_digest proof = *manifest;

	if (p->first || !p->next)
		return;
	gw_put_le64(proof.b, gw_le64(proof.b) ^ tokens);
	if (!gw_store_put(p->cfg.store, RANKS_SLOT, proof.b, sizeof proof.b, NULL))
		p->ranks_proof = proof;
}

void gw_publisher_load_ranks(struct gw_publisher *p)
{
	uint8_t *saved = NULL;
	size_t n;

	if (p->cfg.precisions > 1 && !gw_store_get(p->cfg.store, RANKS_SLOT, &saved, &n, NULL) &&
	    n == sizeof p->ranks_proof.b)
		memcpy(p->ranks_proof.b, saved, n);
	free(saved);
}

int gw_publisher_ranks_of_newest(const struct gw_publisher *p, uint64_t *tokens)
{
	const uint8_t *proof = p->ranks_proof.b, *newest = p->rec.manifest.b;

	*tokens = gw_le64(proof) ^ gw_le64(newest);
	return !memcmp(proof + sizeof *tokens, newest + sizeof *tokens, sizeof p->ranks_proof.b - sizeof *tokens);
}
