/* Stories about an island among whole hosts. islander.h says what is real and what is modelled. */
#include <stdio.h>
#include <string.h>

#include "base/err.h"
#include "islander.h"
#include "stories.h"
#include "whole.h"

enum { TRAINER = 0, HOSTS = 18, REGIONS = 3, ISLANDERS = 4, PIECES = 40 };

static struct sim_islander *islander(int n)
{
	return sim_islander(1 + REGIONS * n);
}

static struct sim_islander *an_islander(struct sim *s)
{
	return islander((int)gw_rng_below(&s->rng, ISLANDERS));
}

static int engines_serving(int64_t version)
{
	int n = 0;

	for (int i = 0; i < ISLANDERS; i++)
		for (uint32_t k = 0; k < islander(i)->engine_count; k++)
			n += islander(i)->engines[k].serves == version;
	return n;
}

static int all_engines_serve(int64_t version)
{
	return engines_serving(version) == ISLANDERS * (int)islander(0)->engine_count;
}

static int head_is_served(struct sim *s, void *ctx)
{
	return sim_all_serve_head(s, ctx) && all_engines_serve(s->head_version);
}

static void publish(struct sim *s, uint64_t to)
{
	(void)sim_publish(s, TRAINER, to ? GW_KIND_TRANSITION : GW_KIND_ANCHOR, to ? to - 1 : 0, to, PIECES);
}

static void served_within(struct sim *s, uint64_t ns)
{
	if (sim_run_until(s, ns, head_is_served, NULL))
		sim_fail(s, NULL, "version %lld is not served by all after %llu s", (long long)s->head_version,
			 (unsigned long long)(ns / SECOND));
}

/* Each host has one, two or three engines, by the seed. */
static struct sim *world(uint64_t seed, const char *story, double loss)
{
	struct sim_config c = {.seed = seed, .hosts = HOSTS, .regions = REGIONS, .islanders = ISLANDERS, .loss = loss,
			       .ops = sim_islander_ops(1 + (uint32_t)(seed % SIM_ENGINES_MAX)),
			       .nic_bytes_per_s = 200u << 20, .border_bytes_per_s = 50u << 20};
	struct sim *s = sim_new(&c);

	s->story = story;
	sim_boot(s);
	sim_trainer_starts(s, TRAINER);
	sim_run(s, 4 * SECOND);
	return s;
}

static struct sim *world_at_version_0(uint64_t seed, const char *story)
{
	struct sim *s = world(seed, story, 0);

	publish(s, 0);
	served_within(s, 20 * SECOND);
	return s;
}

static void versions_come_together(uint64_t seed)
{
	struct sim *s = world(seed, "together", seed % 2 ? 0.02 : 0);

	for (uint64_t v = 0; v < 8; v++) {
		publish(s, v);
		if (v % 3)
			served_within(s, 20 * SECOND);
	}
	served_within(s, 20 * SECOND);
	sim_free(s);
}

/* Daemons die at any moment of a commit, and are back before the mesh has them for dead. */
static void daemons_die(uint64_t seed)
{
	struct sim *s = world_at_version_0(seed, "daemons die");

	for (uint64_t v = 1; v <= 20; v++) {
		struct sim_islander *h = an_islander(s);

		publish(s, v);
		for (int ms = 0; ms < 1000 && v % 5 && h->engines[0].serves >= 0; ms++)
			sim_run(s, MS);
		sim_run(s, gw_rng_below(&s->rng, v % 5 ? 10 * MS : 600 * MS));
		sim_crash(s, h->host->index, 0);
		sim_run(s, gw_rng_below(&s->rng, SECOND));
		sim_restart(s, h->host->index);
		served_within(s, 60 * SECOND);
	}
	sim_free(s);
}

/* A daemon that says good-bye most often comes back at once, and its engine computes all the while: the others wait for it. */
static void a_daemon_is_replaced(uint64_t seed)
{
	struct sim *s = world_at_version_0(seed, "a daemon is replaced");
	struct sim_host *host = islander(2)->host;
	char text[256];

	SIM_CHECK(s, NULL, !gw_island_describe_wait(islander(0)->island, text, sizeof text), "at rest: %s", text);
	sim_leave(s, host->index);
	sim_run(s, SECOND);
	publish(s, 1);
	sim_run(s, 5 * SECOND);
	SIM_CHECK(s, NULL, all_engines_serve(0), "the island did not wait for a daemon that is being replaced");
	(void)gw_island_describe_wait(islander(0)->island, text, sizeof text);
	SIM_CHECK(s, NULL, !strcmp(text, "version 1 is staged; waiting for host-7"), "health says: %s", text);
	sim_restart(s, host->index);
	host->expected_dead = 0;
	served_within(s, 20 * SECOND);
	sim_free(s);
}

/* A temporary failure is retried once a second, and the rest of the island waits. */
static void staging_is_retried(uint64_t seed)
{
	struct sim *s = world_at_version_0(seed, "staging is retried");
	struct sim_islander *h = an_islander(s);
	struct sim_engine *e = &h->engines[0];

	e->stage_err = GW_ENOSPACE;
	e->stage_failures = 5;
	publish(s, 1);
	sim_run(s, 5 * SECOND);
	SIM_CHECK(s, h->host, all_engines_serve(0), "was left behind, or retried too quickly");
	served_within(s, 5 * SECOND);
	SIM_CHECK(s, h->host, e->stages == 6 && !h->gave_up, "staged %u times and gave up %u", e->stages, h->gave_up);
	sim_free(s);
}

/* If a patch does not fit weights that a scrub finds intact, the patch is to blame. An anchor then leads past it. */
static void a_patch_does_not_fit(uint64_t seed)
{
	struct sim *s = world_at_version_0(seed, "a patch does not fit");
	struct sim_islander *h = an_islander(s);
	struct sim_engine *e = &h->engines[0];

	e->stage_err = GW_EBASE;
	e->stage_failures = 1;
	publish(s, 1);
	for (int ms = 0; ms < 5000 && !h->gave_up; ms++)
		sim_run(s, MS);
	SIM_CHECK(s, h->host, e->scrubs == 1 && h->gave_up == 1, "scrubbed %u times and gave up %u", e->scrubs, h->gave_up);
	SIM_CHECK(s, h->host, all_engines_serve(0), "was left behind");
	(void)sim_publish(s, TRAINER, GW_KIND_ANCHOR, 0, 1, PIECES);
	served_within(s, 60 * SECOND);
	sim_free(s);
}

/* Versions that arrive while one host is slow go into one commit, after the one that may have been under way. */
static void steps_are_batched(uint64_t seed)
{
	struct sim *s = world_at_version_0(seed, "steps are batched");
	struct sim_engine *slow = &islander(1)->engines[0];

	slow->stage_err = GW_ENOSPACE;
	slow->stage_failures = 6;
	for (uint64_t v = 1; v <= 4; v++) {
		publish(s, v);
		sim_run(s, SECOND);
	}
	served_within(s, 20 * SECOND);
	for (int i = 0; i < ISLANDERS; i++)
		SIM_CHECK(s, islander(i)->host, islander(i)->engines[0].commits <= 2, "paused %u times for four versions",
			  islander(i)->engines[0].commits);
	sim_free(s);
}

/* An engine that starts six versions behind stages them as one. If that fails, it takes them one by one. */
static void a_chain_is_one_staging(uint64_t seed)
{
	struct sim *s = world_at_version_0(seed, "a chain is one staging");
	struct sim_engine *e = &islander(1)->engines[0];

	for (uint64_t v = 1; v <= 6; v++) {
		publish(s, v);
		served_within(s, 20 * SECOND);
	}
	for (unsigned failures = 0; failures < 2; failures++) {
		e->stages = 0;
		e->stage_err = GW_EUNSUP;
		e->stage_failures = (int)failures;
		sim_engine_start(e, 0);
		gw_island_engine_changed(e->host->island, e->index);
		served_within(s, 30 * SECOND);
		SIM_CHECK(s, e->host->host, e->stages == 1 + 6 * failures && !e->host->gave_up,
			  "staged %u times and gave up %u", e->stages, e->host->gave_up);
	}
	sim_free(s);
}

/* Every engine has to reload, and they take turns. None serves during the hand-over, when the others wait
 * two seconds to be sure that the last one has stopped. */
static void all_engines_reload(uint64_t seed)
{
	struct sim *s = world_at_version_0(seed, "all engines reload");
	int down_ms = 0;

	for (int i = 0; i < ISLANDERS; i++)
		for (uint32_t k = 0; k < islander(i)->engine_count; k++)
			islander(i)->engines[k].opaque = 1;
	publish(s, 1);
	for (int ms = 0; ms < 30000 && !all_engines_serve(1); ms++) {
		sim_run(s, MS);
		down_ms += !engines_serving(0) && !engines_serving(1);
	}
	SIM_CHECK(s, NULL, down_ms < 2100, "no engine served for %d ms, and a reload takes 3,000 or more", down_ms);
	publish(s, 2);
	served_within(s, 20 * SECOND);
	for (int i = 0; i < ISLANDERS; i++)
		SIM_CHECK(s, islander(i)->host, islander(i)->engines[0].reloads == 1, "reloaded %u times",
			  islander(i)->engines[0].reloads);
	sim_free(s);
}

/* A patch is cheaper than an anchor, but of no use to an engine that must reload on a host without a directory. */
static void a_reload_needs_an_anchor(uint64_t seed)
{
	struct sim *s = world_at_version_0(seed, "a reload needs an anchor");
	struct sim_islander *h = an_islander(s);

	h->checkpoint = -1;
	for (uint32_t k = 0; k < h->engine_count; k++)
		h->engines[k].opaque = 1;
	publish(s, 1);
	sim_run(s, 3 * SECOND);
	SIM_CHECK(s, h->host, !h->gave_up, "gave up the patch, although there is no other route");
	(void)sim_publish(s, TRAINER, GW_KIND_ANCHOR, 0, 1, PIECES);
	served_within(s, 30 * SECOND);
	sim_free(s);
}

/* An engine restarts from an old checkpoint, and is patched up to the island's version before it serves. */
static void an_engine_restarts(uint64_t seed)
{
	struct sim *s = world_at_version_0(seed, "an engine restarts");
	struct sim_islander *h = an_islander(s);

	for (uint64_t v = 1; v <= 3; v++) {
		publish(s, v);
		served_within(s, 20 * SECOND);
	}
	sim_engine_start(&h->engines[0], 0);
	gw_island_engine_changed(h->island, 0);
	served_within(s, 20 * SECOND);
	SIM_CHECK(s, h->host, !h->engines[0].reloads, "reloaded although the patches are in its store");
	sim_free(s);
}

/* No engine pauses while one gate still has requests that need the old version. */
static void requests_hold_the_commit(uint64_t seed)
{
	struct sim *s = world_at_version_0(seed, "requests hold the commit");

	an_islander(s)->engines[0].requests_until_ns = s->now_ns + 8 * SECOND;
	publish(s, 1);
	sim_run(s, 7 * SECOND);
	for (int i = 0; i < ISLANDERS; i++)
		SIM_CHECK(s, islander(i)->host, !islander(i)->engines[0].commits, "paused while another gate was draining");
	served_within(s, 2 * SECOND);
	sim_free(s);
}

/* Nothing is committed on the strength of a decision that is not on disk. */
static void the_disks_are_full(uint64_t seed)
{
	struct sim *s = world_at_version_0(seed, "the disks are full");

	for (int i = 0; i < ISLANDERS; i++)
		islander(i)->disk_full = 1;
	publish(s, 1);
	sim_run(s, 6 * SECOND);
	SIM_CHECK(s, NULL, !engines_serving(1), "version 1 is served, although no decision could be recorded");
	for (int i = 0; i < ISLANDERS; i++)
		sim_islander_free_disk(islander(i));
	served_within(s, 30 * SECOND);
	sim_free(s);
}

int main(void)
{
	static const struct story stories[] = {
		{"together", versions_come_together},
		{"daemons die", daemons_die},
		{"a daemon is replaced", a_daemon_is_replaced},
		{"staging is retried", staging_is_retried},
		{"a patch does not fit", a_patch_does_not_fit},
		{"steps are batched", steps_are_batched},
		{"a chain is one staging", a_chain_is_one_staging},
		{"all engines reload", all_engines_reload},
		{"a reload needs an anchor", a_reload_needs_an_anchor},
		{"an engine restarts", an_engine_restarts},
		{"requests hold the commit", requests_hold_the_commit},
		{"the disks are full", the_disks_are_full},
	};

	return stories_main(stories, sizeof stories / sizeof *stories, 6);
}
