/*
 * The step records of one run (proto/HEALTH.md, "Step records"): one for each version that the trainer has published.
 * A rewind gives the run a new ID, and the records of the versions that led to it stay under their own.
 *
 * A log has a fixed size. When it is full, two neighbours among its older records are merged, so that it always covers
 * the whole run. A zeroed log is empty.
 *
 * Invariants: `serial` rises from each record to the next, also from one run to the next, so a reader can use it
 * as a cursor. The newest GW_STEPS_RECENT records have not been merged. No figure is negative.
 */
#ifndef GW_REPORT_STEPS_H
#define GW_REPORT_STEPS_H

#include "base/buf.h"
#include "trust/manifest.h"
#include "wire/msg.h"

enum { GW_STEPS_MAX = 224, GW_STEPS_RECENT = 96, GW_STEP_JSON_MAX = 1024, GW_STEP_RUN_NAME_MAX = 64 };
enum { GW_STEP_LOGS_MAX = 16, GW_STEPS_FILE_MAX = 1 << 20 };

/* A ledger query for this number, which no version has, asks for step records. */
#define GW_STEPS_QUERY (UINT64_C(1) << 63)

static inline int gw_steps_are_asked(int has_version, uint64_t version)
{
	return has_version && version == GW_STEPS_QUERY;
}

static inline struct gw_m_ctl_mesh gw_steps_question(struct gw_text policy)
{
	return (struct gw_m_ctl_mesh){.policy = policy, .last = 1, .has_version = 1, .version = GW_STEPS_QUERY};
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
	GW_STEP_FIGURES
};

struct gw_step_record {
	uint8_t run[GW_RUN_BYTES];
	uint64_t version, published_ns;
	/* It is published_ns unless the clock has been set back, so a record that is made again has the same. */
	uint64_t serial;
	uint64_t steps;			       /* that it stands for; the other members name the last of them */
	char adapter[GW_ADAPTER_NAME_MAX + 1]; /* empty if the version is one of the model */
	int is_complete;
	double figures[GW_STEP_FIGURES]; /* NAN if not known */
};

struct gw_step_log {
	char policy[GW_POLICY_NAME_MAX + 1], run_name[GW_STEP_RUN_NAME_MAX + 1];
	uint8_t run[GW_RUN_BYTES];
	uint64_t last_serial; /* of the newest record that it has had in any run */
	size_t n;
	struct gw_step_record v[GW_STEPS_MAX];
};

/* The logs of one host. A zeroed list is empty. */
struct gw_step_logs {
	struct gw_step_log *v[GW_STEP_LOGS_MAX];
	size_t n;
	int has_changed; /* The owner clears it. */
};

/* --- steps.c --- */

/* A new ID empties the log, unless the run has the same name as before. `name` is NULL if it is not known. */
void gw_step_log_follow_run(struct gw_step_log *log, const uint8_t run[GW_RUN_BYTES], const char *name);
int gw_step_is_inherited(const struct gw_step_log *log, const struct gw_step_record *record);
/* Appends an incomplete record, and returns it. Other records may move. If the number has gone back, the records of
 * the abandoned versions are dropped. */
struct gw_step_record *gw_step_log_add(struct gw_step_log *log, const char *adapter, uint64_t version,
				       uint64_t published_ns);
/* These return NULL if there is none. The first two find no merged record, and the third no inherited one. */
struct gw_step_record *gw_step_log_at(struct gw_step_log *log, uint64_t serial);
const struct gw_step_record *gw_step_log_find(const struct gw_step_log *log, const char *adapter, uint64_t version);
const struct gw_step_record *gw_step_log_newest_of_model(const struct gw_step_log *log);
/* Returns the record that a trainer gets next, or NULL if that is not complete yet. */
const struct gw_step_record *gw_step_log_next(const struct gw_step_log *log, uint64_t after_serial);

/* Returns NULL if the policy has no log. */
struct gw_step_log *gw_step_logs_find(const struct gw_step_logs *logs, struct gw_text policy);
/* Makes the log if it is missing. Returns NULL without room or memory. */
struct gw_step_log *gw_step_logs_open(struct gw_step_logs *logs, const char *policy);
void gw_step_logs_free(struct gw_step_logs *logs);

/* --- steps_pack.c --- */

/* Writes as many of the newest records as `w` has room for. */
void gw_step_log_pack(const struct gw_step_log *log, struct gw_wr *w);
/* Reads bytes from any host, and leaves `policy` alone. Returns 0, and leaves no records, if they are not a log. */
int gw_step_log_unpack(struct gw_step_log *log, struct gw_bytes packed);
void gw_step_logs_write(const struct gw_step_logs *logs, struct gw_wr *w);
/* The list must be empty, and stays so after an error. */
int gw_step_logs_read(struct gw_step_logs *logs, const uint8_t *p, size_t n);

/* --- steps_json.c --- */

/* One record takes less than GW_STEP_JSON_MAX bytes. */
void gw_step_record_json(const struct gw_step_record *record, struct gw_wr *w);
/* Writes the document with the records whose version is at least `from`. */
void gw_step_log_json(const struct gw_step_log *log, uint64_t from, struct gw_wr *w);

#endif
