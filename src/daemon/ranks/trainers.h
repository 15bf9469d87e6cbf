/*
 * Where the ranks of trainers put tensors (proto/PUBLISH.md): RUN/publish.sock for those of this host, and
 * publish.listen for those of others. The machine of src/publish decides which ranks make up a version.
 *
 * That happens on the loop's thread. One further thread takes batches in, and one for each policy reads the base and
 * chooses the coding tables, so that the mesh's workers never wait for a trainer.
 */
#ifndef GW_DAEMON_TRAINERS_H
#define GW_DAEMON_TRAINERS_H

#include "daemon/publish/publishers.h"

struct gw_trainers;

/* On error *out is still to be stopped and freed. */
int gw_trainers_new(struct gw_trainers **out, const struct gw_env *env, const struct gw_publishers *publishers,
		    struct gw_diag *why);
/* The one before the core's workers are freed, the other after. NULL does nothing. */
void gw_trainers_stop(struct gw_trainers *t);
void gw_trainers_free(struct gw_trainers *t);

#endif
