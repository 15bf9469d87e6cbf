/* A control call, which the pool answers by itself (proto/POOL.md, "Control calls"), and the files that work on it. */
#ifndef GW_DAEMON_POOL_CALL_H
#define GW_DAEMON_POOL_CALL_H

#include "daemon/pool/pool_inside.h"

/* A row of pool_calls.def. */
struct gw_call_row {
	const char *method, *path;
	void (*run)(struct gw_pool_call *call);
	const char *text;
};

struct gw_errand;
struct gw_update;

struct gw_pool_call {
	struct gw_front_client *client;
	const struct gw_call_row *row;
	char query[GW_ROUTE_TARGET_BYTES], host[96];
	struct gw_gate_bytes authorization; /* its header line, for engines that want a key */

	/* While it waits: */
	int (*is_done)(struct gw_pool_call *call); /* It answers the call before it returns 1. */
	struct gw_pool_call *next_waiting;
	uint64_t began_ns, again_ns, until_ns;
	struct gw_errand *errands;
	unsigned failed_errands;
	uint64_t change;    /* of the promises, which must be saved */
	const char *answer; /* that follows then */
	uint64_t saving_ns; /* since when it has waited for that */

	/* For some kinds of call: */
	struct gw_update *update;
	uint64_t version; /* of the island that was asked to describe itself */
	int aborts, pauses;
	uint64_t probed_ns; /* when it began to wait, if it only asks about an engine; or else 0 */
	uint32_t hold_id;
	uint64_t hold_islands;
};

/* Returns NULL if the client has a request or nothing. */
static inline struct gw_pool_call *gw_pool_call_of(const struct gw_front_client *c)
{
	return ((const struct gw_pool_client *)c)->call;
}

static inline struct gw_bytes gw_call_body(const struct gw_pool_call *call)
{
	return (struct gw_bytes){call->client->held.p, call->client->held.n};
}

static inline uint64_t gw_call_now_ns(const struct gw_pool_call *call)
{
	return gw_loop_now_ns(call->client->front->loop);
}

/* pool_control.c */
const struct gw_call_row *gw_call_find(const struct gw_http_head *h);
/* The head has come. Returns NULL without memory. */
struct gw_pool_call *gw_call_new(struct gw_front_client *c, const struct gw_call_row *row,
				 const struct gw_http_head *h);
/* The body is whole. */
void gw_call_run(struct gw_pool_call *call);
void gw_call_end(struct gw_pool_call *call);

/* pool_abort.c */
void gw_call_abort_sglang(struct gw_pool_call *call);
void gw_call_abort_vllm(struct gw_pool_call *call);
void gw_call_pause_by_body(struct gw_pool_call *call);
void gw_call_pause_by_query(struct gw_pool_call *call);
void gw_call_resume(struct gw_pool_call *call);

/* pool_holds.c */
void gw_holds_begin(struct gw_pool_call *call);
void gw_holds_list(struct gw_pool_call *call);
void gw_holds_release(struct gw_pool_call *call);

/* pool_update.c */
void gw_update_from_disk(struct gw_pool_call *call);
void gw_update_by_pull(struct gw_pool_call *call);
void gw_update_by_transfer(struct gw_pool_call *call);
void gw_update_to_version(struct gw_pool_call *call);
void gw_update_free(struct gw_update *u);

/* pool_adapter_calls.c */
void gw_adapter_call_list(struct gw_pool_call *call);
void gw_adapter_call_load(struct gw_pool_call *call);
void gw_adapter_call_unload(struct gw_pool_call *call);
/* Judges that version by the rule for which a load call waits. */
enum gw_pool_verdict gw_pool_judge_adapter(const struct gw_island_pool *pool, const char *adapter, uint64_t version);

/* pool_promises.c */
/* Fails a call, and takes back its pause unless another call wants one too. */
void gw_call_fail_unpaused(struct gw_pool_call *call, unsigned status, const char *message);
/* Answers with 200 once call->change is on disk, or fails. The text must last as long as the call. */
void gw_call_answer_when_saved(struct gw_pool_call *call, const char *json);

/* pool_demand.c */
void gw_pool_answer_demand(struct gw_pool_call *call);
void gw_pool_take_jobs(struct gw_pool_call *call);
void gw_pool_report_step(struct gw_pool_call *call);

/* pool_steps.c */
void gw_pool_report_update(struct gw_pool_call *call);
/* `adapter` is a JSON value, or empty. Returns false if it has failed the call. */
bool gw_pool_note_reported_wait(struct gw_pool_call *call, struct gw_bytes adapter, double waited_s);
void gw_pool_answer_steps(struct gw_pool_call *call);

/* pool_waits.c */
void gw_pool_answer_waits(struct gw_pool_call *call);

/* pool_call.c */
enum { GW_CALL_ANSWER_MAX = 128 * 1024 };
/* Answers with the text of its row. */
void gw_call_succeed(struct gw_pool_call *call);
/* These answer with JSON, and end the call. The first frees the body. */
void gw_call_answer_with(struct gw_pool_call *call, unsigned status, struct gw_wr *body);
void gw_call_answer(struct gw_pool_call *call, unsigned status, const char *fmt, ...)
	__attribute__((format(printf, 3, 4)));
void gw_call_fail(struct gw_pool_call *call, unsigned status, const char *message);
/* For a failure that a healthy trainer causes, and that is therefore not logged. */
void gw_call_fail_quietly(struct gw_pool_call *call, unsigned status, const char *message);
void gw_call_wait(struct gw_pool_call *call, int (*is_done)(struct gw_pool_call *call));
void gw_call_stop_waiting(struct gw_pool_call *call);
/* Makes the first waiting call that can end do so. Returns 0 if there is none. */
int gw_calls_look(struct gw_island_pool *pool);

/* pool_errand.c: the pool's own requests to a gate */
/* `done` gets the status 0 if there is no answer. It is not called after gw_errands_leave(). */
int gw_errand_send(struct gw_pool_call *call, const struct gw_tunnel_link *l, const char *method, const char *target,
		   struct gw_bytes body,
		   void (*done)(struct gw_pool_call *call, unsigned status, struct gw_bytes body));
/* Ends the call's errands. */
void gw_errands_leave(struct gw_pool_call *call);

#endif
