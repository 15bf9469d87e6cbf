/*
 * One host's ledger: what became of each version here, and when (proto/HEALTH.md). Bounded: what was published first
 * goes first. A zeroed one is empty. Entries stay where they are until the next one is opened.
 */
#ifndef GW_REPORT_LEDGER_H
#define GW_REPORT_LEDGER_H

#include "base/buf.h"
#include "report/phases.h"
#include "report/runs.h"
#include "trust/manifest.h"
#include "trust/precision_run.h"
#include "wire/msg.h"

enum { GW_LEDGER_POLICY_MAX = 256, GW_LEDGER_MAX = 1024, GW_LEDGER_ERROR_MAX = 200, GW_LEDGER_FILE_MAX = 1 << 20 };

enum gw_ledger_step { GW_LEDGER_HEARD, GW_LEDGER_FETCHED, GW_LEDGER_STAGED, GW_LEDGER_SERVING, GW_LEDGER_STEPS };

/* What travels, with the error. */
struct gw_ledger_facts {
	uint8_t run[GW_RUN_BYTES];
	uint64_t version;
	uint64_t published_ns, at_ns[GW_LEDGER_STEPS]; /* since the epoch; 0: never */
	uint64_t pause_ns;			       /* the longest of its engines'; 0: no commit led here */
	uint64_t lost_ns;			       /* the same with their work outside the pause; may be 0 if there was none */
	uint64_t patch_bytes, border_bytes, catch_up_bytes;
	uint32_t checks_passed, checks_failed, scrubs;
	uint8_t published_here, anchor;
	uint64_t handed_ns; /* when the trainer handed the version to this host, or 0 */
	struct gw_phase_cost phases[GW_PHASES];
};

struct gw_ledger_entry {
	struct gw_ledger_facts is;
	char policy[GW_POLICY_NAME_MAX + 1], error[GW_LEDGER_ERROR_MAX + 1];
	uint8_t news; /* a bit for each step that the owner has not logged yet, and GW_LEDGER_UNSTORED */
	struct gw_usage since; /* the reading at the end of the last phase; it is not stored */
};
enum { GW_LEDGER_UNSTORED = 1 << GW_LEDGER_STEPS };

struct gw_ledger {
	struct gw_ledger_entry *v; /* in order of publication */
	size_t n, cap;
	int changed; /* for the owner to clear */
	/* Each of these has a file of its own. */
	struct gw_step_logs steps, earlier_steps; /* of each policy's newest run, and of those that have ended */
	struct gw_runs runs;
	struct gw_runs stored_runs; /* as their file has them; queries get these, so that no crash lowers what was shown */
};

/* A version is the same in all precisions, although their runs' IDs end differently. */
static inline int gw_ledger_is_same_run(const uint8_t a[GW_RUN_BYTES], const uint8_t b[GW_RUN_BYTES])
{
	return !memcmp(a, b, GW_RUN_SHARED_BYTES);
}

void gw_ledger_free(struct gw_ledger *l);
/* NULL where there is none. */
struct gw_ledger_entry *gw_ledger_find(const struct gw_ledger *l, const uint8_t run[GW_RUN_BYTES], uint64_t version);
/* A copy of one that is not there yet; NULL as below. */
struct gw_ledger_entry *gw_ledger_add(struct gw_ledger *l, const struct gw_ledger_entry *e);
/* The entry of the version that m ends in, made where missing. NULL for an adapter, for what is older than all that is
 * kept, and without memory: the next two take that. */
struct gw_ledger_entry *gw_ledger_open(struct gw_ledger *l, const struct gw_manifest *m);
/* The first time counts. */
void gw_ledger_reach(struct gw_ledger *l, struct gw_ledger_entry *e, enum gw_ledger_step step, uint64_t wall_ns);
/* Returns whether that is new. */
int gw_ledger_fail(struct gw_ledger *l, struct gw_ledger_entry *e, const char *error);

/* The entries that q asks for, as many as w has room for; run: of the record that carries them. They have
 * their phases only if q asks for one version. For the queries of report/steps.h it writes step records or totals. */
void gw_ledger_pack(const struct gw_ledger *l, const struct gw_m_status_gather *q, const uint8_t run[GW_RUN_BYTES],
		    struct gw_wr *w);
/* The next of them, after the first byte: 1, or 0 at the end. The error is any bytes. */
int gw_ledger_unpack(struct gw_rd *r, const uint8_t run[GW_RUN_BYTES], struct gw_ledger_facts *f,
		     struct gw_text *error);

void gw_ledger_write(const struct gw_ledger *l, struct gw_wr *w);
/* Into an empty one, which stays so on GW_EMALFORMED. */
int gw_ledger_read(struct gw_ledger *l, const uint8_t *p, size_t n);

#endif
