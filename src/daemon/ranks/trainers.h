/*
 * Where the ranks of trainers put tensors (proto/PUBLISH.md): RUN/publish.sock for those of this host, publish.listen
 * for those of others. For each policy there is one base, which ranks of this host map and compare with, and at most
 * one round: a version on its way from its ranks to the publisher (daemon/publish/publish.h).
 *
 * All is decided on the loop's thread. One thread of its own takes batches in, one for each policy reads the base,
 * codes and moves it on, so that the mesh's workers never wait for a trainer.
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
