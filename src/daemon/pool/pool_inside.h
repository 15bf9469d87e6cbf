/* What the endpoint*.c files share, and what the gate's own files call where the pool differs. All on the pool's
 * thread. */
#ifndef GW_DAEMON_ENDPOINT_INSIDE_H
#define GW_DAEMON_ENDPOINT_INSIDE_H

#include "daemon/pool/island_pool.h"
#include "daemon/gate/gate_inside.h"
#include "pool/routing.h"

/* A tunnel, as a gate or the pool knows it. */
struct gw_gate_link {
	struct gw_gate *g;
	struct gw_gate_link *next;
	struct gw_tunnel *tunnel;
	char host[64], island[64]; /* at its other end */
	int is_greeted;
	/* At the pool: */
	struct gw_target target;
	int is_target;
};

struct gw_call_row;
struct gw_errand;
struct gw_update;

/* A request at the pool, from its head until its end. */
struct gw_pooled {
	struct gw_gate_client *client;
	struct gw_routed routed;
	struct gw_gate_bytes kept;    /* what the tunnel has not taken yet */
	struct gw_gate_bytes refusal; /* the last island's reply */
	/* Of a control call: */
	const struct gw_call_row *row;
	char query[128], host[96];
	struct gw_gate_bytes authorization; /* its header line, for engines that want a key */
	struct gw_errand *errands;
	unsigned failed_errands;
	struct gw_update *update;
	int (*is_done)(struct gw_pooled *p); /* asked while the call waits; it answers the call before it returns 1 */
	struct gw_pooled *next_waiting;
	uint64_t again_ns, until_ns;
	uint64_t version; /* of the island that was asked to describe itself */
	int aborts;
};

struct gw_endpoint {
	struct gw_gate *g;
	struct gw_routing *router;
	struct gw_timer timer;
	uint64_t timer_ns;
	struct gw_pooled *calls; /* that wait */
	int islands_changed;
	unsigned kinds; /* a bit for each kind of engine that an island runs */

	char policy[GW_CONFIG_TEXT_MAX], root[GW_CONFIG_TEXT_MAX], run_dir[GW_CONFIG_TEXT_MAX];
	uint64_t update_share, update_timeout_ns, island_wait_ns;
	/* The last /pull_weights, which the update that follows it names by its local directory. */
	char pulled_to[1024];
	uint64_t pulled;
	/* The daemon's thread writes these under the gate's lock. */
	uint8_t newest_run[16];
	int any_newest;

	_Atomic uint64_t waiting, in_flight, islands, ready_islands, paused, retries, lost;
};

static inline const struct gw_gate_link *gw_link_of(const struct gw_target *t)
{
	return (const struct gw_gate_link *)((const char *)t - offsetof(struct gw_gate_link, target));
}

/* endpoint.c */
int gw_endpoint_new(struct gw_gate *g, const struct gw_config *cfg);
void gw_endpoint_free(struct gw_endpoint *e);
/* Carries out the router's decisions, and lets waiting calls go on. */
void gw_endpoint_act(struct gw_endpoint *e);
/* Returns why the tunnel must end, or NULL. */
const char *gw_endpoint_state(struct gw_gate_link *l, const struct gw_m_pool_state *s);
void gw_endpoint_silence(struct gw_gate_link *l, unsigned silent_s);
void gw_endpoint_lost(struct gw_gate_link *l);

/* endpoint_request.c */
void gw_endpoint_begin(struct gw_gate_client *c, const struct gw_http_head *h);
/* The body is whole. */
void gw_endpoint_ask(struct gw_gate_client *c);
void gw_endpoint_decided(const struct gw_decision *d);
void gw_endpoint_end(struct gw_gate_client *c);

/* endpoint_control.c */
const struct gw_call_row *gw_call_find(const struct gw_http_head *h);
void gw_call_run(struct gw_pooled *p);
/* These answer with JSON, and end the call. */
void gw_call_answer(struct gw_pooled *p, unsigned status, const char *fmt, ...) __attribute__((format(printf, 3, 4)));
void gw_call_fail(struct gw_pooled *p, unsigned status, const char *message);
void gw_call_wait(struct gw_pooled *p, int (*is_done)(struct gw_pooled *p));
/* Makes the first waiting call that can end do so. Returns 0 if there is none. */
int gw_calls_look(struct gw_endpoint *e);
void gw_call_end(struct gw_pooled *p);

/* endpoint_errand.c: the pool's own requests to a gate */
/* `done` gets the status 0 if there is no answer. It is not called after gw_errands_leave(). */
int gw_errand_send(struct gw_pooled *p, const struct gw_gate_link *l, const char *method, const char *target,
		   struct gw_bytes body, void (*done)(struct gw_pooled *p, unsigned status, struct gw_bytes body));
/* Ends the call's errands. */
void gw_errands_leave(struct gw_pooled *p);

/* endpoint_update.c */
void gw_update_from_disk(struct gw_pooled *p);
void gw_update_by_pull(struct gw_pooled *p);
void gw_update_to_version(struct gw_pooled *p);
void gw_update_free(struct gw_update *u);

#endif
