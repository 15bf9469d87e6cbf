/*
 * The step records of one run (proto/HEALTH.md, "Step records"): one for each version that a trainer has published.
 * A *job* is the model or one adapter, and its records follow only each other. A rewind gives the run a new ID, and the
 * earlier records stay under their own.
 *
 * A log has a fixed size. When it is full, two of a job's older records are merged, so that it always covers the whole
 * run. A zeroed log is empty.
 *
 * Invariants: `serial` rises from each record to the next, also from one run to the next, so a reader can use it
 * as a cursor. The newest GW_STEPS_RECENT records have not been merged. No figure is negative.
 */
#ifndef GW_REPORT_STEPS_H
#define GW_REPORT_STEPS_H

#include "base/buf.h"
#include "base/num.h"
#include "trust/manifest.h"
#include "wire/msg.h"

enum { GW_STEPS_MAX = 224, GW_STEPS_RECENT = 96, GW_STEP_JSON_MAX = 1024, GW_STEP_RUN_NAME_MAX = 64 };
enum { GW_STEP_LOGS_MAX = 32, GW_STEPS_FILE_MAX = 2 << 20 };

/* Ledger queries for these numbers, which no version has, ask for the newest run's step records, and for the totals of
 * all runs. */
#define GW_STEPS_QUERY (UINT64_C(1) << 63)
#define GW_RUNS_QUERY (GW_STEPS_QUERY + 1)

/* The number that asks for the step records of any run that is still kept. It has the first seven bytes of the ID. */
static inline uint64_t gw_steps_query_of(const uint8_t run[GW_RUN_BYTES])
{
	return UINT64_C(3) << 62 | gw_le64(run) << 8 >> 8;
}

/* Returns the query's number if it is one of these three kinds, or else 0. */
static inline uint64_t gw_history_query(int has_version, uint64_t version)
{
	return has_version && version >= GW_STEPS_QUERY ? version : 0;
}

static inline struct gw_m_ctl_mesh gw_history_question(struct gw_text policy, uint64_t query)
{
	return (struct gw_m_ctl_mesh){.policy = policy, .last = 1, .has_version = 1, .version = query};
}

/* These numbers are stored and sent, so a new figure goes at the end. */
enum gw_step_figure {
	GW_STEP_PATCH_BYTES,
	GW_STEP_ENCODE_S,
	GW_STEP_DELIVER_S,
	GW_STEP_STAGE_S,
	GW_STEP_PAUSE_S,
	GW_STEP_SERVED_S,
	GW_STEP_UPDATE_WAIT_S,
	GW_STEP_ROLLOUT_WAIT_S,
	GW_STEP_STEP_S,
	GW_STEP_ROLLOUTS,
	GW_STEP_STALENESS_MEAN,
	GW_STEP_STALENESS_MAX,
	GW_STEP_TOKENS_PER_S,
	GW_STEP_ISLANDS,
	GW_STEP_WANTED_ISLANDS,
	GW_STEP_TOKENS,
	GW_STEP_FIGURES
};

struct gw_step_record {
	uint8_t run[GW_RUN_BYTES];
	uint64_t version, published_ns;
	/* It is published_ns unless the clock has been set back, so a record that is made again has the same. */
	uint64_t serial;
	uint64_t steps;			       /* that it stands for; the other members name the last of them */
	char adapter[GW_ADAPTER_NAME_MAX + 1]; /* empty if the version is one of the model */
	bool is_complete;
	bool is_rewind;			 /* Its job has gone back to this version, which is therefore no new step. */
	bool is_abandoned;		 /* Its job has gone back to an earlier version since. */
	double figures[GW_STEP_FIGURES]; /* NAN if not known */
};

struct gw_step_log {
	char policy[GW_POLICY_NAME_MAX + 1], run_name[GW_STEP_RUN_NAME_MAX + 1];
	uint8_t run[GW_RUN_BYTES];
	uint64_t last_serial; /* of the newest record that it has had in any run */
	size_t n;
	struct gw_step_record v[GW_STEPS_MAX];
};

/* Some logs of one host, oldest first. A zeroed list is empty. */
struct gw_step_logs {
	struct gw_step_log *v[GW_STEP_LOGS_MAX];
	size_t n;
	int has_changed; /* The owner clears it. */
};

/* --- steps.c --- */

/* Whether that is another run than the log's. A new ID with the same name is not. `name` is NULL if it is not known. */
bool gw_step_log_is_other_run(const struct gw_step_log *log, const uint8_t run[GW_RUN_BYTES], const char *name);
/* Another run empties the log. */
void gw_step_log_follow_run(struct gw_step_log *log, const uint8_t run[GW_RUN_BYTES], const char *name);
int gw_step_is_inherited(const struct gw_step_log *log, const struct gw_step_record *record);
/* Appends an incomplete record, and returns it. Other records may move. If the number does not rise, the record is a
 * rewind, and the job's records of later versions are abandoned. */
struct gw_step_record *gw_step_log_add(struct gw_step_log *log, const char *adapter, uint64_t version,
				       uint64_t published_ns);
/* These return NULL if there is none. The first two find no merged record, and the third no inherited one. */
struct gw_step_record *gw_step_log_at(struct gw_step_log *log, uint64_t serial);
const struct gw_step_record *gw_step_log_find(const struct gw_step_log *log, const char *adapter, uint64_t version);
const struct gw_step_record *gw_step_log_newest_of_model(const struct gw_step_log *log);
/* Returns the job's last record before `end` that is not abandoned, or NULL. */
const struct gw_step_record *gw_step_log_previous(const struct gw_step_log *log, const char *adapter,
						  const struct gw_step_record *end);
/* Returns the record that a trainer gets next, or NULL if that is not complete yet. */
const struct gw_step_record *gw_step_log_next(const struct gw_step_log *log, uint64_t after_serial);

/* --- step_logs.c --- */

/* Returns the policy's newest log that answers a query for step records, or NULL. */
struct gw_step_log *gw_step_logs_find(const struct gw_step_logs *logs, struct gw_text policy, uint64_t query);
/* Makes the policy's log if it is missing. Returns NULL without memory. */
struct gw_step_log *gw_step_logs_open(struct gw_step_logs *logs, const char *policy);
/* Appends a copy, if there is memory for it. The oldest log makes room. */
void gw_step_logs_keep(struct gw_step_logs *logs, const struct gw_step_log *log);
void gw_step_logs_free(struct gw_step_logs *logs);
void gw_step_logs_write(const struct gw_step_logs *logs, struct gw_wr *w);
/* The list must be empty, and stays so after an error. */
int gw_step_logs_read(struct gw_step_logs *logs, const uint8_t *p, size_t n);

/* --- steps_pack.c --- */

/* Writes as many of the newest records as `w` has room for. */
void gw_step_log_pack(const struct gw_step_log *log, struct gw_wr *w);
/* Whether all records fit an answer to a query, with room for a few more. */
bool gw_step_log_fits_answer(const struct gw_step_log *log);
/* Reads bytes from any host, and leaves `policy` alone. Returns 0, and leaves no records, if they are not a log. */
int gw_step_log_unpack(struct gw_step_log *log, struct gw_bytes packed);

/* --- steps_json.c --- */

/* One record takes less than GW_STEP_JSON_MAX bytes. */
void gw_step_record_json(const struct gw_step_record *record, struct gw_wr *w);
/* Writes the document with the records whose version is at least `from`, of one job or, for NULL, of all. */
void gw_step_log_json(const struct gw_step_log *log, const char *adapter, uint64_t from, struct gw_wr *w);

#endif
