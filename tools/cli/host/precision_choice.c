#include "tools/cli/host/precision_choice.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/num.h"
#include "base/publish.h"
#include "gpu/verify/survey.h"
#include "report/record.h"
#include "tools/cli/keys/records.h"

#define OPEN_FILE "precision-open"

enum { ANSWER_MS = 2000, FAILURES_BYTES = 1024, LINE_BYTES = 32 };
/* Engines use about nine tenths of a GPU, and that must also hold a KV cache, activations and staged changes. */
enum { WEIGHTS_PERCENT = 80 };

/*
 * From the fastest to the slowest, by the kernels that vLLM 0.36 and SGLang 1.0 choose. Blackwell multiplies in four
 * bits only if the activations are quantised too. Otherwise its kernels widen the weights and compute in bf16, which
 * saves memory traffic but no arithmetic. Older GPUs emulate such formats, which is of use only if nothing else fits.
 */
static const struct preference {
	const char *family;
	int capability;
	int needs_activations;	  /* The row counts only for a precision that quantises its activations. */
	const char *unfit_engine; /* SGLang loads the experts of few models from mxfp4, and mxfp8 only on Blackwell. */
} preferences[] = {
	{.family = "nvfp4", .capability = 100, .needs_activations = 1},
	{.family = "mxfp4", .capability = 100, .needs_activations = 1},
	{.family = "mxfp8", .capability = 100},
	{.family = "fp8", .capability = 89},
	{.family = "nvfp4", .capability = 100},
	{.family = "mxfp4", .capability = 100, .unfit_engine = "sglang"},
	{.family = "int4", .capability = 80},
	{.family = "bf16", .capability = 80},
	{.family = "fp8", .capability = 80},
	{.family = "mxfp8", .capability = 80, .unfit_engine = "sglang"},
	{.family = "nvfp4", .capability = 80},
	{.family = "mxfp4", .capability = 80},
};

/* All that the choice depends on. */
struct situation {
	struct declared_precisions all;
	uint64_t model_bytes[GW_PRECISIONS_MAX]; /* 0 while it is unknown */
	struct engine_needs engine;
	char failures[FAILURES_BYTES];
};

/* --- the GPUs --- */

struct gpus {
	struct gw_gpu_survey survey;
	struct gw_diag missing;
	const struct gw_survey_gpu *oldest;
	uint64_t least_bytes;
};

static int capability_of(const struct gw_survey_gpu *gpu)
{
	return 10 * gpu->major + gpu->minor;
}

/* Loading the driver takes seconds on a large host, so it is asked once. */
static const struct gpus *find_gpus(void)
{
	static struct gpus g;

	if (g.oldest)
		return &g;
	(void)gw_cuda_survey(&g.survey, &g.missing);
	g.oldest = g.survey.gpus;
	g.least_bytes = g.oldest->memory_bytes;
	for (const struct gw_survey_gpu *gpu = g.survey.gpus; gpu < g.survey.gpus + g.survey.n; gpu++) {
		g.oldest = capability_of(gpu) < capability_of(g.oldest) ? gpu : g.oldest;
		g.least_bytes = gw_min_u64(g.least_bytes, gpu->memory_bytes);
	}
	return &g;
}

static uint64_t gpus_used(const struct situation *s)
{
	return s->engine.gpus ? s->engine.gpus : (uint64_t)find_gpus()->survey.n;
}

static uint64_t room_bytes(const struct situation *s)
{
	return gpus_used(s) * (find_gpus()->least_bytes * WEIGHTS_PERCENT / 100);
}

/* --- the situation --- */

static void ask_sizes(const struct host *h, struct situation *s)
{
	struct gw_msg request = {.type = GW_MSG_ctl_policies}, answer;
	const struct gw_m_ctl_policy_states *states = &answer.u.ctl_policy_states;
	struct gw_diag ignored = {""};
	struct control c;

	if (control_open(&c, h->cfg.host_run, &ignored))
		return;
	if (!control_ask(&c, &request, GW_MSG_ctl_policy_states, ANSWER_MS, &answer, &ignored))
		for (size_t i = 0; i < states->policies.n; i++)
			for (unsigned k = 0; k < s->all.n; k++)
				if (!gw_text_order(states->policies.v[i].policy, gw_text_of(s->all.policy[k])))
					s->model_bytes[k] = states->policies.v[i].model_bytes;
	control_close(&c);
}

/* Returns whether the choice is open. */
static int observe_situation(struct host *h, struct engine_needs engine, struct situation *s)
{
	struct args quiet = {.fs = h->a->fs};
	char path[PATH_MAX];
	struct gw_root root;
	uint8_t *failures;
	size_t n;

	*s = (struct situation){.engine = engine};
	if (host_current_root(h->a->fs, &h->cfg, &root) ||
	    record_read(&quiet, host_path(path, h->dir, OPEN_FILE), sizeof s->failures - 1, &failures, &n))
		return 0;
	memcpy(s->failures, failures, n);
	free(failures);
	record_precisions(&s->all, &root);
	ask_sizes(h, s);
	return s->all.n != 0;
}

static int write_failures(struct host *h, const char *failures)
{
	char path[PATH_MAX];

	return gw_publish_bytes(h->a->fs, host_path(path, h->dir, OPEN_FILE), GW_PUBLISH_REPLACE, failures,
				strlen(failures), &h->a->why);
}

static const char *failure_line(char line[LINE_BYTES], const struct situation *s, unsigned precision)
{
	(void)snprintf(line, LINE_BYTES, "%s %s\n", s->engine.name, s->all.name[precision]);
	return line;
}

/* --- the choice --- */

/* "fp8" is also the family of "fp8-channel". */
static int is_of_family(const char *name, const char *family)
{
	const size_t n = strlen(family);

	return !strncmp(name, family, n) && (!name[n] || name[n] == '-');
}

static int can_run(const struct situation *s, unsigned precision, const struct preference *p)
{
	char line[LINE_BYTES];

	if (!is_of_family(s->all.name[precision], p->family) || capability_of(find_gpus()->oldest) < p->capability)
		return 0;
	if (p->needs_activations && !s->all.quantises_activations[precision])
		return 0;
	if (!s->engine.name)
		return 1;
	if (p->unfit_engine && !strcmp(p->unfit_engine, s->engine.name))
		return 0;
	return !strstr(s->failures, failure_line(line, s, precision));
}

/* A precision whose size is unknown counts as fitting. If none fits, the result is the smallest. It is -1 if none runs.
 */
static int find_fastest(const struct situation *s)
{
	int smallest = -1;

	for (const struct preference *p = preferences; p < preferences + sizeof preferences / sizeof *p; p++) {
		for (unsigned i = 0; i < s->all.n; i++) {
			if (!can_run(s, i, p))
				continue;
			if (s->model_bytes[i] <= room_bytes(s))
				return (int)i;
			if (smallest < 0 || s->model_bytes[i] < s->model_bytes[smallest])
				smallest = (int)i;
		}
	}
	return smallest;
}

/* The others are made from the first, so that is the widest. */
static unsigned find_best(const struct situation *s)
{
	const int fastest = find_fastest(s);

	return fastest < 0 ? 0 : (unsigned)fastest;
}

static const char *list_names(char out[GW_PUBLISHED_BYTES], const struct declared_precisions *all)
{
	out[0] = 0;
	for (unsigned i = 0; i < all->n; i++)
		(void)snprintf(out + strlen(out), GW_PUBLISHED_BYTES - strlen(out), "%s%s", i ? ", " : "",
			       all->name[i]);
	return out;
}

static void announce(const struct declared_precisions *all, unsigned chosen)
{
	char names[GW_PUBLISHED_BYTES];

	(void)fprintf(stderr, "godwit: of the precisions %s, this host takes %s: ", list_names(names, all),
		      all->name[chosen]);
}

static void explain(const struct situation *s)
{
	const struct gpus *g = find_gpus();
	const int fastest = find_fastest(s);
	char model[32], room[32];

	announce(&s->all, find_best(s));
	if (fastest < 0) {
		(void)fprintf(stderr, "the widest, because %s\n",
			      g->survey.n      ? "this GPU runs none of them natively"
			      : g->survey.cuda ? g->missing.text
					       : "this host has no NVIDIA GPU");
		return;
	}
	(void)fprintf(stderr, "the %s%s%s on %s, with compute capability %d.%d",
		      s->model_bytes[fastest] <= room_bytes(s) ? "fastest" : "smallest", s->engine.name ? " for " : "",
		      s->engine.name ? s->engine.name : "", g->oldest->name, g->oldest->major, g->oldest->minor);
	if (s->model_bytes[fastest])
		(void)fprintf(stderr, "; it has %s, and there is room for %s on %llu GPU%s",
			      human_bytes(model, s->model_bytes[fastest]), human_bytes(room, room_bytes(s)),
			      (unsigned long long)gpus_used(s), gpus_used(s) == 1 ? "" : "s");
	(void)fputc('\n', stderr);
}

static int pick_by_name(struct host *h, const struct declared_precisions *all, const char *name, const char **policy)
{
	char names[GW_PUBLISHED_BYTES];
	int found = -1;

	for (unsigned i = 0; i < all->n; i++)
		if (!strcmp(all->name[i], name) || (found < 0 && is_of_family(all->name[i], name)))
			found = (int)i;
	if (found < 0)
		return gw_diag_set(&h->a->why, GW_EINVAL,
				   "--precision %s: the mesh has %s; `godwit up --precisions LIST` on the trainer's "
				   "host changes that",
				   name, all->n ? list_names(names, all) : "no declared precisions");
	announce(all, (unsigned)found);
	(void)fprintf(stderr, "--precision asks for it\n");
	precision_settle(h);
	*policy = all->policy[found];
	return 0;
}

int precision_pick(struct host *h, const struct declared_precisions *all, const char **policy)
{
	const char *given = arg_value(h->a, "precision");
	struct situation s = {.all = *all};

	if (given && strcmp(given, "auto") != 0)
		return pick_by_name(h, all, given, policy);
	ask_sizes(h, &s);
	explain(&s);
	*policy = all->policy[find_best(&s)];
	return write_failures(h, "");
}

/* Returns the index of the host's precision, or -1 if it has been given another policy or the mesh has dropped it. */
static int find_current(const struct host *h, const struct situation *s)
{
	for (unsigned i = 0; i < s->all.n; i++)
		if (!strcmp(s->all.policy[i], h->cfg.serve_policy))
			return (int)i;
	return -1;
}

/* Without sizes, a daemon that is starting would be sent back to a precision that it has left for being too large. */
static int is_outdone(const struct host *h, const struct situation *s)
{
	const int current = find_current(h, s), best = (int)find_best(s);
	char line[LINE_BYTES];

	if (current < 0 || best == current)
		return 0;
	return s->model_bytes[best] || s->model_bytes[current] > room_bytes(s) ||
	       (s->engine.name && strstr(s->failures, failure_line(line, s, (unsigned)current)));
}

int precision_is_outdone(struct host *h, struct engine_needs engine)
{
	struct situation s;

	return observe_situation(h, engine, &s) && is_outdone(h, &s);
}

/* The checkpoint of the precision that the host leaves would only take room from the next. */
int precision_review(struct host *h, struct engine_needs engine)
{
	char left[PATH_MAX];
	struct situation s;
	int err, started;

	if (!observe_situation(h, engine, &s) || !is_outdone(h, &s))
		return 0;
	explain(&s);
	(void)snprintf(left, sizeof left, "%s/checkpoints/%s", h->cfg.host_state, h->cfg.serve_policy);
	err = HOST_SET(h, serve_policy, "%s", s.all.policy[find_best(&s)]);
	if (!err)
		err = daemon_apply(h, NULL, &started);
	if (!err)
		(void)host_delete_path(&(struct args){.fs = h->a->fs}, left);
	return err;
}

int precision_rule_out(struct host *h, struct engine_needs engine)
{
	char line[LINE_BYTES];
	struct situation s;
	int next;

	if (!observe_situation(h, engine, &s) || find_current(h, &s) < 0)
		return 0;
	(void)strncat(s.failures, failure_line(line, &s, (unsigned)find_current(h, &s)),
		      sizeof s.failures - 1 - strlen(s.failures));
	next = find_fastest(&s);
	if (next < 0 || next == find_current(h, &s) || s.model_bytes[next] > room_bytes(&s)) {
		(void)write_failures(h, "");
		return 0;
	}
	return !write_failures(h, s.failures);
}

void precision_settle(const struct host *h)
{
	char path[PATH_MAX];

	(void)unlink(host_path(path, h->dir, OPEN_FILE));
}
