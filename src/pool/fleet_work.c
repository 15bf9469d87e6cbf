/* What each island is doing, for those who look at the table. No decision depends on it. */
#include "base/num.h"
#include "pool/fleet_inside.h"

/* A counter that has fallen belongs to an engine that has restarted. */
static void count_tokens(struct gw_fleet_tokens *t, const struct gw_engine_load *load, uint64_t now_ns)
{
	const uint64_t counter = load->v[GW_LOAD_GENERATION_TOKENS];

	if (load->is_known) {
		if (t->ticks)
			t->total += counter >= t->counter ? counter - t->counter : counter;
		t->counter = counter;
	} else if (!t->ticks) {
		return;
	}
	t->samples[t->ticks % GW_FLEET_TOKEN_SAMPLES].total = t->total;
	t->samples[t->ticks++ % GW_FLEET_TOKEN_SAMPLES].at_ns = now_ns;
}

void gw_fleet_count_tokens(struct gw_fleet *f)
{
	f->new_tokens = 0;
	f->has_new_tokens = 0;
	for (uint32_t i = 0; i < f->island_n; i++) {
		for (struct gw_target *g = f->islands[i]->gates; g; g = g->next) {
			const uint64_t before = g->tokens.total;

			count_tokens(&g->tokens, &g->load, f->now_ns);
			f->new_tokens += g->is_held ? 0 : g->tokens.total - before;
			f->has_new_tokens |= g->tokens.ticks != 0;
		}
	}
}

/* Returns -1 until there are two samples. */
static double tokens_per_s(const struct gw_fleet_tokens *t)
{
	const uint64_t oldest = t->ticks < GW_FLEET_TOKEN_SAMPLES ? 0 : t->ticks % GW_FLEET_TOKEN_SAMPLES;
	const uint64_t span_ns =
		t->ticks ? t->samples[(t->ticks - 1) % GW_FLEET_TOKEN_SAMPLES].at_ns - t->samples[oldest].at_ns : 0;

	return span_ns ? (double)(t->total - t->samples[oldest].total) * 1e9 / (double)span_ns : -1;
}

static void add_known(int64_t *sum, double amount)
{
	if (amount >= 0)
		*sum = (*sum > 0 ? *sum : 0) + (int64_t)gw_min_double(amount + 0.5, 1e12);
}

static void find_version(const struct gw_fleet *f, const struct gw_fleet_island *island, struct gw_fleet_work *work)
{
	for (const struct gw_target *g = island->gates; g; g = g->next) {
		const struct gw_admit_rules *r = &g->rules;

		if (!r->takes_requests)
			continue;
		work->version = island->is_in_service ? island->version : r->served;
		work->is_of_other_run =
			f->any_newest && !gw_is_same_job(island->is_in_service ? island->run : r->run, f->newest_run);
		return;
	}
}

struct gw_fleet_work gw_fleet_work_of(const struct gw_fleet *f, const struct gw_fleet_island *island)
{
	struct gw_fleet_work work = {.version = GW_WANT_ANY, .tokens_per_s = -1, .requests = -1, .queue = -1};

	find_version(f, island, &work);
	for (const struct gw_target *t = island->gates; t; t = t->next) {
		add_known(&work.tokens_per_s, tokens_per_s(&t->tokens));
		add_known(&work.requests, t->outstanding - t->probes);
		/* SGLang is asked only while it has requests. */
		if (t->load.is_known || !t->outstanding)
			add_known(&work.queue, t->load.is_known ? (double)t->load.v[GW_LOAD_WAITING] : 0);
	}
	return work;
}
