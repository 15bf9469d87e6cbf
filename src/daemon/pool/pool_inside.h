/*
 * The pool and its gates. All of it belongs to the front's thread unless it says otherwise. pool_request.h has the
 * requests that go to engines, and pool_call.h the control calls.
 */
#ifndef GW_DAEMON_POOL_INSIDE_H
#define GW_DAEMON_POOL_INSIDE_H

#include "config/precisions.h"
#include "daemon/front/front.h"
#include "daemon/pool/island_pool.h"
#include "daemon/pool/pool_publish.h"
#include "daemon/pool/pool_steps.h"
#include "daemon/pool/pool_waits.h"
#include "daemon/tunnel/tunnel_set.h"
#include "gate/control.h"
#include "pool/crashes.h"
#include "pool/fleet.h"
#include "pool/outlier.h"
#include "pool/pause_owner.h"

/* A small request of the pool's own to an island's engine. */
struct gw_pool_probe {
	struct gw_pool_link *link;
	void (*done)(struct gw_pool_link *l, unsigned status); /* The status is 0 if there is no answer. */
	struct gw_tunnel_stream *stream;		       /* or NULL */
	struct gw_gate_bytes kept;
	struct gw_wr reply; /* until `done` returns */
	char line[16];	    /* the beginning of its reply, or of the gate's refusal */
};

/* The tunnel to one gate. What the pool knows of the gate and its island is in `target`, and the rest is for I/O. */
struct gw_pool_link {
	struct gw_tunnel_link link;
	struct gw_target target;
	bool is_lost;
	bool has_unsent; /* of pool_body.c */
	bool is_ejection_logged;
	uint64_t adapters_digest; /* of its last report */
	struct gw_pool_probe load_probe, crash_check, trial_probe, silence_probe, health_check;
};

struct gw_pool_call;
struct gw_pool_request;

struct gw_pool_client {
	struct gw_front_client front;
	/* At most one of these is set. */
	struct gw_pool_request *request;
	struct gw_pool_call *call;
};

/* Of pool_promises.c. The job's thread has `record` and `why` while it runs. */
struct gw_pool_saver {
	struct gw_job job;
	struct gw_workers *writer;
	struct gw_store *store;
	struct gw_wr record;
	struct gw_diag why;
	struct gw_wr wanted;		 /* the record as of the last change */
	enum gw_pause granted;		 /* the pause that callers have been told of */
	uint64_t changes;		 /* of the record */
	uint64_t fleet_changes;		 /* as of the last change */
	uint64_t writing, saved, failed; /* values of that count */
	uint64_t again_ns;
	char error[sizeof(struct gw_diag)];
};

/* Of pool_fleet.c. The job's thread has `record` and `why` while it runs. */
struct gw_pool_table_saver {
	struct gw_job job;
	struct gw_workers *writer;
	struct gw_store *store;
	struct gw_wr record;
	struct gw_diag why;
	uint64_t changes, newest, saved_ns; /* of the table, when it was last encoded */
	int has_failed;
};

/* What other threads see of the table of islands, under the pool's lock. */
struct gw_pool_shown {
	_Atomic uint32_t wanted;
	char reason[GW_DEMAND_REASON_BYTES];
	char clusters[GW_FLEET_CLUSTERS_MAX][GW_FLEET_NAME_BYTES];
	struct gw_wr out_of_service; /* as in ctl_policy_states */
	struct gw_wr table;	     /* as in report/island_rows.h */
};

/* From the configuration. It never changes, so any thread may read it. */
struct gw_pool_settings {
	char policy[GW_CONFIG_TEXT_MAX], root[GW_CONFIG_TEXT_MAX];
	struct gw_precision precisions[GW_PRECISIONS_MAX];
	unsigned precision_n;
	uint64_t update_share, update_timeout_ns, island_wait_ns;
	uint64_t held_max_bytes; /* A larger reply is passed on as it comes, and can then no longer be replaced. */
	unsigned unmet_status, retries_max;
	int holds_streams;
};

/* Of pool_request.c and pool_abort.c. */
struct gw_pool_intake {
	uint64_t arrivals, accepted, unread; /* requests: all so far, those that it holds, and those not yet scanned */
	struct gw_late_abort *late_aborts;   /* the newest first */
};

/* Of pool_reply.c. */
struct gw_pool_replies {
	TAILQ_HEAD(, gw_pool_request) stalled;
	uint64_t exceeding, grown_ns; /* the replies that may exceed the budget, and when one of them last grew */
};

/* What the head of one precision lists. */
struct gw_pool_adapter_news {
	uint8_t run[16];
	struct gw_head_adapters listed;
};

/* What the daemon's thread tells the front's, under the pool's lock. */
struct gw_pool_news {
	struct gw_post post;
	uint8_t newest_run[16];
	uint64_t newest, floor; /* The floor is 0 unless `godwit wait` has raised it in that run. */
	int any_newest, posted;
	/* Of pool_adapters.c: */
	struct gw_pool_adapter_news adapters[GW_PRECISIONS_MAX];
	struct gw_head_adapters confirmed; /* by `godwit wait`; they have no manifests */
	int has_adapter_news;
	/* Of pool_holds.c. The daemon's thread alone has the second: where each list has had to stop. */
	struct gw_fleet_versions published[GW_PRECISIONS_MAX];
	struct gw_digest missing_manifests[GW_PRECISIONS_MAX];
	/* Of pool_pause.c. Both threads change these. */
	struct gw_pause_owner pause_owner;
	struct gw_post job_post;
	int has_job_post;
};

/* What the front's thread writes for health reports, under the pool's lock. */
struct gw_pool_troubles {
	char ejected_text[GW_ISLAND_POOL_TEXT_BYTES];
	/* The island that has been unused for longest, for how long, and until when that is to be believed. */
	char unused_island[GW_ISLAND_POOL_TEXT_BYTES / 2];
	uint64_t unused_ns, unused_until_ns;
	char convicted_text[GW_ISLAND_POOL_TEXT_BYTES]; /* about the last request that was convicted */
	uint64_t convicted_until_ns;
	char shortage_text[GW_FLEET_TEXT_BYTES], mismatch_text[GW_FLEET_TEXT_BYTES];
};

/* What the front's thread writes for metrics. */
struct gw_pool_counters {
	/* When the pause began or its last update call ended, or else 0; and how long the previous pause lasted. */
	_Atomic uint64_t paused_since_ns, last_pause_ns, ejected_islands;
	_Atomic uint64_t waiting, in_flight, islands, ready_islands, paused, retries, reruns, continued, lost;
	_Atomic uint64_t short_ns;   /* when a request or a reply last waited for memory, or 0 */
	_Atomic uint64_t unfinished; /* requests that are unread, in flight or between two attempts */
};

enum {
	GW_POOL_CONVERSIONS_MAX = GW_FLEET_PRECISIONS_MAX - GW_PRECISIONS_MAX,
	GW_POOL_PRECISION_NAME_BYTES = 2 * GW_CONVERSION_BYTES
};

struct gw_island_pool {
	struct gw_front front;
	struct gw_pool_settings settings;
	struct gw_tunnel_set tunnels;
	struct gw_timer timer, tick;
	uint64_t timer_ns;

	/* The islands: */
	struct gw_routing *routing;
	struct gw_outliers outliers;
	struct gw_crashes crashes;
	struct gw_fleet fleet;
	struct gw_pool_table_saver table_saver;
	char conversions[GW_POOL_CONVERSIONS_MAX][GW_POOL_PRECISION_NAME_BYTES]; /* such as "fp8-from-bf16", or empty */
	char models[4096]; /* the last answer of an engine to GET /v1/models, or empty */
	char long_names[GW_HEAD_ADAPTERS_MAX][GW_ADAPTER_LONG_NAME_BYTES]; /* that load calls have given, or empty */
	struct gw_engine_load counted;					   /* the sums of the engines' counters */
	struct gw_adapter_list adapters[GW_PRECISIONS_MAX];
	int islands_changed;
	unsigned kinds; /* a bit for each kind of engine that an island runs */

	/* The requests: */
	struct gw_pool_intake intake;
	struct gw_pool_replies replies;
	int may_send; /* of pool_body.c */

	/* The calls: */
	struct gw_pool_call *calls; /* that wait */
	struct gw_pool_publisher publisher;
	struct gw_pool_saver saver;
	struct gw_workers *lookups; /* of directories below the root; NULL without a root */
	/* The last /pull_weights, which the update that follows it names by its local directory. */
	char pulled_to[1024];
	uint64_t pulled;

	/* Other threads use these too: */
	pthread_mutex_t lock;
	struct gw_pool_news news;
	struct gw_pool_troubles troubles;
	struct gw_pool_counters counters;
	struct gw_pool_shown shown;
	struct gw_pool_steps steps;
	struct gw_pool_waits waits;
	_Atomic uint64_t stall_ns; /* limits.stall as of the last health report, since a reload may change it */
	atomic_int is_needed;	   /* Somebody has needed an island since the last tick. */
	atomic_int is_stopping;	   /* The daemon's thread sets it. */
};

static inline struct gw_island_pool *gw_island_pool_of(const struct gw_front_client *c)
{
	return (struct gw_island_pool *)c->front;
}

static inline struct gw_island_pool *gw_pool_at(const struct gw_pool_link *l)
{
	return l->link.set->cfg.hooks.thread;
}

static inline struct gw_pool_link *gw_pool_link_of(struct gw_target *t)
{
	return (struct gw_pool_link *)((char *)t - offsetof(struct gw_pool_link, target));
}

static inline const struct gw_tunnel_link *gw_link_of(const struct gw_target *t)
{
	return (const struct gw_tunnel_link *)((const char *)t - offsetof(struct gw_pool_link, target));
}

static inline uint64_t gw_pool_now_ns(const struct gw_island_pool *pool)
{
	return gw_loop_now_ns(pool->front.loop);
}

/* Whether the table of islands must be refreshed. */
static inline bool gw_pool_has_changed(const struct gw_island_pool *pool)
{
	return pool->islands_changed || pool->outliers.has_changed || pool->crashes.has_changed;
}

/* Makes the front's thread take the news. Call it under the pool's lock. */
static inline void gw_pool_post_news(struct gw_island_pool *pool)
{
	if (!pool->news.posted)
		gw_loop_post(pool->front.loop, &pool->news.post);
	pool->news.posted = 1;
}

/* pool_islands.c */
int gw_pool_islands_begin(struct gw_island_pool *pool, uint64_t memory_bytes);

/* pool_models.c */
/* A call has given that name to an adapter, which may be a long form of the name in the head. */
void gw_pool_note_long_name(struct gw_island_pool *pool, const char *given, const char *name);

/* pool_adapters.c */
void gw_pool_take_adapter_news(struct gw_island_pool *pool);
/* From now on, the adapter's plain name selects no earlier version. */
void gw_pool_confirm_adapter(struct gw_island_pool *pool, const char *name, uint64_t version);
void gw_pool_take_adapter_report(struct gw_pool_link *l, const struct gw_m_pool_state *s);

/* pool_step_watch.c */
/* The islands or the newest version have changed. */
void gw_pool_watch_steps(struct gw_island_pool *pool);

/* pool_steps.c */
/* To be called after each tick of the table. */
void gw_pool_count_tokens(struct gw_island_pool *pool);

/* pool_precisions.c */
/* The pool numbers the declared precisions first, and then those into which engines convert them while they load. An
 * island's number decides what its replies are stamped with, and where its generations may be continued. */
int gw_pool_precision_of(struct gw_island_pool *pool, unsigned declared, struct gw_text converts_to, unsigned *out);
const char *gw_pool_precision_name(const struct gw_island_pool *pool, unsigned precision);
/* Returns the bit of the precision with that name, or else 0 and the reason. */
unsigned gw_pool_find_precision(const struct gw_island_pool *pool, struct gw_http_text name, struct gw_diag *why);
/* The pool learns such a name from an island, so one that it does not know yet may be known after that has started. */
int gw_pool_is_conversion_name(const struct gw_island_pool *pool, struct gw_http_text name);

/* pool_pause.c */
void gw_pool_pause_begin(struct gw_island_pool *pool, enum gw_pause pause, int ends_with_job);
/* A call has come that a job makes only when it starts, so any pause is an earlier job's. */
void gw_pool_note_job_start(struct gw_island_pool *pool, const char *reason);
/* For how long the pause has lasted without an update call, if that is a trouble; or else 0. On any thread. */
uint64_t gw_pool_overdue_pause_ns(const struct gw_island_pool *pool);
/* Ends a pause whose job is over. Returns when it must be called again at the latest, or UINT64_MAX. */
uint64_t gw_pool_pause_review(struct gw_island_pool *pool, uint64_t now_ns);

/* pool_promises.c */
/* Restores the promises of the daemon's last run. Call it before the front starts. */
int gw_pool_promises_open(struct gw_island_pool *pool, struct gw_store *store, struct gw_diag *why);
/* Call it when the front's thread has ended. It may turn the front's loop. */
void gw_pool_promises_close(struct gw_island_pool *pool);
/* Begins to save what has changed. Returns when it must be called again at the latest, or UINT64_MAX. */
uint64_t gw_pool_promises_save(struct gw_island_pool *pool, uint64_t now_ns);
/* Call it when a promise may have changed. Returns the change that must be saved for it to last. */
uint64_t gw_pool_promise(struct gw_island_pool *pool);

/* pool_fleet.c */
/* Restores the table of the daemon's last run. Call it before the front starts. */
int gw_pool_fleet_open(struct gw_island_pool *pool, const struct gw_config *cfg, struct gw_store *store,
		       struct gw_diag *why);
/* Call it when the front's thread has ended, and before the tunnels do. It may turn the front's loop. */
void gw_pool_fleet_save_last(struct gw_island_pool *pool);
/* Brings the table up to date after a change, and sends its orders. */
void gw_pool_refresh_fleet(struct gw_island_pool *pool);

#endif
