/*
 * What the files of the pool share. All of it belongs to the front's thread unless it says otherwise.
 *
 * Each file uses only those below it: island_pool.c, then pool_request.c and pool_islands.c, then pool_control.c and
 * attempt.c, then pool_update.c, pool_reply.c, pool_body.c and continuation.c, then pool_pause.c, then
 * pool_promises.c, and last pool_job.c, pool_call.c, pool_errand.c, pool_outliers.c and pool_publish.c. pool_crashes.c
 * is used by attempt.c and those above it.
 */
#ifndef GW_DAEMON_POOL_INSIDE_H
#define GW_DAEMON_POOL_INSIDE_H

#include "base/stall.h"
#include "config/precisions.h"
#include "daemon/front/front.h"
#include "daemon/pool/island_pool.h"
#include "daemon/pool/pool_publish.h"
#include "daemon/tunnel/tunnel_set.h"
#include "gate/control.h"
#include "pool/demand.h"
#include "pool/engine_load.h"
#include "pool/generation.h"
#include "pool/outlier.h"
#include "pool/pause_owner.h"

enum { GW_POOL_LARGE_BYTES = 32 * 1024 }; /* Fewer bytes are not worth a job for a worker. */
#define GW_POOL_REWRITTEN_MAX_BYTES ((size_t)1 << 31)

/* A small request of the pool's own to an island's engine. */
struct gw_pool_probe {
	struct gw_pool_island *island;
	void (*done)(struct gw_pool_island *island, unsigned status); /* The status is 0 if there is no answer. */
	struct gw_tunnel_stream *stream;			      /* or NULL */
	struct gw_gate_bytes kept;
	struct gw_wr reply; /* until `done` returns */
	char line[16];	    /* the beginning of its reply, or of the gate's refusal */
};

/* Of pool_crashes.c: an engine that may have crashed, until it answers again. */
struct gw_pool_doubt {
	struct gw_presence *present; /* its requests at the first sign of trouble; NULL if there is no doubt */
	uint32_t n;
	uint64_t interrupted_ns; /* when the first of them failed or was handed over, or 0 */
	int has_failed;
	uint64_t crash; /* its number, once it is certain */
};

/* One gate of an island. */
struct gw_pool_island {
	struct gw_tunnel_link link;
	struct gw_target target;
	int is_target, is_lost;
	int is_leaving; /* Its engine's end is announced, so what that aborts is to be continued elsewhere. */
	int keeps_kv_cache, reports_aborts;	 /* as in pool_state */
	struct gw_engine_load load, polled_load; /* as its gate sends it, and as SGLang answers `load_probe` */
	struct gw_pool_probe load_probe;
	uint64_t heard_ns; /* when its last state came */
	/* While it gets no requests because it lags: its smallest lag, and the pool's floor and turn at that time. */
	struct gw_stall unused;
	uint64_t least_lag, unused_floor, unused_turn;
	/* Of pool_holds.c: */
	struct gw_m_island_hold hold; /* as the gate has reported it, or as it has been ordered since */
	int can_hold, has_unconfirmed_order;
	/* Of pool_body.c: */
	int has_unsent;
	/* Of pool_crashes.c: */
	struct gw_pool_doubt doubt;
	struct gw_pool_probe crash_check, trial_probe;
	uint64_t trial_probed_ns;
	/* Of pool_outliers.c: */
	struct gw_pool_probe probe, health_check;
	int lacks_health_check;
	int was_ejected;
};

/* An island's reply, as far as it has come and has not been passed on. */
struct gw_pool_reply {
	struct gw_gate_bytes head, content;
	struct gw_http_body body;
	unsigned status; /* 0 until the head is whole */
	int has_events;
	uint64_t parts; /* the number of its events */
	char island[64];
	const char *precision; /* its name, which is empty if none are declared */
};

struct gw_call_row;
struct gw_errand;
struct gw_update;

/* A request at the pool, from its head until its end. */
struct gw_pool_request {
	struct gw_front_client *client;
	struct gw_routed routed;
	int has_side_effects; /* The engine keeps its reply or other state, so it must not run twice. */
	int is_accepted;
	unsigned asked_precisions; /* as in gw_routed */
	/* While there is a job, it owns the generation, the reply's content and the members for its results. */
	struct gw_pool_job *job;

	/* Of pool_request.c, until the body has been scanned: */
	uint64_t unread_number; /* in the order of arrival, or 0 */
	struct gw_wr prefixes;
	struct gw_diag why;

	/* Of pool_body.c. client->request has only the head, without its length and its end. */
	size_t body_bytes; /* client->held is compressed if it has fewer. */
	struct gw_wr outgoing, compressed;
	struct gw_pool_job *compression;
	int has_tried_compression;
	unsigned ticks;
	enum gw_engine_kind kind;
	uint8_t gate_run[16];		   /* that this attempt's gate serves */
	int is_sent;			   /* This attempt's stream has the request. */
	struct gw_pool_island *sending_to; /* while there is a copy of a large body */
	uint64_t sending_bytes;		   /* that it counts for there */

	/* Of pool_reply.c: */
	TAILQ_ENTRY(gw_pool_request) among_stalled;
	int is_stalled, may_exceed_budget;

	/* Of attempt.c: */
	struct gw_tunnel_stream *stream;
	struct gw_gate_bytes kept; /* what the tunnel has not taken yet */
	struct gw_pool_reply reply;
	struct gw_pool_reply last_error;   /* which stands if no other island takes the request */
	size_t earlier_bytes;		   /* of the reply's content, before the last ones came */
	struct gw_gate_bytes inbox;	   /* What the stream has brought during a job, */
	enum gw_stream_end end;		   /* and how it has ended. */
	unsigned retries, earlier_retries; /* now, and when this attempt began */
	unsigned losses;		   /* of islands, which have cost it no retry */
	unsigned misfits;		   /* times that its body alone was too much for a gate's budget */
	uint64_t present_turn;		   /* of the last attempt that a doubt has listed */
	uint64_t judged_turn;		   /* of the last attempt whose outcome pool_outliers.c has had */

	/* Of continuation.c: */
	enum gw_generation_route generation_route;
	struct gw_generation *generation; /* or NULL */
	struct gw_generation_news news;
	enum gw_generation_verdict verdict;
	int err;			 /* of the last job */
	struct gw_gate_bytes first_head; /* of the reply that the kept tokens began with */
	uint64_t kept_tokens;		 /* when this attempt began */
	unsigned kinds;			 /* of engine that have its route */
	unsigned restarts;		 /* attempts that an engine had begun, and of which nothing was kept */
	int holds_stream, may_hold_stream;

	/* Of a control call: */
	const struct gw_call_row *row;
	char query[128], host[96];
	struct gw_gate_bytes authorization; /* its header line, for engines that want a key */
	struct gw_errand *errands;
	unsigned failed_errands;
	struct gw_update *update;
	int (*is_done)(struct gw_pool_request *p); /* asked while the call waits; it answers before it returns 1 */
	struct gw_pool_request *next_waiting;
	uint64_t again_ns, until_ns;
	uint64_t version; /* of the island that was asked to describe itself */
	int aborts, pauses;
	uint64_t hold_serial, hold_islands;
	uint64_t change;    /* of the promises, which must be saved */
	const char *answer; /* that follows then */
};

struct gw_pool_client {
	struct gw_front_client front;
	struct gw_pool_request *request; /* or NULL */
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
	unsigned reserved_changes;	 /* of the routing, as of the last change */
	uint64_t writing, saved, failed; /* values of that count */
	uint64_t again_ns;
	char error[sizeof(struct gw_diag)];
};

enum { GW_POOL_CLUSTERS_MAX = 64 };

/* Of pool_demand.c. */
struct gw_pool_demand {
	struct gw_demand rule;
	struct gw_demand_cluster clusters[GW_POOL_CLUSTERS_MAX];
	struct gw_timer timer;
	uint32_t cluster_n, ready, held;
	double island_slots, scaler_at;
	uint64_t expected_wait_ns; /* for an island to start; 0 without a scaler */
	int was_asked;		   /* for a generation, since the last tick */
	uint64_t version_mark;	   /* It belongs to the daemon's thread. */
	atomic_int has_new_version;
	_Atomic uint64_t wanted;
	char reason[GW_DEMAND_REASON_BYTES];   /* under the pool's lock */
	char scaled[GW_POOL_CLUSTERS_MAX][64]; /* the same; the names of the clusters, which outlast their scalers */
};

struct gw_island_pool {
	struct gw_front front;
	struct gw_tunnel_set tunnels;
	struct gw_routing *routing;
	struct gw_outliers outliers;
	struct gw_pool_demand demand;
	struct gw_engine_load counted; /* the sums of the engines' counters */
	struct gw_pool_publisher publisher;
	struct gw_pool_saver saver;
	struct gw_timer timer;
	uint64_t timer_ns, poll_ns;
	struct gw_pool_request *calls;	     /* that wait */
	uint64_t arrivals, accepted, unread; /* requests: all so far, those that it holds, and those not yet scanned */
	struct gw_late_abort *late_aborts;   /* the newest first */
	int may_send;			     /* of pool_body.c */
	/* Of pool_reply.c: */
	TAILQ_HEAD(, gw_pool_request) stalled;
	uint64_t exceeding, grown_ns; /* the replies that may exceed the budget, and when one of them last grew */

	uint64_t losses, lost_ns; /* the tunnels that have ended in close succession, and when the last one did */
	int islands_changed;
	unsigned kinds; /* a bit for each kind of engine that an island runs */

	char policy[GW_CONFIG_TEXT_MAX], root[GW_CONFIG_TEXT_MAX];
	struct gw_precision precisions[GW_PRECISIONS_MAX];
	unsigned precision_n;
	struct gw_workers *lookups; /* of directories below the root; NULL without a root */
	uint64_t update_share, update_timeout_ns, island_wait_ns;
	uint64_t held_max_bytes; /* A larger reply is passed on as it comes, and can then no longer be replaced. */
	unsigned unmet_status, retries_max;
	int holds_streams;
	/* The last /pull_weights, which the update that follows it names by its local directory. */
	char pulled_to[1024];
	uint64_t pulled;

	/* The daemon's thread writes these under the lock. */
	pthread_mutex_t lock;
	struct gw_post post;
	uint8_t newest_run[16];
	int any_newest, posted;
	atomic_int is_stopping;			      /* The daemon's thread sets it. */
	char ejected_text[GW_ISLAND_POOL_TEXT_BYTES]; /* The front's thread writes this one under the lock. */
	/* These too: the island that has been unused for longest, for how long, and until when that is to be believed.
	 */
	char unused_island[GW_ISLAND_POOL_TEXT_BYTES / 2];
	uint64_t unused_ns, unused_until_ns;
	char convicted_text[GW_ISLAND_POOL_TEXT_BYTES]; /* And these, about the last request that was convicted. */
	uint64_t convicted_until_ns;
	/* Of pool_pause.c. Both threads use these, under the lock. */
	struct gw_pause_owner pause_owner;
	struct gw_post job_post;
	int has_job_post;

	/* When the pause began or its last update call ended, or else 0; and how long the previous pause lasted. */
	_Atomic uint64_t paused_since_ns, last_pause_ns, ejected_islands;
	_Atomic uint64_t waiting, in_flight, islands, ready_islands, paused, retries, reruns, continued, lost;
	_Atomic uint64_t short_ns;   /* when a request or a reply last waited for memory, or 0 */
	_Atomic uint64_t unfinished; /* requests that are unread, in flight or between two attempts */
};

static inline struct gw_island_pool *gw_island_pool_of(const struct gw_front_client *c)
{
	return (struct gw_island_pool *)c->front;
}

static inline struct gw_pool_request *gw_pool_request_of(const struct gw_front_client *c)
{
	return ((const struct gw_pool_client *)c)->request;
}

static inline struct gw_pool_request *gw_pool_request_at(struct gw_routed *q)
{
	return (struct gw_pool_request *)((char *)q - offsetof(struct gw_pool_request, routed));
}

static inline struct gw_pool_island *gw_pool_island_of(struct gw_target *t)
{
	return (struct gw_pool_island *)((char *)t - offsetof(struct gw_pool_island, target));
}

static inline const struct gw_tunnel_link *gw_link_of(const struct gw_target *t)
{
	return (const struct gw_tunnel_link *)((const char *)t - offsetof(struct gw_pool_island, target));
}

static inline uint64_t gw_pool_recent_losses(const struct gw_island_pool *pool)
{
	return gw_loop_now_ns(pool->front.loop) - pool->lost_ns < 60 * 1000000000ull ? pool->losses : 0;
}

/* Until when evaluations wait for a held island that says nothing more. Its next dial may take 16 s. */
static inline uint64_t gw_pool_reserved_until_ns(const struct gw_island_pool *pool)
{
	return gw_loop_now_ns(pool->front.loop) + pool->island_wait_ns + 20 * 1000000000ull;
}

/* pool_islands.c */
int gw_pool_islands_begin(struct gw_island_pool *pool, uint64_t memory_bytes);

/* pool_request.c */
void gw_pool_request_begin(struct gw_front_client *c, const struct gw_http_head *h);
/* The body is whole. */
void gw_pool_request_ask(struct gw_front_client *c);
void gw_pool_request_decided(const struct gw_routing_choice *d);
void gw_pool_request_end(struct gw_front_client *c);

/* attempt.c */
/* Sends the request to the target that routing has chosen. */
void gw_attempt_begin(struct gw_pool_request *p);
/* The client has taken all of the reply so far. */
void gw_attempt_resume(struct gw_front_client *c);
/* No further island takes the request. */
void gw_attempt_give_up(struct gw_pool_request *p);
/* Answers 502, or ends a stream that has begun with an error event. `obstacle` may be NULL. */
void gw_attempt_fail(struct gw_pool_request *p, const char *text, const char *obstacle);
/* Takes the request away from an island that hangs, as if that had been lost. */
void gw_attempt_abandon(struct gw_pool_request *p);
void gw_attempt_free(struct gw_pool_request *p);
/* Deals with all that the island has sent so far, waiting for workers if need be. Call it before its state changes. */
void gw_attempts_catch_up(struct gw_pool_island *l);

/* pool_precisions.c */
/* Returns the bit of the precision with that name, or else 0 and the reason. */
unsigned gw_pool_find_precision(const struct gw_island_pool *pool, struct gw_http_text name, struct gw_diag *why);
/* Puts p->gate_run into p->outgoing in place of another precision's run. On any thread. */
void gw_pool_rename_run(struct gw_pool_request *p, size_t body_at);
/* Adds the precision to the stamps in the first *n bytes of the content, and raises *n accordingly. */
int gw_pool_stamp_precision(struct gw_pool_reply *r, size_t *n);

/* pool_job.c */
struct gw_pool_task {
	void (*work)(struct gw_pool_request *p); /* on any thread */
	void (*done)(struct gw_pool_request *p); /* It may end the request. */
};
/* Runs the task at once if it has few bytes to read. Otherwise *slot is its job until `done` is called. */
void gw_pool_job_start(struct gw_pool_job **slot, struct gw_pool_request *p, const struct gw_pool_task *task,
		       size_t bytes);
/* These wait for a worker that has begun the job. The first takes NULL, and does not call `done`. */
void gw_pool_job_cancel(struct gw_pool_job *j);
void gw_pool_job_finish(struct gw_pool_job *j);

/* pool_body.c */
/* Charges the budget with what the request holds now. */
void gw_pool_recount(struct gw_pool_request *p);
/* Writes the attempt's request to its stream, at once or in a later gw_pool_bodies_send(). It may end the request. */
void gw_pool_body_send(struct gw_pool_request *p);
void gw_pool_bodies_send(struct gw_island_pool *pool);
void gw_pool_body_drained(void *request);
/* The attempt is over. */
void gw_pool_body_stop(struct gw_pool_request *p);
/* No other attempt will follow. */
void gw_pool_body_free(struct gw_pool_request *p);
/* To be called once a second. */
void gw_pool_body_tick(struct gw_pool_request *p);

/* pool_reply.c */
/* Parses into the front's `head`. */
int gw_pool_reply_head(const struct gw_pool_request *p, const struct gw_gate_bytes *head, size_t *used);
/* Adds bytes from the tunnel to p->reply. */
int gw_pool_reply_take(struct gw_pool_request *p, uint8_t *bytes, size_t n);
/* Whether the reply says that the island has failed. */
int gw_pool_reply_is_failure(const struct gw_pool_reply *r);
/* Recounts the request, and lets its island send more if the client and the budget allow that. */
void gw_pool_reply_pace(struct gw_pool_request *p);
void gw_pool_replies_resume(struct gw_island_pool *pool);

/* continuation.c */
/* It may run on a worker. */
int gw_continuation_begin(struct gw_pool_request *p);
void gw_continuation_head(struct gw_pool_request *p, const struct gw_http_head *h);
/* Notes the news for the next function, and returns how many bytes that will have to read. */
size_t gw_continuation_prepare(struct gw_pool_request *p, int is_leaving);
/* Replaces the reply's content with what the client is to get of it, and sets `verdict` and `err`. On any thread. */
void gw_continuation_follow(struct gw_pool_request *p);
/* Prepares the next attempt and returns NULL, or else returns why there can be none. */
const char *gw_continuation_interrupt(struct gw_pool_request *p);
/* Drops the kept tokens, so that the next attempt starts again. Returns 0 if there are none, or the client has them. */
int gw_continuation_restart(struct gw_pool_request *p);
void gw_continuation_free(struct gw_pool_request *p);

/* pool_crashes.c */
/* The island's engine may have crashed. */
void gw_pool_doubt(struct gw_pool_island *l);
void gw_pool_check_engine(struct gw_pool_island *l);
/* It works, or else its tunnel has ended. */
void gw_pool_end_doubt(struct gw_pool_island *l, int is_lost);
/* It has failed a request in a way that a crash would. */
void gw_pool_note_failure(struct gw_pool_island *l);
/* An engine that is ended while in doubt has crashed or hung, even if its clients have left, unless that was planned.
 */
void gw_pool_note_leaving(struct gw_pool_island *l, int is_planned);
void gw_pool_note_crash(struct gw_pool_island *l);
/* The request has lost its island. Returns 1 if that is to cost it no retry. */
int gw_pool_excuse_loss(struct gw_pool_request *p, const struct gw_pool_island *l);
/* The request has not reached its engine. */
void gw_pool_note_unseen(const struct gw_pool_request *p);
/* The request has gone back to the routing. */
void gw_pool_note_return(struct gw_pool_request *p, struct gw_pool_island *l, int has_failed);
/* To be called every second, and at the time that it returns. */
uint64_t gw_pool_poll_crashes(struct gw_island_pool *pool, uint64_t now_ns);
void gw_pool_refuse_convicted(struct gw_pool_request *p);

/* pool_outliers.c: only the first outcome of an attempt counts */
enum gw_outcome { GW_OUTCOME_OTHER, GW_OUTCOME_SUCCESS, GW_OUTCOME_ENGINE_ERROR };
/* More of p->reply has come. */
enum gw_outcome gw_pool_judge_reply(struct gw_pool_request *p);
void gw_pool_send_probe(struct gw_pool_island *island, struct gw_pool_probe *probe,
			const struct gw_engine_control_ask *ask,
			void (*done)(struct gw_pool_island *island, unsigned status));
/* The island has broken the reply off, although its tunnel stands. */
void gw_pool_judge_failure(struct gw_pool_request *p, const char *text);
/* To be called once a second. Returns 1 if the island's requests hang. */
int gw_pool_judge_silence(struct gw_island_pool *pool, struct gw_pool_island *island);
/* The islands have changed. */
void gw_pool_report_ejections(struct gw_island_pool *pool);

/* pool_control.c */
const struct gw_call_row *gw_call_find(const struct gw_http_head *h);
void gw_call_run(struct gw_pool_request *p);
void gw_call_end(struct gw_pool_request *p);
/* The request's id is now known, or it ends. Returns 1 if a call has aborted it since it arrived. */
int gw_call_has_aborted(struct gw_pool_request *p);

/* pool_holds.c */
void gw_holds_take_state(struct gw_island_pool *pool, struct gw_pool_island *l, const struct gw_m_pool_state *s);
void gw_holds_begin(struct gw_pool_request *p);
void gw_holds_list(struct gw_pool_request *p);
void gw_holds_release(struct gw_pool_request *p);

/* pool_update.c */
void gw_update_from_disk(struct gw_pool_request *p);
void gw_update_by_pull(struct gw_pool_request *p);
void gw_update_by_transfer(struct gw_pool_request *p);
void gw_update_to_version(struct gw_pool_request *p);
void gw_update_free(struct gw_update *u);

/* pool_pause.c */
void gw_pool_pause_begin(struct gw_island_pool *pool, enum gw_pause pause, int ends_with_job);
/* A call has come that a job makes only when it starts, so any pause is an earlier job's. */
void gw_pool_note_job_start(struct gw_island_pool *pool, const char *reason);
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
/* Fails a call, and takes back its pause unless another call wants one too. */
void gw_call_fail_unpaused(struct gw_pool_request *p, unsigned status, const char *message);
/* Answers with 200 once p->change is on disk, or fails. The text must last as long as the call. */
void gw_call_answer_when_saved(struct gw_pool_request *p, const char *json);

/* pool_demand.c */
int gw_pool_demand_begin(struct gw_island_pool *pool, const struct gw_config *cfg);
void gw_pool_answer_demand(struct gw_pool_request *p);
void gw_pool_report_step(struct gw_pool_request *p);

/* pool_call.c */
enum { GW_CALL_ANSWER_MAX = 128 * 1024 };
/* These answer with JSON, and end the call. The first frees the body. */
void gw_call_answer_with(struct gw_pool_request *p, unsigned status, struct gw_wr *body);
void gw_call_answer(struct gw_pool_request *p, unsigned status, const char *fmt, ...)
	__attribute__((format(printf, 3, 4)));
void gw_call_fail(struct gw_pool_request *p, unsigned status, const char *message);
void gw_call_wait(struct gw_pool_request *p, int (*is_done)(struct gw_pool_request *p));
void gw_call_stop_waiting(struct gw_pool_request *p);
/* Makes the first waiting call that can end do so. Returns 0 if there is none. */
int gw_calls_look(struct gw_island_pool *pool);

/* pool_errand.c: the pool's own requests to a gate */
/* `done` gets the status 0 if there is no answer. It is not called after gw_errands_leave(). */
int gw_errand_send(struct gw_pool_request *p, const struct gw_tunnel_link *l, const char *method, const char *target,
		   struct gw_bytes body,
		   void (*done)(struct gw_pool_request *p, unsigned status, struct gw_bytes body));
/* Ends the call's errands. */
void gw_errands_leave(struct gw_pool_request *p);

#endif
