/*
 * The HTTP front that a gate and the pool share: a thread with a loop, a listener, and the connections of clients. It
 * reads requests and writes replies. What happens in between is the business of a backend.
 *
 * Everything but the counts belongs to the front's thread. A connection keeps memory of its own only for what is not
 * whole or cannot be sent yet, and a backend reads nothing more for it meanwhile. Every callback of the loop ends with
 * gw_front_settle(), which is the only place where clients are freed, so nothing vanishes under a caller.
 */
#ifndef GW_DAEMON_FRONT_H
#define GW_DAEMON_FRONT_H

#include <pthread.h>
#include <stdatomic.h>
#include <sys/queue.h>
#include <sys/uio.h>

#include "base/buf.h"
#include "base/num.h"
#include "daemon/common/gate_socket.h"
#include "daemon/front/run_names.h"
#include "daemon/front/spare_buffers.h"
#include "daemon/front/token.h"
#include "daemon/tunnel/tunnel.h"
#include "gate/abort.h"
#include "gate/http.h"
#include "gate/refuse.h"
#include "gate/route.h"
#include "gate/splice.h"
#include "gate/trace.h"
#include "io/os/threads/loop.h"

enum { GW_GATE_READ_MAX = GW_HTTP_HEAD_MAX, GW_FRONT_PARTS_MAX = 8, GW_FRONT_RESERVE_BYTES = 4 << 20 };
enum { GW_FRONT_PEEK_BYTES = 2048 }; /* So much is read at once of a request that will have to wait for memory. */

#define GW_GATE_NEVER UINT64_MAX

/* What is done with the next bytes of a client. */
enum gw_gate_stage {
	GW_GATE_HEAD,	/* A request begins. */
	GW_GATE_QUEUED, /* They wait until there is memory for the body. */
	GW_GATE_HOLD,	/* The body is held until it is whole. */
	GW_GATE_PASS,	/* The body is passed on as it comes. */
	GW_GATE_BUSY,	/* They wait until the reply is done, */
	GW_GATE_FLUSH,	/* and until it has left. */
	GW_GATE_LINGER, /* They are dropped until the client closes, or it might never read the reply. */
	GW_GATE_GONE,
};

/* A backend's own structure for a client begins with this one. */
struct gw_front_client {
	struct gw_front *front;
	struct gw_front_client *next, **link; /* among all */
	struct gw_front_client *after;	      /* among those that go on */
	TAILQ_ENTRY(gw_front_client) in_queue;
	struct gw_watch *watch;
	int fd;
	struct gw_tunnel_stream *stream; /* in place of these two, for one request from a pool */
	uint8_t is_of_pool;
	uint8_t is_listed;     /* in the allow-list */
	uint8_t is_in_reserve; /* Its descriptor is one of those that are kept for control calls. */
	enum gw_gate_stage stage;
	struct gw_gate_bytes in, out;
	uint64_t deadline_ns;
	uint64_t queued_ns; /* when it began to wait for memory */

	/* The request: */
	enum gw_route route;
	struct gw_http_body body;
	struct gw_want want;
	uint64_t session;	/* a hash of the header that names it, or 0 */
	uint64_t max_cache_age; /* in versions */
	uint8_t held_run[16];	/* of a pool's evaluation, which means this run unless it names one */
	uint8_t has_held_run;
	struct gw_splice splice;
	struct gw_wr held;
	uint64_t held_bytes;		      /* of the budget */
	uint64_t charged_bytes, unread_bytes; /* see gw_front_charge() */
	uint64_t evaluation_bytes;	      /* the same charge, if it is an evaluation */
	struct gw_gate_bytes request;	      /* what the backend sends on */
	char trace_id[GW_TRACE_ID_BYTES];
	uint8_t under_way; /* An engine or an island has it, or its reply has yet to leave. */
	uint8_t close;	   /* after this reply */
	uint8_t old;	   /* HTTP/1.0 */
	uint8_t only_head; /* HEAD */
	uint8_t expects;   /* 100 Continue */
	uint8_t is_control_call;
	uint8_t waits_for_room; /* Otherwise it is refused if its body does not fit into the budget. */
	uint8_t is_evaluation;	/* Its head asks for a version at which islands are held. */
	uint8_t can_abort;
	uint8_t is_aborted;    /* An abort call has meant it, so it must not run again. */
	uint8_t reports_abort; /* gw_route_reports_abort() */
	enum gw_abort_form abort_form;
	char request_id[GW_REQUEST_ID_BYTES]; /* that its client has chosen, or empty */

	/* The reply: */
	uint8_t begun;
	uint8_t has_events; /* It is an event stream. */
	uint8_t chunked;
	uint8_t to_the_end; /* It ends with the connection, so that only a reset tells that it is cut. */
};

struct gw_backend {
	size_t client_bytes;
	/* A request's head is well-formed and authorised. Answer it, or set the stage to HOLD or PASS. */
	void (*begin)(struct gw_front_client *c, const struct gw_http_head *h);
	/* A held body is whole, or more of a passed one is in c->request. */
	void (*body)(struct gw_front_client *c);
	/* The client has taken all of the reply so far. */
	void (*resume)(struct gw_front_client *c);
	/* The request is over, or the client has gone. It may come twice, or without `begin`. */
	void (*end)(struct gw_front_client *c);
	/* Carries out what the backend's state machines have decided. */
	void (*act)(struct gw_front *f);
	/* May be NULL. Returns 1 if it has disposed of the whole reply in front->text in another way. */
	int (*diverts)(struct gw_front_client *c);
};

struct gw_front_config {
	const char *listen;
	const char *host;  /* its name, or NULL */
	uint32_t requests; /* at most */
	uint64_t body_max_bytes, body_budget_bytes;
	uint64_t idle_ns;	   /* of a connection without a request */
	uint64_t reply_timeout_ns; /* the shortest deadline that the backend sets, or 0 */
	uint64_t max_cache_age;	   /* for requests that state none */
	struct gw_access access;
	int has_reserve; /* of descriptors and memory, for control calls */
};

/* A backend's own structure begins with this one. */
struct gw_front {
	struct gw_front_config cfg;
	const struct gw_backend *backend;
	char address[64];
	struct gw_loop *loop;
	pthread_t thread;

	int listen_fd, deaf; /* While it is deaf, no client is accepted. */
	struct gw_socket_file *socket_file;
	struct gw_watch *listen;
	struct gw_front_client *clients, *going_on, *dead;
	struct gw_timer sweep;
	TAILQ_HEAD(, gw_front_client) queues[2]; /* for memory, by is_evaluation */
	uint64_t queue_n, evaluation_bytes, charged_bytes;
	uint64_t unread_bytes;		/* the part of them that clients have yet to take */
	struct gw_spare_buffers spares; /* They may use the part of the budget that is not charged. */

	struct gw_http_head head;	    /* the one being read */
	char target[GW_ROUTE_TARGET_BYTES]; /* of that head, if it has been normalised */
	struct gw_wr text;		    /* a reply's head, or a whole reply of our own; empty between uses */
	uint8_t from_client[2 * GW_GATE_READ_MAX];

	struct gw_run_names run_names; /* Any thread may use them. */

	/* The front's thread writes these, and any may read them. */
	_Atomic uint64_t requests, rx_bytes, tx_bytes, held_bytes, client_n, under_way;
};

/* A count has one writer, so no locked instruction is needed. */
static inline void gw_gate_count(_Atomic uint64_t *count, uint64_t by)
{
	atomic_store_explicit(count, atomic_load_explicit(count, memory_order_relaxed) + by, memory_order_relaxed);
}

/* A drain waits for the requests that are under way. */
static inline void gw_front_under_way(struct gw_front_client *c, uint8_t is)
{
	gw_gate_count(&c->front->under_way, (uint64_t)is - c->under_way);
	c->under_way = is;
}

/* Sets the memory of a request that the backend has accepted, which is never refused any. */
static inline void gw_front_charge(struct gw_front_client *c, uint64_t bytes)
{
	const uint64_t unread = gw_min_u64(bytes, c->out.n), evaluation = c->is_evaluation ? bytes : 0;

	c->front->evaluation_bytes += evaluation - c->evaluation_bytes;
	c->evaluation_bytes = evaluation;
	c->front->unread_bytes += unread - c->unread_bytes;
	c->unread_bytes = unread;
	c->front->charged_bytes += bytes - c->charged_bytes;
	c->charged_bytes = bytes;
}

static inline uint64_t gw_front_uncharged_bytes(const struct gw_front *f)
{
	return f->cfg.body_budget_bytes - gw_min_u64(f->charged_bytes, f->cfg.body_budget_bytes);
}

static inline int gw_front_is_over_budget(const struct gw_front *f)
{
	return f->charged_bytes > f->cfg.body_budget_bytes;
}

/* For all other bytes. Accepted requests never use up the reserve. */
static inline int gw_front_has_budget(const struct gw_front *f, uint64_t bytes, int may_use_reserve)
{
	const uint64_t left = gw_front_uncharged_bytes(f);
	const uint64_t reserve = GW_FRONT_RESERVE_BYTES + f->queue_n * GW_FRONT_PEEK_BYTES;

	return atomic_load_explicit(&f->held_bytes, memory_order_relaxed) + bytes <=
	       (may_use_reserve && f->cfg.has_reserve ? f->cfg.body_budget_bytes + reserve : left);
}

/* Empties f->text, and returns whether it had failed to take what was written. */
static inline int gw_front_text_done(struct gw_front *f)
{
	const int err = f->text.err;

	f->text.err = 0;
	f->text.n = 0;
	return err;
}

/* --- front.c --- */

/* `f` must be zeroed. Call gw_front_close() and gw_front_free() even if this fails. */
int gw_front_init(struct gw_front *f, const struct gw_front_config *cfg, const struct gw_backend *backend,
		  struct gw_diag *why);
/* Listens, and starts the thread. */
int gw_front_start(struct gw_front *f, struct gw_diag *why);
/* Ends the thread of a front that has started. */
void gw_front_stop(struct gw_front *f);
/* Cuts off all clients. The backend frees what it has in the loop between these two calls. */
void gw_front_close(struct gw_front *f);
void gw_front_free(struct gw_front *f);

/* --- listen.c --- */

int gw_front_listen(struct gw_front *f, struct gw_diag *why);
int gw_front_is_full(const struct gw_front *f);
/* Ends the clients that are late. */
void gw_front_sweep(struct gw_front *f, uint64_t now_ns);

/* --- connection.c: reading from clients --- */

int gw_front_client_new(struct gw_front *f, int fd, int is_listed, int is_in_reserve);
int gw_front_client_of_stream(struct gw_front *f, struct gw_tunnel_stream *s);
void gw_front_settle(struct gw_front *f);

/* --- request.c --- */

/* Takes bytes of a request, and returns how many. With 0 it waits for more, or for its turn. */
size_t gw_front_request_take(struct gw_front_client *c, const uint8_t *p, size_t n);
/* All that has come was taken. */
void gw_front_request_push(struct gw_front_client *c);
/* Writes the head to c->request, without the two fields that may be named. A `key` replaces the client's authorization.
 * The head of a held body lacks its length and its end, */
int gw_front_request_head(struct gw_front_client *c, const struct gw_http_head *h, int is_held,
			  const char *const dropped[2], const char *key);
/* which this adds with the body. */
int gw_front_request_append(struct gw_front_client *c);
/* Holds the body in c->held, or answers that it is too large. */
void gw_front_hold(struct gw_front_client *c, const struct gw_http_head *h);

/* --- room.c --- */

/* Sets the stage to HOLD, or to QUEUED. The body has at most c->held.max bytes. */
void gw_front_room_ask(struct gw_front_client *c);
void gw_front_room_leave(struct gw_front_client *c);
/* Admits the first request of a queue, or returns NULL. */
struct gw_front_client *gw_front_room_next(struct gw_front *f);

/* --- abort.c --- */

/* The body has been scanned, and from now on the request can be aborted. */
void gw_front_abort_note(struct gw_front_client *c);
/* Whether the engine may still be computing the reply. It is not if that has begun with its length. */
int gw_front_is_unfinished(const struct gw_front_client *c);
/* Whether an abort by the engine could leave the request with a reply that is cut short and looks whole. */
int gw_front_may_hide_abort(const struct gw_front_client *c);
/* Ends the request in the form in which its client expects an abort. */
void gw_front_abort_one(struct gw_front_client *c);
/* Ends the requests that the call means and that wait here, and those of the others for which `also` returns 1.
 * Returns how many. */
uint32_t gw_front_abort(struct gw_front *f, const struct gw_abort *a,
			int (*also)(const struct gw_front_client *c, const struct gw_abort *a));

/* --- reply.c: replies that are passed on, and the routes that both backends have --- */

/* Writes the status line and the fields of an upstream's reply to front->text. The backend may add its own, */
void gw_front_reply_head(struct gw_front_client *c, const struct gw_http_head *h);
/* and then ends the head. `length` is that of the body as it will be sent, or UINT64_MAX. */
void gw_front_reply_begin(struct gw_front_client *c, const struct gw_http_head *h, uint64_t length);
/* Sends the head if it has not left, and at most GW_FRONT_PARTS_MAX parts of the body. */
void gw_front_reply_send(struct gw_front_client *c, const struct gw_bytes *parts, size_t n, int is_last);
/* Sends the head, and takes over the buffer of a large body, since a copy would stop the loop. Returns 0 if the caller
 * must send the body in the usual way. */
int gw_front_reply_give(struct gw_front_client *c, struct gw_gate_bytes *body, int is_last);
/* Finds the content in the next n bytes of a body, and closes up what lies between its chunks. */
int gw_front_gather(struct gw_http_body *b, uint8_t *p, size_t n, struct gw_bytes *all, size_t *used);
/* Reads a reply as far as it has come. Returns 1 if it is whole, or is not HTTP, in which case *status is not set. */
int gw_front_reply_read(struct gw_http_head *head, struct gw_bytes in, struct gw_wr *body, unsigned *status);

struct gw_scrape;
/* front->text has the first lines of the reply. */
void gw_front_ok(struct gw_front_client *c, const char *type, const char *body, size_t n);
void gw_front_alive(struct gw_front_client *c);
/* Ends the scrape, and answers with it and with more text. */
void gw_front_metrics(struct gw_front_client *c, struct gw_scrape *s, struct gw_bytes more);
/* The status that a request to /v1/admit wants for a refusal, or 0. */
unsigned gw_front_denied_with(struct gw_http_text target);

/* --- client.c: sending to clients, and how their requests end --- */

/* Sends v, and keeps what does not go now. A client that has gone is marked so. */
void gw_front_put(struct gw_front_client *c, const struct iovec *v, int n);
/* Sends what was kept. */
void gw_front_flush(struct gw_front_client *c);
/* front->text is the whole reply. */
void gw_front_answer(struct gw_front_client *c);
/* Answers with an error of our own. The text may be NULL. */
void gw_front_fail(struct gw_front_client *c, enum gw_answer what, const char *text);
/* Logs that the request was turned away, or failed after it had been let through. */
void gw_front_log(const struct gw_front_client *c, const char *text);
/* The request will not be sent again, so its memory is freed. */
void gw_front_sent(struct gw_front_client *c);
/* The reply is over. The next request's turn comes when it has left. */
void gw_front_done(struct gw_front_client *c);
/* The reply breaks off. */
void gw_front_cut(struct gw_front_client *c);
/* The same, after an event with that error if the reply is an event stream. */
void gw_front_break(struct gw_front_client *c, enum gw_answer what, const char *text);
/* front->text is the last event of the reply. */
void gw_front_event(struct gw_front_client *c);
void gw_front_gone(struct gw_front_client *c);
/* Waits for the descriptor as the stage needs it. */
void gw_front_watch(struct gw_front_client *c);
/* Whether the client's next bytes can be used. */
int gw_front_is_heard(const struct gw_front_client *c);
/* Gives bytes that came before their turn back to the budget. */
void gw_front_drop_in(struct gw_front *f, struct gw_gate_bytes *in);
void gw_front_free_dead(struct gw_front *f);

#endif
