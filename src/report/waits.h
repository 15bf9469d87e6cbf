/*
 * Why somebody waits for the fleet, whether anything under way will end that, and what would (proto/POOL.md, "Waits").
 *
 * This is the only place that judges a wait and words its reason. The caller says who waits, and takes a census of the
 * islands: the pool from its table (pool/waiters.h), and `godwit wait` without a pool from the hosts' records.
 */
#ifndef GW_REPORT_WAITS_H
#define GW_REPORT_WAITS_H

#include "report/record.h"

/* A shorter wait is not reported. An ordinary update, or a tunnel that was only reset, takes less. */
#define GW_WAIT_QUIET_NS UINT64_C(3000000000)
#define GW_WAIT_NO_VERSION UINT64_MAX

enum { GW_WAIT_NAME_BYTES = 65, GW_CENSUS_NAMES = 2, GW_WAIT_CLAUSE_BYTES = 380, GW_WAIT_SENTENCE_BYTES = 768 };

enum gw_waiter_kind {
	GW_WAITER_UPDATE, /* a call that publishes or awaits a version of the model or of an adapter */
	GW_WAITER_PAUSE,
	GW_WAITER_CALL, /* any other control call */
	GW_WAITER_COMMAND,
	GW_WAITER_REQUESTS,
	GW_WAITER_STREAMS, /* requests that have lost their island */
	GW_WAITER_EVALUATIONS,
	GW_WAITER_REFUSED, /* rollouts that have stopped waiting, and have failed */
	GW_WAITER_KINDS
};

enum gw_awaited {
	GW_AWAITS_ISLANDS, /* The census has all islands that could serve it. */
	GW_AWAITS_REPLIES, /* For this one and the next, the census counts the islands that have the requests. */
	GW_AWAITS_ABORT,
	GW_AWAITS_TRAINER, /* to publish the version */
	GW_AWAITS_TRAINERS_HOST,
	GW_AWAITS_DAEMON, /* of the waiter's own host */
	GW_AWAITS_PUBLISHER,
	GW_AWAITS_FILE_SYSTEM,
	GW_AWAITS_DISK,
	GW_AWAITS_REQUESTS, /* to leave the pool */
	GW_AWAITS_ANSWER,   /* of an island */
	GW_AWAITS_ROOM,
	GW_AWAITS_MEMORY,
	GW_AWAITS_TRIAL,
	GW_AWAITS_UPDATE, /* for which the pool is paused */
	GW_AWAITS_RESUME,
	GW_AWAITS_OVERDUE_RESUME,
	GW_AWAITED_KINDS
};

/* One or more who wait for the same thing. */
struct gw_waiter {
	enum gw_waiter_kind kind;
	enum gw_awaited awaited;
	uint32_t count;
	uint64_t waited_ns;		  /* by the oldest */
	uint64_t version;		  /* or GW_WAIT_NO_VERSION */
	char adapter[GW_WAIT_NAME_BYTES]; /* Unless it is empty, the version is this adapter's. */
	const char *precision;		  /* the only one that it accepts, or NULL */
	double share;			  /* of the counted islands that must serve; with 0, any one island will do */
};

/* What one island means for one waiter. */
enum gw_condition {
	GW_CONDITION_SERVES,
	/* These end by themselves: */
	GW_CONDITION_UPDATING,
	GW_CONDITION_CATCHING_UP,
	GW_CONDITION_STARTING,
	GW_CONDITION_UNREADY, /* A daemon of 0.5.0 does not say why. */
	GW_CONDITION_SILENT,  /* Its gates have gone or say nothing, for less time than a restart takes. */
	GW_CONDITION_QUEUED,
	/* These need a person: */
	GW_CONDITION_NO_ENGINE,
	GW_CONDITION_HELD,
	GW_CONDITION_DRAINED,
	GW_CONDITION_TROUBLED,
	GW_CONDITION_REFUSES_ADAPTER,
	GW_CONDITION_FAILING,
	GW_CONDITION_STUCK,
	GW_CONDITION_DISCONNECTED,
	GW_CONDITION_LEAVING,
	GW_CONDITIONS
};

struct gw_census_group {
	uint32_t n;
	char names[GW_CENSUS_NAMES][GW_WAIT_NAME_BYTES];
	enum gw_trouble trouble; /* of the first */
};

enum gw_supply { GW_SUPPLY_NONE, GW_SUPPLY_EXPECTED, GW_SUPPLY_OVERDUE };

/* A zeroed one has no islands and no scaler. */
struct gw_wait_census {
	/* The waiter's share refers to the counted islands. The others may come to count. */
	struct gw_census_group counted[GW_CONDITIONS], others[GW_CONDITIONS];
	enum gw_supply supply; /* of a further island, by a scaler */
};

/* `trouble` is that of the island's host, and matters only with GW_CONDITION_TROUBLED. */
void gw_wait_census_add(struct gw_wait_census *c, struct gw_text island, bool is_counted, enum gw_condition condition,
			enum gw_trouble trouble);
/* The condition of an island that does not serve what is awaited, if its host's own word decides that; or else
 * `otherwise`. `obstacle` is as from gw_record_obstacle(). */
enum gw_condition gw_condition_of_host(enum gw_prospect prospect, enum gw_trouble obstacle,
				       enum gw_condition otherwise);

/* The numbers travel in health records. */
enum gw_outlook { GW_OUTLOOK_ROUTINE, GW_OUTLOOK_UNDER_WAY, GW_OUTLOOK_STUCK };

struct gw_wait_verdict {
	enum gw_outlook outlook;
	const char *reason; /* a word for programs */
	bool is_met;	    /* Enough islands serve what is awaited, as far as the census shows. */
	char subject[GW_RECORD_ERROR_MAX / 2], cause[GW_WAIT_CLAUSE_BYTES], remedy[GW_WAIT_CLAUSE_BYTES];
};

void gw_wait_judge(const struct gw_waiter *w, const struct gw_wait_census *c, struct gw_wait_verdict *out);
/* The subject, the cause and the remedy. */
void gw_wait_sentence(const struct gw_wait_verdict *v, char out[GW_WAIT_SENTENCE_BYTES]);

/* --- wait_list.c: the list `pool_waits` of a health record (proto/HEALTH.md, "Packed lists") --- */

struct gw_listed_wait {
	struct gw_text waiter, reason, what, remedy;
	uint64_t count, seconds;
	int64_t version; /* or -1 */
	enum gw_outlook outlook;
};

/* An entry that does not fit into list->max is left out. */
void gw_wait_list_add(struct gw_wr *list, const struct gw_waiter *w, const struct gw_wait_verdict *v);
/* Finds the first entry that is stuck. Its texts point into the list, and may have any bytes. */
bool gw_wait_list_find_stuck(struct gw_bytes list, struct gw_listed_wait *out);
/* Writes the JSON member "waits". */
void gw_wait_list_out(struct gw_wr *w, struct gw_bytes list);

#endif
