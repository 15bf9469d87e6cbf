/* Requests that the pool sends to a gate on behalf of a control call. Their replies are small, and are read whole. */
#include <stdlib.h>

#include "base/slist.h"
#include "daemon/pool/pool_call.h"

enum { REPLY_MAX = 4 << 20 };

struct gw_errand {
	struct gw_pool_call *call;
	struct gw_errand *next;

	struct gw_tunnel_stream *stream;
	struct gw_gate_bytes kept;
	struct gw_wr reply;
	void (*done)(struct gw_pool_call *call, unsigned status, struct gw_bytes body);
};

static void on_data(void *owner, uint8_t *p, size_t n)
{
	struct gw_errand *r = owner;

	gw_wr_bytes(&r->reply, p, n);
	gw_stream_consumed(r->stream);
}

static void release(struct gw_errand *r)
{
	gw_gate_bytes_free(&r->kept);
	gw_wr_free(&r->reply);
	free(r);
}

static void on_ended(void *owner, enum gw_stream_end how, struct gw_bytes refusal)
{
	struct gw_errand *r = owner;
	const struct gw_bytes reply = refusal.n ? refusal : (struct gw_bytes){r->reply.p, r->reply.n};
	unsigned status = 0;
	struct gw_wr body;

	(void)how;
	GW_SLIST_REMOVE(r->call->errands, r);
	gw_wr_init(&body, REPLY_MAX);
	if (!reply.n || r->reply.err || !gw_front_reply_read(&r->call->client->front->head, reply, &body, &status))
		status = 0;
	r->done(r->call, status, (struct gw_bytes){body.p, body.n});
	gw_wr_free(&body);
	release(r);
}

int gw_errand_send(struct gw_pool_call *call, const struct gw_tunnel_link *l, const char *method, const char *target,
		   struct gw_bytes body, void (*done)(struct gw_pool_call *call, unsigned status, struct gw_bytes body))
{
	static const struct gw_stream_hooks hooks = {on_data, NULL, on_ended};
	struct gw_errand *r = malloc(sizeof *r);
	struct gw_wr request;
	int err;

	if (!r)
		return GW_ENOMEM;
	*r = (struct gw_errand){.call = call, .next = call->errands, .done = done};
	gw_wr_init(&r->reply, REPLY_MAX);
	gw_wr_init(&request, 2 * GW_HTTP_HEAD_MAX + body.n);
	gw_wr_print(&request,
		    "%s %s HTTP/1.1\r\nHost: pool\r\nContent-Type: application/json\r\nContent-Length: %zu\r\n", method,
		    target, body.n);
	gw_wr_bytes(&request, call->authorization.p, call->authorization.n);
	gw_wr_print(&request, "\r\n");
	gw_wr_bytes(&request, body.p, body.n);
	err = request.err ? request.err : gw_stream_open(l->tunnel, &r->stream, &hooks, r, &r->kept);
	if (!err)
		err = gw_stream_write(r->stream, &(struct iovec){request.p, request.n}, 1);
	gw_wr_free(&request);
	if (err && r->stream)
		gw_stream_close(r->stream, GW_FRAME_CLOSE, (struct gw_bytes){0});
	if (err)
		release(r);
	else
		call->errands = r;
	return err;
}

void gw_errands_leave(struct gw_pool_call *call)
{
	while (call->errands) {
		struct gw_errand *r = call->errands;

		call->errands = r->next;
		gw_stream_close(r->stream, GW_FRAME_CLOSE, (struct gw_bytes){0});
		release(r);
	}
}
