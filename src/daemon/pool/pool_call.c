/* How a control call is answered, and how it waits. */
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "daemon/pool/pool_call.h"
#include "weights/json.h"

void gw_call_answer_with(struct gw_pool_call *call, unsigned status, struct gw_wr *body)
{
	struct gw_front_client *c = call->client;

	gw_reply_write(&c->front->text, status, "application/json", body, c->close);
	gw_wr_free(body);
	gw_front_answer(c);
}

void gw_call_answer(struct gw_pool_call *call, unsigned status, const char *fmt, ...)
{
	char text[1024];
	struct gw_wr body;
	va_list ap;

	va_start(ap, fmt);
	(void)vsnprintf(text, sizeof text, fmt, ap);
	va_end(ap);
	gw_wr_init(&body, GW_CALL_ANSWER_MAX);
	gw_wr_bytes(&body, text, strlen(text));
	gw_call_answer_with(call, status, &body);
}

void gw_call_succeed(struct gw_pool_call *call)
{
	gw_call_answer(call, 200, "%s", call->row->text);
}

/* Trainers look for the reason in different members. */
void gw_call_fail_quietly(struct gw_pool_call *call, unsigned status, const char *message)
{
	struct gw_wr body;

	gw_wr_init(&body, GW_CALL_ANSWER_MAX);
	gw_wr_print(&body, "{\"success\": false, \"message\": ");
	gw_json_write_string(&body, message, strlen(message));
	gw_wr_print(&body, ", \"error\": {\"type\": \"CallFailed\", \"code\": %u, \"message\": ", status);
	gw_json_write_string(&body, message, strlen(message));
	gw_wr_print(&body, "}}");
	gw_call_answer_with(call, status, &body);
}

void gw_call_fail(struct gw_pool_call *call, unsigned status, const char *message)
{
	gw_front_log(call->client, message);
	gw_call_fail_quietly(call, status, message);
}

void gw_call_wait(struct gw_pool_call *call, int (*is_done)(struct gw_pool_call *call))
{
	struct gw_island_pool *pool = gw_island_pool_of(call->client);

	if (!call->began_ns)
		call->began_ns = gw_call_now_ns(call);
	call->is_done = is_done;
	call->next_waiting = pool->calls;
	pool->calls = call;
}

int gw_calls_look(struct gw_island_pool *pool)
{
	for (struct gw_pool_call *call = pool->calls; call; call = call->next_waiting)
		if (call->is_done(call))
			return 1;
	return 0;
}

void gw_call_stop_waiting(struct gw_pool_call *call)
{
	struct gw_pool_call **at = &gw_island_pool_of(call->client)->calls;

	while (*at && *at != call)
		at = &(*at)->next_waiting;
	if (!*at)
		return;
	*at = call->next_waiting;
	gw_island_pool_of(call->client)->waits.has_changed = true;
}
