/* Connects a request's attempts with its generation (pool/generation.h), which rewrites their bodies and replies. */
#include <string.h>

#include "base/hex.h"
#include "daemon/pool/pool_request.h"
#include "gate/pick.h"

/* Engines send the routed experts only at the end of a stream, so those of a lost part are gone. The stream is held, so
 * that it can start again. */
static void keep_experts_whole(struct gw_pool_request *p)
{
	gw_generation_give_up(p->continuation.generation, "the routed experts of its earlier tokens would be lost");
	if (!p->continuation.may_hold_stream || p->client->begun)
		return;
	p->continuation.holds_stream = 1;
	gw_generation_hold(p->continuation.generation);
}

int gw_continuation_begin(struct gw_pool_request *p)
{
	static const char resumable[] = "Policy-Resumable: true\r\n", versions[] = "Policy-Token-Versions: true\r\n";
	static const char defaults[] = "Policy-Report-Defaults: true\r\n";
	struct gw_front_client *c = p->client;
	struct gw_island_pool *pool = gw_island_pool_of(c);

	if (p->routed.is_light || !pool->settings.retries_max)
		return 0;
	p->continuation.kinds = p->routed.kinds;
	p->continuation.generation =
		gw_generation_new(p->continuation.route, (struct gw_bytes){c->held.p, c->held.n}, &c->want);
	if (!p->continuation.generation || gw_gate_bytes_add(&c->request, defaults, strlen(defaults)) ||
	    (p->routed.is_streamed && gw_gate_bytes_add(&c->request, versions, strlen(versions))) ||
	    (p->continuation.route == GW_GENERATION_CHAT &&
	     gw_gate_bytes_add(&c->request, resumable, strlen(resumable))))
		return GW_ENOMEM;
	if (p->continuation.holds_stream)
		gw_generation_hold(p->continuation.generation);
	if (p->routed.is_streamed && p->continuation.asks_for_experts && !p->routed.attempts.has_side_effects)
		keep_experts_whole(p);
	return 0;
}

/* Only its first events show whether an engine can resume a chat. */
static enum gw_mobility mobility_of(const struct gw_pool_request *p)
{
	const struct gw_pool_continuation *k = &p->continuation;

	if (p->routed.is_light)
		return GW_MOVES_ANYWHERE;
	if (!p->routed.attempts.retries_max || p->routed.attempts.has_side_effects)
		return GW_CANNOT_MOVE;
	if (!p->client->begun && (!p->routed.is_streamed || k->holds_stream))
		return p->asked_precisions ? GW_MOVES_WITHIN_PRECISION : GW_MOVES_ANYWHERE;
	if (!k->generation || !gw_generation_can_continue(k->generation))
		return GW_CANNOT_MOVE;
	return k->route != GW_GENERATION_CHAT || p->client->begun ? GW_MOVES_WITHIN_PRECISION : GW_MOVES_PROBABLY;
}

void gw_continuation_note_mobility(struct gw_pool_request *p)
{
	if (!p->job)
		p->routed.mobility = mobility_of(p);
}

void gw_continuation_free(struct gw_pool_request *p)
{
	gw_generation_free(p->continuation.generation);
	p->continuation.generation = NULL;
	gw_gate_bytes_free(&p->continuation.first_head);
}

void gw_continuation_head(struct gw_pool_request *p, const struct gw_http_head *h)
{
	const struct gw_http_field *run = gw_http_find(h, "policy-run"), *version = gw_http_find(h, "policy-version");
	const struct gw_http_field *adapter = gw_http_find(h, "policy-adapter"),
				   *age = gw_http_find(h, "policy-cache-age");
	const struct gw_http_field *defaults = gw_http_find(h, "policy-defaults");
	struct gw_generation_origin origin = {.island = p->reply.island};
	char digits[33] = "";

	if (!p->continuation.generation || h->status != 200)
		return;
	if (run && run->value.n == 2 * sizeof origin.run)
		memcpy(digits, run->value.p, run->value.n);
	if (digits[0])
		(void)gw_unhex(origin.run, sizeof origin.run, digits);
	if (version)
		(void)gw_pick_digits(version->value.p, version->value.n, INT64_MAX, &origin.version);
	if (age)
		(void)gw_pick_digits(age->value.p, age->value.n, INT64_MAX, &origin.cache_age);
	if (adapter)
		origin.adapter = adapter->value;
	if (defaults)
		origin.defaults = (struct gw_bytes){(const uint8_t *)defaults->value.p, defaults->value.n};
	if (gw_pick_is_true(gw_pick(gw_pick(origin.defaults, "sampling"), "return_routed_experts")))
		keep_experts_whole(p);
	gw_generation_begin(p->continuation.generation, &origin);
	gw_continuation_note_mobility(p);
}

/* A gate tells its pools of a commit before it passes on any token of the new version. */
static uint64_t highest_version(const struct gw_admit_rules *r)
{
	const uint64_t version = r->changing && !memcmp(r->to_run, r->run, sizeof r->run) ? r->to : r->served;

	return version == GW_VERSION_NONE ? 0 : version;
}

static int is_followed(const struct gw_pool_request *p)
{
	return p->continuation.generation && p->reply.status == 200 && (p->reply.has_events || p->reply.body.done);
}

size_t gw_continuation_prepare(struct gw_pool_request *p, int is_leaving)
{
	const uint64_t held_max_bytes = gw_island_pool_of(p->client)->settings.held_max_bytes;

	p->continuation.news =
		(struct gw_generation_news){highest_version(&p->routed.target->rules), is_leaving, held_max_bytes,
					    gw_attempt_meets_hold(gw_island_pool_of(p->client)->routing, &p->routed)};
	/* A few bytes can release a huge event that the generation has held back. */
	return is_followed(p) ? p->reply.content.n + p->client->charged_bytes / 256 : 0;
}

void gw_continuation_follow(struct gw_pool_request *p)
{
	struct gw_pool_reply *r = &p->reply;
	const struct gw_bytes content = {r->content.p, r->content.n};
	struct gw_wr out;

	p->continuation.verdict = GW_GENERATION_PASS;
	if (!is_followed(p))
		return;
	gw_wr_init(&out, GW_POOL_REWRITTEN_MAX_BYTES);
	if (r->has_events)
		p->continuation.verdict =
			gw_generation_events(p->continuation.generation, content, &p->continuation.news, &out);
	else
		p->continuation.verdict =
			gw_generation_whole(p->continuation.generation, content, &p->continuation.news, &out);
	if (r->has_events && r->body.done && p->continuation.verdict == GW_GENERATION_PASS)
		p->continuation.verdict = gw_generation_end(p->continuation.generation, &out);
	if (r->has_events || out.n || p->continuation.verdict != GW_GENERATION_PASS) {
		gw_gate_bytes_free(&r->content);
		r->content = (struct gw_gate_bytes){.p = out.p, .n = out.n, .cap = out.cap};
	} else {
		gw_wr_free(&out);
	}
	p->err = out.err;
}

const char *gw_continuation_interrupt(struct gw_pool_request *p)
{
	struct gw_island_pool *pool = gw_island_pool_of(p->client);
	const char *obstacle;
	int kind;

	if (!p->continuation.generation)
		return p->client->begun ? "a part of the reply has been sent" : NULL;
	obstacle = gw_generation_interrupt(p->continuation.generation);
	if (obstacle)
		return obstacle;
	if (gw_generation_kept_tokens(p->continuation.generation) > p->continuation.kept_tokens)
		gw_gate_count(&pool->counters.continued, 1);
	p->continuation.kept_tokens = gw_generation_kept_tokens(p->continuation.generation);
	if (!p->continuation.kept_tokens) {
		p->continuation.restarts++;
		gw_gate_bytes_free(&p->continuation.first_head);
	} else if (!p->continuation.first_head.n) {
		p->continuation.first_head = p->reply.head;
		p->reply.head = (struct gw_gate_bytes){0};
	}
	kind = gw_generation_needs(p->continuation.generation, &p->routed.want);
	p->routed.kinds = kind < 0 ? p->continuation.kinds : 1u << kind;
	p->routed.precisions = kind >= 0 || p->client->begun ? 1u << p->routed.target->precision : p->asked_precisions;
	p->routed.is_pinned = p->routed.precisions != p->asked_precisions;
	p->routed.may_change_precision = p->routed.is_pinned && !p->client->begun;
	return NULL;
}

int gw_continuation_restart(struct gw_pool_request *p)
{
	if (!p->continuation.generation || !p->continuation.kept_tokens || p->client->begun)
		return 0;
	gw_generation_give_up(p->continuation.generation, "no island has continued it");
	return !gw_continuation_interrupt(p);
}
