#include "world.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"

#define SECOND_NS UINT64_C(1000000000)

enum { CATCH_UP_PER_S = 2, CONNECT_S = 5, STOP_S = 20, FAILED_LISTED_S = 300 };

struct world w;

static uint64_t now_ns(void)
{
	return w.now_s * SECOND_NS;
}

static void print_table(void)
{
	printf("%llu s, version %llu, %u wanted:", (unsigned long long)w.now_s, (unsigned long long)w.newest,
	       w.fleet.wanted);
	for (uint32_t i = 0; i < w.fleet.island_n; i++)
		printf(" %s/%s%s", w.fleet.islands[i]->name, gw_fleet_state_name(gw_fleet_state_of(w.fleet.islands[i])),
		       w.fleet.islands[i]->hold_id ? "/hold" : "");
	printf("\n");
	for (const struct gw_pool_waiter *it = w.waiters.v; it < w.waiters.v + w.waiters.n; it++)
		printf("  %s, because %s\n", it->verdict.subject, it->verdict.cause);
}

void world_fail(const char *condition, const char *file, int line)
{
	print_table();
	printf("%s:%d: not true: %s\n", file, line, condition);
	exit(1);
}

/* --- islands --- */

static void disconnect(struct island *is)
{
	if (!is->is_connected)
		return;
	while (is->target.sent.first)
		gw_routing_returned(w.routing, is->target.sent.first, 0);
	gw_fleet_disconnect(&w.fleet, &is->target, now_ns());
	is->is_connected = 0;
}

void world_kill(struct island *is)
{
	disconnect(is);
	is->job = GW_FLEET_NO_JOB;
}

void world_freeze(struct island *is)
{
	disconnect(is);
	is->is_frozen = 1;
}

void world_restart_engine(struct island *is)
{
	while (is->is_connected && is->target.sent.first)
		gw_routing_returned(w.routing, is->target.sent.first, 0);
	is->loaded_s = w.now_s + w.boot_s / 2;
	is->hangs = false;
}

struct island *world_add_island(unsigned number)
{
	struct island *is = w.islands;

	while (is->job)
		MUST(++is < w.islands + ISLANDS);
	*is = (struct island){.job = GW_FLEET_JOB_QUEUED, .number = number, .precision = w.precision, .node = -1};
	(void)snprintf(is->name, sizeof is->name, "%s-%u", w.prefix, number);
	w.submitted++;
	return is;
}

static int is_avoided(int node)
{
	const struct gw_fleet_cluster *c = w.fleet.cluster_n ? w.fleet.clusters[0] : NULL;

	for (uint32_t i = 0; c && i < c->node_n; i++)
		if (strtol(c->nodes[i].name + 1, NULL, 10) == node && gw_fleet_avoids(&w.fleet, &c->nodes[i]))
			return 1;
	return 0;
}

/* Like Slurm, it takes the first node that is free, however often jobs have failed there. */
static void schedule(struct island *is)
{
	for (int node = 0; node < (int)w.node_n; node++) {
		int is_free = !is_avoided(node);

		for (const struct island *other = w.islands; other < w.islands + ISLANDS; other++)
			is_free &= other->node != node ||
				   (other->job != GW_FLEET_JOB_RUNNING && other->job != GW_FLEET_JOB_ENDING);
		if (!is_free)
			continue;
		is->job = GW_FLEET_JOB_RUNNING;
		is->node = node;
		is->began_s = w.now_s;
		is->loaded_s = w.now_s + w.download_s + w.boot_s + gw_rng_below(&w.rng, w.boot_s / 8 + 1);
		is->ends_s = w.life_s ? w.now_s + w.life_s : UINT64_MAX;
		return;
	}
}

/* An engine loads version 0 of the newest run, and applies the patches up to its hold or the newest version. */
static void follow_versions(struct island *is)
{
	const int is_at_hold = is->hold.left_ns && is->hold.run[0] == is->run && is->hold.version == is->version;

	if (w.now_s == is->loaded_s || (is->run != w.run && !is_at_hold)) {
		is->run = w.run;
		is->version = 0;
		is->first_goal = w.newest;
	} else if (!is_at_hold && w.nodes[is->node] != DISK_IS_FULL && !is->is_busy) {
		is->version = gw_min_u64(is->version + CATCH_UP_PER_S, gw_min_u64(w.newest, w.unloadable_version - 1));
		if (is->hold.left_ns && is->hold.run[0] == is->run)
			is->version = gw_min_u64(is->version, gw_max_u64(is->hold.version, is->target.rules.served));
		if (is->run == w.gap.run[0] && w.gap.numbers[1] < is->version && is->version < w.gap.numbers[0])
			is->version = w.gap.numbers[0];
	}
	if (is->hold.run[0] != is->run || is->version > is->hold.version || w.skips_held_versions)
		is->hold.left_ns = 0;
}

static enum gw_prospect prospect_of(const struct island *is)
{
	if (is->is_drained)
		return GW_PROSPECT_DRAINED;
	return is->has_no_engine || is->job == GW_FLEET_JOB_ENDING ? GW_PROSPECT_NO_ENGINE : GW_PROSPECT_ENGINE;
}

static enum gw_trouble obstacle_of(const struct island *is)
{
	if (is->has_full_disk || w.nodes[is->node] == DISK_IS_FULL)
		return GW_TROUBLE_DISK;
	if (w.unloadable_version && is->version + 1 == w.unloadable_version && w.newest > is->version)
		return GW_TROUBLE_FAILED;
	return is->hangs ? GW_TROUBLE_ENGINE_SILENT : is->obstacle;
}

static void tell_state(struct island *is, int is_loaded)
{
	const struct gw_admit_rules rules = {.takes_requests =
						     is_loaded && is->job == GW_FLEET_JOB_RUNNING && !is->is_drained,
					     .any_newest = 1,
					     .run = {is->run},
					     .newest_run = {w.run},
					     .served = is->version,
					     .newest = w.newest};
	struct gw_host_outlook outlook = {.prospect = prospect_of(is), .obstacle = obstacle_of(is)};

	if (w.now_s < is->began_s + w.download_s) {
		outlook.activity = GW_ACTIVITY_FETCHING_ANCHOR;
		outlook.done_bytes = w.now_s - is->began_s;
	} else if (w.nodes[is->node] == ENGINE_HANGS) { /* The host writes each version for it. */
		outlook.activity = GW_ACTIVITY_WRITING_CHECKPOINT;
		outlook.done_bytes = w.now_s % 10;
	}
	if (!is->is_connected) {
		is->target = (struct gw_target){.precision = is->precision};
		MUST(!gw_fleet_connect(&w.fleet, &is->target, is->name, now_ns()));
		is->is_connected = 1;
	}
	is->target.stop = is->job == GW_FLEET_JOB_ENDING ? GW_STOP_END : GW_STOP_NONE;
	is->target.hold = is->hold;
	gw_target_note_outlook(&is->target, &outlook, now_ns());
	gw_routing_update(w.routing, &is->target, &rules);
	gw_routing_tick(w.routing, &is->target, &(struct gw_engine_load){0});
}

static void run_island(struct island *is)
{
	int is_loaded;

	if (is->job == GW_FLEET_JOB_QUEUED)
		schedule(is);
	if (is->job == GW_FLEET_NO_JOB || is->job == GW_FLEET_JOB_QUEUED)
		return;
	if (w.now_s >= is->ends_s) {
		world_kill(is);
		return;
	}
	if (is->job == GW_FLEET_JOB_FAILED || is->is_frozen || w.now_s < is->began_s + CONNECT_S)
		return;
	if (w.nodes[is->node] == ENGINE_FAILS && w.now_s > is->began_s + w.boot_s / 2) {
		disconnect(is);
		is->job = GW_FLEET_JOB_FAILED;
		is->ends_s = w.now_s + FAILED_LISTED_S;
		return;
	}
	is_loaded = w.now_s >= is->loaded_s && (w.nodes[is->node] == SOUND || w.nodes[is->node] == DISK_IS_FULL) &&
		    !is->has_no_engine;
	if (is_loaded && (!is->has_full_disk || w.now_s == is->loaded_s))
		follow_versions(is);
	tell_state(is, is_loaded && !is->hangs);
}

/* --- scalers --- */

static int is_active(const struct island *is)
{
	return is->job == GW_FLEET_JOB_QUEUED || is->job == GW_FLEET_JOB_RUNNING;
}

unsigned world_count_jobs(void)
{
	unsigned n = 0;

	for (const struct island *is = w.islands; is < w.islands + ISLANDS; is++)
		n += is_active(is) || is->job == GW_FLEET_JOB_ENDING;
	return n;
}

static const struct gw_fleet_island *row_of(const struct island *is)
{
	for (uint32_t i = 0; i < w.fleet.island_n; i++)
		if (!strcmp(w.fleet.islands[i]->name, is->name))
			return w.fleet.islands[i];
	return NULL;
}

static int has_staying_peer(const struct island *is)
{
	for (const struct island *other = w.islands; other < w.islands + ISLANDS; other++)
		if (other != is && other->is_connected && is_active(other) && other->precision == is->precision)
			return 1;
	return 0;
}

static void stop(struct island *is)
{
	for (const struct gw_routed *q = is->is_connected ? is->target.sent.first : NULL; q; q = q->next) {
		MUST(q->mobility != GW_CANNOT_MOVE);
		MUST(q->mobility == GW_MOVES_ANYWHERE || !w.fleet.cfg.has_precisions || has_staying_peer(is));
	}
	is->ends_s = w.now_s + STOP_S;
	is->job = is->job == GW_FLEET_JOB_QUEUED ? GW_FLEET_NO_JOB : GW_FLEET_JOB_ENDING;
}

static void list_jobs(struct gw_fleet_cluster *c)
{
	struct gw_fleet_job jobs[ISLANDS] = {0};
	size_t n = 0;

	for (const struct island *is = w.islands; is < w.islands + ISLANDS; is++) {
		if (!is->job)
			continue;
		memcpy(jobs[n].island, is->name, sizeof is->name);
		if (is->node >= 0)
			(void)snprintf(jobs[n].node, sizeof jobs[n].node, "n%d", is->node);
		jobs[n].state = is->job;
		jobs[n++].left_ns = is->node >= 0 && w.life_s ? (is->ends_s - w.now_s) * SECOND_NS : UINT64_MAX;
	}
	MUST(!gw_fleet_note_jobs(&w.fleet, c, jobs, n));
}

static void follow_orders(const struct gw_fleet_cluster *c)
{
	for (struct island *is = w.islands; is < w.islands + ISLANDS; is++)
		if (is_active(is) && row_of(is) && gw_fleet_must_stop(row_of(is)))
			stop(is);
	for (uint32_t i = 0; i < c->start; i++)
		(void)world_add_island(100 + w.submitted);
}

/* The lowest goes first. */
static uint64_t released_scalers_order(const struct island *is)
{
	const struct gw_fleet_island *island = row_of(is);
	const uint64_t is_ready = island && island->phase == GW_FLEET_SERVING;

	if (island && island->hold_id && island->gates)
		return UINT64_MAX;
	return ((uint64_t)(is->job == GW_FLEET_JOB_RUNNING) << 33 | is_ready << 32) + (UINT32_MAX - is->number);
}

static void follow_number(uint32_t wanted)
{
	uint32_t active = 0;

	for (const struct island *is = w.islands; is < w.islands + ISLANDS; is++)
		active += is_active(is) != 0;
	for (; active < wanted && world_count_jobs() < w.max; active++)
		(void)world_add_island(100 + w.submitted);
	for (; active > wanted; active--) {
		struct island *first = NULL;

		for (struct island *is = w.islands; is < w.islands + ISLANDS; is++)
			if (is_active(is) && (!first || released_scalers_order(is) < released_scalers_order(first)))
				first = is;
		if (first && released_scalers_order(first) != UINT64_MAX)
			stop(first);
	}
}

static void follow_replicas(uint32_t wanted)
{
	if (wanted * 10 < w.replicas * 9 || wanted * 10 > w.replicas * 11)
		w.replicas = wanted;
	for (unsigned number = 0; number < w.max; number++) {
		struct island *pod = NULL;

		for (struct island *is = w.islands; is < w.islands + ISLANDS; is++)
			pod = is->job && is->number == number ? is : pod;
		if (!pod && number < w.replicas)
			(void)world_add_island(number);
		else if (pod && is_active(pod) && number >= w.replicas)
			stop(pod);
	}
}

static void run_scaler(void)
{
	struct gw_fleet_cluster *c = gw_fleet_note_scaler(&w.fleet, w.cluster, w.max, 0, now_ns());

	MUST(c);
	if (w.scaler == LISTS_JOBS)
		list_jobs(c);
	if (gw_demand_is_warming_up(&w.fleet.demand))
		return;
	gw_fleet_answer(&w.fleet, c);
	if (w.scaler == LISTS_JOBS)
		follow_orders(c);
	else if (w.scaler == COUNTS_JOBS)
		follow_number(c->islands);
	else
		follow_replicas((uint32_t)gw_max_u64(c->replicas, w.minimum));
	MUST(world_count_jobs() <= w.max);
}

/* --- the trainer --- */

static void ask(struct client *c)
{
	const unsigned number = (unsigned)(c - w.clients);

	*c = (struct client){.routed = {.kinds = 1, .mobility = number % 2 ? w.mobility : GW_MOVES_ANYWHERE},
			     .is_asking = 1,
			     .left_s = 10 + gw_rng_below(&w.rng, 50)};
	gw_want_any(&c->routed.want);
	if (w.precisions) {
		c->routed.precisions = w.precisions;
		c->routed.mobility = w.mobility;
		gw_fleet_note_precisions(&w.fleet, w.precisions);
	}
	if (number < w.evaluator_n)
		c->routed.want.min = c->routed.want.max = w.evaluated_version;
	gw_routing_ask(w.routing, &c->routed);
}

static void check_decision(const struct gw_routing_choice *d)
{
	struct client *c = (struct client *)d->request;
	const struct island *is = (struct island *)c->routed.target;
	const int is_evaluation = c->routed.want.max != GW_WANT_ANY;

	if (d->kind == GW_DECIDE_HOLD_LOST) {
		w.lost_evaluations++;
		c->is_asking = 0;
		return;
	}
	if (d->kind == GW_DECIDE_REFUSE && w.may_refuse) {
		gw_waiters_note_refusal(&w.waiters, &w.fleet, now_ns());
		c->is_asking = 0;
		return;
	}
	MUST(d->kind == GW_DECIDE_SEND);
	c->waited_s = 0;
	if (is_evaluation)
		MUST(is->run == w.evaluated_run && is->version == w.evaluated_version && is->hold.left_ns);
	else
		MUST(is->run == w.run && is->version >= is->first_goal);
	c->routed.tries = 1; /* The world does not limit how often a request loses its island. */
}

static bool is_at_hung_engine(const struct client *c)
{
	return c->is_asking && c->routed.target && ((const struct island *)c->routed.target)->hangs;
}

static void run_clients(void)
{
	struct gw_routing_choice d;

	for (struct client *c = w.clients; c < w.clients + CLIENTS; c++) {
		const unsigned number = (unsigned)(c - w.clients);

		if (c->is_asking && c->routed.target && !is_at_hung_engine(c) && !--c->left_s) {
			++*(c->routed.want.max == GW_WANT_ANY ? &w.replies : &w.evaluations);
			gw_routing_end(w.routing, &c->routed);
			c->is_asking = 0;
		}
		if (!c->is_asking && number < w.client_n)
			ask(c);
	}
	while (gw_routing_next(w.routing, now_ns(), &d))
		check_decision(&d);
}

const struct gw_pool_waiter *world_stuck_wait(void)
{
	return w.waiters.n && w.waiters.v[0].verdict.outlook == GW_OUTLOOK_STUCK ? &w.waiters.v[0] : nullptr;
}

/* Whether there are islands, and all of them serve the newest version and stay. */
static bool is_healthy(void)
{
	for (const struct island *is = w.islands; is < w.islands + ISLANDS; is++)
		if (is->job && (!is->is_connected || !is->target.rules.takes_requests || is->run != w.run ||
				is->version != w.newest))
			return false;
	return world_count(GW_FLEET_SERVING) && world_count(GW_FLEET_SERVING) == w.fleet.island_n && !w.fleet.hold_n;
}

/* The trainer's update call returns by the daemon's rule. The trainer itself does not wait for it. */
static void review_waits(void)
{
	const struct gw_fleet_counts n = gw_fleet_count(&w.fleet, (const uint8_t[16]){w.run}, w.update_version);
	uint32_t unlisted = 0;

	if (n.serving && 4 * n.serving >= 3 * n.in_service)
		w.update_began_s = 0;
	gw_waiters_begin(&w.waiters);
	if (w.update_began_s) {
		gw_waiters_add(&w.waiters,
			       &(struct gw_pool_waiter){.is = {.kind = GW_WAITER_UPDATE,
							       .count = 1,
							       .waited_ns = (w.now_s - w.update_began_s) * SECOND_NS,
							       .version = w.update_version,
							       .share = 0.75}});
		unlisted += (w.now_s - w.update_began_s) * SECOND_NS >= GW_WAIT_QUIET_NS;
	}
	gw_waiters_finish(&w.waiters, &w.fleet, GW_AWAITS_RESUME, now_ns());
	for (struct client *c = w.clients; c < w.clients + CLIENTS; c++)
		if (c->is_asking && !c->routed.target)
			unlisted += c->waited_s++ * SECOND_NS >= GW_WAIT_QUIET_NS;
		else if (is_at_hung_engine(c))
			unlisted += now_ns() - c->routed.sent_ns >= GW_WAIT_QUIET_NS;
	for (const struct gw_pool_waiter *it = w.waiters.v; it < w.waiters.v + w.waiters.n; it++) {
		unlisted -= it->is.kind == GW_WAITER_REFUSED ? 0 : it->is.count;
		MUST(it->is.kind != GW_WAITER_UPDATE || !it->verdict.is_met);
	}
	MUST(!unlisted);
	MUST(!world_stuck_wait() || !is_healthy());
}

static void announce(void)
{
	const uint8_t run[16] = {w.run};

	if (!gw_is_same_job(gw_routing_promises(w.routing)->newest_run, run))
		gw_routing_set_newest_run(w.routing, run);
	gw_fleet_note_newest(&w.fleet, run, w.newest);
}

void world_skip_to(uint64_t version)
{
	w.fleet.published[0] = w.gap =
		(struct gw_fleet_versions){.run = {w.run}, .numbers = {version, w.newest}, .n = 2};
	w.newest = version;
	announce();
}

void world_rewind(uint64_t version)
{
	w.run++;
	w.newest = version;
	w.update_began_s = 0;
	announce();
}

int world_hold(uint64_t version, unsigned islands)
{
	const struct gw_fleet_hold_request asked = {
		.version = version, .islands = islands, .for_ns = 86400 * SECOND_NS};
	struct gw_diag why;
	uint32_t id;
	const int err = gw_fleet_hold(&w.fleet, &asked, &id, &why);

	w.evaluated_version = version;
	w.evaluated_run = w.run;
	for (struct island *is = w.islands; is < w.islands + ISLANDS; is++)
		if (is->is_connected)
			(void)gw_fleet_take_order(&w.fleet, &is->target, &is->hold);
	return err || !gw_fleet_grant_hold(&w.fleet, gw_fleet_find_hold(&w.fleet, id), islands);
}

/* --- the whole --- */

static void open_pool(int has_precisions)
{
	const struct gw_routing_config routing = {SLOTS, 2 * SECOND_NS, 60 * SECOND_NS, 60 * SECOND_NS};
	/* The stories have faults for which a user would raise pool.update_timeout. */
	const struct gw_fleet_config fleet = {60 * SECOND_NS, 60 * SECOND_NS, SECOND_NS * 8 * 3600, SLOTS,
					      has_precisions};

	MUST(!gw_routing_new(&w.routing, &routing));
	gw_fleet_init(&w.fleet, &fleet, w.routing, now_ns());
}

static void close_pool(void)
{
	for (struct island *is = w.islands; is < w.islands + ISLANDS; is++)
		disconnect(is);
	memset(w.clients, 0, sizeof w.clients);
	memset(&w.waiters, 0, sizeof w.waiters);
	gw_fleet_free(&w.fleet);
	gw_routing_free(w.routing);
}

void world_restart_pool(void)
{
	const int has_precisions = w.fleet.cfg.has_precisions;
	struct gw_wr record;
	struct gw_rd r;

	gw_wr_init(&record, 65536);
	gw_fleet_encode(&w.fleet, &record);
	close_pool();
	open_pool(has_precisions);
	gw_rd_init(&r, record.p, record.n);
	MUST(!record.err && !gw_fleet_decode(&w.fleet, &r) && !gw_rd_left(&r));
	gw_wr_free(&record);
	announce();
}

void world_begin(uint64_t seed, enum scaler scaler, int has_precisions)
{
	memset(&w, 0, sizeof w);
	w.scaler = scaler;
	w.cluster = w.prefix = "eu-rollout";
	w.max = 8;
	w.node_n = NODES;
	w.boot_s = 200;
	w.step_s = 60;
	w.now_s = w.run = 1;
	gw_rng_init(&w.rng, seed);
	open_pool(has_precisions);
	announce();
}

void world_run(unsigned seconds)
{
	for (; seconds; seconds--) {
		w.now_s++;
		if (w.client_n && w.now_s % w.step_s == 0) {
			w.newest++;
			announce();
			if (!w.update_began_s) {
				w.update_began_s = w.now_s;
				w.update_version = w.newest;
			}
		}
		for (struct island *is = w.islands; is < w.islands + ISLANDS; is++)
			run_island(is);
		gw_fleet_tick(&w.fleet, w.client_n > w.evaluator_n, now_ns());
		for (struct island *is = w.islands; is < w.islands + ISLANDS; is++)
			if (is->is_connected)
				(void)gw_fleet_take_order(&w.fleet, &is->target, &is->hold);
		run_clients();
		review_waits();
		if (w.scaler != NO_SCALER && w.now_s % POLL_S == 2)
			run_scaler();
		w.idle_s += !gw_fleet_count(&w.fleet, NULL, 0).in_service;
		if (getenv("SIM_LOG") && w.now_s % POLL_S == 2)
			print_table();
	}
}

void world_end(void)
{
	w.client_n = w.evaluator_n = 0;
	w.update_began_s = 0;
	for (struct client *c = w.clients; c < w.clients + CLIENTS; c++) {
		gw_routing_end(w.routing, &c->routed);
		c->is_asking = 0;
	}
	gw_fleet_release_holds(&w.fleet, GW_WANT_ANY);
	for (unsigned minutes = 0; w.scaler != NO_SCALER && (world_count_jobs() || w.fleet.wanted); minutes++) {
		MUST(minutes < 240);
		world_run(60);
	}
	close_pool();
}

unsigned world_count(enum gw_fleet_state state)
{
	unsigned n = 0;

	for (uint32_t i = 0; i < w.fleet.island_n; i++)
		n += gw_fleet_state_of(w.fleet.islands[i]) == state;
	return n;
}

struct island *world_find(enum gw_fleet_state state)
{
	for (struct island *is = w.islands; is < w.islands + ISLANDS; is++)
		if (is->job && row_of(is) && gw_fleet_state_of(row_of(is)) == state)
			return is;
	return NULL;
}
