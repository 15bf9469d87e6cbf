/*
 * A fake inference engine for the gate's tests and bench: HTTP/1.1 as vLLM and SGLang speak it, tokens at a given rate, and
 * what goes wrong with engines. It shares no HTTP code with the gate, so that each checks the other.
 *
 *     tests/gate/engine --listen HOST:PORT [--kind generic|vllm|sglang] [--slots N] [--version V]
 *                       [--socket RUN/godwitd.sock --checkpoint DIR [--address HOST:PORT] [--opaque TENSOR]]
 *
 * It says "listening PORT" and ends with its standard input. With --slots, further requests queue. With --socket the weights
 * of a checkpoint are attached to a daemon, and the version is what their tensor "version" holds whenever a token is computed.
 *
 * With --metrics it counts its requests and tokens at /metrics, and a whole reply's tokens in `usage`, as vLLM does.
 *
 * A request is any POST that is no control route. "max_tokens" and "stream" count; words anywhere in the body say the rest:
 *
 *     id=N      its coming and going is told on standard output
 *     rate=N    tokens a second; without it all are computed at once
 *     late=MS   before the first token
 *     stall=I   token I takes a second longer
 *     hold=I    after the line "holds 1", the request says "held" and waits before token I until "holds 0"
 *     die=I     the connection ends before token I
 *     unclosed=1  a stream lacks the closing chunk after its last event
 *     bytes=N   of a reply that is no stream, beside the tokens
 *     lora=1    its model is looked up among the adapters, and which one it uses is told
 *     lie=WORD  engine_reply.c
 *     model=1   the reply has the engines' own form, and comes from the model of engine_model.c
 *
 * As at the real engines, an abort does not show at the end of a reply on some routes (engine_reply.c lists them).
 *
 * A prompt may be token ids. Those below 256 are bytes, which may spell these words. The others are taken for the earlier
 * output of the same generation, and count as tokens for stall, hold and die.
 *
 * How long each pause was is told, too. Lines on standard input, each answered by "ok":
 *
 *     version N           what is computed with from now on
 *     pause, resume
 *     slots N             as --slots; only while nothing is queued
 *     incremental N       1: SGLang's events have only what is new
 *     holds N             see hold=I
 *     slower N            from now on all delays and tokens take N times as long
 *     route PATH STATUS   from now on this route answers so; 0: not at all, 1: noise, 200: as it should
 */
#ifndef GW_TESTS_GATE_ENGINE_H
#define GW_TESTS_GATE_ENGINE_H

#include <stddef.h>
#include <stdint.h>

#include "base/buf.h"
#include "base/heap.h"

enum kind { GENERIC, VLLM, SGLANG };
enum { CONNS_MAX = 16384, ROUTES_MAX = 8 };

enum stage { READING, QUEUED, RUNNING, ENDING, SILENT }; /* ENDING: the reply is whole and leaves */

/* One request and its reply. */
struct job {
	enum stage stage;
	uint64_t seq; /* of its coming */
	uint64_t id;  /* 0: none */
	uint64_t tokens, done, rate, late_ms, stall, hold, die, fill;
	int is_unclosed;
	uint64_t due_ns;
	char lie[16];
	const struct ending *ending; /* of a route without finish reasons, or NULL */
	int stream, held, has_said_held, close_after;
	struct gw_wr versions; /* of each token, where the reply is no stream */
	struct gw_wr prompt;   /* its token ids, as text */
	uint64_t earlier;      /* how many of them are earlier output */
	int returns_ids;
	struct model *model; /* or NULL */
};

struct conn {
	int fd;
	uint32_t index, generation, events;
	struct gw_wr in, out;
	size_t sent; /* of out */
	struct job job;
};

struct engine {
	int epoll, listener;
	enum kind kind;
	uint64_t slots, running, seq, version, slower, tokens;
	char label[64]; /* what the engine says its version is */
	int paused, is_incremental, holds, has_metrics;
	uint64_t paused_ns;
	struct gw_heap due; /* key: generation and index of a connection */
	struct conn *conns[CONNS_MAX];
	uint32_t generation, conn_n;
	struct {
		char path[64];
		unsigned status;
	} odd[ROUTES_MAX];
	struct weights *weights; /* or NULL */
};

/* engine.c */
uint64_t now_ns(void);
uint64_t version_of(const struct engine *e);
void set_paused(struct engine *e, int paused);

/* engine_conn.c */
void conn_accept(struct engine *e);
void conn_event(struct engine *e, uint64_t key, uint32_t events);
void conn_drop(struct engine *e, struct conn *c);
/* Sends what lies in c->out as far as it goes; c may be gone after it. */
void conn_flush(struct engine *e, struct conn *c);
/* By its key, which epoll and the heap hold; NULL where it is gone. */
struct conn *conn_of(struct engine *e, uint64_t key);
uint64_t conn_key(const struct conn *c);
void put(struct conn *c, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* engine_reply.c */
void job_begin(struct engine *e, struct conn *c, const char *path, const char *head, const char *body);
void job_step(struct engine *e, struct conn *c);
/* Ends it as engines do that abort: with what there is. */
void job_abort(struct engine *e, struct conn *c);
/* It is over, one way or another: another one may run. */
void job_over(struct engine *e, struct conn *c);

/* engine_model.c */
/* Reads the prompt into the job. Returns the body followed by the prompt's bytes, which the caller frees. */
char *prompt_read(struct job *j, const char *body);
void model_begin(struct engine *e, struct conn *c, const char *path, const char *body);
/* Computes a token. Returns 1 if it completes a stop string. */
int model_compute(struct engine *e, struct conn *c);
/* Writes the last events of a stream, or the whole reply. */
void model_end(struct engine *e, struct conn *c, const char *finish);
void model_free(struct model *m);

/* engine_control.c */
/* Answers a control route; 0 where it is none. */
int control(struct engine *e, struct conn *c, const char *method, const char *target, const char *body);
void answer(struct conn *c, unsigned status, const char *type, const char *body);

/* engine_lora.c */
void lora_load(struct engine *e, struct conn *c, const char *body);
void lora_unload(struct engine *e, struct conn *c, const char *body);
void lora_models(struct engine *e, struct conn *c, const char *body);
/* 1: the request names an adapter that is not loaded, and is answered. */
int lora_refuses(struct engine *e, struct conn *c, const char *body);

/* engine_weights.c */
/* address and opaque, a tensor that cannot be patched in place: may be NULL. */
struct weights *weights_attach(const char *socket, const char *checkpoint, const char *address, const char *opaque,
			       int keeps_kv_cache, const char *converts_to);
int weights_fd(const struct weights *w);
/* Does the next thing that the daemon wants; 0: nothing more. */
int weights_turn(struct weights *w);
/* Whether the engine is to compute nothing. */
int weights_stopped(const struct weights *w);
uint64_t weights_version(const struct weights *w);
void weights_free(struct weights *w);

#endif
