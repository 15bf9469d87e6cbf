/*
 * Presents a publisher's newest version as a checkpoint with files, which can be read and projected. The model is not
 * written to the disk: the tensors are those of the base, and the files are those of the stored anchor, with holes in
 * place of the tensors. It is used on a worker.
 */
#ifndef GW_DAEMON_PUBLISH_STORED_CHECKPOINT_H
#define GW_DAEMON_PUBLISH_STORED_CHECKPOINT_H

#include "daemon/publish/publish_job.h"

struct gw_stored_checkpoint {
	struct gw_checkpoint *checkpoint;
	struct gw_publish_job *owner;
	struct gw_tensor *tensors;
	char *dir;
	int must_empty_base;
};

/* `owner` gives the workspace, the chain and the base, which nothing else may use meanwhile. Close the result after an
 * error too. */
int gw_stored_checkpoint_open(struct gw_stored_checkpoint *out, struct gw_publish_job *owner, struct gw_diag *why);
/* The base keeps its memory only if it was whole before. */
void gw_stored_checkpoint_close(struct gw_stored_checkpoint *s);

#endif
