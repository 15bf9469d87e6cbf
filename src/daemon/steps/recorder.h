/*
 * Makes the step records (proto/HEALTH.md) of the policies that this host publishes, and of its pool's. It only
 * observes: no version waits for it, and it has no errors to report. It runs on the loop's thread, and keeps the
 * records in the node's ledger, from where they are stored, and sent to trainers and other hosts.
 */
#ifndef GW_DAEMON_RECORDER_H
#define GW_DAEMON_RECORDER_H

struct gw_env;
struct gw_history;
struct gw_island_pool;
struct gw_publishers;
struct gw_recorders;
struct gw_surveys;

/* All of these outlive the recorders. */
struct gw_recorder_sources {
	const struct gw_env *env;
	const struct gw_publishers *publishers;
	struct gw_history *history;
	struct gw_surveys *surveys;
	struct gw_island_pool *island_pool; /* or NULL */
};

int gw_recorders_new(struct gw_recorders **out, const struct gw_recorder_sources *sources);
/* These two accept NULL. Call the second whenever a head may have changed. */
void gw_recorders_free(struct gw_recorders *all);
void gw_recorders_look(struct gw_recorders *all);

#endif
