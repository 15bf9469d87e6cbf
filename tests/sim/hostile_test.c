/* Stories about those who lie: publishers and hosts. */
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "stories.h"
#include "telling.h"

enum { LIARS = 6, FIGURE_SEEDS = 5 };

/* As long as without liars. make bench-liars has the figures; this leaves room for other seeds. */
#define TIMES_MAX 2.5

static struct gw_board_policy policy_of(const struct sim *s, int host)
{
	struct gw_board_policy p;

	gw_board_policy(gw_node_board(sim_node(&s->hosts[host])), 0, EPOCH_NS + s->now_ns, &p);
	return p;
}

/* Another content for version 1 turns up at one host, while the first is on its way. */
static void a_publisher_says_two_things(uint64_t seed)
{
	struct sim *s = world(seed, "two contents", (struct sim_config){.hosts = 21});
	struct gw_event ev = {.kind = GW_EV_MANIFEST, .host = GW_HOST_NONE};
	struct sim_object *twin;

	publish(s, 0, PIECES);
	served_within(s, 20 * SECOND);
	publish(s, 1, PIECES);
	sim_run(s, seed % 10 * 100 * MS);
	twin = sim_make_object(s, GW_KIND_TRANSITION, 0, 1, PIECES);
	twin->manifest.after.lane[0] = 1;
	ev.manifest = &twin->manifest;
	ev.raw = (struct gw_bytes){twin->raw, twin->raw_n};
	sim_feed(s, 1 + (int)(seed % 20), &ev);
	sim_run(s, 2 * SECOND);
	for (int i = 0; i < s->config.hosts; i++)
		SIM_CHECK(s, &s->hosts[i], policy_of(s, i).contradicted == 1, "has not heard that version 1 is two");
	/* An anchor leads past it. */
	sim_publish(s, TRAINER, GW_KIND_ANCHOR, 2, 2, PIECES);
	served_within(s, 20 * SECOND);
	sim_free(s);
}

static int honest_serve_head(struct sim *s, void *ctx)
{
	(void)ctx;
	for (int i = 0; i < s->config.hosts; i++)
		if (!s->hosts[i].liar && s->hosts[i].served != s->head_version)
			return 0;
	return 1;
}

/* Six of twenty hosts lie, in these ways by turns, while three versions are carried. */
struct lies {
	const char *name;
	enum sim_lie v[2];
	int n;
	/* what came of it: */
	double took_s; /* until the last honest host had the last of them; less than 0: it has not */
	int named, wronged; /* liars, and honest hosts, that honest ones named */
};

static void carry(uint64_t seed, struct lies *l, uint64_t patience_ns)
{
	struct sim *s = world(seed, l->name, (struct sim_config){.hosts = 20});

	for (int i = 0; i < LIARS && l->n; i++)
		s->hosts[1 + (int)((seed + (uint64_t)i * 7) % 19)].liar = l->v[i % l->n];
	l->took_s = 0;
	for (uint64_t v = 0; v <= 2 && l->took_s >= 0; v++) {
		uint64_t began = s->now_ns;

		publish(s, v, 10 * PIECES);
		l->took_s = sim_run_until(s, patience_ns, honest_serve_head, NULL)
				    ? -1
				    : l->took_s + (double)(s->now_ns - began) / 1e9;
	}
	l->named = l->wronged = 0;
	for (int i = 0; i < s->config.hosts; i++)
		*(s->hosts[i].liar ? &l->named : &l->wronged) += s->hosts[i].named > 0;
	sim_free(s);
}

static const struct lies kinds[] = {
	{.name = "wrong_bytes", .v = {SIM_BAD_BLOCKS}, .n = 1},
	{.name = "stalls", .v = {SIM_STALLS}, .n = 1},
	{.name = "false_have", .v = {SIM_CLAIMS_ALL}, .n = 1},
	{.name = "floods", .v = {SIM_FLOODS}, .n = 1},
	{.name = "replays", .v = {SIM_REPLAYS}, .n = 1},
	{.name = "accusations", .v = {SIM_ACCUSES}, .n = 1},
	{.name = "wrong bytes and stalls", .v = {SIM_BAD_BLOCKS, SIM_STALLS}, .n = 2},
};

/* All honest hosts get there, in time, and name none of their own. */
static void a_third_of_the_hosts_lies(uint64_t seed)
{
	struct lies clean = {.name = "clean"};

	carry(seed, &clean, 60 * SECOND);
	for (size_t i = 0; i < sizeof kinds / sizeof *kinds; i++) {
		struct lies l = kinds[i];

		carry(seed, &l, 120 * SECOND);
		if (l.took_s >= 0 && l.took_s <= TIMES_MAX * clean.took_s && !l.wronged && l.named == LIARS)
			continue;
		fprintf(stderr,
			"seed %llu, %s: %.1f s, without liars %.1f; %d of %d liars are named, and %d honest hosts\n",
			(unsigned long long)seed, l.name, l.took_s, clean.took_s, l.named, LIARS, l.wronged);
		exit(1);
	}
}

static int by_size(const void *a, const void *b)
{
	const double *x = a, *y = b;

	return (*x > *y) - (*x < *y);
}

/* Where an honest host is not done after a minute, a run counts as endless. */
static void figure(struct lies l, uint64_t first, const struct lies *clean)
{
	double ratio[FIGURE_SEEDS], seconds = 0;
	int named = 0, wronged = 0;

	for (unsigned k = 0; k < FIGURE_SEEDS; k++) {
		carry(first + k, &l, 60 * SECOND);
		ratio[k] = l.took_s < 0 ? INFINITY : l.took_s / clean[k].took_s;
		seconds += l.took_s;
		named += l.named;
		wronged += l.wronged;
	}
	qsort(ratio, FIGURE_SEEDS, sizeof *ratio, by_size);
	printf("RESULT sim.liars.%s %.2f of_clean worst=%.2f named=%d of=%d wronged=%d seconds=%.2f\n", l.name,
	       ratio[FIGURE_SEEDS / 2], ratio[FIGURE_SEEDS - 1], named, LIARS * FIGURE_SEEDS, wronged, seconds / FIGURE_SEEDS);
	(void)fflush(stdout);
}

/* make bench-liars: the slowdown by six malicious hosts among twenty, over five seeds from SEED on. ONLY selects a kind. */
static int figures(const char *only)
{
	uint64_t first = getenv("SEED") ? strtoull(getenv("SEED"), NULL, 0) : 1;
	struct lies clean[FIGURE_SEEDS];

	for (unsigned k = 0; k < FIGURE_SEEDS; k++) {
		clean[k] = (struct lies){.name = "clean"};
		carry(first + k, &clean[k], 60 * SECOND);
	}
	for (size_t i = 0; i < sizeof kinds / sizeof *kinds; i++)
		if (kinds[i].n == 1 && (!only || !strcmp(only, kinds[i].name)))
			figure(kinds[i], first, clean);
	return 0;
}

int main(void)
{
	static const struct story stories[] = {
		{"two contents", a_publisher_says_two_things},
		{"liars", a_third_of_the_hosts_lies},
	};

	return getenv("FIGURES") ? figures(getenv("ONLY")) : stories_main(stories, sizeof stories / sizeof *stories, 2);
}
