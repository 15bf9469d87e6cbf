/*
 * What the gate*.c files share.
 *
 * All but gate_rules.c and the counts belongs to the front's thread (daemon/front/front.h).
 */
#ifndef GW_DAEMON_GATE_INSIDE_H
#define GW_DAEMON_GATE_INSIDE_H

#include <sys/queue.h>

#include "daemon/common/metrics.h"
#include "daemon/front/front.h"
#include "daemon/gate/gate.h"
#include "daemon/tunnel/tunnel_set.h"
#include "gate/adapters.h"
#include "gate/control.h"
#include "gate/event_stamp.h"
#include "gate/kept_cache.h"
#include "gate/reply_name.h"
#include "gate/stamp.h"
#include "io/os/sockets/upstream.h"
#include "pool/engine_load.h"

enum { GW_GATE_IDLE_ENGINES_MAX = 256 };

/* What gate_abandoned.c keeps of a request. */
struct gw_gate_attempt {
	uint64_t id;           /* a hash of its id in the engine, or 0 */
	uint8_t learns_id;     /* The engine chooses the id, and its stream will show it. */
	uint8_t is_repeat;     /* The engine may refuse it for an abandoned request's sake, so its bytes are kept. */
	struct gw_timer timer; /* for sending it later */
};

struct gw_abandoned_id {
	uint64_t id, at_ns;
	int is_stream;
};

/* The latest requests that were abandoned, as many as can be under way at once. */
struct gw_gate_abandoned {
	struct gw_abandoned_id *ring;
	uint64_t count; /* since the start */
};

/* What the gate keeps of a client's request. */
struct gw_gate_client {
	struct gw_front_client front;
	struct gw_adapter_row *adapter; /* that it uses, or NULL */
	char adapter_label[GW_ADAPTER_LABEL_BYTES];
	struct gw_reply_name *reply_name; /* with an adapter */
	TAILQ_ENTRY(gw_gate_client) among_adapter_waiters;
	uint8_t awaits_adapter, lists_adapters;
	void (*submit)(struct gw_front_client *c); /* when it has its adapter, or names none */
	struct gw_gate_engine *engine;
	uint64_t asked_ns;
	uint32_t slot;                 /* of the machine; it is asked, or has admitted the request */
	uint8_t has_slot;
	uint8_t has_left;              /* the engine may have got some of it */
	uint8_t is_refused;            /* by the version rules */
	uint8_t must_abort;            /* The engine may have aborted it, and its reply would not say so. */
	uint8_t stamps_events;
	struct gw_stamp stamp;
	struct gw_event_stamp event_stamp;
	uint64_t cache_since;          /* the version at which its kept cache or its prefill was begun, or GW_WANT_ANY */
	uint64_t cache_age;            /* of that cache, when the request was admitted */
	struct gw_gate_attempt attempt;

	/* Of a call that aborts, while the engine has not answered it: */
	struct gw_abort abort;
	struct gw_gate_client *next_abort;
};

/* A connection to the engine: of a client, or idle. */
struct gw_gate_engine {
	struct gw_gate *g;
	struct gw_gate_engine *next, **link; /* among the idle */
	struct gw_front_client *client;
	struct gw_watch *watch;        /* NULL while the client is slow */
	int fd;
	struct gw_gate_bytes in;       /* a head that is not whole */
	struct gw_http_body body;
	uint64_t idle_ns;              /* when its last reply ended */
	uint8_t used;                  /* it has answered a request before */
	uint8_t begun;                 /* the head of this reply is whole */
	uint8_t is_filtered;           /* its body is collected, and sent on when it has been edited */
	uint8_t is_generating;         /* its body shows that the engine computes */
	uint8_t keep_alive;
	uint8_t deaf;                  /* it takes no more of the request */
};

/* A request to the engine on a connection of its own. Its owner sets the first five fields, and `fd` to -1. */
struct gw_gate_question {
	struct gw_loop *loop;
	struct gw_http_head *head; /* room for parsing the answer */
	size_t answer_max_bytes;
	/* The status is 0 if the connection has failed. The function must hang up. */
	void (*answered)(void *ctx, unsigned status, struct gw_bytes body);
	void *ctx;
	int fd; /* -1 while nothing is asked */
	struct gw_watch *watch;
	struct gw_gate_bytes out;
	struct gw_wr in;
};

/* What the gate asks the engine by itself. */
struct gw_gate_control {
	struct gw_engine_control machine;
	uint8_t run[16]; /* of the version that it was told */
	struct gw_timer timer;
	struct gw_gate_question question;
	int silent;      /* as the rules were told */
	_Atomic uint64_t found_ns; /* the machine's, for other threads */
	int hands_over;  /* The question is not the machine's, but that of gate_handover.c. */
	int asks_metrics;
	struct gw_engine_load load; /* as last read */
	uint64_t reply_parts;       /* that the engine has sent for generation requests */
	_Atomic uint64_t stall_ns, patience_ns; /* written by the daemon's thread */
	_Atomic uint64_t starting_ns;           /* since when the engine has been silent without ever answering, or 0 */
	atomic_int is_stalled;      /* the machine's, for other threads */
};

struct gw_gate_handover {
	_Atomic enum gw_leave phase; /* written by the daemon's thread */
	uint64_t again_ns;           /* 0 until the engine has been asked */
	int tries_vllm;              /* An engine of unknown kind does not have SGLang's route. */
	int told_leaving;            /* to the pools */
};

/* The requests that wait for an adapter. */
struct gw_gate_adapter_waiters {
	TAILQ_HEAD(, gw_gate_client) list;
	uint32_t n;
	struct gw_timer timer;
	uint64_t due_ns; /* when it fires, or UINT64_MAX */
};

struct gw_gate {
	struct gw_front front;
	atomic_int keeps_kv_cache; /* written by the daemon's thread */
	char converts_to[GW_CONVERSION_BYTES]; /* the same, under the lock */
	struct gw_host_outlook outlook;	       /* the same */
	struct gw_gate_config cfg;

	pthread_mutex_t lock;          /* over the machine and what it said that is not carried out yet */
	struct gw_admit *admit;
	struct gw_admit_actions said;
	struct gw_post post;
	int posted;
	atomic_int drained;            /* as the machine was told */
	struct gw_adapter_table adapters; /* under the same lock */
	struct gw_m_island_hold hold_order, hold; /* under the same lock */
	uint64_t cache_epoch;          /* under the same lock; a change ends all kept caches */

	struct gw_admit_actions doing;
	int asked;                     /* the machine may have said something */
	struct gw_timer timer;         /* the machine's */
	struct gw_front_client **by_slot;
	uint32_t *slots;               /* free ones first, then those that rest until what was said of them is past */
	uint32_t slot_n, resting_n;

	struct gw_kept_caches kept_caches;
	struct gw_gate_adapter_waiters adapter_waiters;

	struct gw_upstream *engine;
	void (*on_engine)(void *engine, uint32_t events); /* reads from a connection to it */
	struct gw_gate_engine *idle;
	uint32_t idle_n;

	struct gw_gate_control control;
	struct gw_gate_handover handover;
	struct gw_gate_abandoned abandoned;
	struct gw_gate_client *aborts; /* the calls that the engine has not answered */
	int has_ended_abort;           /* since gw_gate_aborts_act() */
	struct gw_token_file engine_key;

	struct gw_tunnel_set tunnels;
	struct gw_admit_rules told;    /* to the pools */
	struct gw_m_island_hold told_hold;
	struct gw_wr told_adapters;
	int state_may_differ;

	uint8_t from_engine[GW_HTTP_HEAD_MAX + GW_GATE_READ_MAX];

	/* Written by the gate's thread, read by any. */
	_Atomic uint64_t admitted, refused[5], ended, engine_failures, engine_n;
	struct gw_histogram waits, lags;
};

/* Under the gate's lock. Its thread then looks at the waiting requests, and tells the pools. */
static inline void gw_gate_wake(struct gw_gate *g)
{
	if (!g->posted)
		gw_loop_post(g->front.loop, &g->post);
	g->posted = 1;
}

static inline struct gw_gate *gate_of(const struct gw_front_client *c)
{
	return (struct gw_gate *)c->front;
}

static inline struct gw_gate_client *gated(const struct gw_front_client *c)
{
	return (struct gw_gate_client *)(uintptr_t)c;
}

/* gate_backend.c */
extern const struct gw_backend gw_gate_backend;

/* gate_tunnels.c */
int gw_gate_tunnels_begin(struct gw_gate *g);
int gw_gate_gives_back(struct gw_front_client *c);
/* Tells the pools the gate's state, if that has changed. */
void gw_gate_tunnels_tell(struct gw_gate *g);

/* gate_abort.c */
/* The body of a call that aborts is whole. */
void gw_gate_abort_ask(struct gw_front_client *c);
/* Whether the request is such a call, and the engine's status says that it will not abort anything. */
int gw_gate_abort_is_declined(const struct gw_front_client *c, unsigned status);
/* Then the gate closes the requests' connections. */
void gw_gate_abort_instead(struct gw_front_client *c);
/* Whether the request's reply must not be read until the engine has answered such a call. */
int gw_gate_abort_is_pending(const struct gw_front_client *c);
/* If the request is such a call, it is over. Unless the engine has refused it, it counts as carried out. */
void gw_gate_abort_end(struct gw_front_client *c, int is_refused);
/* Ends or resumes the requests that have waited for those calls. */
void gw_gate_aborts_act(struct gw_gate *g);

/* gate_abandoned.c */
int gw_gate_abandoned_init(struct gw_gate *g);
void gw_gate_abandoned_free(struct gw_gate *g);
/* These find the request's id in its scanned body, or else in a part of its stream. */
void gw_gate_abandoned_read_request(struct gw_front_client *c);
void gw_gate_abandoned_read_reply(struct gw_front_client *c, struct gw_bytes events);
/* Sends an admitted request to the engine, as soon as an abandoned one with its id cannot harm it. */
void gw_gate_abandoned_send(struct gw_front_client *c);
/* Takes all that has come of the reply to a repeat. Returns 0 if that is to be passed on. */
int gw_gate_abandoned_takes_reply(struct gw_gate_engine *e, struct gw_bytes reply);
/* The request is over. If it still has a connection to the engine, it is being abandoned. */
void gw_gate_abandoned_end(struct gw_front_client *c);

/* gate_actions.c */
void gw_gate_rules_act(struct gw_gate *g);
/* Another thread has told the machine something. */
void gw_gate_rules_told(struct gw_post *post);

/* gate_rules.c: the machine behind its lock */
int gw_gate_rules_new(struct gw_gate *g);
void gw_gate_rules_free(struct gw_gate *g);
/* Frees the slot of a request that the machine has forgotten. */
void gw_gate_rules_give_back(struct gw_front_client *c);
/* Asks whether the request may go; GW_ELIMIT where too many are under way. */
int gw_gate_rules_ask(struct gw_front_client *c);
/* The request is over, asked, admitted or neither. */
void gw_gate_rules_end(struct gw_front_client *c);
/* The request's bounds so far, including the versions that its cache may hold. */
void gw_gate_rules_span(struct gw_front_client *c, struct gw_admit_span *span);
/* Like gw_gate_view, but the run has the name that clients know. */
void gw_gate_view_for(struct gw_front_client *c, struct gw_admit_view *view);
int gw_gate_rules_would(struct gw_gate *g, const struct gw_want *want, struct gw_admit_action *refusal);

/* gate_versioned.c: requests that the rules are asked about */
/* The body is whole: may the engine see it now? */
void gw_gate_versioned_ask(struct gw_front_client *c);
void gw_gate_versioned_admitted(struct gw_front_client *c);
void gw_gate_versioned_refused(struct gw_front_client *c, const struct gw_admit_action *no);
/* The version that it was admitted to ends. */
void gw_gate_versioned_ended(struct gw_front_client *c);

/* gate_adapter.c */
void gw_gate_adapters_init(struct gw_gate *g);
/* Submits a scanned request, at once or when its adapter is loaded, or else answers it. */
void gw_gate_adapter_take(struct gw_front_client *c, void (*submit)(struct gw_front_client *c));
/* The same for a request that computes nothing, but whose model the engine may check. Its body is whole. */
void gw_gate_adapter_pass(struct gw_front_client *c);
int gw_gate_has_adapters(struct gw_gate *g);
/* Edits the engine's answer to GET /v1/models. */
void gw_gate_adapters_list(struct gw_gate *g, struct gw_bytes answer, struct gw_wr *out);
/* The table or the time may have changed. */
void gw_gate_adapters_look(struct gw_gate *g);
void gw_gate_adapter_end(struct gw_front_client *c);

/* gate_own.c: the gate's own routes; `head` is the request's */
void gw_gate_own(struct gw_front_client *c, const struct gw_http_head *head);
/* Answers a request to /v1/admit with 200. */
void gw_gate_own_admitted(struct gw_front_client *c);

/* gate_control.c */
void gw_gate_control_init(struct gw_gate *g);
void gw_gate_control_free(struct gw_gate *g);
/* What the engine serves may have changed. */
void gw_gate_control_look(struct gw_gate *g);
/* `key` may be NULL. After an error, too, the caller must hang up. */
int gw_gate_question_ask(struct gw_gate_question *q, struct gw_upstream *engine, const char *method, const char *path,
			 const char *body, const char *key);
void gw_gate_question_hang_up(struct gw_gate_question *q);
/* Asks this in place of the question that is under way, which is repeated later. */
void gw_gate_control_hand_over(struct gw_gate *g, const struct gw_engine_control_ask *ask);

/* gate_handover.c */
/* The phase, the engine or the time may have changed. */
void gw_gate_handover_look(struct gw_gate *g);

/* gate_engine.c: connections to the engine */
/* Sends what it can of the request, on a connection that it takes or makes. */
void gw_gate_engine_push(struct gw_front_client *c);
/* Reads on once the client has taken all. */
void gw_gate_engine_resume(struct gw_gate_engine *e);
/* The reply broke off, or could not be read. */
void gw_gate_engine_fail(struct gw_gate_engine *e, const char *text);
/* The client needs it no more: the next one may, or it closes, which ends what it computes. */
void gw_gate_engine_release(struct gw_gate_engine *e, int reusable);
void gw_gate_engine_free(struct gw_gate_engine *e);

/* gate_reply.c: from the engine's reply to the client's */
/* The loop's callback for a connection to the engine. */
void gw_gate_reply_ready(void *engine, uint32_t events);

#endif
