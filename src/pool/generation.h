/*
 * One generation request over all of its attempts (proto/POOL.md, "Continuing a generation"). It writes the body of
 * each attempt, follows the replies, and joins their parts into the one reply that the client sees. It does no I/O,
 * and any one thread at a time may use it.
 *
 *     new ─> attempt ─> begin ─> events … end         an event stream
 *               ^             ─> whole                a JSON reply
 *               └── interrupt <── the island is lost, or the verdict is not PASS
 *
 * Every request on a versioned route may have one. If it cannot be continued, its reply passes unchanged, and it can
 * only be started again while the client has been sent nothing.
 */
#ifndef GW_POOL_GENERATION_H
#define GW_POOL_GENERATION_H

#include "base/buf.h"
#include "gate/route.h"
#include "gate/want.h"
#include "wire/msg.h"

/* What the head of a successful reply says. */
struct gw_generation_origin {
	uint8_t run[16];
	uint64_t version, cache_age;
	const char *island;
	struct gw_http_text adapter; /* Policy-Adapter, or empty */
	struct gw_bytes defaults;    /* Policy-Defaults, or empty */
};

/* What is known of the island when bytes arrive from it. */
struct gw_generation_news {
	uint64_t highest_version; /* No token so far was computed by a later one. */
	int is_leaving;		  /* It aborts requests in order to hand them over, and no client has asked for that. */
	uint64_t held_max_bytes;  /* A stream that has grown beyond this is no longer held. */
	bool goes_back;		  /* It ends its rollouts in order to load an earlier version for a hold. */
};

enum gw_generation_verdict {
	GW_GENERATION_PASS,   /* The attempt goes on, or its reply is the client's. */
	GW_GENERATION_AGAIN,  /* The attempt is over without anybody's fault, and another one is needed. */
	GW_GENERATION_FAILED, /* The same, but the engine has sent an error event: gw_generation_error(). */
};

enum gw_generation_route {
	GW_GENERATION_OTHER,
	GW_GENERATION_COMPLETIONS,
	GW_GENERATION_TOKENS,
	GW_GENERATION_SGLANG,
	GW_GENERATION_CHAT,
};

struct gw_generation;

enum gw_generation_route gw_generation_route_of(struct gw_http_text target);
/* `body` is a JSON object, which the caller keeps for the attempts. Returns NULL if there is no memory. */
struct gw_generation *gw_generation_new(enum gw_generation_route route, struct gw_bytes body,
					const struct gw_want *want);
void gw_generation_free(struct gw_generation *g);
uint64_t gw_generation_bytes(const struct gw_generation *g);
int gw_generation_can_continue(const struct gw_generation *g);
/* Nothing of a stream comes out before its end, so that it can be started again, unless it grows too large. */
void gw_generation_hold(struct gw_generation *g);
/* Notes why the generation cannot be continued, unless there is a reason already. */
void gw_generation_give_up(struct gw_generation *g, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Whether a reply of any generation route has the finish reason "abort". */
int gw_generation_is_aborted(struct gw_bytes reply);
/* The number of tokens that the next attempt need not compute. */
uint64_t gw_generation_kept_tokens(const struct gw_generation *g);
/* The number of tokens of a stream that has ended. It is 0 unless all of them have been followed. */
uint64_t gw_generation_final_tokens(const struct gw_generation *g);
/* The version constraint of the next attempt. Returns the only kind of engine that can take it, or -1 for any. */
int gw_generation_needs(const struct gw_generation *g, struct gw_want *want);
/* Writes the body for an engine of this kind, or nothing if the client's `original` is to be sent. */
void gw_generation_attempt(struct gw_generation *g, enum gw_engine_kind kind, struct gw_bytes original,
			   struct gw_wr *body);

/* These are for replies with status 200. They append to `out` what the client is to get, whatever the verdict. */
void gw_generation_begin(struct gw_generation *g, const struct gw_generation_origin *origin);
/* Takes the next bytes of an event stream. Only whole events come out, and the last few may be held back. */
enum gw_generation_verdict gw_generation_events(struct gw_generation *g, struct gw_bytes data,
						const struct gw_generation_news *news, struct gw_wr *out);
/* The stream has ended properly. */
enum gw_generation_verdict gw_generation_end(struct gw_generation *g, struct gw_wr *out);
/* Takes a JSON reply. If the verdict is PASS and nothing is written, the client gets the reply as it is. */
enum gw_generation_verdict gw_generation_whole(struct gw_generation *g, struct gw_bytes reply,
					       const struct gw_generation_news *news, struct gw_wr *out);
/* The JSON object of the error event. It is valid until gw_generation_interrupt(). */
struct gw_bytes gw_generation_error(const struct gw_generation *g);

/* Ends the attempt. Returns NULL if another one may follow, or else why the reply cannot be completed. */
const char *gw_generation_interrupt(struct gw_generation *g);

#endif
