/*
 * What the gate*.c files share.
 *
 *     client ── head, body ──> gw_gate_client ── request ──> gw_gate_engine ──> engine
 *     client <── out, where it does not go at once ── reply, as it is read <── engine
 *
 * All but gate_rules.c and the counts belongs to the gate's thread. What is read lies in two buffers that all share; a
 * connection keeps memory of its own only for what is not whole, or cannot be sent yet, and nothing more is read from the
 * other side meanwhile. Callbacks end with gw_gate_settle, where clients go on and are freed: nothing vanishes under a caller.
 */
#ifndef GW_DAEMON_GATE_INSIDE_H
#define GW_DAEMON_GATE_INSIDE_H

#include <pthread.h>
#include <stdatomic.h>
#include <sys/uio.h>

#include "base/buf.h"
#include "daemon/gate/gate.h"
#include "daemon/common/gate_socket.h"
#include "daemon/common/metrics.h"
#include "daemon/tunnel/tunnel.h"
#include "gate/abort.h"
#include "gate/adapters.h"
#include "gate/control.h"
#include "gate/http.h"
#include "gate/refuse.h"
#include "gate/splice.h"
#include "gate/stamp.h"
#include "gate/trace.h"
#include "io/os/loop.h"
#include "io/os/upstream.h"

enum {
	GW_GATE_READ_MAX = GW_HTTP_HEAD_MAX, /* bytes taken from a connection at a time */
	GW_GATE_IDLE_ENGINES_MAX = 256,
};

#define GW_GATE_NO_SLOT UINT32_MAX
#define GW_GATE_NEVER UINT64_MAX

/* What is done with the next bytes of a client. */
enum gw_gate_stage {
	GW_GATE_HEAD,   /* a request begins */
	GW_GATE_HOLD,   /* body of a versioned request: held until it is whole */
	GW_GATE_PASS,   /* of another: passed on */
	GW_GATE_BUSY,   /* they wait until the reply is done */
	GW_GATE_FLUSH,  /* and until it has left */
	GW_GATE_LINGER, /* dropped until the client closes, lest it never reads the reply */
	GW_GATE_GONE,
};

struct gw_gate_client {
	struct gw_gate *g;
	struct gw_gate_client *next, **link; /* among all */
	struct gw_gate_client *after;        /* among those that go on */
	struct gw_watch *watch;
	int fd;
	struct gw_tunnel_stream *stream; /* in place of these two, for one request from a pool */
	uint8_t is_of_pool;
	enum gw_gate_stage stage;
	struct gw_gate_bytes in, out;
	uint64_t deadline_ns;

	/* The request: */
	enum gw_route route;
	struct gw_http_body body;
	struct gw_want want;
	struct gw_splice splice;
	struct gw_adapter_row *adapter; /* that it uses, or NULL */
	char adapter_label[GW_ADAPTER_LABEL_BYTES];
	struct gw_wr held;
	uint64_t held_bytes;           /* of the budget */
	struct gw_gate_bytes request;  /* what the engine is to get */
	struct gw_gate_engine *engine;
	uint64_t asked_ns;
	uint32_t slot;                 /* of the machine; it is asked, or has admitted the request */
	char trace_id[GW_TRACE_ID_BYTES];
	uint8_t under_way;             /* counted as such */
	uint8_t close;                 /* after this reply */
	uint8_t old;                   /* HTTP/1.0 */
	uint8_t only_head;             /* HEAD */
	uint8_t expects;               /* 100 Continue */
	uint8_t has_left;              /* the engine may have got some of it */
	uint8_t is_refused;            /* by the version rules */
	uint8_t can_abort;
	enum gw_abort_form abort_form;
	char request_id[GW_REQUEST_ID_BYTES]; /* that its client has chosen, or empty */
	struct gw_pooled *pooled;      /* at the pool */

	/* The reply: */
	struct gw_stamp stamp;
	uint8_t begun;
	uint8_t has_events;            /* it is an event stream */
	uint8_t chunked;               /* to the client */
	uint8_t to_the_end;            /* or ended by closing, so that only a reset tells that it is cut */
};

/* A connection to the engine: of a client, or idle. */
struct gw_gate_engine {
	struct gw_gate *g;
	struct gw_gate_engine *next, **link; /* among the idle */
	struct gw_gate_client *client;
	struct gw_watch *watch;        /* NULL while the client is slow */
	int fd;
	struct gw_tunnel_stream *stream; /* in place of these two, at the pool */
	uint8_t is_lost;               /* that has ended with its tunnel */
	struct gw_gate_bytes in;       /* a head that is not whole */
	struct gw_http_body body;
	uint64_t idle_ns;              /* when its last reply ended */
	uint8_t used;                  /* it has answered a request before */
	uint8_t begun;                 /* the head of this reply is whole */
	uint8_t is_filtered;           /* its body is collected, and sent on without the secrets in it */
	uint8_t keep_alive;
	uint8_t deaf;                  /* it takes no more of the request */
};

/* What the gate asks the engine by itself. */
struct gw_gate_control {
	struct gw_engine_control machine;
	uint8_t run[16]; /* of the version that it was told */
	struct gw_timer timer;
	struct gw_watch *watch;
	int fd, silent;  /* silent: as the rules were told */
	_Atomic uint64_t found_ns; /* the machine's, for other threads */
	struct gw_gate_bytes out;
	size_t n;        /* of in */
	uint8_t in[4096];
};

struct gw_gate {
	struct gw_gate_config cfg;
	char address[64];
	struct gw_loop *loop;
	pthread_t thread;

	pthread_mutex_t lock;          /* over the machine and what it said that is not carried out yet */
	struct gw_admit *admit;
	struct gw_admit_actions said;
	struct gw_post post;
	int posted;
	atomic_int drained;            /* as the machine was told */
	struct gw_adapter_table adapters; /* under the same lock */

	struct gw_admit_actions doing;
	int asked;                     /* the machine may have said something */
	struct gw_timer timer;         /* the machine's */
	struct gw_gate_client **by_slot;
	uint32_t *slots;               /* free ones first, then those that rest until what was said of them is past */
	uint32_t slot_n, resting_n;

	struct gw_upstream *engine;
	int listen_fd, deaf;           /* deaf: no client more for now */
	struct gw_watch *listen;
	struct gw_gate_client *clients, *going_on, *dead;
	struct gw_gate_engine *idle;
	uint32_t idle_n;
	struct gw_timer sweep;         /* deadlines */

	struct gw_gate_control control;

	struct gw_endpoint *endpoint;  /* if this is the pool */
	struct gw_gate_link *links;
	struct gw_gate_arrival *arrivals; /* under the lock */
	struct gw_post arrival;
	struct gw_admit_rules told;    /* to the pools */
	int state_may_differ;

	struct gw_http_head head;      /* the one being read */
	struct gw_wr text;             /* a reply's head, or one of ours: empty between uses */
	uint8_t from_client[GW_GATE_READ_MAX];
	uint8_t from_engine[GW_HTTP_HEAD_MAX + GW_GATE_READ_MAX];

	/* Written by the gate's thread, read by any. */
	_Atomic uint64_t admitted, refused[5], ended, requests, engine_failures, rx_bytes, tx_bytes, held_bytes;
	_Atomic uint64_t client_n, engine_n, under_way;
	struct gw_histogram waits, lags;
};

/* One writer: no locked instruction is needed. */
static inline void gw_gate_count(_Atomic uint64_t *count, uint64_t by)
{
	atomic_store_explicit(count, atomic_load_explicit(count, memory_order_relaxed) + by, memory_order_relaxed);
}

/* From when the engine is to get a request until its reply has left: what a drain waits for. */
static inline void gw_gate_under_way(struct gw_gate_client *c, uint8_t is)
{
	gw_gate_count(&c->g->under_way, (uint64_t)is - c->under_way);
	c->under_way = is;
}

/* g->text was sent or copied, or did not get what was written: it is empty again. */
static inline int gw_gate_text_done(struct gw_gate *g)
{
	int err = g->text.err;

	g->text.err = 0;
	g->text.n = 0;
	return err;
}

/* gate_tunnels.c */
int gw_gate_tunnels_begin(struct gw_gate *g);
void gw_gate_tunnels_free(struct gw_gate *g);
/* Tells the pools the gate's state, if that has changed. */
void gw_gate_tunnels_tell(struct gw_gate *g);

/* gate_token.c */
int gw_gate_token_admits(const struct gw_gate_token *t, const struct gw_http_head *h);

/* gate_abort.c */
/* Of a body that is scanned: from now on the request can be aborted. */
void gw_gate_abort_note(struct gw_gate_client *c);
/* Ends the requests that wait here, and those of the others for which `also` returns 1. It may be NULL. Returns how many. */
uint32_t gw_gate_abort_here(struct gw_gate *g, const struct gw_abort *a,
			    int (*also)(const struct gw_gate_client *c, const struct gw_abort *a));
/* The body of a call that aborts is whole. */
void gw_gate_abort_ask(struct gw_gate_client *c);
/* Whether the request is such a call, and the engine's status says that it will not abort anything. */
int gw_gate_abort_is_declined(const struct gw_gate_client *c, unsigned status);
/* Then the gate closes the requests' connections. */
void gw_gate_abort_instead(struct gw_gate_client *c);

/* gate.c */
void gw_gate_settle(struct gw_gate *g);

/* gate_rules.c: the machine behind its lock */
int gw_gate_rules_new(struct gw_gate *g);
void gw_gate_rules_free(struct gw_gate *g);
/* Carries out what it said. */
void gw_gate_rules_act(struct gw_gate *g);
/* Asks whether the request may go; GW_ELIMIT where too many are under way. */
int gw_gate_rules_ask(struct gw_gate_client *c);
/* The request is over, asked, admitted or neither. */
void gw_gate_rules_end(struct gw_gate_client *c);
void gw_gate_rules_span(struct gw_gate_client *c, struct gw_admit_span *span);
int gw_gate_rules_would(struct gw_gate *g, const struct gw_want *want, struct gw_admit_action *refusal);

/* gate_listen.c */
int gw_gate_listen(struct gw_gate *g, struct gw_diag *why);
int gw_gate_is_full(const struct gw_gate *g);
/* Everything that is late. */
void gw_gate_listen_sweep(struct gw_gate *g, uint64_t now_ns);

/* gate_client.c: connections of clients */
int gw_gate_client_new(struct gw_gate *g, int fd);
int gw_gate_client_of_stream(struct gw_gate *g, struct gw_tunnel_stream *s);
void gw_gate_client_free(struct gw_gate_client *c);
/* Goes on with what it had sent before it was its turn. */
void gw_gate_client_go_on(struct gw_gate_client *c);
/* Sends v, or keeps for later what does not go now. A client that is gone is marked so. */
void gw_gate_client_put(struct gw_gate_client *c, const struct iovec *v, int n);
/* g->text is the whole reply. */
void gw_gate_client_answer(struct gw_gate_client *c);
/* The reply is over; the next request's turn comes when it has left. */
void gw_gate_client_done(struct gw_gate_client *c);
/* The reply breaks off. */
void gw_gate_client_cut(struct gw_gate_client *c);
/* The same, after an event with that error if the reply is an event stream. */
void gw_gate_client_break(struct gw_gate_client *c, enum gw_answer what, const char *text);
/* g->text is the last event of the reply. */
void gw_gate_client_event(struct gw_gate_client *c);
void gw_gate_client_gone(struct gw_gate_client *c);
/* Descriptors are waited for as the stage needs it. */
void gw_gate_client_listen(struct gw_gate_client *c);

/* gate_request.c: from a head to the engine's request */
/* Takes bytes of a request and returns how many; 0: it waits for more, or for its turn. */
size_t gw_gate_request_take(struct gw_gate_client *c, const uint8_t *p, size_t n);
/* Writes the engine's head to c->request. That of a request whose body is held lacks its length and its end. */
int gw_gate_request_head(struct gw_gate_client *c, const struct gw_http_head *h);
/* Adds those and the body that is held. */
int gw_gate_request_append(struct gw_gate_client *c);
/* All that has come was taken. */
void gw_gate_request_push(struct gw_gate_client *c);
void gw_gate_request_fail(struct gw_gate_client *c, enum gw_answer what, const char *text);
/* For the log, with the trace id: the request was turned away, or failed after it had been let through. */
void gw_gate_request_log(const struct gw_gate_client *c, const char *text);
/* The engine has it: what it was sent is let go. */
void gw_gate_request_sent(struct gw_gate_client *c);
/* Gives back what only the request needed. */
void gw_gate_request_free(struct gw_gate_client *c);

/* gate_versioned.c: requests that the rules are asked about */
void gw_gate_versioned_begin(struct gw_gate_client *c, const struct gw_http_head *h);
/* GW_ELIMIT: it is too large; GW_EAGAIN: there is no room now. */
int gw_gate_versioned_hold(struct gw_gate_client *c, struct gw_bytes data);
/* The body is whole: may the engine see it now? */
void gw_gate_versioned_ask(struct gw_gate_client *c);
void gw_gate_versioned_admitted(struct gw_gate_client *c);
void gw_gate_versioned_refused(struct gw_gate_client *c, const struct gw_admit_action *no);
/* The version that it was admitted to ends. */
void gw_gate_versioned_ended(struct gw_gate_client *c);

/* gate_adapter.c */
/* Of a body that is scanned; after an error the request is answered. */
int gw_gate_adapter_take(struct gw_gate_client *c);
void gw_gate_adapter_end(struct gw_gate_client *c);

/* gate_own.c: the gate's own routes; `head` is the request's */
void gw_gate_own(struct gw_gate_client *c, const struct gw_http_head *head);

/* g->text has the first lines of the reply. */
void gw_gate_own_ok(struct gw_gate_client *c, const char *type, const char *body, size_t n);
unsigned gw_gate_denied_with(struct gw_http_text target);

/* gate_control.c */
void gw_gate_control_init(struct gw_gate *g);
void gw_gate_control_free(struct gw_gate *g);
/* What the engine serves may have changed. */
void gw_gate_control_look(struct gw_gate *g);
/* A question on a connection of its own, and its answer so far: 1 where that is whole, or no HTTP (*status is not set). */
int gw_gate_control_write(struct gw_gate_bytes *out, const char *method, const char *path, const char *body);
int gw_gate_control_read(struct gw_http_head *head, struct gw_bytes in, struct gw_wr *body, unsigned *status);

/* gate_engine.c: connections to the engine */
/* Sends what it can of the request, on a connection that it takes or makes. */
void gw_gate_engine_push(struct gw_gate_client *c);
/* Bytes of the reply that came through a tunnel. */
void gw_gate_engine_feed(struct gw_gate_engine *e, uint8_t *p, size_t n);
/* Reads on once the client has taken all. */
void gw_gate_engine_resume(struct gw_gate_engine *e);
/* The reply broke off, or could not be read. */
void gw_gate_engine_fail(struct gw_gate_engine *e, const char *text);
/* The client needs it no more: the next one may, or it closes, which ends what it computes. */
void gw_gate_engine_release(struct gw_gate_engine *e, int reusable);
void gw_gate_engine_free(struct gw_gate_engine *e);

/* gate_reply.c: from the engine's reply to the client's */
void gw_gate_reply_take(struct gw_gate_engine *e, uint8_t *p, size_t n);
/* The engine closed. */
void gw_gate_reply_end(struct gw_gate_engine *e);

#endif
