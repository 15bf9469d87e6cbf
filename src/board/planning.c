/* Describes each policy to the planner (planner/planner.h), and turns its plan into actions. It decides nothing itself.
 */
#include "board/inner.h"

/* One policy as the planner sees it. Both arrays have room for all entries, and share their indexes. */
struct view {
	struct gw_planner_facts facts;
	struct gw_planner_object *objects;
	struct entry **entries;
};

/* --- The facts --- */

/* A version of a run that no bridge leaves is as good as any other from which nothing leads on. */
static struct gw_planner_version version_of(const struct policy *p, const uint8_t *run, uint64_t number)
{
	if (!run || number == GW_VERSION_NONE)
		return (struct gw_planner_version){0};
	if (!memcmp(run, p->head->run, GW_RUN_BYTES))
		return (struct gw_planner_version){GW_PLANNER_CURRENT_RUN, number};
	return (struct gw_planner_version){(uint32_t)(2 + gw_board_past_run(p, run)), number};
}

static int is_in_known_run(struct gw_planner_version version)
{
	return version.run > 1;
}

static enum gw_planner_kind kind_of(const struct gw_manifest *m)
{
	return m->kind == GW_KIND_ANCHOR    ? GW_PLANNER_ANCHOR
	       : m->kind == GW_KIND_BRIDGE  ? GW_PLANNER_BRIDGE
	       : m->kind == GW_KIND_ADAPTER ? GW_PLANNER_ADAPTER
					    : GW_PLANNER_PATCH;
}

static enum gw_planner_copy copy_of(const struct entry *e)
{
	if (e->whole)
		return GW_PLANNER_COMPLETE;
	if (e->mine && !e->pieces)
		return GW_PLANNER_UNEXAMINED;
	return e->mine || e->told ? GW_PLANNER_PARTIAL : GW_PLANNER_ABSENT;
}

/* An object counts as being built until the store has opened it. */
static enum gw_planner_attempt attempt_of(const struct entry *e)
{
	if (e->rebuilt != REBUILD_ORDERED)
		return e->rebuilt == REBUILD_FAILED ? GW_PLANNER_BUILD_FAILED : GW_PLANNER_NOT_TRIED;
	return e->whole ? GW_PLANNER_BUILT : e->here == e->pieces ? GW_PLANNER_BUILDING : GW_PLANNER_BUILD_FAILED;
}

static struct gw_planner_object describe_object(struct gw_board *b, const struct policy *p, const struct entry *e)
{
	const int is_anchor = e->m.kind == GW_KIND_ANCHOR;
	/* Until the run has an anchor, a host without engines is up to date with an earlier one and the patches. */
	const int stands_in = is_anchor && e->whole && !p->head->anchor_count && strcmp(p->name, b->serves) != 0;
	struct gw_planner_object o = {
		.kind = kind_of(&e->m),
		.from = version_of(p, is_anchor ? NULL : gw_board_from_run(b, &e->m), e->m.from),
		.to = version_of(p, e->m.run, e->m.to),
		.bytes = gw_min_u64(e->m.object_bytes, GW_OBJECT_MAX_BYTES),
		.created_ns = e->m.created_ns,
		.copy = copy_of(e),
		.build = attempt_of(e),
		.is_retired = e->past && !stands_in,
		.is_unavailable = b->now < e->nowhere_until_ns,
		.is_in_demand = gw_board_is_fetched(b, p, e) != 0,
		.was_wanted = e->key != 0,
		.was_front = gw_digest_equal(&e->m.id, &p->front) != 0,
	};

	o.stored_bytes = e->whole ? o.bytes : e->pieces ? o.bytes * e->here / e->pieces : 0;
	o.is_usable = !e->refuted && b->now >= e->failed_until_ns && gw_manifest_applies(&e->m) &&
		      is_in_known_run(o.to) && (is_anchor || is_in_known_run(o.from));
	gw_board_wake(b, e->failed_until_ns);
	if (is_anchor)
		gw_board_describe_supply(b, p, e, &o);
	return o;
}

static size_t index_of(const struct view *v, const struct entry *e)
{
	for (size_t i = 0; e && i < v->facts.count; i++)
		if (v->entries[i] == e)
			return i;
	return GW_PLANNER_NO_OBJECT;
}

static size_t mark_listed(const struct gw_board *b, struct view *v, const struct gw_digest *id)
{
	const size_t index = index_of(v, gw_board_entry(b, id));

	if (index != GW_PLANNER_NO_OBJECT)
		v->objects[index].is_listed = 1;
	return index;
}

static void describe_head(const struct gw_board *b, const struct policy *p, struct view *v)
{
	const struct gw_head *h = p->head;
	const struct entry *anchor = gw_board_newest_anchor(b, h);

	v->facts.anchor = index_of(v, anchor);
	v->facts.cumulative = v->facts.from_base = GW_PLANNER_NO_OBJECT;
	for (uint32_t i = 0; i < h->anchor_count; i++)
		(void)mark_listed(b, v, &h->anchors[i].manifest);
	for (uint32_t i = 0; i < h->adapters.count; i++)
		(void)mark_listed(b, v, &h->adapters.v[i].manifest);
	for (uint32_t i = h->skip_count; i--;) {
		const size_t index = mark_listed(b, v, &h->skips[i].manifest);

		if (anchor && h->skips[i].from == anchor->m.to)
			v->facts.cumulative = index;
	}
	if (v->facts.anchor == GW_PLANNER_NO_OBJECT)
		return;
	v->facts.from_base = index_of(v, gw_board_from_base(b, p));
	v->facts.anchor_continues_run = gw_board_continues_a_run(b, p, anchor) != 0;
}

static enum gw_planner_building building_of(const struct gw_board *b, const struct policy *p)
{
	if (!p->rebuilds)
		return p->knows_keeping ? GW_PLANNER_NEVER_BUILDS : GW_PLANNER_UNDECIDED;
	return b->now < p->differs_until_ns ? GW_PLANNER_SUSPENDED : GW_PLANNER_BUILDS;
}

static void describe_policy(struct gw_board *b, const struct policy *p, struct view *v)
{
	const struct served *past = p->past_count ? gw_board_past_position(b, p) : NULL;
	const uint8_t *run = past ? past->run : p->head->run;
	const struct entry *last_built = gw_board_entry(b, &b->last_rebuilt);
	const struct gw_map_entry *me;

	v->facts = (struct gw_planner_facts){
		.objects = v->objects,
		.now_ns = b->now,
		.newest = p->head->newest,
		.memory = p->memory,
		.position = version_of(p, run, gw_board_position(b, run)),
		.fallback = version_of(p, strcmp(p->name, b->serves) ? NULL : b->fallback.run, b->fallback.version),
		.building = building_of(b, p),
		.follows = gw_board_follows(b, p->name) != 0,
		.has_engines = !strcmp(p->name, b->serves),
		.is_serving = gw_board_served_version(b, p->head->run) != GW_VERSION_NONE,
		.keeps_for_newcomers = p->keeps != 0,
		.is_position_unknown = b->cfg.expects_held != 0,
		.lacks_patches = !p->chain_known,
		.lacks_bridges = b->now < p->pending_until_ns,
		.is_supplier = gw_board_is_supplier(b, p) != 0,
		.is_building = b->is_rebuilding || (last_built && attempt_of(last_built) == GW_PLANNER_BUILDING),
	};
	for (size_t at = 0; (me = gw_map_next(&b->entries, &at));) {
		struct entry *e = me->value;

		if (!e->reachable || strcmp(e->m.policy, p->name) != 0)
			continue;
		v->objects[v->facts.count] = describe_object(b, p, e);
		v->entries[v->facts.count++] = e;
	}
	describe_head(b, p, v);
}

/* --- The actions --- */

static void order_build(struct gw_board *b, const struct view *v, const struct gw_planner_plan *plan)
{
	const size_t first = !plan->builds_from_base, count = plan->sources.length - first;
	const size_t bytes = sizeof(struct gw_rebuild_from) + count * sizeof(struct gw_digest);
	struct gw_rebuild_from *from = gw_arena_alloc(&b->out->arena, bytes);
	struct entry *e = v->entries[plan->build];
	struct gw_action *a;

	if (!from) {
		b->err = GW_ENOMEM;
		return;
	}
	*from = (struct gw_rebuild_from){.count = (uint32_t)count};
	if (plan->builds_from_base)
		memcpy(from->base, b->base.path, sizeof from->base);
	else
		from->anchor = v->entries[plan->sources.objects[0]]->m.id;
	for (size_t i = 0; i < count; i++)
		from->patches[i] = v->entries[plan->sources.objects[first + i]]->m.id;
	gw_board_collect(b, e); /* A part of it may have been fetched before this host offered to build it. */
	a = gw_actions_add(b->out, GW_ACT_REBUILD);
	a->object = b->last_rebuilt = e->m.id;
	a->data = (struct gw_bytes){(const uint8_t *)from, bytes};
	b->is_rebuilding = 1;
	e->rebuilt = REBUILD_ORDERED;
}

static void announce_chain(struct gw_board *b, struct policy *p, const struct view *v,
			   const struct gw_planner_plan *plan)
{
	const struct entry *first = plan->chain.length ? v->entries[plan->chain.objects[0]] : NULL;
	struct gw_action *a;

	p->steps = (uint32_t)plan->chain.length;
	for (uint32_t i = 0; i < p->steps; i++)
		v->entries[plan->chain.objects[i]]->later_count = p->steps - 1 - i;
	p->path_bytes = plan->missing_bytes;
	p->no_path = plan->falls_short;
	p->start = plan->start;
	p->fetched = plan->stored.run ? plan->stored.number : GW_VERSION_NONE;
	p->front = plan->front == GW_PLANNER_NO_OBJECT ? (struct gw_digest){{0}} : v->entries[plan->front]->m.id;
	if (!first)
		return;
	p->next_step = first->m.id;
	if (!first->whole || gw_digest_equal(&p->path_told, &first->m.id))
		return;
	p->path_told = first->m.id;
	a = gw_actions_add(b->out, GW_ACT_PATH);
	a->object = first->m.id;
	a->version = first->m.to;
}

static void carry_out(struct gw_board *b, struct policy *p, const struct view *v, const struct gw_planner_plan *plan)
{
	const int fetches_anchor =
		plan->front != GW_PLANNER_NO_OBJECT && v->objects[plan->front].kind == GW_PLANNER_ANCHOR;

	for (size_t i = 0; i < v->facts.count; i++) {
		v->entries[i]->use = plan->uses[i];
		if (plan->uses[i].is_deleted)
			gw_board_collect(b, v->entries[i]);
	}
	if (plan->build != GW_PLANNER_NO_OBJECT)
		order_build(b, v, plan);
	announce_chain(b, p, v, plan);
	p->memory = plan->memory;
	p->build_ns = plan->awaits_anchor ? gw_board_build_ns(v->entries[v->facts.anchor]) : 0;
	if (plan->awaits_anchor && v->objects[v->facts.anchor].is_promised &&
	    v->objects[v->facts.anchor].build != GW_PLANNER_BUILDING)
		gw_board_request(b, p, v->entries[v->facts.anchor], v->facts.position.run == GW_PLANNER_CURRENT_RUN);
	else if (!plan->falls_short && !fetches_anchor)
		p->needs_anchor_ns = 0;
	gw_board_wake(b, p->memory.give_up_ns);
	gw_board_wake(b, p->pending_until_ns);
}

/* The swarm also hears of stored objects that it must not fetch, and serves them. It hears of any other only when its
 * turn has come, because its neighbours' deadlines count from then. */
static void tell_swarm(struct gw_board *b, struct entry *e)
{
	struct gw_action *a;

	if (e->told ? e->key == e->use.urgency : !e->mine && !e->use.urgency)
		return;
	a = gw_actions_add(b->out, GW_ACT_TELL);
	a->event = (struct gw_event){.kind = e->told && !e->use.urgency ? GW_EV_UNWANT : GW_EV_WANT,
				     .now_ns = b->now,
				     .wall_ns = b->wall,
				     .object = e->m.id,
				     .manifest = &e->m,
				     .raw = {e->raw, e->n},
				     .key = e->use.urgency,
				     .later_count = e->use.is_own ? e->later_count : 0,
				     .supplier = e->supplied_ns ? e->supplier : 0};
	e->told = 1;
	e->key = e->use.urgency;
}

static void plan_policy(struct gw_board *b, struct policy *p, struct view *v)
{
	struct gw_planner_plan plan;

	p->steps = 0;
	p->path_bytes = p->build_ns = 0;
	p->no_path = 0;
	if (!p->head || p->refuted)
		return;
	describe_policy(b, p, v);
	if (gw_planner_make_plan(&v->facts, &plan))
		b->err = GW_ENOMEM;
	else
		carry_out(b, p, v, &plan);
	gw_planner_free_plan(&plan);
}

void gw_board_plan(struct gw_board *b)
{
	const size_t room = gw_map_count(&b->entries) + 1;
	struct view v = {.objects = calloc(room, sizeof *v.objects), .entries = calloc(room, sizeof(struct entry *))};
	const struct gw_map_entry *me;

	if (!v.objects || !v.entries)
		b->err = GW_ENOMEM;
	gw_board_make_offer(b);
	for (size_t at = 0; (me = gw_map_next(&b->entries, &at));) {
		struct entry *e = me->value;
		const struct policy *p = e->reachable ? gw_board_policy_by_name(b, e->m.policy) : NULL;

		if (!p || p->refuted) /* No plan is going to mention it. */
			e->use = (struct gw_planner_use){.is_source = attempt_of(e) == GW_PLANNER_BUILDING};
	}
	for (size_t i = 0; !b->err && i < b->policy_count; i++)
		plan_policy(b, b->policies[i], &v);
	for (size_t at = 0; (me = gw_map_next(&b->entries, &at));)
		tell_swarm(b, me->value);
	free(v.objects);
	free(v.entries);
}
