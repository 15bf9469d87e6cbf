/* The engines' calls to load and unload an adapter, which publish and withdraw it (proto/ADAPTERS.md, "At the pool").
 */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/hex.h"
#include "daemon/pool/pool_update.h"
#include "gate/pick.h"

/* --- listing --- */

/* Unlike /v1/models, this needs no engine. The names have no character that JSON escapes. */
void gw_adapter_call_list(struct gw_pool_call *call)
{
	const struct gw_island_pool *pool = gw_island_pool_of(call->client);
	const struct gw_adapter_list *list = &pool->adapters[0];
	struct gw_wr body;

	gw_wr_init(&body, GW_CALL_ANSWER_MAX);
	gw_wr_print(&body, "{\"policy\": \"%s\", \"adapters\": [", pool->settings.policy);
	for (const struct gw_adapter_history *h = list->v; h < list->v + list->n; h++)
		gw_wr_print(&body, "%s{\"name\": \"%s\", \"version\": %" PRIu64 "}", h == list->v ? "" : ", ", h->name,
			    h->v[h->n - 1].version);
	gw_wr_print(&body, "]}");
	gw_call_answer_with(call, 200, &body);
}

/* --- loading --- */

struct progress {
	const struct gw_island_pool *pool;
	const char *adapter;
	uint64_t version;
	uint32_t in_service, serving, refusing;
	const struct gw_target *late; /* one that refuses the adapter, or else one that lacks it, or NULL */
	struct gw_diag why;	      /* of that one */
};

static enum gw_adapter_verdict judge(const struct progress *p, const struct gw_target *t, struct gw_diag *why)
{
	struct gw_adapter_name plain = {0};
	enum gw_adapter_verdict verdict;

	if (!gw_target_serves(t) || gw_routing_is_behind(p->pool->routing, t)) {
		(void)gw_diag_set(why, GW_ENOTREADY, "it is not ready");
		return GW_VERDICT_LOADING;
	}
	if (!t->listed_adapters) {
		(void)gw_diag_set(why, GW_EUNSUP, "its gate loads no adapters; set gate.kind to vllm or sglang");
		return GW_VERDICT_REFUSED;
	}
	(void)snprintf(plain.name, sizeof plain.name, "%s", p->adapter);
	verdict = gw_adapter_list_judge(t->listed_adapters, &t->adapters, &plain, p->version, why);
	if (verdict == GW_VERDICT_UNLISTED)
		(void)gw_diag_set(why, GW_ENOENT, "the adapter is not published in its precision");
	return verdict;
}

/* As for a version, an island serves the adapter if one of its gates does. */
static void count_island(const struct gw_fleet_island *island, struct progress *p)
{
	const int may_be_named = island->is_in_service && !p->refusing;
	int serves = 0, refuses = 0;

	for (const struct gw_target *g = island->gates; g; g = g->next) {
		struct gw_diag why = {""};
		const enum gw_adapter_verdict verdict = judge(p, g, &why);

		if (verdict != GW_VERDICT_SERVED && may_be_named && !refuses) {
			p->late = g;
			p->why = why;
		}
		serves |= verdict == GW_VERDICT_SERVED;
		refuses |= verdict == GW_VERDICT_REFUSED || verdict == GW_VERDICT_NEVER;
	}
	p->in_service += island->is_in_service || serves;
	p->serving += serves != 0;
	p->refusing += island->is_in_service && refuses && !serves;
}

static struct progress count_islands(const struct gw_island_pool *pool, const char *adapter, uint64_t version)
{
	struct progress p = {.pool = pool, .adapter = adapter, .version = version};

	for (uint32_t i = 0; i < pool->fleet.island_n; i++)
		count_island(pool->fleet.islands[i], &p);
	return p;
}

static enum gw_pool_verdict verdict_of(const struct progress *p)
{
	if (gw_update_has_share(p->pool, p->serving, p->in_service))
		return GW_POOL_SERVES;
	if (p->refusing && !gw_update_has_share(p->pool, p->in_service - p->refusing, p->in_service))
		return GW_POOL_NEVER_SERVES;
	return GW_POOL_WAITS;
}

enum gw_pool_verdict gw_pool_judge_adapter(const struct gw_island_pool *pool, const char *adapter, uint64_t version)
{
	const struct progress p = count_islands(pool, adapter, version);

	return verdict_of(&p);
}

static void fail_as_refused(struct gw_update *u, const struct progress *p)
{
	gw_update_fail(u->call, 400,
		       "version %" PRIu64
		       " of the adapter %s is published, but only %u of %u ready islands serve it; on %s, %s",
		       u->version, u->adapter, p->serving, p->in_service, gw_link_of(p->late)->host, p->why.text);
}

/* The publisher announces a head before it answers, so the pool's list is never older than that answer. */
static int is_loaded(struct gw_pool_call *call)
{
	struct gw_island_pool *pool = gw_island_pool_of(call->client);
	struct gw_update *u = call->update;
	const struct gw_adapter_history *h;
	struct progress p;

	if (!u->is_published)
		return gw_update_await_publisher(call);
	if (!gw_update_is_due(call))
		return 0;
	h = gw_adapter_list_find(&pool->adapters[0], u->adapter);
	if (!h || h->v[h->n - 1].version < u->version) {
		gw_update_fail(call, 400,
			       "version %" PRIu64 " of the adapter %s has not been published, or has been withdrawn",
			       u->version, u->adapter);
		return 1;
	}
	p = count_islands(pool, u->adapter, u->version);
	if (verdict_of(&p) == GW_POOL_SERVES) {
		gw_pool_confirm_adapter(pool, u->adapter, u->version);
		gw_call_answer(call, 200,
			       "{\"success\": true, \"message\": \"%u of %u islands serve version %" PRIu64
			       " of the adapter %s\", \"adapter_version\": %" PRIu64 "}",
			       p.serving, p.in_service, u->version, u->adapter, u->version);
	} else if (verdict_of(&p) == GW_POOL_NEVER_SERVES) {
		fail_as_refused(u, &p);
	} else if (gw_call_now_ns(call) >= call->until_ns) {
		gw_update_time_out(u);
	} else {
		return 0;
	}
	return 1;
}

/* Returns NULL if the call has ended. */
static struct gw_update *begin(struct gw_pool_call *call)
{
	struct gw_update *u = gw_update_begin(call, "adapter_version", 0);
	char text[GW_ADAPTER_LONG_NAME_BYTES];
	struct gw_adapter_name given;

	if (!u)
		return NULL;
	(void)gw_pick_text(gw_pick(gw_call_body(call), "lora_name"), text, sizeof text);
	if (!gw_adapter_name_shorten(&given, text, strlen(text)) &&
	    (!gw_adapter_name_parse(&given, text, strlen(text)) || given.has_version)) {
		gw_update_fail(call, 400, "the body must have a lora_name of letters, digits, '/', '.', '_' and '-'");
		return NULL;
	}
	memcpy(u->adapter, given.name, sizeof u->adapter);
	gw_pool_note_long_name(gw_island_pool_of(call->client), text, given.name);
	return u;
}

/* Returns 0 if the body names a base, but not in the right form. */
static int read_base(struct gw_bytes body, struct gw_adapter_base *base)
{
	const struct gw_bytes version = gw_pick(body, "base_version"), run = gw_pick(body, "base_run");
	char digits[2 * sizeof base->run + 1];

	base->has_version = gw_pick_count(version, &base->version);
	base->has_run = gw_pick_text(run, digits, sizeof digits) && !gw_unhex(base->run, sizeof base->run, digits);
	return (base->has_version || !version.n) && (base->has_run || !run.n);
}

/* What is loaded replaces whatever had that name, so a job that resumes or starts again may go back to any number. */
void gw_adapter_call_load(struct gw_pool_call *call)
{
	const struct gw_bytes path = gw_pick(gw_call_body(call), "lora_path");
	struct gw_update *u = begin(call);
	char named[GW_POOL_DIRECTORY_BYTES];

	if (!u)
		return;
	if (!path.n && u->has_version) {
		u->is_published = 1;
		gw_call_wait(call, is_loaded);
		return;
	}
	if (!gw_pick_text(path, named, sizeof named) || !named[0]) {
		gw_update_fail(call, 400, "the body must name a directory as lora_path");
		return;
	}
	if (!read_base(gw_call_body(call), &u->base)) {
		gw_update_fail(call, 400, "base_version must be a whole number, and base_run 32 hexadecimal digits");
		return;
	}
	(void)gw_pick_text(gw_pick(gw_call_body(call), "job"), u->job, sizeof u->job);
	u->rewinds = 1;
	if (!u->has_version)
		u->has_version = gw_update_number_in_name(named, &u->version);
	if (!gw_update_find_directory(u, named))
		gw_call_wait(call, is_loaded);
}

/* --- unloading --- */

/* An engine would have begun the requests that came before the call, so those must first leave the pool. During a pause
 * they cannot, and the trainer would wait for itself. */
static int is_unloaded(struct gw_pool_call *call)
{
	const struct gw_routing *routing = gw_island_pool_of(call->client)->routing;
	const struct gw_update *u = call->update;

	if (u->is_published) {
		gw_call_succeed(call);
		return 1;
	}
	if (!u->question && !gw_routing_promises(routing)->pause && gw_call_now_ns(call) < call->until_ns &&
	    gw_routing_needs_adapter(routing, u->adapter, u->arrivals))
		return 0;
	return gw_update_await_publisher(call);
}

void gw_adapter_call_unload(struct gw_pool_call *call)
{
	const struct gw_island_pool *pool = gw_island_pool_of(call->client);
	struct gw_update *u = begin(call);

	if (!u)
		return;
	/* TRL unloads every name before it loads it, so this is no failure for the log. */
	if (!gw_adapter_list_find(&pool->adapters[0], u->adapter)) {
		gw_call_fail_quietly(call, 404, "no adapter of that name is published");
		return;
	}
	u->withdraws = 1;
	u->arrivals = pool->intake.arrivals;
	gw_call_wait(call, is_unloaded);
}
