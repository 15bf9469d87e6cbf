/*
 * The body of a request (proto/POOL.md, "Memory"). It is held once, in client->held, and is compressed if it stays for
 * long. Each attempt makes the copy that its tunnel sends only when that tunnel has room for it.
 */
#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <zstd.h>

#include "base/hex.h"
#include "base/num.h"
#include "daemon/pool/pool_request.h"

enum {
	COMPRESS_AFTER_TICKS = 5,     /* Most turns of an agent are over before that. */
	BUSY_JOBS = 192,	      /* Compression can wait, and tunnels should not wait behind it. */
	SENDING_MAX_BYTES = 32 << 20, /* for one island; a gate has room for twice as much by default */
	SENDING_MIN_BODIES = 4,	      /* One huge body must not hold up all others. */
};

static uint64_t content_memory(const struct gw_pool_reply *r)
{
	return gw_max_u64(r->content.n, gw_min_u64(r->reused_bytes, r->content.cap));
}

void gw_pool_recount(struct gw_pool_request *p)
{
	const struct gw_front_client *c = p->client;

	if (!p->job)
		gw_front_charge(
			p->client,
			sizeof *p + c->request.cap + c->held.cap + c->out.n + p->reply.head.cap +
				content_memory(&p->reply) + content_memory(&p->last_error) +
				(p->body.sending_to ? p->body.bytes : 0) +
				(p->continuation.generation ? gw_generation_bytes(p->continuation.generation) : 0));
}

/* --- compressing --- */

/* With a tiny table zstd finds few matches, and codes the bytes several times faster. */
static void compress_body(struct gw_pool_request *p)
{
	ZSTD_CCtx *z = ZSTD_createCCtx();
	uint8_t *scratch = z ? malloc(p->body.bytes) : NULL;

	if (scratch) {
		size_t n;

		(void)ZSTD_CCtx_setParameter(z, ZSTD_c_compressionLevel, 1);
		(void)ZSTD_CCtx_setParameter(z, ZSTD_c_hashLog, 6);
		(void)ZSTD_CCtx_setParameter(z, ZSTD_c_minMatch, 7);
		n = ZSTD_compress2(z, scratch, p->body.bytes - 1, p->client->held.p, p->body.bytes);
		if (!ZSTD_isError(n)) {
			gw_wr_init(&p->body.compressed, n);
			gw_wr_bytes(&p->body.compressed, scratch, n);
		}
	}
	free(scratch);
	(void)ZSTD_freeCCtx(z);
}

static void keep_compressed(struct gw_pool_request *p)
{
	if (!p->body.compressed.n)
		return;
	gw_wr_free(&p->client->held);
	p->client->held = p->body.compressed;
	p->body.compressed = (struct gw_wr){0};
	gw_pool_recount(p);
}

static void consider_compressing(struct gw_pool_request *p)
{
	static const struct gw_pool_task task = {compress_body, keep_compressed};
	const struct gw_front *f = p->client->front;
	const struct gw_workers *workers = gw_island_pool_of(p->client)->tunnels.shared.workers;

	if (!workers || gw_workers_pending(workers) >= BUSY_JOBS)
		return;
	if (p->body.is_sent && !p->body.has_tried_compression && p->client->held.n >= GW_POOL_LARGE_BYTES &&
	    (p->body.ticks >= COMPRESS_AFTER_TICKS || f->charged_bytes > f->cfg.body_budget_bytes / 2)) {
		p->body.has_tried_compression = 1;
		gw_pool_job_start(&p->body.compression, p, &task, p->body.bytes);
	}
}

static void stop_compressing(struct gw_pool_request *p)
{
	p->body.has_tried_compression &= !p->body.compression;
	gw_pool_job_cancel(p->body.compression);
	gw_wr_free(&p->body.compressed);
}

void gw_pool_body_tick(struct gw_pool_request *p)
{
	p->body.ticks++;
	consider_compressing(p);
}

void gw_pool_body_free(struct gw_pool_request *p)
{
	stop_compressing(p);
	gw_wr_free(&p->client->held);
}

/* --- sending --- */

static void write_request(struct gw_pool_request *p)
{
	static const char length_format[] = "Content-Length: %10zu\r\n\r\n"; /* of a fixed width */
	const struct gw_front_client *c = p->client;
	const size_t expected = c->request.n + p->body.bytes + 1024;
	struct gw_bytes body = {c->held.p, p->body.bytes};
	struct gw_wr *w = &p->body.outgoing;
	uint8_t *expanded = NULL;
	char length[48], run[33];
	size_t length_at, body_at;

	*w = (struct gw_wr){.p = malloc(expected), .cap = expected, .max = GW_POOL_REWRITTEN_MAX_BYTES};
	gw_wr_bytes(w, c->request.p, c->request.n);
	if (p->attempt.is_at_held_island)
		gw_wr_print(w, "Policy-Held-Run: %s\r\n", gw_hex(run, p->attempt.gate_run, sizeof p->attempt.gate_run));
	length_at = w->n;
	gw_wr_print(w, length_format, body.n);
	body_at = w->n;
	if (c->held.n != body.n) {
		body.p = expanded = malloc(body.n);
		if (!expanded || ZSTD_decompress(expanded, body.n, c->held.p, c->held.n) != body.n)
			w->err = GW_ENOMEM;
	}
	if (p->continuation.generation && !w->err)
		gw_generation_attempt(p->continuation.generation, p->attempt.kind, body, w);
	if (w->n == body_at)
		gw_wr_bytes(w, body.p, body.n);
	else if (!w->err)
		memcpy(w->p + length_at, length,
		       (size_t)snprintf(length, sizeof length, length_format, w->n - body_at));
	gw_pool_rename_run(p, body_at);
	free(expanded);
}

static void send_request(struct gw_pool_request *p)
{
	struct gw_gate_bytes bytes = {.p = p->body.outgoing.p, .n = p->body.outgoing.n, .cap = p->body.outgoing.cap};
	int err = p->body.outgoing.err;

	p->body.outgoing = (struct gw_wr){0};
	p->body.is_sent = 1;
	if (!err)
		err = p->body.sending_to ? gw_stream_give(p->attempt.stream, &bytes)
					 : gw_stream_write(p->attempt.stream, &(struct iovec){bytes.p, bytes.n}, 1);
	gw_gate_bytes_free(&bytes);
	if (err)
		gw_front_gone(p->client);
}

static void start_sending(struct gw_pool_request *p)
{
	static const struct gw_pool_task task = {write_request, send_request};

	stop_compressing(p);
	gw_pool_recount(p);
	gw_pool_job_start(&p->job, p, &task, p->body.bytes);
}

void gw_pool_body_send(struct gw_pool_request *p)
{
	assert(!p->body.is_sent && !p->body.sending_to);
	if (p->body.bytes < GW_POOL_LARGE_BYTES) {
		start_sending(p);
		return;
	}
	gw_pool_link_of(p->routed.target)->has_unsent = true;
	gw_island_pool_of(p->client)->may_send = 1;
}

static void release_copy(struct gw_pool_request *p)
{
	struct gw_island_pool *pool = gw_island_pool_of(p->client);

	if (!p->body.sending_to)
		return;
	assert(p->body.sending_to->sending_bytes >= p->body.sending_bytes);
	p->body.sending_to->sending_bytes -= p->body.sending_bytes;
	p->body.sending_to = NULL;
	pool->may_send = 1;
}

void gw_pool_body_drained(void *request)
{
	struct gw_pool_request *p = request;

	if (p->body.sending_to)
		gw_routing_departed(&p->routed, gw_loop_now_ns(p->client->front->loop));
	release_copy(request);
	gw_pool_recount(request);
	consider_compressing(request);
}

void gw_pool_body_stop(struct gw_pool_request *p)
{
	gw_wr_free(&p->body.outgoing);
	release_copy(p);
	p->body.is_sent = 0;
}

/* Returns 0 if some bodies must wait. */
static int send_to_island(struct gw_island_pool *pool, struct gw_pool_link *l)
{
	const uint64_t budget = pool->front.cfg.body_budget_bytes;
	const uint64_t share = gw_min_u64(budget / 8 / gw_max_u64(pool->counters.islands, 1), SENDING_MAX_BYTES);

	for (struct gw_routed *q = l->target.sent.first, *next; q; q = next) {
		struct gw_pool_request *p = gw_pool_request_at(q);

		next = q->next;
		if (l->target.sending_bytes > (gw_front_is_over_budget(&pool->front) ? 0 : share))
			return 0;
		if (p->body.is_sent || p->body.sending_to)
			continue;
		p->body.sending_to = &l->target;
		p->body.sending_bytes = gw_min_u64(p->body.bytes, share / SENDING_MIN_BODIES + 1);
		l->target.sending_bytes += p->body.sending_bytes;
		start_sending(p);
	}
	return 1;
}

void gw_pool_bodies_send(struct gw_island_pool *pool)
{
	struct gw_target *t;

	if (!pool->may_send)
		return;
	pool->may_send = 0;
	for (uint32_t i = 0; (t = gw_routing_target(pool->routing, i)); i++) {
		struct gw_pool_link *l = gw_pool_link_of(t);

		l->has_unsent = l->has_unsent && !send_to_island(pool, l);
	}
}
