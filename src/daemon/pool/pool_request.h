/*
 * A request that the pool passes on to an engine, and the files that work on it. Each part of the structure belongs to
 * one file, which alone changes it.
 */
#ifndef GW_DAEMON_POOL_REQUEST_H
#define GW_DAEMON_POOL_REQUEST_H

#include "daemon/pool/pool_inside.h"
#include "pool/generation.h"
#include "pool/retries.h"

enum { GW_POOL_LARGE_BYTES = 32 * 1024 }; /* Fewer bytes are not worth a job for a worker. */
#define GW_POOL_REWRITTEN_MAX_BYTES ((size_t)1 << 31)

/* An island's reply, as far as it has come and has not been passed on. */
struct gw_pool_reply {
	struct gw_gate_bytes head, content;
	size_t reused_bytes; /* of the content's buffer, which take memory before they are written */
	struct gw_http_body body;
	unsigned status; /* 0 until the head is whole */
	int has_events;
	uint64_t parts; /* the number of its events */
	char island[64];
	const char *precision; /* its name, which is empty if none are declared */
};

/* Of pool_request.c, until the body has been scanned. */
struct gw_pool_scan {
	uint64_t unread_number; /* in the order of arrival, or 0 */
	struct gw_wr prefixes;
	struct gw_diag why;
};

/* Of pool_body.c. client->request has only the head, without its length and its end. */
struct gw_pool_body {
	size_t bytes; /* client->held is compressed if it has fewer. */
	struct gw_wr outgoing, compressed;
	struct gw_pool_job *compression;
	int has_tried_compression;
	unsigned ticks;
	int is_sent;		      /* This attempt's stream has the request. */
	struct gw_target *sending_to; /* while there is a copy of a large body */
	uint64_t sending_bytes;	      /* that it counts for there */
};

/* Of pool_reply.c. */
struct gw_pool_pace {
	TAILQ_ENTRY(gw_pool_request) among_stalled;
	int is_stalled, may_exceed_budget;
};

/* Of attempt.c: the attempt that is under way. */
struct gw_pool_attempt {
	enum gw_engine_kind kind;
	uint8_t gate_run[16]; /* that its gate serves */
	int is_at_held_island;
	struct gw_tunnel_stream *stream;
	struct gw_gate_bytes kept;  /* what the tunnel has not taken yet */
	size_t earlier_bytes;	    /* of the reply's content, before the last ones came */
	struct gw_gate_bytes inbox; /* What the stream has brought during a job, */
	enum gw_stream_end end;	    /* and how it has ended. */
	uint64_t judged_turn;	    /* of the last attempt whose outcome pool_outliers.c has had */
};

/* Of continuation.c. */
struct gw_pool_continuation {
	enum gw_generation_route route;
	struct gw_generation *generation; /* or NULL */
	struct gw_generation_news news;
	enum gw_generation_verdict verdict;
	struct gw_gate_bytes first_head; /* of the reply that the kept tokens began with */
	uint64_t kept_tokens;		 /* when this attempt began */
	unsigned kinds;			 /* of engine that have its route */
	unsigned restarts;		 /* attempts that an engine had begun, and of which nothing was kept */
	int holds_stream, may_hold_stream, asks_for_experts;
};

/* Of pool_steps.c. */
struct gw_pool_rollout {
	int is_running, has_origin;
	int is_whole; /* All of its reply, or the last event of its stream, has come. */
	size_t job;   /* in the step meter, while it is running */
	struct gw_rollouts counts;
};

/* It lasts from the request's head until its end. */
struct gw_pool_request {
	struct gw_front_client *client;
	struct gw_routed routed;
	int is_accepted, lists_models;
	unsigned asked_precisions; /* as in gw_routed */
	/* While there is a job, it owns the generation, the reply's content and the members for its results. */
	struct gw_pool_job *job;
	int err; /* of the last job */

	struct gw_pool_scan scan;
	struct gw_pool_body body;
	struct gw_pool_attempt attempt;
	struct gw_pool_reply reply;
	struct gw_pool_reply last_error; /* which stands if no other island takes the request */
	struct gw_pool_pace pace;
	struct gw_pool_continuation continuation;
	struct gw_pool_rollout rollout;
};

/* Returns NULL if the client has a control call or nothing. */
static inline struct gw_pool_request *gw_pool_request_of(const struct gw_front_client *c)
{
	return ((const struct gw_pool_client *)c)->request;
}

static inline struct gw_pool_request *gw_pool_request_at(struct gw_routed *q)
{
	return (struct gw_pool_request *)((char *)q - offsetof(struct gw_pool_request, routed));
}

/* pool_request.c */
void gw_pool_request_begin(struct gw_front_client *c, const struct gw_http_head *h);
/* The body is whole. */
void gw_pool_request_ask(struct gw_front_client *c);
void gw_pool_request_decided(const struct gw_routing_choice *d);
void gw_pool_request_end(struct gw_front_client *c);

/* pool_models.c */
/* Keeps an island's reply to GET /v1/models, and gives it the published adapters in place of the island's own. */
int gw_pool_take_models(struct gw_island_pool *pool, struct gw_pool_reply *r);
/* Returns 1 if it has answered that request without an island. */
int gw_pool_answer_models(struct gw_front_client *c);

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
/* Ends an attempt that another island would begin sooner. Returns 0 if there is none. */
int gw_attempt_recall(struct gw_island_pool *pool);
void gw_attempt_free(struct gw_pool_request *p);
/* Deals with all that the island has sent so far, waiting for workers if need be. Call it before its state changes. */
void gw_attempts_catch_up(const struct gw_target *t);

/* pool_precisions.c */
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
/* Tells the routing where the request could go on if its island ended now. */
void gw_continuation_note_mobility(struct gw_pool_request *p);
void gw_continuation_free(struct gw_pool_request *p);

/* pool_crashes.c */
extern const struct gw_crash_ports gw_pool_crash_ports;
void gw_pool_refuse_convicted(struct gw_pool_request *p);

/* pool_outliers.c: only the first outcome of an attempt counts */
/* More of p->reply has come. */
void gw_pool_judge_reply(struct gw_pool_request *p);
void gw_pool_send_probe(struct gw_pool_link *l, struct gw_pool_probe *probe, const struct gw_engine_control_ask *ask,
			void (*done)(struct gw_pool_link *l, unsigned status));
/* Returns the status with which the engine or the gate has begun to answer, or 0. */
unsigned gw_pool_probe_status(const struct gw_pool_probe *probe);
/* The island has broken the reply off, although its tunnel stands. */
void gw_pool_judge_failure(struct gw_pool_request *p, const char *text);
/* To be called once a second. Returns 1 if the island's requests hang. */
int gw_pool_judge_silence(struct gw_pool_link *l);
/* The islands have changed. */
void gw_pool_report_ejections(struct gw_island_pool *pool);

/* pool_steps.c: a request counts as a rollout unless it is light or an evaluation */
void gw_pool_rollout_begin(struct gw_pool_request *p);
/* The client gets that head. */
void gw_pool_rollout_reply(struct gw_pool_request *p, const struct gw_http_head *h);
/* Takes the bytes of the reply that are about to be passed on. */
void gw_pool_rollout_content(struct gw_pool_request *p, const struct gw_pool_reply *r, size_t n);
void gw_pool_rollout_end(struct gw_pool_request *p);

/* pool_abort.c */
/* The request's id is now known, or it ends. Returns 1 if a call has aborted it since it arrived. */
int gw_pool_was_aborted(struct gw_pool_request *p);

#endif
