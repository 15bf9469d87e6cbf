/*
 * A run has another ID in each precision (proto/PUBLISH.md, "Precisions"), but clients know it by one name, which is
 * its ID in the first. The name cannot be computed from the other IDs, so a front remembers those of the last runs.
 */
#ifndef GW_DAEMON_FRONT_RUN_NAMES_H
#define GW_DAEMON_FRONT_RUN_NAMES_H

#include <pthread.h>
#include <stdint.h>

enum { GW_RUN_NAMES_MAX = 16 }; /* An engine may be held at an earlier run, or be slow to leave it. */

/* All functions but the first two may be called from any thread. */
struct gw_run_names {
	pthread_mutex_t lock;
	uint8_t runs[GW_RUN_NAMES_MAX][16];
	uint64_t noted;
};

void gw_run_names_init(struct gw_run_names *names);
void gw_run_names_free(struct gw_run_names *names);
/* Remembers a run of the first precision. */
void gw_run_names_note(struct gw_run_names *names, const uint8_t run[16]);
int gw_run_names_are_known(struct gw_run_names *names);
/* Replaces the ID by its run's name. An ID whose name is not known stays. */
void gw_run_names_apply(struct gw_run_names *names, uint8_t run[16]);

#endif
