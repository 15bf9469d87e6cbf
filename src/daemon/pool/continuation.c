/* Connects a request's attempts with its generation (pool/generation.h), which rewrites their bodies and replies. */
#include <stdio.h>
#include <string.h>

#include "base/hex.h"
#include "daemon/pool/pool_inside.h"
#include "gate/pick.h"

#define REWRITTEN_MAX_BYTES ((size_t)1 << 31)

int gw_continuation_begin(struct gw_pool_request *p)
{
	static const char resumable[] = "Policy-Resumable: true\r\n";
	struct gw_front_client *c = p->client;
	struct gw_island_pool *pool = gw_island_pool_of(c);

	if (p->routed.is_light || !pool->retries_max)
		return 0;
	p->kinds = p->routed.kinds;
	p->generation = gw_generation_new(p->generation_route, (struct gw_bytes){c->held.p, c->held.n}, &c->want);
	if (!p->generation ||
	    (p->generation_route == GW_GENERATION_CHAT && gw_gate_bytes_add(&c->request, resumable, strlen(resumable))))
		return GW_ENOMEM;
	if (p->holds_stream)
		gw_generation_hold(p->generation);
	return gw_gate_bytes_add(&p->request_head, c->request.p, c->request.n);
}

void gw_continuation_free(struct gw_pool_request *p)
{
	gw_generation_free(p->generation);
	p->generation = NULL;
	gw_gate_bytes_free(&p->request_head);
	gw_gate_bytes_free(&p->first_head);
}

int gw_continuation_send(struct gw_pool_request *p)
{
	const struct gw_gate_bytes *request = &p->client->request;
	struct gw_wr body;
	char length[48];
	int err;

	gw_wr_init(&body, REWRITTEN_MAX_BYTES);
	if (p->generation)
		gw_generation_attempt(p->generation, (enum gw_engine_kind)p->routed.target->kind,
				      (struct gw_bytes){request->p + p->body_at, request->n - p->body_at}, &body);
	if (!body.n && !body.err)
		return gw_stream_write(p->stream, &(struct iovec){request->p, request->n}, 1);
	(void)snprintf(length, sizeof length, "Content-Length: %zu\r\n\r\n", body.n);
	err = body.err ? body.err
		       : gw_stream_write(p->stream,
					 (struct iovec[]){{p->request_head.p, p->request_head.n},
							  {length, strlen(length)},
							  {body.p, body.n}},
					 3);
	gw_wr_free(&body);
	return err;
}

void gw_continuation_head(struct gw_pool_request *p, const struct gw_http_head *h)
{
	const struct gw_http_field *run = gw_http_find(h, "policy-run"), *version = gw_http_find(h, "policy-version");
	const struct gw_http_field *adapter = gw_http_find(h, "policy-adapter"),
				   *age = gw_http_find(h, "policy-cache-age");
	struct gw_generation_origin origin = {.island = p->reply.island};
	char digits[33] = "";

	if (!p->generation || h->status != 200)
		return;
	if (run && run->value.n == 2 * sizeof origin.run)
		memcpy(digits, run->value.p, run->value.n);
	if (digits[0])
		(void)gw_unhex(origin.run, sizeof origin.run, digits);
	if (version)
		(void)gw_pick_number((struct gw_bytes){(const uint8_t *)version->value.p, version->value.n},
				     &origin.version);
	if (age)
		(void)gw_pick_number((struct gw_bytes){(const uint8_t *)age->value.p, age->value.n}, &origin.cache_age);
	if (adapter)
		origin.adapter = adapter->value;
	gw_generation_begin(p->generation, &origin);
}

/* A gate tells its pools of a commit before it passes on any token of the new version. */
static uint64_t highest_version(const struct gw_admit_rules *r)
{
	const uint64_t version = r->changing && !memcmp(r->to_run, r->run, sizeof r->run) ? r->to : r->served;

	return version == GW_VERSION_NONE ? 0 : version;
}

int gw_continuation_follow(struct gw_pool_request *p, int is_leaving, enum gw_generation_verdict *verdict)
{
	const struct gw_generation_news news = {highest_version(&p->routed.target->rules), is_leaving,
						p->client->front->cfg.body_max_bytes};
	struct gw_pool_reply *r = &p->reply;
	const struct gw_bytes content = {r->content.p, r->content.n};
	struct gw_wr out;

	*verdict = GW_GENERATION_PASS;
	if (!p->generation || r->status != 200 || (!r->has_events && !r->body.done))
		return 0;
	gw_wr_init(&out, REWRITTEN_MAX_BYTES);
	if (r->has_events)
		*verdict = gw_generation_events(p->generation, content, &news, &out);
	else
		*verdict = gw_generation_whole(p->generation, content, &news, &out);
	if (r->has_events && r->body.done && *verdict == GW_GENERATION_PASS)
		*verdict = gw_generation_end(p->generation, &out);
	if (r->has_events || out.n || *verdict != GW_GENERATION_PASS) {
		gw_gate_bytes_free(&r->content);
		r->content = (struct gw_gate_bytes){.p = out.p, .n = out.n, .cap = out.cap};
	} else {
		gw_wr_free(&out);
	}
	return out.err;
}

const char *gw_continuation_interrupt(struct gw_pool_request *p)
{
	struct gw_island_pool *pool = gw_island_pool_of(p->client);
	const char *obstacle;
	int kind;

	if (!p->generation)
		return p->client->begun ? "a part of the reply has been sent" : NULL;
	obstacle = gw_generation_interrupt(p->generation);
	if (obstacle)
		return obstacle;
	if (gw_generation_kept_tokens(p->generation) > p->kept_tokens) {
		gw_gate_count(&pool->continued, 1);
		p->routed.waits_since_ns = 0;
	}
	p->kept_tokens = gw_generation_kept_tokens(p->generation);
	if (!p->kept_tokens) {
		p->restarts++;
		gw_gate_bytes_free(&p->first_head);
	} else if (!p->first_head.n) {
		p->first_head = p->reply.head;
		p->reply.head = (struct gw_gate_bytes){0};
	}
	kind = gw_generation_needs(p->generation, &p->routed.want);
	p->routed.kinds = kind < 0 ? p->kinds : 1u << kind;
	return NULL;
}

int gw_continuation_restart(struct gw_pool_request *p)
{
	if (!p->generation || !p->kept_tokens || p->client->begun)
		return 0;
	gw_generation_give_up(p->generation, "no island has continued it");
	return !gw_continuation_interrupt(p);
}
