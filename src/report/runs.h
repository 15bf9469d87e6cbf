/*
 * The totals of each run that a host has published, and of each adapter in it (proto/HEALTH.md, "Runs"). Steps and
 * tokens come from the step records. Island time and bytes come from the answers that all hosts give to queries.
 *
 * Invariant: no total ever falls. Each is a sum of increases, so nothing is lost with a host that leaves. A zeroed
 * table is empty.
 */
#ifndef GW_REPORT_RUNS_H
#define GW_REPORT_RUNS_H

#include "report/steps.h"
#include "trust/manifest.h"

enum { GW_RUNS_MAX = 192, GW_RUNS_FILE_MAX = 1 << 20 };

/* These numbers are stored and sent, so a new one goes at the end. */
enum gw_run_figure {
	GW_RUN_FIRST_NS, /* These two are times of publication. */
	GW_RUN_LAST_NS,
	GW_RUN_STEPS,
	GW_RUN_ABANDONED_STEPS,
	GW_RUN_ROLLOUTS,
	GW_RUN_TOKENS,
	/* An adapter has none of the following. */
	GW_RUN_ISLAND_MS,
	GW_RUN_BORDER_BYTES,
	GW_RUN_COUNTED_SERIAL, /* of the last step record that has been counted */
	GW_RUN_SURVEYED_NS,    /* when the hosts last answered, or 0, */
	GW_RUN_ISLANDS,	       /* and how many islands had engines then */
	GW_RUN_FIGURES
};

struct gw_run_totals {
	char policy[GW_POLICY_NAME_MAX + 1], name[GW_STEP_RUN_NAME_MAX + 1];
	char adapter[GW_ADAPTER_NAME_MAX + 1]; /* empty for the whole run, which includes its adapters */
	uint8_t run[GW_RUN_BYTES];	       /* its ID since the last rewind */
	uint64_t figures[GW_RUN_FIGURES];
};

/* How much of one host's counter for one policy is in the totals. The counter begins at 0 when its daemon starts. */
struct gw_border_reading {
	uint64_t key; /* a hash of the host's identity and the policy */
	uint64_t started_ns, bytes, read_ns;
};

struct gw_runs {
	struct gw_run_totals *v; /* in the order of their beginnings */
	size_t n, cap;
	struct gw_border_reading *readings; /* in the order of their keys */
	size_t reading_n, reading_cap;
	int has_changed; /* The owner clears it. */
};

/* --- runs.c --- */

/* Adds the complete records that have not been counted yet. Without memory, this and the next leave it to a later call.
 */
void gw_runs_count_steps(struct gw_runs *runs, const struct gw_step_log *log);
/* Adds what the hosts have done since their last answers. The records are about the log's policy and its precisions. */
void gw_runs_count_hosts(struct gw_runs *runs, const struct gw_step_log *log, const struct gw_r_host_status *hosts,
			 size_t count, uint64_t wall_ns);
/* Returns the name of the manifest's run, whichever ID and precision that had, or "" if it is not known. */
const char *gw_runs_name_of(const struct gw_runs *runs, const char *policy, const struct gw_manifest *m);
void gw_runs_free(struct gw_runs *runs);

/* --- runs_pack.c --- */

/* Writes the answer to GW_RUNS_QUERY, with as many of the policy's newest totals as `w` has room for. */
void gw_runs_pack(const struct gw_runs *runs, struct gw_text policy, struct gw_wr *w);
void gw_runs_write(const struct gw_runs *runs, struct gw_wr *w);
/* The table must be empty, and stays so after an error. */
int gw_runs_read(struct gw_runs *runs, const uint8_t *p, size_t n);

#endif
