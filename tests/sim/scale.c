/*
 * make bench-sim: whole hosts by the thousand, in one process. HOSTS=n and REGIONS=n for other sizes, ONLY=name for one
 * of the parts below. Time is virtual and processor time is not simulated, so a figure beyond its limit is a regression.
 * The hosts start as a settled mesh, with round trips of 100 ms. Delivery is compared with the time of an ideal schedule.
 * With 10,000 hosts a part takes 3 to 90 minutes and up to 18 GB. HOSTS=1000 needs 0.6 GB.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <time.h>

#include "asking.h"
#include "base/num.h"
#include "report/report.h"

enum { TRAINER = 0, GRAIN = 8 };
#define MBIT UINT64_C(125000) /* bytes a second */
#define BORDER_NS (50 * MS)

static int number(const char *name, int otherwise)
{
	const char *v = getenv(name);

	return v && *v ? atoi(v) : otherwise;
}

static int missed;

static void aim(const char *what, double seen, double most)
{
	if (seen > most)
		printf("FAILED %s: %.4f, the limit is %g\n", what, seen, most);
	missed |= seen > most;
}

static void print_work(const struct sim *s, const char *what)
{
	struct rusage used;

	getrusage(RUSAGE_SELF, &used);
	fprintf(stderr, "%s: %.1f s of processor time, %.2f GB, %llu events, trace %016llx\n", what,
		(double)clock() / CLOCKS_PER_SEC, (double)used.ru_maxrss * 1024 / 1e9, (unsigned long long)s->events,
		(unsigned long long)s->trace);
}

static uint64_t sent_bytes(const struct sim *s)
{
	uint64_t sum = 0;

	for (int i = 0; i < s->config.hosts; i++)
		sum += s->hosts[i].sent_bytes;
	return sum;
}

/* All borders alike: 100 ms there and back, and no region nearer than another. */
static struct sim *world(struct sim_config c)
{
	struct sim *s;

	c.seed = (uint64_t)number("SEED", 1);
	c.hosts = number("HOSTS", 10000) + c.late;
	c.regions = number("REGIONS", 30);
	c.renew_ns = 30 * SECOND;
	c.settled = 1;
	if (!c.ops)
		c.ops = &sim_node_ops;
	s = sim_new(&c);
	s->story = "scale";
	for (int a = 0; a < c.regions; a++)
		for (int b = 0; b < c.regions; b++) {
			s->delay_ns[a][b] = a == b ? MS / 4 : BORDER_NS;
			s->cost[a][b] = a != b;
		}
	sim_boot(s);
	if (c.ops != &sim_mesh_ops)
		sim_trainer_starts(s, TRAINER);
	sim_run(s, 5 * SECOND);
	print_work(s, "started");
	return s;
}

/*
 * Seconds below which no schedule can bring F bytes from one host to all n, if data flowed like water and took no time on
 * the way: the trainer must send them once, every host take them in once, every border but the trainer's take them in
 * once, the trainer's let them out once; and all that the hosts of a region receive is sent by one of them or comes over its
 * border. Kumar and Ross, "Peer-assisted file distribution: the minimum distribution time" (HOTWEB 2006), theorem 1, applied
 * to each region with its border as one more sender; attained where all capacities are alike (Mundinger, Weber and Weiss,
 * "Optimal scheduling of peer-to-peer file dissemination", J. of Scheduling 11, 2008).
 */
static double fluid_s(const struct sim *s, double bytes)
{
	double nic = (double)s->config.nic_bytes_per_s, border = (double)s->config.border_bytes_per_s;
	double n = (double)s->config.hosts / s->config.regions, slowest = nic < border ? nic : border;
	double inside = n * bytes / (border + n * nic);

	return bytes / slowest > inside ? bytes / slowest : inside;
}

static int by_size(const void *a, const void *b)
{
	uint64_t x = *(const uint64_t *)a, y = *(const uint64_t *)b;

	return (x > y) - (x < y);
}

static void print_time(const struct sim *s, const char *object, const char *which, uint64_t ns, double fluid)
{
	printf("RESULT sim.%s.%s %.3f s fluid=%.3f ratio=%.2f hosts=%d regions=%d\n", object, which, (double)ns / 1e9, fluid,
	       (double)ns / 1e9 / fluid, s->config.hosts, s->config.regions);
}

static void print_borders(const struct sim *s, const struct sim_object *o, const char *object)
{
	double payload = (double)o->manifest.object_bytes + (o->manifest.table_pieces ? o->manifest.object_pieces * 32.0 : 0);
	uint64_t most = 0, sum = 0;

	for (int r = 0; r < s->config.regions; r++) {
		most = gw_max_u64(most, o->border_rx[r]);
		sum += o->border_rx[r];
	}
	printf("RESULT sim.%s.border %.4f of_patch worst=%.4f\n", object, (double)sum / payload / (s->config.regions - 1),
	       (double)most / payload);
	aim("into a region", (double)most / payload, 1.05 + GW_BLOCK_MAX / payload);
}

/* What entered a region beside the patch while that spread, gossip included. */
static void print_control(const struct sim *s, const char *object, double bytes)
{
	uint64_t most = 0, sum = 0;

	for (int r = 0; r < s->config.regions; r++) {
		most = gw_max_u64(most, s->control_rx[r]);
		sum += s->control_rx[r];
	}
	printf("RESULT sim.%s.control %.4f of_patch worst=%.4f\n", object, (double)sum / bytes / s->config.regions,
	       (double)most / bytes);
}

struct spread {
	const struct sim_object *object;
	size_t n;
};

static int is_everywhere(struct sim *s, void *ctx)
{
	struct spread *w = ctx;

	for (w->n = 0; w->n < (size_t)s->config.hosts; w->n++)
		if (!sim_whole(sim_stored(&s->hosts[w->n], &w->object->manifest.id)))
			return 0;
	return 1;
}

/* Publishes it and prints how long it took to half of the hosts, to 99 of 100 and to the last. */
static void spread(struct sim *s, const char *name, uint64_t version, uint32_t pieces, double bytes)
{
	struct sim_object *o = sim_publish(s, TRAINER, version ? GW_KIND_TRANSITION : GW_KIND_ANCHOR, version ? version - 1 : 0,
					   version, pieces);
	struct spread w = {o, 0};
	size_t n = (size_t)s->config.hosts - 1;
	uint64_t *took = calloc(n, sizeof *took);
	double fluid = fluid_s(s, bytes);

	if (!took)
		abort();
	memset(s->control_rx, 0, sizeof s->control_rx);
	if (sim_run_until(s, (uint64_t)(20 * fluid * 1e9) + 60 * SECOND, is_everywhere, &w))
		sim_fail(s, &s->hosts[w.n], "does not have all of %s", name);
	for (size_t i = 0; i < n; i++)
		took[i] = sim_stored(&s->hosts[i + 1], &o->manifest.id)->whole_ns - o->published_ns;
	qsort(took, n, sizeof *took, by_size);
	print_time(s, name, "p50", took[n / 2], fluid);
	print_time(s, name, "p99", took[n * 99 / 100], fluid);
	print_time(s, name, "last", took[n - 1], fluid);
	if (fluid < 1) {
		aim("seconds to the last host", (double)took[n - 1] / 1e9, 1);
	} else {
		aim("p50 over the bound", (double)took[n / 2] / 1e9 / fluid, 1.25);
		aim("p99 over the bound", (double)took[n * 99 / 100] / 1e9 / fluid, 1.5);
		aim("the last over the bound", (double)took[n - 1] / 1e9 / fluid, 2);
	}
	print_borders(s, o, name);
	print_control(s, name, bytes);
	fflush(stdout);
	print_work(s, name);
	free(took);
}

/* Borders as in the lab, hosts of 10 Gb/s. */
static void patches(void)
{
	struct sim *s = world((struct sim_config){.nic_bytes_per_s = 10000 * MBIT, .border_bytes_per_s = 100 * MBIT,
						  .eager_max_bytes = 128 << 10});

	spread(s, "first", 0, 4, 2e5);
	sim_run(s, 2 * SECOND);
	spread(s, "200KB", 1, 4, 2e5);
	sim_run(s, 2 * SECOND);
	spread(s, "20MB", 2, 306, 2e7);
	sim_run(s, 2 * SECOND);
	spread(s, "20MB_next", 3, 306, 2e7);
	sim_free(s);
}

/* A byte of this world stands for GRAIN: pieces of 4 MiB take as long as they do, in fewer events. */
static void big_patch(void)
{
	struct sim *s = world((struct sim_config){.nic_bytes_per_s = 10000 * MBIT / GRAIN,
						  .border_bytes_per_s = 1000 * MBIT / GRAIN,
						  .piece_bytes = GW_PIECE_MAX / GRAIN,
						  .budget_bytes = (64 << 20) / GRAIN,
						  .window_max_bytes = (32 << 20) / GRAIN});

	spread(s, "first", 0, 1, 5e5);
	sim_run(s, 2 * SECOND);
	s->window.width_ns = BORDER_NS;
	spread(s, "5GB", 1, 1193, 5e9 / GRAIN);
	sim_free(s);
}

enum { KILLED = 10 };

struct killed {
	int host[KILLED], n;
};

static int all_see_them_dead(struct sim *s, void *ctx)
{
	const struct killed *killed = ctx;

	for (int i = 0; i < s->config.hosts; i++)
		for (int k = 0; k < killed->n && s->hosts[i].running && s->hosts[i].frozen_until_ns <= s->now_ns; k++) {
			const struct gw_roster *r = gw_mesh_roster(s->config.ops->mesh(s->hosts[i].machine));

			if (gw_roster_is_in(gw_roster_find(r, s->hosts[killed->host[k]].record->identity)))
				return 0;
		}
	return 1;
}

/* What hosts say when nothing is published; then some fail in silence while a fifth of the others is starved. */
static void membership(void)
{
	struct sim *s = world((struct sim_config){.nic_bytes_per_s = 10000 * MBIT, .border_bytes_per_s = 100 * MBIT});
	uint64_t sum = 0, most = 0, began;
	struct killed killed = {.n = KILLED};
	int n = s->config.hosts;

	spread(s, "first", 0, 4, 2e5);
	sim_run(s, 70 * SECOND); /* links that were borrowed for it are given back */
	for (int i = 0; i < n; i++)
		s->hosts[i].sent_bytes = 0;
	sim_run(s, 60 * SECOND);
	for (int i = 0; i < n; i++) {
		sum += s->hosts[i].sent_bytes;
		most = gw_max_u64(most, s->hosts[i].sent_bytes);
	}
	printf("RESULT sim.idle %.0f B/s busiest=%.0f hosts=%d\n", (double)sum / 60 / n, (double)most / 60, n);
	aim("bytes a second when idle", (double)most / 60, 2000);
	fflush(stdout);
	s->quiet = 1;
	for (int i = 1; i < n; i += 5)
		sim_freeze(s, i, gw_rng_below(&s->rng, 8000) * MS);
	for (int k = 0; k < KILLED; k++)
		sim_crash(s, killed.host[k] = 2 + 5 * (k * (n / 5 - 1) / KILLED), 1);
	began = s->now_ns;
	if (sim_run_until(s, 60 * SECOND, all_see_them_dead, &killed))
		sim_fail(s, NULL, "somebody holds a dead host alive after a minute");
	printf("RESULT sim.detect %.1f s killed=%d starved=%d false_deaths=%d hosts=%d\n", (double)(s->now_ns - began) / 1e9, KILLED,
	       n / 5, s->deaths, n);
	aim("seconds until all see them dead", (double)(s->now_ns - began) / 1e9, 20);
	aim("false deaths", s->deaths, 0);
	print_work(s, "membership");
	sim_free(s);
}

/* From here on bytes count for print_agreement. */
static uint64_t count_anew(struct sim *s)
{
	memset(s->control_rx, 0, sizeof s->control_rx);
	for (int i = 0; i < s->config.hosts; i++)
		s->hosts[i].sent_bytes = 0;
	return s->now_ns;
}

/* How long it takes from now until all tables are alike, and what it has cost since counted_ns. */
static void print_agreement(struct sim *s, const char *name, uint64_t counted_ns)
{
	uint64_t began = s->now_ns, border = 0;
	int n = s->config.hosts - s->config.late;

	SIM_CHECK(s, NULL, !sim_run_until(s, 600 * SECOND, sim_digests_agree, NULL), "%s: tables do not agree", name);
	for (int r = 0; r < s->config.regions; r++)
		border = gw_max_u64(border, s->control_rx[r]);
	printf("RESULT sim.%s %.1f s hosts=%d counted_s=%.0f sent_MB_per_host=%.2f border_MB=%.1f\n", name,
	       (double)(s->now_ns - began) / 1e9, n, (double)(s->now_ns - counted_ns) / 1e9,
	       (double)sent_bytes(s) / n / 1e6, (double)border / 1e6);
	fflush(stdout);
	print_work(s, name);
}

static int last_region(const struct sim *s, int host)
{
	return s->hosts[host].region == s->config.regions - 1;
}

/* Membership alone. Half of the hosts are replaced in ten minutes, by ones that know a single member; with REPLACED=n so many, at
 * that rate. Every third fails in silence, the others say good-bye. A verdict of death on one that lives ends the run. */
static void churn(void)
{
	const int n = number("HOSTS", 10000), replaced = number("REPLACED", n / 2);
	struct sim *s = world((struct sim_config){.ops = &sim_mesh_ops, .late = replaced});
	uint64_t counted_ns = count_anew(s);

	s->window.width_ns = BORDER_NS;
	for (int i = 0; i < replaced; i++) {
		if (i % 3)
			sim_leave(s, i);
		else
			sim_crash(s, i, 1);
		sim_join(s, n + i, replaced + (int)gw_rng_below(&s->rng, (uint64_t)(n - replaced)));
		sim_run(s, 1200 * SECOND / (uint64_t)n);
		if (i % 500 == 499)
			print_work(s, "500 more replaced");
	}
	print_agreement(s, "churn", counted_ns);
	sim_free(s);
}

/* Membership alone. The power fails everywhere, and comes back within five seconds. */
static void restart(void)
{
	struct sim *s = world((struct sim_config){.ops = &sim_mesh_ops});
	uint64_t counted_ns;

	for (int i = 0; i < s->config.hosts; i++)
		sim_crash(s, i, 1);
	sim_run(s, 60 * SECOND);
	counted_ns = count_anew(s);
	s->window.width_ns = BORDER_NS;
	for (int i = 0; i < s->config.hosts; i++) {
		sim_restart(s, i);
		if (i % ((s->config.hosts + 99) / 100) == 0)
			sim_run(s, 50 * MS);
	}
	print_agreement(s, "restart", counted_ns);
	sim_free(s);
}

/* Membership alone. A region is cut off until its neighbours have given it up. */
static void partition(void)
{
	struct sim *s = world((struct sim_config){.ops = &sim_mesh_ops});

	s->quiet = 1;
	s->window.width_ns = BORDER_NS;
	sim_partition(s, last_region);
	sim_run(s, 25 * SECOND);
	sim_heal(s);
	print_agreement(s, "healed", count_anew(s));
	sim_free(s);
}

/* Ten seconds. A fifth of the hosts is overloaded: once a minute each of them does not run for up to 8 s. */
static void goes_on(struct sim *s)
{
	int turn = (int)(s->now_ns / (10 * SECOND) % 6);

	for (int i = 5 * turn; i < s->config.hosts; i += 30)
		sim_freeze(s, i, gw_rng_below(&s->rng, 8000) * MS);
}

/* What that costs all hosts; membership alone. */
static void overload(void)
{
	struct sim *s = world((struct sim_config){.ops = &sim_mesh_ops});
	uint64_t before = sent_bytes(s);

	for (int i = 0; i < 3; i++) {
		goes_on(s);
		sim_run(s, 10 * SECOND);
	}
	printf("RESULT sim.overload %.0f B/s hosts=%d\n", (double)(sent_bytes(s) - before) / 30 / s->config.hosts,
	       s->config.hosts);
	print_work(s, "overload");
	sim_free(s);
}

/* Until all have noticed; then it comes back. */
static uint64_t one_fails(struct sim *s)
{
	struct killed killed = {.host = {(int)gw_rng_below(&s->rng, (uint64_t)s->config.hosts)}, .n = 1};
	struct sim_host *h = &s->hosts[killed.host[0]];
	uint64_t began = s->now_ns, took;

	h->expected_dead = 1;
	sim_crash(s, h->index, 1);
	for (int round = 0; round < 6; round++) {
		goes_on(s);
		if (!sim_run_until(s, 10 * SECOND, all_see_them_dead, &killed))
			break;
	}
	took = s->now_ns - began;
	sim_run(s, 10 * SECOND);
	sim_restart(s, h->index);
	sim_run(s, 30 * SECOND); /* the verdict reaches the last of those that were starved */
	h->expected_dead = 0;
	return took;
}

/* Membership alone, for as long as HOURS says: 24 by default, 1 where hosts are more than a thousand. Every ten minutes one
 * fails in silence. */
static void hours(void)
{
	struct sim *s = world((struct sim_config){.ops = &sim_mesh_ops});
	int hours = number("HOURS", s->config.hosts > 1000 ? 1 : 24), n = s->config.hosts;
	uint64_t slowest = 0;

	s->quiet = 1;
	for (int i = 1; i <= 6 * hours; i++) {
		uint64_t end = s->now_ns + 600 * SECOND;

		slowest = gw_max_u64(slowest, one_fails(s));
		while (s->now_ns < end) {
			goes_on(s);
			sim_run(s, 10 * SECOND);
		}
		if (i % 6)
			continue;
		printf("RESULT sim.hours %d h false_deaths=%d detected_within=%.1f failed=%d sent_B_per_s=%.0f "
		       "hosts=%d\n",
		       i / 6, s->deaths, (double)slowest / 1e9, i, (double)sent_bytes(s) * 1e9 / (double)s->now_ns / n,
		       n);
		fflush(stdout);
		print_work(s, "hours");
		SIM_CHECK(s, NULL, !s->deaths && slowest <= 20 * SECOND, "the living are held dead, or the dead alive");
	}
	sim_free(s);
}

static void ask(struct sim *s, const char *name, struct asking a)
{
	uint64_t before = sent_bytes(s);

	a = sim_ask(s, a);
	printf("RESULT sim.%s %.3f s hosts=%zu regions=%d answered=%zu crossings=%.2f sent_B_per_host=%.0f document_B=%zu "
	       "document_ms=%.0f\n",
	       name, (double)a.took_ns / 1e9, a.hosts, s->config.regions, a.answered, (double)a.crossings / (double)a.hosts,
	       (double)(sent_bytes(s) - before) / (double)a.hosts, a.document_bytes, a.document_s * 1e3);
	fflush(stdout);
}

/* One host in twenty cannot be dialled. The dead are not known to be yet, so they are waited for. */
static void health(void)
{
	struct sim *s = world((struct sim_config){.nic_bytes_per_s = 10000 * MBIT, .border_bytes_per_s = 100 * MBIT,
						  .undialable = number("HOSTS", 10000) / 20, .ops = sim_asking_ops()});

	sim_publish(s, TRAINER, GW_KIND_ANCHOR, 0, 0, 1);
	SIM_CHECK(s, NULL, !sim_run_until(s, 60 * SECOND, sim_all_serve_head, NULL), "not all serve");
	sim_asking_furnish(s, GW_REPORT_LAST);
	ask(s, "health.first", (struct asking){.host = 1});
	ask(s, "health.again", (struct asking){.host = 1});
	ask(s, "health.undialable", (struct asking){.host = s->config.hosts - 1});
	ask(s, "ledger", (struct asking){.host = 2, .question.last = GW_REPORT_LAST});
	ask(s, "health.dead_gatherers", (struct asking){.host = 3, .gatherers_die = 2});
	for (int i = 50; i < s->config.hosts; i += 101)
		if (s->hosts[i].running)
			sim_crash(s, i, 1);
	ask(s, "health.dead_hosts", (struct asking){.host = 4});
	print_work(s, "health");
	sim_free(s);
}

int main(void)
{
	static const struct {
		const char *name;
		void (*run)(void);
	} parts[] = {{"patches", patches},
		     {"big", big_patch},
		     {"membership", membership},
		     {"churn", churn},
		     {"restart", restart},
		     {"partition", partition},
		     {"overload", overload},
		     {"health", health},
		     {"hours", hours}};
	const char *only = getenv("ONLY");

	for (size_t i = 0; i < sizeof parts / sizeof *parts; i++)
		if (!only || !*only || !strcmp(only, parts[i].name))
			parts[i].run();
	return missed;
}
