#include "gate/control.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/num.h"

#define ANY (GENERIC | VLLM | SGLANG)

enum { GENERIC = 1 << GW_KIND_GENERIC, VLLM = 1 << GW_KIND_VLLM, SGLANG = 1 << GW_KIND_SGLANG };
enum { SILENT_ROUNDS = 3 };
enum { FEW_REQUESTS = 8 }; /* So few do not keep a request for one token waiting in an engine's queue. */

/*
 * A round, in this order. vLLM's adapter sets the version's label in the pause, where it is exact to the token;
 * SGLang's cannot reach the server's, whose route aborts all requests unless it is told not to. vLLM finds what its
 * encoders made of an image by the image alone. Prefix caches need nothing: gw_engine_kind_salt.
 */
static const struct row {
	unsigned kinds;
	enum { HEALTH, IS_PAUSED, RESUME, AFTER_COMMIT, METRICS, HEALTH_GENERATE, TOKEN } what;
	const char *method, *path, *body; /* with the version in it, or NULL */
} rows[] = {
	{ANY, HEALTH, "GET", "/health", NULL},
	{VLLM, IS_PAUSED, "GET", "/is_paused", NULL},
	{VLLM, RESUME, "POST", "/resume", NULL},
	{VLLM, AFTER_COMMIT, "POST", "/reset_encoder_cache", NULL},
	{SGLANG, AFTER_COMMIT, "POST", "/update_weight_version",
	 "{\"new_version\": \"%" PRIu64 "\", \"abort_all_requests\": false}"},
	{GENERIC | VLLM, METRICS, "GET", "/metrics", NULL},
	/* The schedulers of vLLM and SGLang answer this between two steps, however long their queues are. */
	{ANY, HEALTH_GENERATE, "GET", "/health_generate", NULL},
	/* Token ids also suit an engine that was started without a tokenizer. */
	{GENERIC, TOKEN, "POST", "/v1/completions", "{\"prompt\": \"Hi\", \"max_tokens\": 1}"},
	{VLLM, TOKEN, "POST", "/v1/completions", "{\"prompt\": [0], \"max_tokens\": 1}"},
	{SGLANG, TOKEN, "POST", "/generate", "{\"input_ids\": [0], \"sampling_params\": {\"max_new_tokens\": 1}}"},
};
enum { ROWS = sizeof rows / sizeof rows[0] };

void gw_engine_control_init(struct gw_engine_control *c, enum gw_engine_kind kind, uint64_t every_ns)
{
	*c = (struct gw_engine_control){.kind = kind, .every_ns = every_ns};
}

void gw_engine_control_serves(struct gw_engine_control *c, uint64_t now_ns, uint64_t version)
{
	c->rests = c->committed = 1;
	c->probes = 0;
	c->found_ns = 0;
	c->mute = c->lacks_metrics = 0; /* it may be another one by now */
	c->version = version;
	c->next_ns = now_ns;
	for (uint32_t i = 0; i < ROWS; i++)
		c->tasks |= (uint32_t)(rows[i].what == AFTER_COMMIT) << i;
}

void gw_engine_control_changes(struct gw_engine_control *c)
{
	c->rests = c->resume = c->probes = 0;
	c->paused_ns = c->found_ns = 0;
	/* A new engine may catch up before its HTTP server listens, and one that generates nothing may still commit. */
	if (!c->has_answered || c->state == GW_ENGINE_STALLED)
		return;
	c->silent = 0;
	c->state = GW_ENGINE_WELL;
}

void gw_engine_control_probes(struct gw_engine_control *c)
{
	if (c->probes)
		return;
	gw_engine_control_changes(c);
	c->probes = 1;
	c->has_answered = c->is_in_doubt = c->lacks_health_generate = 0;
	c->stall = (struct gw_stall){0};
	c->silent = 0;
	c->state = GW_ENGINE_WELL;
}

/* --- asking --- */

static int is_due(const struct gw_engine_control *c, uint32_t i)
{
	if (!(rows[i].kinds >> c->kind & 1))
		return 0;
	switch (rows[i].what) {
	case IS_PAUSED:
		return !c->mute;
	case RESUME:
		return c->resume;
	case AFTER_COMMIT:
		return c->tasks >> i & 1;
	case METRICS:
		return (c->wants_metrics || c->is_in_doubt) && !c->lacks_metrics;
	case HEALTH_GENERATE:
		return c->is_in_doubt;
	case TOKEN:
		return c->is_in_doubt && c->lacks_health_generate;
	default:
		return 1;
	}
}

void gw_engine_control_token_ask(enum gw_engine_kind kind, struct gw_engine_control_ask *ask)
{
	const struct row *row = rows;

	while (row->what != TOKEN || !(row->kinds >> kind & 1))
		row++;
	*ask = (struct gw_engine_control_ask){.method = row->method, .path = row->path};
	(void)snprintf(ask->body, sizeof ask->body, "%s", row->body);
}

int gw_engine_control_next(struct gw_engine_control *c, uint64_t now_ns, struct gw_engine_control_ask *ask)
{
	const struct row *row;

	if ((!c->rests && !c->probes) || c->asked || now_ns < c->next_ns)
		return 0;
	if (c->probes)
		c->at = 0;
	row = &rows[c->at];
	*ask = (struct gw_engine_control_ask){
		.method = row->method, .path = row->path};
	if (row->body)
		(void)snprintf(ask->body, sizeof ask->body, row->body, c->version);
	c->said_version = c->version;
	c->asked = 1;
	return 1;
}

/* The next row that has something to ask; after the last the round is over. */
static void step(struct gw_engine_control *c, uint64_t now_ns, int go_on)
{
	do
		c->at++;
	while (c->at < ROWS && !(go_on && is_due(c, c->at)));
	if (c->at < ROWS)
		return;
	c->at = 0;
	c->has_failed_round = c->is_in_doubt;
	c->next_ns = now_ns + c->every_ns;
}

/* --- what it said --- */

int gw_engine_output_is_work(const uint8_t *p, size_t n)
{
	for (size_t i = 0, is_comment = 0; i < n; i++) {
		is_comment = p[i] != '\n' && (is_comment || p[i] == ':');
		if (!is_comment && p[i] > ' ')
			return 1;
	}
	return 0;
}

static void told_pause(struct gw_engine_control *c, uint64_t now_ns, unsigned status, const char *body, size_t n)
{
	static const char name[] = "\"is_paused\"";
	const char *at = status == 200 && n ? memmem(body, n, name, sizeof name - 1) : NULL;

	c->mute = status == 404;
	if (!at || !memmem(at, n - (size_t)(at - body), "true", 4)) {
		c->paused_ns = 0;
		c->committed &= !at;
		return;
	}
	if (!c->paused_ns)
		c->paused_ns = now_ns;
	if (now_ns - c->paused_ns >= GW_ENGINE_PATIENCE * c->every_ns) {
		c->resume = c->committed;
		c->committed = 0;
	}
}

/* A doubt outlasts the requests, whose clients may give up. The request for a token may wait behind a long prefill, and
 * an engine without counters that is full of unstreamed requests shows nothing until the first of them ends. */
static int is_stalled(struct gw_engine_control *c, uint64_t now_ns)
{
	const struct gw_engine_work *w = &c->work;
	const int may_be_full = !w->has_counters && w->unanswered > FEW_REQUESTS;
	const unsigned factor = !c->lacks_health_generate ? 1 : may_be_full ? 10 : 2;
	uint64_t ns;

	c->watched_ns += gw_min_u64(now_ns - c->replied_ns, (GW_ENGINE_PATIENCE + 1) * c->every_ns);
	c->replied_ns = now_ns;
	ns = gw_stall_observe(&c->stall, w->requests || c->is_in_doubt, w->progress + c->signs_of_life, c->watched_ns);
	c->is_in_doubt = w->stall_ns && ns > w->stall_ns / 4;
	c->has_failed_round &= c->is_in_doubt;
	return c->is_in_doubt && (c->state == GW_ENGINE_STALLED || (c->has_failed_round && ns >= factor * w->stall_ns));
}

static void judge(struct gw_engine_control *c, uint64_t now_ns)
{
	int paused = c->paused_ns && now_ns - c->paused_ns >= GW_ENGINE_PATIENCE * c->every_ns && !c->resume;
	/* An engine attaches before its HTTP server listens, so one that has never answered gets no further rounds. */
	int silent = c->silent >= (c->has_answered ? SILENT_ROUNDS : 1);
	int stalled = is_stalled(c, now_ns);

	c->state = silent ? GW_ENGINE_SILENT : paused ? GW_ENGINE_PAUSED : stalled ? GW_ENGINE_STALLED : GW_ENGINE_WELL;
}

void gw_engine_control_reply(struct gw_engine_control *c, uint64_t now_ns, unsigned status, const char *body, size_t n)
{
	int answers = status && status < 500;
	const struct row *row = &rows[c->at];

	c->asked = 0;
	if (c->probes) {
		c->found_ns = !answers ? 0 : c->found_ns ? c->found_ns : now_ns;
		c->next_ns = now_ns + c->every_ns;
	}
	if (!c->rests) {
		c->at = 0;
		return;
	}
	switch (row->what) {
	case HEALTH:
		c->silent = answers ? 0 : c->silent + 1;
		c->has_answered |= (uint8_t)answers;
		break;
	case IS_PAUSED:
		told_pause(c, now_ns, status, body, n);
		break;
	case RESUME:
		c->resume = 0;
		if (status == 200)
			c->paused_ns = 0;
		break;
	case AFTER_COMMIT:
		if (answers && c->said_version == c->version)
			c->tasks &= ~(1u << c->at);
		break;
	case METRICS:
		c->lacks_metrics = status >= 400 && status < 500 && status != 401;
		break;
	case HEALTH_GENERATE: /* Both engines answer without a body. Other servers may answer 200 to any path. */
		c->signs_of_life += status == 200 && !n;
		c->lacks_health_generate = answers && (status != 200 || n);
		break;
	case TOKEN:
		c->signs_of_life += answers != 0;
		break;
	}
	judge(c, now_ns);
	step(c, now_ns, answers);
}
