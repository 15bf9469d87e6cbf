/* Checks the invariants of the planner on random facts, and that a host advances on a slow link and a small disk. */
#include <string.h>

#include "base/num.h"
#include "base/rng.h"
#include "planner/disk.h"
#include "tests/unit/support/unit.h"

enum { OBJECTS_MAX = 1024, ROUNDS = 20000, EARLIER_RUNS = 3 };
#define NONE GW_PLANNER_NO_OBJECT
#define MIB (1ull << 20)
/* Unlike ck_assert, this does not write to a pipe each time that it holds. */
#define REQUIRE(condition) ((condition) ? (void)0 : (void)ck_abort_msg("round %d: %s", round_number, #condition))

static struct gw_planner_object objects[OBJECTS_MAX];
static struct gw_planner_facts facts;
static struct gw_rng rng;
static int round_number;

static _Bool one_in(unsigned n)
{
	return !gw_rng_below(&rng, n);
}

static struct gw_planner_version current(uint64_t number)
{
	return (struct gw_planner_version){GW_PLANNER_CURRENT_RUN, number};
}

static int is_same(struct gw_planner_version a, struct gw_planner_version b)
{
	return a.run == b.run && (!a.run || a.number == b.number);
}

static size_t add(enum gw_planner_kind kind, struct gw_planner_version from, struct gw_planner_version to,
		  uint64_t bytes)
{
	REQUIRE(facts.count < OBJECTS_MAX);
	objects[facts.count] = (struct gw_planner_object){
		.kind = kind, .from = from, .to = to, .bytes = bytes, .created_ns = facts.count << 40, .is_usable = 1};
	return facts.count++;
}

static size_t add_anchor(struct gw_planner_version version, uint64_t bytes)
{
	return add(GW_PLANNER_ANCHOR, (struct gw_planner_version){0}, version, bytes);
}

static void begin(void)
{
	facts = (struct gw_planner_facts){
		.objects = objects, .now_ns = 1, .anchor = NONE, .cumulative = NONE, .from_base = NONE, .follows = 1};
}

/* --- Random facts --- */

/* Returns the run's last version. */
static struct gw_planner_version draw_run(uint32_t run, struct gw_planner_version previous, uint64_t patch_bytes)
{
	struct gw_planner_version at = {run, gw_rng_below(&rng, 3)};

	facts.anchor = add_anchor(at, 100 * patch_bytes);
	if (previous.run && !one_in(4))
		add(GW_PLANNER_BRIDGE, previous, at, 5 * patch_bytes);
	for (uint64_t left = gw_rng_below(&rng, 16); left--; at.number++) {
		const struct gw_planner_version next = {run, at.number + 1};

		if (!one_in(30))
			add(GW_PLANNER_PATCH, at, next, patch_bytes + gw_rng_below(&rng, patch_bytes));
		if (one_in(12))
			facts.anchor = add_anchor(next, 100 * patch_bytes);
	}
	return at;
}

static void draw_state(struct gw_planner_object *o, unsigned complete_in)
{
	o->copy = one_in(complete_in) ? GW_PLANNER_COMPLETE : (enum gw_planner_copy)gw_rng_below(&rng, 3);
	o->stored_bytes = o->copy == GW_PLANNER_COMPLETE  ? o->bytes
			  : o->copy == GW_PLANNER_PARTIAL ? gw_rng_below(&rng, o->bytes)
							  : 0;
	o->is_usable = !one_in(40);
	o->is_retired = o->to.run != GW_PLANNER_CURRENT_RUN;
	o->is_unavailable = one_in(40);
	o->is_in_demand = one_in(4);
	o->was_wanted = one_in(4);
	if (o->kind != GW_PLANNER_ANCHOR)
		return;
	o->is_promised = one_in(4);
	o->is_supplied = one_in(8);
	o->is_requested = one_in(2);
	o->is_idle = one_in(2);
	if (one_in(8))
		o->build = o->copy == GW_PLANNER_COMPLETE ? GW_PLANNER_BUILT : GW_PLANNER_BUILDING;
}

static void draw_facts(void)
{
	const uint64_t patch_bytes = one_in(2) ? 50000 : 20 * MIB;
	const unsigned complete_in = 1 + (unsigned)gw_rng_below(&rng, 4), shift = (unsigned)gw_rng_below(&rng, 3);
	struct gw_planner_version last = {0};

	begin();
	for (uint32_t k = (uint32_t)gw_rng_below(&rng, EARLIER_RUNS + 1); k--;)
		last = draw_run(1 + (k + shift) % EARLIER_RUNS, last, patch_bytes);
	last = draw_run(GW_PLANNER_CURRENT_RUN, last, patch_bytes);
	facts.newest = last.number;
	objects[facts.anchor].is_listed = 1;
	if (objects[facts.anchor].to.number < last.number && one_in(2)) {
		facts.cumulative = add(GW_PLANNER_PATCH, objects[facts.anchor].to, last, 4 * patch_bytes);
		objects[facts.cumulative].is_listed = 1;
	}
	if (one_in(2)) {
		facts.from_base =
			facts.anchor ? add(GW_PLANNER_BRIDGE, objects[0].to, objects[facts.anchor].to, 9 * patch_bytes)
				     : 0;
		facts.fallback = one_in(2) ? objects[0].to : facts.fallback;
	}
	if (!one_in(5))
		facts.position = objects[gw_rng_below(&rng, facts.count)].to;
	objects[gw_rng_below(&rng, facts.count)].was_front = one_in(2);
	objects[add(GW_PLANNER_ADAPTER, last, last, patch_bytes)].is_listed = 1;
	for (size_t i = 0; i < facts.count; i++)
		draw_state(&objects[i], complete_in);
	facts.building = (enum gw_planner_building)gw_rng_below(&rng, 4);
	facts.memory =
		(struct gw_planner_memory){.give_up_ns = gw_rng_below(&rng, 3), .has_abandoned_front = one_in(2)};
	facts.memory.position = facts.position;
	facts.is_serving = facts.position.run == GW_PLANNER_CURRENT_RUN;
	facts.keeps_for_newcomers = one_in(2);
	facts.lacks_patches = one_in(4);
	facts.lacks_bridges = one_in(8);
	facts.is_supplier = one_in(2);
	facts.is_building = one_in(8);
}

/* --- The invariants --- */

/* An obvious second search: whether patches and bridges lead from that version to the newest. */
static int leads_to_newest(const struct gw_planner_plan *plan, struct gw_planner_version from, int needs_availability)
{
	for (size_t i = 0; !is_same(from, current(facts.newest)); i++) {
		const struct gw_planner_object *o = &objects[i];

		if (i == facts.count)
			return 0;
		if (o->is_usable && o->kind != GW_PLANNER_ADAPTER && from.run && is_same(o->from, from) &&
		    !plan->uses[i].will_be_built &&
		    !(needs_availability && o->is_unavailable && o->copy != GW_PLANNER_COMPLETE) &&
		    leads_to_newest(plan, o->to, needs_availability))
			break;
	}
	return 1;
}

static void check_chain(const struct gw_planner_plan *plan)
{
	struct gw_planner_version at = plan->start == GW_PLANNER_FROM_FALLBACK ? facts.fallback : facts.position;
	const int may_be_held_back =
		facts.memory.has_abandoned_front && plan->front != NONE && objects[plan->front].was_front;
	uint64_t missing_bytes = 0;

	for (size_t k = 0; k < plan->chain.length; k++) {
		const struct gw_planner_object *o = &objects[plan->chain.objects[k]];

		REQUIRE(o->is_usable && plan->uses[plan->chain.objects[k]].is_own);
		REQUIRE(o->kind == GW_PLANNER_ANCHOR ? !k : is_same(o->from, at));
		if (o->kind == GW_PLANNER_ANCHOR && plan->start == GW_PLANNER_FROM_POSITION)
			REQUIRE(at.run != GW_PLANNER_CURRENT_RUN || o->to.number > at.number);
		REQUIRE(o->kind != GW_PLANNER_ANCHOR || plan->start != GW_PLANNER_FROM_FALLBACK);
		missing_bytes += o->bytes - o->stored_bytes;
		at = o->to;
	}
	REQUIRE(missing_bytes == plan->missing_bytes);
	REQUIRE(may_be_held_back || is_same(at, current(facts.newest)) == !plan->falls_short);
	REQUIRE(!plan->falls_short || !leads_to_newest(plan, facts.position, 0));
}

static void check_order(const struct gw_planner_plan *plan)
{
	uint64_t last_urgency = UINT64_MAX, least_urgency = UINT64_MAX;
	size_t fetched = 0, held_back = 0;

	for (size_t k = 0; k < plan->chain.length; k++) {
		const size_t i = plan->chain.objects[k];
		const uint64_t urgency = plan->uses[i].bypasses_window ? 0 : plan->uses[i].urgency;

		if (plan->uses[i].bypasses_window)
			REQUIRE(plan->uses[i].is_source && plan->uses[i].urgency < least_urgency &&
				(i == facts.from_base || objects[plan->front].is_unavailable));
		if (objects[i].copy == GW_PLANNER_COMPLETE)
			continue;
		REQUIRE(fetched ? !urgency || !held_back : urgency && i == plan->front);
		fetched += urgency != 0;
		held_back += !urgency;
		least_urgency = urgency ? gw_min_u64(least_urgency, urgency) : least_urgency;
		if (urgency && objects[i].kind != GW_PLANNER_ANCHOR) {
			REQUIRE(urgency < last_urgency);
			last_urgency = urgency;
		}
	}
	REQUIRE(fetched <= GW_PLANNER_WINDOW);
	for (size_t i = 0; i < facts.count; i++)
		if (!plan->uses[i].is_own && objects[i].copy != GW_PLANNER_COMPLETE && plan->uses[i].urgency)
			REQUIRE(plan->uses[i].is_kept && plan->uses[i].urgency < least_urgency &&
				(!held_back || plan->uses[i].is_source || objects[plan->front].is_unavailable));
}

static void check_start(const struct gw_planner_plan *plan)
{
	const int is_patience_over = facts.memory.give_up_ns && facts.now_ns >= facts.memory.give_up_ns;

	if (plan->start == GW_PLANNER_FROM_POSITION)
		return;
	REQUIRE(!leads_to_newest(plan, facts.position,
				 is_patience_over || facts.position.run != GW_PLANNER_CURRENT_RUN));
	REQUIRE(is_patience_over || (!facts.lacks_patches && !facts.lacks_bridges));
	REQUIRE(plan->start != GW_PLANNER_FROM_FALLBACK || facts.fallback.run);
}

static void check_builds(const struct gw_planner_plan *plan)
{
	struct gw_planner_version at = plan->builds_from_base ? objects[0].to : (struct gw_planner_version){0};

	for (size_t i = 0; i < facts.count; i++) {
		const struct gw_planner_use *use = &plan->uses[i];

		REQUIRE(!use->is_deleted || !(use->is_own || use->is_kept || use->is_source || use->urgency));
		REQUIRE(!use->will_be_built || !use->urgency);
		REQUIRE(i != facts.from_base || !use->is_source || !use->is_kept || use->urgency);
	}
	if (plan->build == NONE)
		return;
	REQUIRE(!facts.is_building && plan->uses[plan->build].will_be_built);
	for (size_t k = 0; k < plan->sources.length; k++) {
		const size_t i = plan->sources.objects[k];

		REQUIRE(objects[i].copy == GW_PLANNER_COMPLETE && plan->uses[i].is_source &&
			is_same(objects[i].from, at));
		at = objects[i].to;
	}
	REQUIRE(is_same(at, objects[plan->build].to));
}

START_TEST(random_facts_keep_the_invariants)
{
	int starts[3] = {0}, builds = 0, deletions = 0;

	gw_rng_init(&rng, unit_seed());
	for (round_number = 0; round_number < ROUNDS; round_number++) {
		struct gw_planner_plan plan;

		draw_facts();
		REQUIRE(!gw_planner_make_plan(&facts, &plan));
		check_chain(&plan);
		check_order(&plan);
		check_start(&plan);
		check_builds(&plan);
		starts[plan.start]++;
		builds += plan.build != NONE;
		deletions += plan.uses[0].is_deleted;
		gw_planner_free_plan(&plan);
	}
	ck_assert(starts[0] && starts[1] && starts[2] && builds && deletions);
}
END_TEST

/* --- The disk --- */

static struct gw_planner_disk disk;

static int is_coming(const struct gw_planner_plan *plan, size_t i)
{
	return !plan->uses[i].is_deleted && (objects[i].copy == GW_PLANNER_COMPLETE || plan->uses[i].urgency);
}

/* Checks the job's inputs, and returns what it writes by the figures of proto/STORE.md. */
static uint64_t check_job(const struct gw_planner_plan *plan, const struct gw_disk_plan *d)
{
	struct gw_planner_version at = disk.directory;
	uint64_t bytes = 0;

	REQUIRE(!d->job || !disk.state.running_job);
	REQUIRE(d->job < GW_DIRECTORY_REMOVE_OLD || !disk.state.is_engine_loading);
	REQUIRE(d->job <= GW_DIRECTORY_REMOVE_OLD || !disk.state.current_is_base);
	REQUIRE(!d->patch_count == (d->job != GW_DIRECTORY_COPY && d->job != GW_DIRECTORY_UPDATE_IN_PLACE));
	for (const size_t *i = plan->backlog.objects; i < plan->backlog.objects + d->patch_count;
	     at = objects[*i++].to) {
		REQUIRE(objects[*i].copy == GW_PLANNER_COMPLETE && is_coming(plan, *i) &&
			is_same(objects[*i].from, at));
		bytes += objects[*i].bytes;
	}
	bytes = d->job != GW_DIRECTORY_COPY
			? 7 * bytes
			: disk.model_bytes + gw_min_u64(d->patch_count > 1 ? bytes : 0, disk.model_bytes);
	if (d->job == GW_DIRECTORY_UNPACK || d->job == GW_DIRECTORY_REPLACE)
		REQUIRE(objects[d->anchor].copy == GW_PLANNER_COMPLETE && is_coming(plan, d->anchor));
	if (d->anchor != NONE && (objects[d->anchor].to.run != at.run || objects[d->anchor].to.number > at.number))
		bytes += disk.model_bytes -
			 (d->job == GW_DIRECTORY_REPLACE ? gw_min_u64(disk.state.current_bytes, disk.model_bytes) : 0);
	return bytes;
}

/* Makes both plans, and checks the invariants 7 to 9. */
static void plan_disk(struct gw_planner_plan *plan, struct gw_disk_plan *d)
{
	const struct gw_disk_state *s = &disk.state;
	struct gw_planner_host host = {
		&disk, objects, facts.count, plan, .is_serving = facts.is_serving, .trims = one_in(4)};
	uint64_t stays = s->current_bytes + s->old_bytes + s->other_bytes + s->job_bytes, written;

	facts.disk = &disk;
	facts.fallback = gw_planner_fallback(&disk);
	REQUIRE(!gw_planner_make_plan(&facts, plan));
	host.build = plan->build;
	REQUIRE(!gw_planner_plan_disk(&host, plan->uses, d));
	written = check_job(plan, d) + (d->building == GW_DISK_BUILDS_NOW ? objects[plan->build].bytes : 0);
	for (size_t i = 0; i < facts.count; i++) {
		REQUIRE(!objects[i].is_pinned || !plan->uses[i].is_deleted);
		stays += plan->uses[i].is_deleted ? 0 : objects[i].stored_bytes;
		written += plan->uses[i].urgency ? objects[i].bytes - objects[i].stored_bytes : 0;
	}
	REQUIRE(!written || stays + written <= s->allowance_bytes);
	if (plan->update == GW_PLANNER_UPDATE_AWAITED)
		REQUIRE(d->wait || d->job || (written && is_coming(plan, plan->backlog.objects[0])));
	else if (plan->chain.length && !is_coming(plan, plan->chain.objects[0]))
		REQUIRE(d->wait && d->wait != GW_DISK_LACKS_PATCHES);
	REQUIRE(d->wait < GW_DISK_LACKS_ROOM_TO_RELOAD || d->needed_bytes > s->allowance_bytes);
	REQUIRE(d->wait != GW_DISK_WAITS_FOR_ENGINE || s->is_engine_loading);
	REQUIRE(!d->job || d->job >= GW_DIRECTORY_FINISH || !s->has_old || s->is_engine_loading);
}

static void draw_disk(uint64_t model_bytes, uint64_t least_percent, _Bool has_base)
{
	disk = (struct gw_planner_disk){.state = {.only_serves = 1, .current_is_base = has_base, .has_linked_base = 1},
					model_bytes};
	disk.state.allowance_bytes = model_bytes / 100 * (least_percent + gw_rng_below(&rng, one_in(2) ? 10 : 400));
	disk.state.other_bytes = gw_rng_below(&rng, model_bytes / 100);
	disk.state.update_every = gw_rng_below(&rng, 20);
	disk.directory = disk.base = has_base ? objects[0].to : disk.base;
}

START_TEST(random_disks_keep_the_invariants)
{
	struct gw_disk_state *s = &disk.state;
	struct gw_planner_plan plan;
	struct gw_disk_plan d;
	unsigned jobs = 0, waits = 0;

	gw_rng_init(&rng, unit_seed());
	for (round_number = 0; round_number < ROUNDS / 2; round_number++) {
		draw_facts();
		draw_disk(objects[0].bytes / 2 * 3, gw_rng_below(&rng, 220), one_in(3));
		if (!disk.base.run && !one_in(4)) {
			disk.directory = objects[gw_rng_below(&rng, facts.count)].to;
			s->current_bytes = disk.model_bytes / 2 * (1 + gw_rng_below(&rng, 3));
		}
		disk.reload = one_in(2) ? objects[gw_rng_below(&rng, facts.count)].to : disk.reload;
		s->old_bytes = (s->has_old = one_in(4)) ? disk.model_bytes : 0;
		s->job_bytes = (s->running_job = one_in(6) ? GW_DIRECTORY_COPY : 0) ? disk.model_bytes : 0;
		s->is_engine_loading = one_in(4);
		for (struct gw_planner_object *o = objects; o < objects + facts.count; o++) {
			o->is_pinned = o->copy == GW_PLANNER_COMPLETE && one_in(10);
			o->must_be_unpacked = one_in(2);
		}
		plan_disk(&plan, &d);
		jobs |= 1u << d.job;
		waits |= 1u << d.wait;
		gw_planner_free_plan(&plan);
	}
	ck_assert(__builtin_popcount(jobs) == 7 && __builtin_popcount(waits) == 6);
}
END_TEST

/* The engines hold version 0 of an old run, whose patches nobody has any more. They lead to version 0 of a later run
 * with the same base, and so to the bridge from which this host must build the anchor. */
START_TEST(the_bridge_for_an_anchor_is_fetched_behind_patches_that_never_come)
{
	struct gw_planner_version at = {1, 0};
	struct gw_planner_plan plan;
	struct gw_disk_plan d;

	gw_rng_init(&rng, unit_seed());
	begin();
	add_anchor(facts.position = at, 700 * MIB);
	draw_disk(1000 * MIB, 400, 1);
	for (; at.number < 2 + (uint64_t)_i; at.number++)
		objects[add(GW_PLANNER_PATCH, at, (struct gw_planner_version){1, at.number + 1}, 10 * MIB)]
			.is_unavailable = 1;
	disk.directory = disk.base = (struct gw_planner_version){2, 0};
	objects[add(GW_PLANNER_BRIDGE, at, disk.base, 10 * MIB)].is_unavailable = 1;
	facts.from_base = add(GW_PLANNER_BRIDGE, disk.base, current(facts.newest = 29), 100 * MIB);
	facts.anchor = add_anchor(current(facts.newest), 700 * MIB);
	objects[0].is_retired = objects[facts.anchor].is_promised = objects[facts.anchor].is_requested = 1;
	facts.building = GW_PLANNER_BUILDS;
	facts.is_supplier = 1;
	plan_disk(&plan, &d);
	ck_assert(plan.awaits_anchor && plan.uses[facts.from_base].is_own && is_coming(&plan, facts.from_base));
	gw_planner_free_plan(&plan);
}
END_TEST

/* The disk has what the manual asks for. Patches outrun the directory, the engine sometimes has to reload, and the run
 * is rewound. A cumulative patch and an anchor are cheaper than the steps, but may not fit. */
START_TEST(a_host_with_the_least_room_reaches_the_newest_version)
{
	const int has_base = _i & 1, reloads = _i & 2;
	struct gw_planner_version at, result = {0};
	struct gw_disk_state *s = &disk.state;
	struct gw_planner_plan plan;
	struct gw_disk_plan d;

	gw_rng_init(&rng, unit_seed() + (uint64_t)_i);
	begin();
	add_anchor(at = (struct gw_planner_version){2, 0}, 700 * MIB);
	draw_disk(1000 * MIB, has_base && !reloads ? 30 : 200, has_base);
	for (; at.number < 40; at = objects[facts.count - 1].to)
		add(GW_PLANNER_PATCH, at,
		    (struct gw_planner_version){at.number < 9 ? 2 : GW_PLANNER_CURRENT_RUN, at.number + 1},
		    MIB + gw_rng_below(&rng, 100 * MIB));
	add(GW_PLANNER_PATCH, current(10), current(25), 400 * MIB);
	facts.anchor = add_anchor(current(10 + gw_rng_below(&rng, 20)), 700 * MIB);
	facts.newest = at.number;
	facts.position = disk.directory;
	facts.keeps_for_newcomers = 1;
	for (round_number = 0; round_number < 1000; round_number++, gw_planner_free_plan(&plan)) {
		struct gw_planner_object *next;

		s->is_engine_loading = one_in(3);
		plan_disk(&plan, &d);
		REQUIRE(d.wait <= GW_DISK_WAITS_FOR_ENGINE);
		for (size_t i = 0; i < facts.count; i++) {
			if (plan.uses[i].is_deleted || (plan.uses[i].urgency && one_in(2)))
				objects[i].copy = plan.uses[i].is_deleted ? GW_PLANNER_ABSENT : GW_PLANNER_COMPLETE;
			objects[i].stored_bytes = objects[i].copy ? objects[i].bytes : 0;
			objects[i].is_pinned &= s->running_job != 0;
		}
		for (size_t k = 0; d.job && d.job != GW_DIRECTORY_REMOVE_OLD && k < gw_max_u64(d.patch_count, 1); k++) {
			next = &objects[d.patch_count ? plan.backlog.objects[k] : d.anchor];
			next->is_pinned = 1;
			result = next->to;
		}
		if (d.job) {
			s->running_job = d.job;
			s->job_bytes = d.job_bytes;
		} else if (s->running_job && one_in(10)) {
			s->old_bytes = s->running_job < GW_DIRECTORY_REMOVE_OLD ? s->current_bytes : 0;
			s->has_old = s->old_bytes != 0;
			s->current_bytes = disk.model_bytes;
			s->job_bytes = s->running_job = s->current_is_base = 0;
			disk.directory = result;
		}
		next = plan.chain.length ? &objects[plan.chain.objects[0]] : NULL;
		if (!next || !next->copy)
			continue;
		if (disk.directory.run && disk.directory.number >= next->to.number)
			facts.position = disk.directory;
		else if (next->kind == GW_PLANNER_ANCHOR)
			next->must_be_unpacked = 1;
		else
			*(reloads && next->to.number % 13 == 1 ? &disk.reload : &facts.position) = next->to;
	}
	REQUIRE(is_same(facts.position, at));
	REQUIRE(s->current_is_base || !s->update_every || at.number - disk.directory.number < s->update_every);
}
END_TEST

/* --- Streams --- */

static void plan_stream(struct gw_planner_plan *plan)
{
	facts.disk = &disk;
	REQUIRE(!gw_planner_make_plan(&facts, plan));
}

/* An empty host is offered the anchor 0 and the patches 1 to 3, and opens that stream. */
static void open_stream(void)
{
	static size_t chain[] = {0, 1, 2, 3};
	struct gw_planner_plan plan;

	begin();
	facts.anchor = add_anchor(current(0), 700 * MIB);
	for (; facts.newest < 3; facts.newest++)
		add(GW_PLANNER_PATCH, current(facts.newest), current(facts.newest + 1), 100 * MIB);
	disk = (struct gw_planner_disk){.state = {.streams = 1, .allowance_bytes = 4000 * MIB}, 1000 * MIB};
	plan_stream(&plan);
	ck_assert(plan.offers_stream && plan.offer.length == 4 && !memcmp(plan.offer.objects, chain, sizeof chain));
	gw_planner_free_plan(&plan);
	facts.stream = (struct gw_planner_chain){chain, 4};
	disk.stream = current(3);
}

START_TEST(a_stream_gets_its_files_and_then_its_patches)
{
	struct gw_planner_plan plan;

	open_stream();
	disk.state.has_stream_files = _i != 0;
	plan_stream(&plan);
	ck_assert(plan.uses[0].urgency && plan.uses[1].urgency);
	ck_assert_int_eq(plan.uses[1].urgency > plan.uses[0].urgency, _i);
	gw_planner_free_plan(&plan);
}
END_TEST

START_TEST(a_stream_on_a_small_disk_has_room_for_all_its_patches)
{
	struct gw_planner_plan plan;
	struct gw_disk_plan d;

	open_stream();
	facts.stream.length = disk.stream.run = 0;
	disk.state.only_serves = 1;
	disk.state.allowance_bytes = (2000 + 100 * (uint64_t)_i) * MIB;
	plan_disk(&plan, &d);
	ck_assert_uint_ge(plan.offer.length, 2);
	for (size_t i = 0; i < plan.offer.length; i++)
		ck_assert(plan.uses[plan.offer.objects[i]].has_room);
	gw_planner_free_plan(&plan);
}
END_TEST

/* The anchor fits, but its directory does not. It is absent, partly here or complete, and then no engine streams. */
START_TEST(a_stream_that_has_begun_goes_on_without_room_for_a_directory)
{
	static const int copies[] = {GW_PLANNER_ABSENT, GW_PLANNER_PARTIAL, GW_PLANNER_COMPLETE, GW_PLANNER_COMPLETE};
	const int goes_on = _i == 1 || _i == 2;
	struct gw_planner_plan plan;
	struct gw_disk_plan d;

	open_stream();
	facts.stream.length = disk.stream.run = 0;
	objects[0].copy = copies[_i];
	disk.state.only_serves = 1;
	disk.state.streams = _i != 3;
	disk.state.allowance_bytes = 1400 * MIB;
	plan_disk(&plan, &d);
	ck_assert_uint_eq(plan.offer.length, goes_on ? 4 : 0);
	ck_assert_int_eq(d.wait, goes_on ? GW_DISK_NO_WAIT : GW_DISK_LACKS_ROOM_TO_FETCH);
	ck_assert(!d.job && !plan.uses[1].urgency == !goes_on && (_i != 1 || plan.uses[0].urgency));
	gw_planner_free_plan(&plan);
}
END_TEST

START_TEST(a_stream_outlasts_a_cheaper_anchor_but_not_its_sources)
{
	struct gw_planner_plan plan;

	open_stream();
	add(GW_PLANNER_PATCH, current(3), current(facts.newest = 4), 100 * MIB);
	facts.anchor = add_anchor(current(4), 700 * MIB);
	objects[0].is_promised = 1;
	objects[2].is_unavailable = _i != 0;
	plan_stream(&plan);
	ck_assert_int_eq(plan.is_stream_stranded, _i);
	ck_assert_uint_eq(plan.chain.length, _i ? 1 : 5);
	ck_assert_uint_eq(plan.chain.objects[0], _i ? facts.anchor : 0);
	gw_planner_free_plan(&plan);
}
END_TEST

/* --- A slow link --- */

enum { PATCH_BYTES = 1000000, MODEL_PATCHES = 30, STEPS = 700 };

/* Every fourth step brings a cumulative patch, which replaces the one before, and every twelfth an anchor. */
static void publish_step(void)
{
	const struct gw_planner_version newest = current(++facts.newest);
	const uint64_t since_anchor = facts.newest - objects[facts.anchor].to.number;

	add(GW_PLANNER_PATCH, current(facts.newest - 1), newest, PATCH_BYTES);
	if (since_anchor == 12)
		facts.anchor = add_anchor(newest, 1ull * MODEL_PATCHES * PATCH_BYTES);
	else if (since_anchor % 4 == 0)
		add(GW_PLANNER_PATCH, objects[facts.anchor].to, newest, since_anchor * PATCH_BYTES / 2);
}

/* The link shares its bytes equally among everything that is being fetched, or among the most urgent. Returns how many
 * are left. */
static uint64_t transfer(const struct gw_planner_plan *plan, uint64_t bytes, int heeds_urgency)
{
	uint64_t count = 0, share = UINT64_MAX, least_urgency = 1;

	for (size_t i = 0; heeds_urgency && i < facts.count; i++)
		if (objects[i].copy != GW_PLANNER_COMPLETE)
			least_urgency = gw_max_u64(least_urgency, plan->uses[i].urgency);
	for (size_t i = 0; i < facts.count; i++) {
		objects[i].was_front = i == plan->front;
		objects[i].was_wanted =
			plan->uses[i].urgency >= least_urgency && objects[i].copy != GW_PLANNER_COMPLETE;
		count += objects[i].was_wanted;
		if (objects[i].was_wanted)
			share = gw_min_u64(share, objects[i].bytes - objects[i].stored_bytes);
	}
	share = count ? gw_min_u64(share, bytes / count) : 0;
	for (struct gw_planner_object *o = objects; o < objects + facts.count; o++) {
		o->stored_bytes += o->was_wanted ? share : 0;
		if (o->was_wanted)
			o->copy = o->stored_bytes == o->bytes ? GW_PLANNER_COMPLETE : GW_PLANNER_PARTIAL;
	}
	return share ? bytes - share * count : 0;
}

/* The longest wait is for two anchors, of which one is abandoned, and for the patches that are fetched beside them. */
START_TEST(a_host_advances_on_any_link)
{
	const uint64_t percent = (uint64_t[]){20, 45, 70, 95}[_i / 4];
	uint64_t advanced_at = 0, advances = 0;

	begin();
	facts.anchor = add_anchor(current(0), 1ull * MODEL_PATCHES * PATCH_BYTES);
	facts.position = _i % 2 ? current(0) : facts.position;
	facts.keeps_for_newcomers = 1;
	while (facts.newest < STEPS) {
		publish_step();
		for (uint64_t left = PATCH_BYTES * percent / 100; left;) {
			struct gw_planner_plan plan;

			REQUIRE(!gw_planner_make_plan(&facts, &plan) && plan.start == GW_PLANNER_FROM_POSITION);
			facts.memory = plan.memory;
			if (!is_same(plan.stored, facts.position)) {
				facts.position = plan.stored;
				advanced_at = facts.newest;
				advances++;
			}
			left = transfer(&plan, left, _i & 2);
			gw_planner_free_plan(&plan);
		}
		ck_assert_uint_le((facts.newest - advanced_at) * percent / 100, 2 * MODEL_PATCHES);
	}
	ck_assert_uint_gt(advances, 0);
	ck_assert_uint_ge(facts.position.number, STEPS * percent / 100 / 2);
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("planner");
	TCase *t = tcase_create("properties");

	tcase_set_timeout(t, 0);
	tcase_add_test(t, random_facts_keep_the_invariants);
	tcase_add_test(t, random_disks_keep_the_invariants);
	tcase_add_loop_test(t, the_bridge_for_an_anchor_is_fetched_behind_patches_that_never_come, 0, 10);
	tcase_add_loop_test(t, a_host_with_the_least_room_reaches_the_newest_version, 0, 16);
	tcase_add_loop_test(t, a_stream_gets_its_files_and_then_its_patches, 0, 2);
	tcase_add_loop_test(t, a_stream_on_a_small_disk_has_room_for_all_its_patches, 0, 4);
	tcase_add_loop_test(t, a_stream_that_has_begun_goes_on_without_room_for_a_directory, 0, 4);
	tcase_add_loop_test(t, a_stream_outlasts_a_cheaper_anchor_but_not_its_sources, 0, 2);
	tcase_add_loop_test(t, a_host_advances_on_any_link, 0, 16);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
