/*
 * One gate: the HTTP front of one engine (proto/GATE.md). A thread and a loop of its own; the machine gate/admit.h behind a
 * lock, so that the daemon's thread changes versions at once, and what the proxy asks afterwards is judged by that.
 *
 * Who opens gates and tells them what the engine serves: daemon/gate/gates.h.
 */
#ifndef GW_DAEMON_GATE_H
#define GW_DAEMON_GATE_H

#include "base/err.h"
#include "daemon/front/token.h"
#include "daemon/tunnel/tunnel_end.h"
#include "gate/admit.h"
#include "gate/route.h"
#include "wire/handover.h"
#include "wire/host_state.h"
#include "wire/msg.h"

struct gw_gate;
struct gw_scrape;

struct gw_gate_config {
	const char *listen;        /* host:port */
	const char *engine;        /* host:port, or unix:PATH; stays as long as the gate */
	enum gw_engine_kind kind;
	uint64_t body_max_bytes;   /* of a request on a versioned route */
	uint64_t body_budget_bytes;/* of all that are held, and of heads that are not whole */
	uint64_t tunnel_memory_bytes;
	uint64_t engine_timeout_ns;/* until the first byte of a reply; 0: none */
	uint64_t idle_ns;          /* a client's connection without a request */
	uint64_t reuse_ns;         /* how long a connection to the engine may idle and still be used; 0: the default */
	uint64_t health_ns;        /* how often the engine is looked after (gate/control.h); 0: never */
	uint64_t stall_ns;         /* how long an engine with requests may generate nothing; 0: for ever */
	uint64_t max_cache_age;    /* in versions, for requests that state none */
	unsigned unmet_status;     /* 409, 429 or 503 */
	struct gw_admit_config admit;
	struct gw_access access;
	struct gw_token_file engine_key; /* as at the start; each thread works with a copy */
	const char *host;             /* its name, or NULL; stays as long as the gate */
	const char *policy;           /* that it serves; stays as long as the gate */
	/* On the gate's thread. */
	void (*ready)(void *ctx, const uint8_t run[16], uint64_t version);
	void (*wake)(void *ctx, uint64_t version);
	void *ctx;
};

/* Listens and starts the thread. */
int gw_gate_new(struct gw_gate **out, const struct gw_gate_config *cfg, struct gw_diag *why);
/* Cuts what is under way and ends the thread. */
void gw_gate_free(struct gw_gate *g);

/* Hands a tunnel to the gate, from any thread. */
void gw_gate_take_tunnel(struct gw_gate *g, const struct gw_tunnel_end *end);

/* Sets what the pools are told of the engine's KV cache (eng_hello); any thread. */
void gw_gate_keeps_kv_cache(struct gw_gate *g, int keeps);
/* As in eng_hello. Its pools hear of it with the next state. */
void gw_gate_converts_to(struct gw_gate *g, const char *format);
/* As in pool_state; any thread. Its pools hear of it with the next state. */
void gw_gate_report_outlook(struct gw_gate *g, struct gw_host_outlook outlook);
/* The gate serves a further precision, and this is a run of the first (front/run_names.h). */
void gw_gate_name_run(struct gw_gate *g, const uint8_t run[16]);

/* The latest order of a pool, which `wake` announces, and the hold of which the pools are told; any thread. */
struct gw_m_island_hold gw_gate_hold_order(struct gw_gate *g);
void gw_gate_report_hold(struct gw_gate *g, const struct gw_m_island_hold *hold);

/* SERVES, DOWN, PREPARE or NEWEST; any thread. now_ns is filled in. In force on return. */
void gw_gate_tell(struct gw_gate *g, const struct gw_admit_event *ev);
/* Whether the engine may change to that version now: PREPARE was told and READY answered, and nothing since took it back; any
 * thread. */
int gw_gate_is_ready(struct gw_gate *g, const uint8_t run[16], uint64_t version);
void gw_gate_view(struct gw_gate *g, struct gw_admit_view *out);
/* For how long a server has been answering at the engine's address while no engine is attached; any thread. */
uint64_t gw_gate_unattached_ns(struct gw_gate *g);
/* For how long the attached engine's server has been silent, if it has never answered; or else 0. Any thread. */
uint64_t gw_gate_starting_ns(struct gw_gate *g);
/* Whether the engine has requests and generates nothing. From now on the limit for that is `stall_ns`, and pools are
 * told `patience_ns` as in pool_state. Any thread. */
int gw_gate_is_stalled(struct gw_gate *g, uint64_t stall_ns, uint64_t patience_ns);
/* Out of service, or back; in force on return. Returns how many requests the engine was sent whose reply has not left yet. */
uint32_t gw_gate_drain(struct gw_gate *g, int on);
/* The same for an engine whose end is announced. Repeat it while requests are left. With GW_STAYS, `is_drained` decides. */
uint32_t gw_gate_leave(struct gw_gate *g, enum gw_leave phase, int is_drained);

/* Adds its samples; any thread. name: the label gate, or NULL for none. */
void gw_gate_metrics(struct gw_gate *g, struct gw_scrape *s, const char *name);
/* Where it listens, as configured. */
const char *gw_gate_address(const struct gw_gate *g);

#endif
