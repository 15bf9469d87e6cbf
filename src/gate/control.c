#include "gate/control.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#define ANY (GENERIC | VLLM | SGLANG)

enum { GENERIC = 1 << GW_KIND_GENERIC, VLLM = 1 << GW_KIND_VLLM, SGLANG = 1 << GW_KIND_SGLANG };
enum { SILENT_ROUNDS = 3 };

/*
 * A round, in this order. vLLM's adapter sets the version's label in the pause, where it is exact to the token;
 * SGLang's cannot reach the server's, whose route aborts all requests unless it is told not to. vLLM finds what its
 * encoders made of an image by the image alone. Prefix caches need nothing: gw_engine_kind_salt.
 */
static const struct row {
	unsigned kinds;
	enum { HEALTH, IS_PAUSED, RESUME, AFTER_COMMIT, METRICS } what;
	const char *method, *path, *body; /* with the version in it, or NULL */
} rows[] = {
	{ANY, HEALTH, "GET", "/health", NULL},
	{VLLM, IS_PAUSED, "GET", "/is_paused", NULL},
	{VLLM, RESUME, "POST", "/resume", NULL},
	{VLLM, AFTER_COMMIT, "POST", "/reset_encoder_cache", NULL},
	{SGLANG, AFTER_COMMIT, "POST", "/update_weight_version",
	 "{\"new_version\": \"%" PRIu64 "\", \"abort_all_requests\": false}"},
	{GENERIC | VLLM, METRICS, "GET", "/metrics", NULL},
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
	if (!c->has_answered) /* A new engine may catch up before its HTTP server listens. */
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
	c->has_answered = 0;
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
		return c->wants_metrics && !c->lacks_metrics;
	default:
		return 1;
	}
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
	c->next_ns = now_ns + c->every_ns;
}

/* --- what it said --- */

static void told_pause(struct gw_engine_control *c, uint64_t now_ns, unsigned status, const char *body, size_t n)
{
	static const char name[] = "\"is_paused\"";
	const char *at = status == 200 ? memmem(body, n, name, sizeof name - 1) : NULL;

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

static void judge(struct gw_engine_control *c, uint64_t now_ns)
{
	int paused = c->paused_ns && now_ns - c->paused_ns >= GW_ENGINE_PATIENCE * c->every_ns && !c->resume;
	/* An engine attaches before its HTTP server listens, so one that has never answered gets no further rounds. */
	int silent = c->silent >= (c->has_answered ? SILENT_ROUNDS : 1);

	c->state = silent ? GW_ENGINE_SILENT : paused ? GW_ENGINE_PAUSED : GW_ENGINE_WELL;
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
	}
	judge(c, now_ns);
	step(c, now_ns, answers);
}
