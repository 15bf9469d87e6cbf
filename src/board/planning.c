/* Describes the policies and the disk to the planner, and turns its plans into actions. It decides nothing itself. */
#include "board/inner.h"
#include "trust/anchor_lifetime.h"

/* One policy as the planner sees it. Both arrays are parts of the host's, and share their indexes. */
struct view {
	struct gw_planner_facts facts;
	struct gw_planner_object *objects;
	struct entry **entries;
	struct gw_planner_plan plan;
};

struct host_view {
	struct gw_planner_host facts;
	struct gw_planner_disk disk;
	struct gw_planner_object *objects;
	struct gw_planner_use *uses;
	struct entry **entries;
	size_t stream[GW_PLANNER_JOB_OBJECTS_MAX];
	struct view policies[GW_BOARD_POLICIES_MAX];
};

/* --- The facts --- */

/* A version of a run that no bridge leaves is as good as any other from which nothing leads on. */
static struct gw_planner_version version_of(const struct policy *p, const uint8_t *run, uint64_t number)
{
	if (!run || number == GW_VERSION_NONE)
		return (struct gw_planner_version){0};
	if (!p || !p->head)
		return (struct gw_planner_version){1, number};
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

static const struct gw_head *head_of(const struct gw_board *b, const struct entry *e)
{
	const struct policy *p = gw_board_policy_by_name(b, e->m.policy);

	return p && !p->refuted ? p->head : NULL;
}

/* What is only staged beyond the stop is simply dropped. */
static int has_passed_stop(const struct gw_board *b, const uint8_t run[GW_RUN_BYTES])
{
	const uint64_t version = gw_board_loaded_version(b, run);

	return !memcmp(run, b->stop.run, GW_RUN_BYTES) && version != GW_VERSION_NONE && version > b->stop.number;
}

static int skips_stop(const struct gw_board *b, const struct gw_manifest *m)
{
	uint64_t position;

	if (m->to <= b->stop.number || memcmp(m->run, b->stop.run, GW_RUN_BYTES) != 0)
		return 0;
	position = gw_board_position(b, m->run);
	if (position != GW_VERSION_NONE && position >= b->stop.number)
		return 0;
	return m->kind != GW_KIND_TRANSITION || m->from < b->stop.number;
}

/* The policy is NULL for an object that no head refers to. */
static struct gw_planner_object describe_object(struct gw_board *b, const struct policy *p, const struct entry *e)
{
	const int is_anchor = e->m.kind == GW_KIND_ANCHOR;
	/* Until the run has an anchor, a host without engines is up to date with an earlier one and the patches. */
	const int stands_in = p && is_anchor && e->whole && !p->head->anchor_count && strcmp(p->name, b->serves) != 0;
	const int is_lost = p && p->head->lost_steps && gw_digest_equal(&e->m.id, &p->head->manifest);
	struct gw_planner_object o = {
		.kind = kind_of(&e->m),
		.from = version_of(p, is_anchor ? NULL : gw_board_from_run(b, &e->m), e->m.from),
		.to = version_of(p, e->m.run, e->m.to),
		.bytes = gw_min_u64(e->m.object_bytes, GW_OBJECT_MAX_BYTES),
		.created_ns = e->m.created_ns,
		.copy = copy_of(e),
		.build = attempt_of(e),
		.is_retired = e->past && !stands_in,
		.is_unavailable = b->now < e->nowhere_until_ns || is_lost,
		.is_in_demand = p && gw_board_is_fetched(b, p, e),
		.was_wanted = e->key != 0,
		.was_front = p && gw_digest_equal(&e->m.id, &p->front),
	};

	o.stored_bytes = e->whole ? o.bytes : e->pieces ? o.bytes * e->here / e->pieces : 0;
	o.is_usable = !e->refuted && b->now >= e->failed_until_ns && gw_manifest_applies(&e->m) &&
		      is_in_known_run(o.to) && (is_anchor || is_in_known_run(o.from)) && !skips_stop(b, &e->m);
	gw_board_wake(b, e->failed_until_ns);
	gw_board_describe_pins(b, p ? p->head : head_of(b, e), e, &o);
	o.is_pinned |= b->trim && gw_board_publishes(b, e->m.policy) && gw_board_leads_to_first_anchor(b, &e->m);
	if (p && is_anchor)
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

/* A run may begin without an anchor, and its model is then the previous run's. */
uint64_t gw_board_model_bytes(const struct gw_board *b, const char *policy)
{
	const struct policy *p = gw_board_policy_by_name(b, policy);
	const struct entry *anchor = p && p->head ? gw_board_newest_anchor(b, p->head) : NULL;
	const struct gw_map_entry *me;

	for (size_t at = 0; !anchor && (me = gw_map_next(&b->entries, &at));) {
		const struct entry *e = me->value;

		if (e->reachable && e->m.kind == GW_KIND_ANCHOR && !strcmp(e->m.policy, policy))
			anchor = e;
	}
	return anchor && anchor->m.kind == GW_KIND_ANCHOR ? gw_min_u64(gw_anchor_model_bytes(&anchor->m), 1ull << 56)
							  : 0;
}

static struct gw_planner_disk describe_disk(struct gw_board *b, const struct policy *served)
{
	const struct entry *anchor = served && served->head ? gw_board_newest_anchor(b, served->head) : NULL;
	const int goes_back = served && served->head && has_passed_stop(b, served->head->run);
	const struct gw_run_version *reload = goes_back ? &b->stop : &b->disk.reload;

	if (served && (!b->disk_plan.model_bytes || (anchor && anchor->m.kind == GW_KIND_ANCHOR)))
		b->disk_plan.model_bytes = gw_board_model_bytes(b, served->name);
	return (struct gw_planner_disk){b->disk.state,
					b->disk_plan.model_bytes,
					version_of(served, b->disk.directory.run, b->disk.directory.number),
					version_of(served, b->disk.base.run, b->disk.base.number),
					version_of(served, reload->run, reload->number),
					version_of(served, b->disk.stream.count ? b->disk.stream_version.run : NULL,
						   b->disk.stream_version.number),
					goes_back};
}

static void describe_stream(const struct gw_board *b, struct host_view *host, struct view *v)
{
	v->facts.stream.objects = host->stream;
	for (size_t i = 0; i < b->disk.stream.count; i++) {
		const size_t index = index_of(v, gw_board_entry(b, &b->disk.stream.objects[i]));

		if (index != GW_PLANNER_NO_OBJECT)
			host->stream[v->facts.stream.length++] = index;
	}
}

static void describe_policy(struct gw_board *b, const struct policy *p, struct host_view *host, struct view *v)
{
	const int is_served = !strcmp(p->name, b->serves);
	const struct served *past = p->past_count ? gw_board_past_position(b, p) : NULL;
	const uint8_t *run = past ? past->run : p->head->run;
	const struct gw_map_entry *me;

	v->facts = (struct gw_planner_facts){
		.objects = v->objects,
		.now_ns = b->now,
		.newest = p->head->newest,
		.memory = p->memory,
		.position = version_of(p, run, gw_board_position(b, run)),
		.is_position_staged = gw_board_position(b, run) != gw_board_served_version(b, run),
		.disk = is_served ? &host->disk : NULL,
		.fallback = is_served ? gw_planner_fallback(&host->disk) : (struct gw_planner_version){0},
		.building = building_of(b, p),
		.follows = gw_board_follows(b, p->name) != 0,
		.has_engines = is_served != 0,
		.is_serving = gw_board_served_version(b, p->head->run) != GW_VERSION_NONE,
		.keeps_for_newcomers = p->duties & GW_KEEP_FOR_NEWCOMERS && !gw_planner_is_small(&host->disk),
		.is_position_unknown = b->cfg.expects_held != 0,
		.lacks_patches = !p->chain_known,
		.lacks_bridges = b->now < p->pending_until_ns,
		.is_supplier = gw_board_is_supplier(b, p) != 0,
		.is_building = host->facts.is_building || host->facts.build != GW_PLANNER_NO_OBJECT,
	};
	for (size_t at = 0; (me = gw_map_next(&b->entries, &at));) {
		struct entry *e = me->value;

		if (!e->reachable || strcmp(e->m.policy, p->name) != 0)
			continue;
		v->objects[v->facts.count] = describe_object(b, p, e);
		v->entries[v->facts.count++] = e;
	}
	describe_head(b, p, v);
	if (is_served)
		describe_stream(b, host, v);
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

	if (plan->build != GW_PLANNER_NO_OBJECT && b->disk_plan.plan.building == GW_DISK_BUILDS_NOW)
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
				     .piece_count = e->evicted_pieces,
				     .later_count = e->use.is_own ? e->later_count : 0,
				     .supplier = e->supplied_ns ? e->supplier : 0};
	e->told = 1;
	e->key = e->use.urgency;
}

static void carry_out_disk_plan(struct gw_board *b, const struct host_view *host)
{
	const struct gw_planner_chain *backlog = &host->facts.served->backlog;
	struct gw_board_disk_plan *out = &b->disk_plan;

	for (size_t i = 0; i < host->facts.count; i++) {
		struct entry *e = host->entries[i];
		struct policy *p = host->objects[i].is_announced ? gw_board_policy_by_name(b, e->m.policy) : NULL;

		e->use = host->uses[i];
		if (!e->use.is_deleted)
			continue;
		if (p) /* It is announced again if it comes back. */
			p->path_told = (struct gw_digest){{0}};
		b->reconsider |= e->use.is_own;
		gw_board_collect(b, e);
	}
	if (out->plan.building == GW_DISK_CANNOT_BUILD) {
		host->entries[host->facts.build]->rebuilt = REBUILD_FAILED;
		b->reconsider = 1;
	}
	out->anchor = out->plan.anchor == GW_PLANNER_NO_OBJECT ? (struct gw_digest){{0}}
							       : host->entries[out->plan.anchor]->m.id;
	out->allowance_bytes = host->disk.state.allowance_bytes;
	out->uses_base = gw_planner_uses_base(&host->disk);
	out->offers_stream = host->facts.served->offers_stream;
	out->is_stream_stranded = host->facts.served->is_stream_stranded;
	out->offer.count = host->facts.served->offer.length;
	for (size_t i = 0; i < out->offer.count; i++)
		out->offer.objects[i] = host->entries[host->facts.served->offer.objects[i]]->m.id;
	for (out->backlog_count = 0; out->backlog_count < gw_min_u64(backlog->length, GW_PLANNER_JOB_OBJECTS_MAX);) {
		const struct entry *e = host->entries[backlog->objects[out->backlog_count]];

		if (!e->whole || e->m.kind == GW_KIND_ANCHOR)
			break;
		out->backlog[out->backlog_count++] = e->m.id;
	}
}

/* Appends the policy's objects to the host's. */
static void plan_policy(struct gw_board *b, struct policy *p, struct host_view *host, struct view *v)
{
	const size_t first = host->facts.count;

	p->steps = 0;
	p->path_bytes = p->build_ns = 0;
	p->no_path = 0;
	if (!p->head || p->refuted || b->err)
		return;
	*v = (struct view){.objects = host->objects + first, .entries = host->entries + first};
	describe_policy(b, p, host, v);
	if (gw_planner_make_plan(&v->facts, &v->plan)) {
		b->err = GW_ENOMEM;
		return;
	}
	memcpy(host->uses + first, v->plan.uses, v->facts.count * sizeof *host->uses);
	host->facts.count += v->facts.count;
	if (v->plan.build != GW_PLANNER_NO_OBJECT)
		host->facts.build = first + v->plan.build;
	if (v->facts.disk) {
		host->facts.served = &v->plan;
		host->facts.is_serving = v->facts.is_serving;
	}
}

static void plan_host(struct gw_board *b, struct host_view *host)
{
	static const struct gw_planner_plan no_plan;
	const struct policy *served = gw_board_policy_by_name(b, b->serves);
	const struct entry *last_built = gw_board_entry(b, &b->last_rebuilt);
	const struct gw_map_entry *me;

	host->disk = describe_disk(b, served);
	host->facts = (struct gw_planner_host){
		.disk = &host->disk,
		.objects = host->objects,
		.served = &no_plan,
		.build = GW_PLANNER_NO_OBJECT,
		.now_ns = b->now,
		.store_limit_bytes = b->trim ? b->trim->bytes : 0,
		.is_building = b->is_rebuilding || (last_built && attempt_of(last_built) == GW_PLANNER_BUILDING),
		.trims = b->trim != NULL,
		.is_full = b->trim && b->trim->err,
	};
	for (size_t i = 0; i < b->policy_count; i++)
		b->policies[i]->rebuilds =
			b->policies[i]->duties & GW_KEEP_BY_REBUILDING && !gw_planner_is_small(&host->disk);
	gw_board_make_offer(b);
	if (b->trim)
		gw_board_mark_archives(b);
	for (int is_served = 1; is_served >= 0; is_served--)
		for (size_t i = 0; i < b->policy_count; i++)
			if ((served && b->policies[i] == served) == is_served)
				plan_policy(b, b->policies[i], host, &host->policies[i]);
	for (size_t at = 0; (me = gw_map_next(&b->entries, &at));) {
		struct entry *e = me->value;

		if (e->reachable && head_of(b, e))
			continue;
		host->objects[host->facts.count] = describe_object(b, NULL, e);
		host->uses[host->facts.count].is_source = attempt_of(e) == GW_PLANNER_BUILDING;
		host->entries[host->facts.count++] = e;
	}
	if (!b->err)
		b->err = gw_planner_plan_disk(&host->facts, host->uses, &b->disk_plan.plan);
}

void gw_board_plan(struct gw_board *b)
{
	const size_t room = gw_map_count(&b->entries) + 1;
	struct host_view host = {.objects = calloc(room, sizeof *host.objects),
				 .uses = calloc(room, sizeof *host.uses),
				 .entries = calloc(room, sizeof(struct entry *))};
	const struct gw_map_entry *me;

	if (host.objects && host.uses && host.entries)
		plan_host(b, &host);
	else
		b->err = GW_ENOMEM;
	if (!b->err)
		carry_out_disk_plan(b, &host);
	for (size_t i = 0; i < b->policy_count; i++) {
		if (!b->err && host.policies[i].objects)
			carry_out(b, b->policies[i], &host.policies[i], &host.policies[i].plan);
		gw_planner_free_plan(&host.policies[i].plan);
	}
	for (size_t at = 0; (me = gw_map_next(&b->entries, &at));)
		tell_swarm(b, me->value);
	free(host.objects);
	free(host.uses);
	free(host.entries);
}
