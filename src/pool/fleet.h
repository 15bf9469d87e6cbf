/*
 * The pool's table of islands (proto/POOL.md, "The table of islands"). It alone decides which islands count: routing,
 * updates, `godwit wait`, the demand, holds and the scalers all read it. It reads no clock and does no I/O.
 * fleet_island.h describes an island and its life cycle.
 *
 * The owner reports gates and jobs, and calls gw_fleet_refresh() before anything reads the table again.
 */
#ifndef GW_POOL_FLEET_H
#define GW_POOL_FLEET_H

#include "pool/clusters.h"
#include "pool/routing.h"

enum { GW_FLEET_CLUSTERS_MAX = 64, GW_FLEET_NODES_MAX = 128, GW_FLEET_ISLANDS_MAX = 4096 };
enum { GW_FLEET_TEXT_BYTES = 256, GW_FLEET_PRECISIONS_MAX = 32 };

/* What a scaler says of an island. */
struct gw_fleet_job {
	char island[GW_FLEET_NAME_BYTES], node[GW_FLEET_NAME_BYTES];
	enum gw_fleet_job_state state;
	uint64_t left_ns; /* until its time limit, or UINT64_MAX */
};

/* A node on which an island has failed. */
struct gw_fleet_node {
	char name[GW_FLEET_NAME_BYTES];
	unsigned failures;
	uint64_t avoided_until_ns;
};

/* The islands of one scaler. */
struct gw_fleet_cluster {
	struct gw_demand_cluster share;
	uint64_t asked_ns;	    /* 0 if its scaler is gone */
	uint64_t listed_ns;	    /* when it last listed its jobs, or 0 if it only sets a number */
	int has_own_islands;	    /* One has had a name that begins with its own. */
	uint64_t queue_ns, boot_ns; /* how long its islands wait for a node, and then until they serve; 0: not known */
	unsigned strikes;	    /* rounds of islands that have got stuck since one last started */
	struct gw_fleet_node nodes[GW_FLEET_NODES_MAX];
	uint32_t node_n;
	uint64_t forgiven_ns;
	double most_requests; /* of any of its islands */
	uint32_t unplaced;    /* of its held islands, those that are still to be found */
	uint64_t present,
		absent_ns; /* how many of the pods that were asked for are listed, and since when too few do */

	/* The answer to its scaler: */
	uint32_t start;		    /* if it lists its jobs */
	uint32_t islands, replicas; /* for one that only sets a number */
};

/* An island that was away when its hold ended still has the order, and brings it back. */
struct gw_fleet_release {
	uint64_t version; /* GW_WANT_ANY: all */
	uint64_t serial;  /* Orders up to this one are void. */
};

enum { GW_FLEET_RELEASES_MAX = 32 };

enum { GW_FLEET_VERSIONS_MAX = 64 };

/* The latest versions of a run, the newest first. No other has been published between two of them. */
struct gw_fleet_versions {
	uint8_t run[16];
	uint64_t numbers[GW_FLEET_VERSIONS_MAX];
	uint32_t n;
};

struct gw_fleet_config {
	uint64_t minute_ns;	 /* A minute of the table's own times lasts so long. */
	uint64_t island_wait_ns; /* pool.wait */
	uint64_t start_wait_ns;	 /* how long requests wait for an island while there is a scaler */
	uint32_t target_requests;
	int has_precisions; /* more than one */
};

struct gw_fleet {
	struct gw_fleet_config cfg;
	struct gw_routing *routing;
	uint64_t now_ns, began_ns;
	uint64_t wall_offset_ns; /* The owner keeps this at the wall clock less its own. */
	int any_newest;
	uint8_t newest_run[16];
	uint64_t newest;
	struct gw_fleet_versions published[GW_FLEET_PRECISIONS_MAX]; /* The owner keeps those that it knows. */
	const char *precision_names[GW_FLEET_PRECISIONS_MAX];	     /* the owner's; each may be NULL or empty */

	struct gw_fleet_island **islands; /* in the natural order of their names */
	uint32_t island_n;
	struct gw_fleet_cluster *clusters[GW_FLEET_CLUSTERS_MAX]; /* in the order of preference */
	uint32_t cluster_n;
	struct gw_fleet_hold holds[GW_ROUTING_HOLDS_MAX]; /* the oldest first */
	uint32_t hold_n, hold_ids;
	struct gw_fleet_release releases[GW_FLEET_RELEASES_MAX]; /* the latest first */
	uint32_t release_n;

	struct gw_demand demand;
	uint32_t wanted;	/* including held islands */
	uint32_t scaler_doubts; /* how often a scaler must still ask to be told from a person who only looks */
	uint64_t scaler_ns;	/* when one last asked, or 0 if there is none */
	uint64_t drain_ns;	/* how long the requests that cannot move have lately taken */
	uint64_t short_ns;	/* since when the supply has been short without rising, or 0 */
	uint32_t supply;
	uint64_t named_ns[GW_FLEET_PRECISIONS_MAX]; /* when a rollout last asked for each precision, or 0 */
	uint64_t new_tokens;			    /* generated between the last two ticks, except by held islands */
	int has_new_tokens;			    /* An engine has told its count. */
	uint64_t changes;			    /* of what must be saved soon */
};

/* --- fleet.c: the islands --- */

void gw_fleet_init(struct gw_fleet *f, const struct gw_fleet_config *cfg, struct gw_routing *routing, uint64_t now_ns);
void gw_fleet_free(struct gw_fleet *f);
/* Adds a gate, whose kind and precision must be set, to that island and to the routing. */
int gw_fleet_connect(struct gw_fleet *f, struct gw_target *g, const char *name, uint64_t now_ns);
/* All of its requests must have ended or been returned. */
void gw_fleet_disconnect(struct gw_fleet *f, struct gw_target *g, uint64_t now_ns);
/* The policy's head has changed. */
void gw_fleet_note_newest(struct gw_fleet *f, const uint8_t run[16], uint64_t version);
/* Returns the precision with which the island was last connected, or 0. */
unsigned gw_fleet_last_precision(const struct gw_fleet *f, const char *name);
/* A rollout has asked for those precisions, which have a bit each. */
void gw_fleet_note_precisions(struct gw_fleet *f, unsigned precisions);
/* Brings all islands up to date with their gates, places holds, and tells the routing. */
void gw_fleet_refresh(struct gw_fleet *f, uint64_t now_ns);
/* Call it every second. `is_active` says whether anybody has needed an island since the last time. */
void gw_fleet_tick(struct gw_fleet *f, int is_active, uint64_t now_ns);

/* Brings the answer to a scaler up to date. `c` may be NULL. If the cluster lists its jobs, its scaler must then be
 * told to stop those islands for which the next function is true. */
void gw_fleet_answer(struct gw_fleet *f, const struct gw_fleet_cluster *c);
int gw_fleet_must_stop(const struct gw_fleet_island *island);

struct gw_fleet_counts {
	uint32_t connected;
	uint32_t in_service; /* and those that are held at the given version or a later one */
	uint32_t ready;	     /* in service, and at the lowest version that the pool has confirmed */
	uint32_t serving;    /* the given version or a later one of its run */
};
/* `run` may be NULL. */
struct gw_fleet_counts gw_fleet_count(const struct gw_fleet *f, const uint8_t run[16], uint64_t version);

/* --- fleet_scalers.c: what scalers say --- */

/* A scaler has asked. Returns its cluster, or NULL if `name` is NULL, or if there are too many. */
struct gw_fleet_cluster *gw_fleet_note_scaler(struct gw_fleet *f, const char *name, uint32_t max, uint32_t order,
					      uint64_t now_ns);
/* Takes all jobs of the cluster. It has none apart from these. */
int gw_fleet_note_jobs(struct gw_fleet *f, struct gw_fleet_cluster *c, const struct gw_fleet_job *jobs, size_t n);
int gw_fleet_avoids(const struct gw_fleet *f, const struct gw_fleet_node *node);

/* --- fleet_holds.c and fleet_placement.c --- */

struct gw_fleet_hold_request {
	uint64_t version;    /* GW_WANT_ANY: the newest that is served */
	unsigned precisions; /* a bit for each acceptable one, or 0 */
	uint64_t islands, for_ns;
};
/* Makes or renews a hold, and gives its id. Returns GW_EAGAIN with the reason if a scaler may yet supply an island. */
int gw_fleet_hold(struct gw_fleet *f, const struct gw_fleet_hold_request *asked, uint32_t *id, struct gw_diag *why);
/* Ends the holds of that version, or with GW_WANT_ANY all. */
void gw_fleet_release_holds(struct gw_fleet *f, uint64_t version);
/* Returns NULL if it has ended. */
struct gw_fleet_hold *gw_fleet_find_hold(struct gw_fleet *f, uint32_t id);
/* Counts the islands that have the hold and will stay. */
uint32_t gw_fleet_count_placed(const struct gw_fleet *f, const struct gw_fleet_hold *h);
/* The islands have answered a call for so many. Returns 0 if too few have taken the hold. It then keeps only those and
 * the ones that were promised before, and ends if there are none. */
int gw_fleet_grant_hold(struct gw_fleet *f, struct gw_fleet_hold *h, uint64_t islands);
/* Whether an island has yet to confirm an order about that hold, or with 0 the end of any. */
int gw_fleet_awaits_confirmation(struct gw_fleet *f, uint32_t id);
/* Returns 1 with the order that the gate must now be sent. Ask for each gate after a refresh. */
int gw_fleet_take_order(struct gw_fleet *f, struct gw_target *g, struct gw_m_island_hold *order);
/* Lets evaluations wait for the islands of a hold of which nothing else is known. */
void gw_fleet_expect_hold(struct gw_fleet *f, const uint8_t run[16], uint64_t version, unsigned precision);

/* --- fleet_work.c: what an island is doing --- */

struct gw_fleet_work {
	uint64_t version; /* GW_WANT_ANY if none of its engines takes requests */
	int is_of_other_run;
	/* These are -1 if they are not known: */
	int64_t tokens_per_s; /* generated in the last ten seconds */
	int64_t requests;     /* that the pool has sent there */
	int64_t queue;	      /* those that its engines have not begun */
};
struct gw_fleet_work gw_fleet_work_of(const struct gw_fleet *f, const struct gw_fleet_island *island);

/* --- fleet_text.c: for people --- */

const char *gw_fleet_state_name(enum gw_fleet_state state);
/* Whether the pool has taken one of its engines out of service. */
int gw_fleet_engine_fails(const struct gw_fleet_island *island);
/* Says why the island is stuck or leaving. Returns NULL in other states. */
const char *gw_fleet_reason(const struct gw_fleet_island *island);
/* Says why f->wanted islands are wanted. */
void gw_fleet_explain_demand(const struct gw_fleet *f, char reason[GW_DEMAND_REASON_BYTES]);
/* These return 1 with a sentence if there is something to say. */
int gw_fleet_describe_shortage(const struct gw_fleet *f, char text[GW_FLEET_TEXT_BYTES]);
int gw_fleet_describe_mismatch(const struct gw_fleet *f, const struct gw_fleet_cluster *c,
			       char text[GW_FLEET_TEXT_BYTES]);

/* --- fleet_record.c: the slot --- */

/* Rows that do not fit are left out. */
void gw_fleet_encode(const struct gw_fleet *f, struct gw_wr *w);
/* Call it once, after gw_fleet_init() and with wall_offset_ns set. After an error the table must be made again. */
int gw_fleet_decode(struct gw_fleet *f, struct gw_rd *r);

#endif
