/* What this host says of its engines: how they are now, for health, and what they did with a version, for the ledger.
 */
#include <stdio.h>

#include "base/map.h"
#include "base/num.h"
#include "base/stall.h"
#include "base/utf8.h"
#include "config/keys.h"
#include "daemon/pool/island_pool.h"
#include "daemon/state/history.h"
#include "daemon/rollout/island_inside.h"
#include "daemon/common/tally.h"
#include "io/os/clock.h"
#include "io/os/files/fs_waits.h"
#include "report/ledger.h"
#include "report/record.h"

/* --- now --- */

/* All engines together: the slowest counts, and the error of one that is poisoned or refused, else the first. */
struct engines {
	struct gw_r_host_status s;
	char names[256], error[GW_RECORD_ERROR_MAX + 1], converts_to[GW_CONVERSION_BYTES];
	uint32_t present; /* attached, or away to load a version or for a long step */
	uint32_t away;
	uint64_t busy_ns;       /* the longest */
	uint32_t busy, stalled; /* engines that do not answer the daemon, and gates whose engines generate nothing */
	uint32_t silent;        /* gates that are closed because of their attached engines */
	uint32_t starting;      /* of those, the ones whose engines may still be starting their HTTP servers */
	enum gw_engine_notice notice; /* its kind, or none for a cost */
	int poisoned, loads, refused, has_failed;
};

/* "vllm 0.11, vllm 0.11 (waiting)": as many as fit. */
static void add_name(char *names, size_t cap, const struct gw_engine_status *st)
{
	int rests = st->holds == GW_VERSION_NONE || st->waits;
	size_t n = strlen(names);

	(void)snprintf(names + n, cap - n, "%s%s%s%s%s", n ? ", " : "", st->engine, rests ? " (" : "",
		       rests ? gw_engine_state_text(st->state) : "", rests ? ")" : "");
}

static uint64_t error_hash(const struct gw_engine_status *st)
{
	return gw_siphash13(0, 0, st->last_error, strlen(st->last_error));
}

static int must_reload(const struct gw_rollout_engine *e)
{
	return gw_island_engine_view(e->rollout->island, e->index).must_reload;
}

static int is_away(const struct gw_rollout_engine *e)
{
	return gw_loop_now_ns(e->rollout->env->loop) < e->back_by_ns;
}

/* Returns a bit for each gate whose engine `godwit serve` is starting, so that its absence is no fault. */
static uint64_t starting_gates(const struct gw_rollout *i)
{
	const struct gw_supervision *s = gw_engines_supervision(i->engines);
	const uint64_t now_ns = gw_clock_mono_ns();
	uint64_t gates = 0;

	for (uint32_t k = 0; k < GW_ENGINES_MAX; k++)
		gates |= (uint64_t)(now_ns < s->starting_until_ns[k]) << k;
	return gates;
}

/* Any error but the one that says why it loads. */
static int is_refused(const struct gw_rollout_engine *e, const struct gw_engine_status *st)
{
	if (!st->last_error[0] || (st->ranks && must_reload(e)))
		return 0;
	return !is_away(e) || error_hash(st) != e->left_with;
}

static void add_engine(struct engines *all, const struct gw_rollout_engine *e)
{
	const uint64_t busy_ns = gw_engines_busy_ns(e->rollout->engines, e->index);
	struct gw_engine_status st;

	gw_engines_status(e->rollout->engines, e->index, &st);
	if (!st.ranks && error_hash(&st) == e->ended_with && starting_gates(e->rollout))
		st.last_error[0] = 0; /* It says why the engine needed the restart. */
	all->present += st.ranks || is_away(e) || busy_ns;
	all->away += is_away(e) || (busy_ns && st.state == GW_ENGINE_DETACHED);
	all->busy += busy_ns != 0;
	all->busy_ns = gw_max_u64(all->busy_ns, busy_ns);
	all->loads |= is_away(e);
	all->refused |= is_refused(e, &st);
	if (!all->error[0] || e->poisoned || (!all->poisoned && is_refused(e, &st)))
		(void)gw_utf8_clean(all->error, sizeof all->error, st.last_error);
	if (!st.ranks)
		return;
	add_name(all->names, sizeof all->names, &st);
	if (st.converts_to[0])
		(void)gw_utf8_clean(all->converts_to, sizeof all->converts_to, st.converts_to);
	all->s.ranks += st.workers;
	if (gw_island_engine_view(e->rollout->island, e->index).is_up_to_date && st.staged != GW_VERSION_NONE)
		all->s.staged = (int64_t)st.staged;
	all->s.last_apply_ns = gw_max_u64(all->s.last_apply_ns, st.last_apply_ns);
	all->s.last_pause_ns = gw_max_u64(all->s.last_pause_ns, st.last_pause_ns);
	all->s.last_lost_ns = gw_max_u64(all->s.last_lost_ns, st.last_lost_ns);
	all->poisoned |= e->poisoned;
	all->loads |= must_reload(e);
}

static uint32_t gates_down(const struct gw_gates *gates, enum gw_admit_down down)
{
	uint32_t count = 0;
	struct gw_admit_view v;
	struct gw_gate *g;

	for (uint32_t k = 0; (g = gw_gates_at(gates, k)); k++) {
		gw_gate_view(g, &v);
		count += !v.serves && v.why == GW_REFUSE_DOWN && v.down == down;
	}
	return count;
}

/* The engines' own notice, unless a silent engine or a server that never attached is the more serious matter. */
static enum gw_engine_notice notice_of(const struct gw_rollout *i, const struct engines *all, const char **text)
{
	const enum gw_engine_notice kind = gw_engine_notice_kind(gw_engines_notice(i->engines, text));
	const uint64_t stall_ns = i->env->cfg->limits_stall;
	/* `godwit serve` sees whether the engine works, and ends one that hangs. */
	const uint64_t patience_ns = gw_max_u64(gw_engines_supervision(i->engines)->patience_ns, GW_ENGINE_STEP_NS);
	const int is_overdue = stall_ns && all->busy_ns >= gw_max_u64(stall_ns, patience_ns);
	uint32_t unattached = 0;
	struct gw_gate *g;

	for (uint32_t k = 0; (g = gw_gates_at(i->gates, k)); k++)
		unattached += gw_gate_unattached_ns(g) >= GW_ENGINES_PATIENCE_NS;
	if (gw_engine_notice_is_unhealthy(kind) || (!is_overdue && unattached <= all->away))
		return kind == GW_ENGINE_NOTICE_COST ? GW_ENGINE_NOTICE_NONE : kind;
	*text = is_overdue ? GW_ENGINE_BUSY_TEXT ", for longer than a step takes; read its log, and restart it if it hangs" :
		"a server answers at gate.engine but has not attached; unless it is in a long step, install the package "
		"godwit and start the engine "
		"with `--model-loader-extra-config '{\"socket\": ...}'` (vLLM also needs `--load-format godwit`); if "
		"the engine has attached, set gate.engine to the address that it reports";
	return GW_ENGINE_NOTICE_NOT_FOLLOWING;
}

/* Where the ledger says that engines were here before the start: one a gate, or as many as at the end. */
static uint32_t expected_at_start(const struct gw_rollout *i)
{
	const struct gw_ledger *l = gw_node_ledger(i->env->node);
	uint32_t before = gw_island_view(i->island).engines_before, n = before ? before : 1;

	while (gw_gates_at(i->gates, n))
		n++;
	for (size_t k = 0; k < l->n; k++)
		if (l->v[k].is.checks_passed && !strcmp(l->v[k].policy, i->env->cfg->serve_policy))
			return (uint32_t)gw_min_u64(n, gw_engines_count(i->engines));
	return 0;
}

/* A drain is how an operator says that fewer are meant. */
static void expect(struct gw_rollout *i, uint32_t present)
{
	if (!i->expected)
		i->expected = expected_at_start(i);
	if (i->draining && present < i->expected)
		i->expected = present ? present : 1;
}

/* Whether the host is drained, or all of its engines are about to be stopped. */
static int is_draining(const struct gw_rollout *i)
{
	uint32_t leaving = 0;

	while (gw_gates_at(i->gates, leaving) && i->leaves[leaving].phase != GW_STAYS)
		leaving++;
	return i->draining || (leaving && !gw_gates_at(i->gates, leaving));
}

/* All that is unhealthy comes before what is only worth a note. */
static enum gw_trouble trouble_of(const struct gw_rollout *i, const struct engines *all, int adapter_refused)
{
	if (all->notice == GW_ENGINE_NOTICE_STOPPED)
		return GW_TROUBLE_ENGINE_STOPPED;
	if (all->notice == GW_ENGINE_NOTICE_NOT_FOLLOWING)
		return GW_TROUBLE_ENGINE_NOT_FOLLOWING;
	if (all->poisoned)
		return GW_TROUBLE_POISONED;
	if (gw_disk_driver_shortage(i->disk)[0])
		return GW_TROUBLE_DISK;
	if (all->silent > gw_min_u64(all->busy, all->stalled)) /* A long step generates nothing. */
		return GW_TROUBLE_ENGINE_SILENT;
	if (all->present + (uint32_t)__builtin_popcountll(i->retired | starting_gates(i)) < i->expected && !all->s.draining)
		return GW_TROUBLE_ENGINE_GONE;
	if (all->has_failed)
		return GW_TROUBLE_ENGINE_FAILED;
	if (all->refused || (all->error[0] && !all->loads && !all->busy_ns))
		return GW_TROUBLE_FAILED;
	if (adapter_refused)
		return GW_TROUBLE_ADAPTER;
	if (all->loads)
		return GW_TROUBLE_RELOADS;
	if (all->busy_ns)
		return GW_TROUBLE_ENGINE_BUSY;
	if (all->s.draining)
		return GW_TROUBLE_DRAINING;
	if (all->notice == GW_ENGINE_NOTICE_FALLBACK)
		return GW_TROUBLE_RELOADS; /* with a notice, the asker shows it as engine_fallback */
	return all->s.ranks && !gates_down(i->gates, GW_DOWN_ENGINE) ? GW_TROUBLE_NONE : GW_TROUBLE_NO_ENGINE;
}

static enum gw_host_state state_of(const struct gw_rollout *i, const struct engines *all)
{
	if (gw_island_view(i->island).serves)
		return GW_HOST_IDLE; /* the node works it out */
	if (gw_island_view(i->island).waits)
		return GW_HOST_WAITING;
	return all->poisoned ? GW_HOST_POISONED : GW_HOST_IDLE;
}

/* A failure is forgotten when no engine is missing, or when none is wanted. */
static void add_supervision(struct gw_rollout *i, struct engines *all)
{
	struct gw_supervision *s = gw_engines_supervision(i->engines);
	const uint64_t stall_ns = i->env->cfg->limits_stall;

	if (all->s.draining || (all->s.ranks && !gates_down(i->gates, GW_DOWN_ENGINE)))
		s->failure[0] = 0;
	if ((all->has_failed = s->failure[0] != 0))
		(void)gw_utf8_clean(all->error, sizeof all->error, s->failure);
	for (uint32_t k = 0; gw_gates_at(i->gates, k); k++)
		all->stalled += gw_gate_is_stalled(gw_gates_at(i->gates, k), stall_ns, s->patience_ns) != 0;
	if (all->stalled)
		(void)snprintf(all->error, sizeof all->error, "%s", GW_ENGINE_STALLED_TEXT);
}

/* An engine attaches, and then compiles and warms up for minutes before its HTTP server listens. */
static void add_silence(struct gw_rollout *i, struct engines *all)
{
	const uint64_t patience_ns = gw_max_u64(gw_engines_supervision(i->engines)->patience_ns, 2 * GW_ENGINE_STEP_NS);
	struct gw_admit_view v;
	struct gw_gate *g;

	for (uint32_t k = 0; (g = gw_gates_at(i->gates, k)); k++) {
		const uint64_t before_ns = gw_gate_starting_ns(g); /* The gate's thread may change both meanwhile. */
		uint64_t starting_ns;

		gw_gate_view(g, &v);
		if (v.serves || v.why != GW_REFUSE_DOWN || v.down != GW_DOWN_SILENT)
			continue;
		starting_ns = gw_max_u64(before_ns, gw_gate_starting_ns(g));
		all->silent++;
		all->starting += starting_ns && starting_ns < patience_ns;
	}
}

/* The text of a start makes a note of engine_silent, so it must not hide what that trouble outranks. */
static bool only_starts(const struct gw_rollout *i, const struct engines *all, int adapter_refused)
{
	struct engines rest = *all;

	rest.silent = 0;
	return all->starting == all->silent && !gw_trouble_is_unhealthy(trouble_of(i, &rest, adapter_refused));
}

static enum gw_prospect prospect_of(struct gw_rollout *i, const struct engines *all)
{
	/* `godwit serve` asks several times a second, except while it waits for an engine to end. */
	const uint64_t heard_ns = gw_engines_supervision(i->engines)->heard_ns, lasts_ns = GW_ENGINES_PATIENCE_NS;

	if (i->draining)
		return GW_PROSPECT_DRAINED;
	if (heard_ns && gw_loop_now_ns(i->env->loop) < heard_ns + lasts_ns)
		return GW_PROSPECT_ENGINE;
	return all->present && !all->s.draining ? GW_PROSPECT_ENGINE : GW_PROSPECT_NO_ENGINE;
}

static void report_served(struct gw_rollout *i)
{
	struct engines all = {.s = {.staged = -1, .draining = (uint8_t)is_draining(i)}};
	char engine[65]; /* the message's limit */
	struct gw_weight_bytes bytes = gw_engines_bytes(i->engines);
	char refusal[GW_RECORD_ERROR_MAX];
	struct gw_wr adapters;
	const char *notice;
	int adapter_refused;

	for (uint32_t k = 0; k < gw_engines_count(i->engines); k++)
		add_engine(&all, &i->e[k]);
	expect(i, all.present);
	add_supervision(i, &all);
	add_silence(i, &all);
	all.s.for_engines = all.present || all.has_failed || !i->retired || (uint32_t)__builtin_popcountll(i->retired) < i->expected;
	all.notice = notice_of(i, &all, &notice);
	if (gw_disk_driver_shortage(i->disk)[0])
		(void)gw_utf8_clean(all.error, sizeof all.error, gw_disk_driver_shortage(i->disk));
	if (!all.has_failed && gw_board_disk_plan(gw_node_board(i->env->node))->plan.wait == GW_DISK_WAITS_FOR_ENGINE)
		gw_rollout_describe_wait(i, all.error, sizeof all.error);
	if (!all.error[0])
		(void)gw_utf8_clean(all.error, sizeof all.error, gw_island_view(i->island).error);
	gw_wr_init(&adapters, GW_RECORD_ADAPTERS_MAX);
	adapter_refused = gw_adapters_pack(i->adapters, &adapters, refusal);
	all.s.trouble = (uint8_t)trouble_of(i, &all, adapter_refused);
	all.s.loads_adapters = gw_adapters_have_engines(i->adapters) != 0;
	if (!all.error[0] && all.s.trouble == GW_TROUBLE_ADAPTER)
		(void)gw_utf8_clean(all.error, sizeof all.error, refusal);
	if (all.s.trouble == GW_TROUBLE_ENGINE_SILENT && only_starts(i, &all, adapter_refused))
		(void)gw_utf8_clean(all.error, sizeof all.error, GW_ENGINE_STARTING_TEXT);
	if (all.s.trouble == GW_TROUBLE_ENGINE_BUSY)
		(void)gw_utf8_clean(all.error, sizeof all.error, GW_ENGINE_BUSY_TEXT);
	if (!all.error[0] && all.notice) /* for askers that do not know the field `notice` */
		(void)gw_utf8_clean(all.error, sizeof all.error, notice);
	if (all.notice || !all.s.trouble) /* Askers would take a cost for the cause of the trouble. */
		all.s.notice = gw_text_of(notice);
	all.s.prospect = (uint8_t)prospect_of(i, &all);
	all.s.is_held = gw_island_view(i->island).is_at_stop != 0;
	all.s.bytes_in_place = bytes.in_place;
	all.s.bytes_by_loader = bytes.by_loader;
	all.s.bytes_unverified = bytes.unverified;
	all.s.bytes_unused = bytes.unused;
	all.s.adapters = (struct gw_bytes){adapters.p, adapters.n};
	all.s.policy = gw_text_of(i->env->cfg->serve_policy);
	all.s.engine = (struct gw_text){engine, gw_utf8_clean(engine, sizeof engine, all.names)};
	all.s.last_error = gw_text_of(all.error);
	all.s.converts_to = gw_text_of(all.converts_to);
	all.s.state = (uint8_t)state_of(i, &all);
	if (i->local)
		gw_meter_read(gw_local_meter(i->local), &all.s);
	gw_meter_read(gw_disk_driver_meter(i->disk), &all.s);
	(void)gw_node_report(i->env->node, &all.s);
	gw_wr_free(&adapters);
}

/* A scaler replaces an island that was killed, so nobody would bring it back or run `godwit mesh forget`. */
static void forget_lost_islands(struct gw_rollout *i)
{
	enum { SHOWN_WAITS = 5 };
	const struct gw_roster *roster = gw_mesh_roster(gw_node_mesh(i->env->node));

	for (gw_host host = 1; host < roster->n; host++) {
		const struct gw_roster_entry *e = gw_roster_at(roster, host);

		if (e && !e->out && e->state == GW_MEMBER_DEAD &&
		    gw_loop_now_ns(i->env->loop) > gw_roster_notes(e)->gone_ns + SHOWN_WAITS * i->env->cfg->pool_wait &&
		    gw_island_pool_is_scaled(i->cfg.island_pool, e->record->island))
			gw_env_post(i->env, &(struct gw_event){.kind = GW_EV_LEAVE, .host = host});
	}
}

static void report_pool(struct gw_rollout *i)
{
	struct gw_r_host_status s = {.policy = gw_text_of(gw_config_pool_policy(i->env->cfg))};
	char text[GW_ISLAND_POOL_TEXT_BYTES], reason[GW_ISLAND_POOL_TEXT_BYTES];
	struct gw_island_pool_counts n;
	struct gw_wr table, waits;

	gw_wr_init(&waits, GW_RECORD_WAITS_MAX);
	gw_island_pool_waits(i->cfg.island_pool, &waits);
	s.pool_waits = (struct gw_bytes){waits.p, waits.n};
	gw_wr_init(&table, GW_RECORD_TABLE_MAX);
	gw_island_pool_table(i->cfg.island_pool, &table);
	s.pool_table = (struct gw_bytes){table.p, table.n};
	gw_island_pool_counts(i->cfg.island_pool, &n);
	s.pool_waiting = n.waiting;
	s.pool_in_flight = n.in_flight;
	s.pool_islands = n.islands;
	s.pool_ready_islands = n.ready_islands;
	s.pool_wanted_islands = gw_island_pool_demand(i->cfg.island_pool, reason);
	s.pool_demand_reason = gw_text_of(reason);
	s.pool_paused = n.paused != 0;
	s.pool_rollout_bytes = n.rollout_bytes;
	s.pool_wire_bytes = n.wire_bytes;
	s.trouble = (uint8_t)gw_island_pool_trouble(i->cfg.island_pool, text);
	s.last_error = gw_text_of(text);
	gw_node_report_pool(i->env->node, &s);
	gw_wr_free(&table);
	gw_wr_free(&waits);
	forget_lost_islands(i);
}

void gw_rollout_describe_wait(const struct gw_rollout *i, char *out, size_t cap)
{
	(void)gw_island_describe_wait(i->island, out, cap);
	if (gw_board_disk_plan(gw_node_board(i->env->node))->plan.wait == GW_DISK_WAITS_FOR_ENGINE)
		(void)snprintf(out, cap, "the disk has no room for the next version until an engine has loaded its checkpoint");
}

/* A message with a text that is not UTF-8 would be refused as a whole. */
static struct gw_text text_up_to(const char *s, size_t max)
{
	return gw_text_of(strlen(s) <= max && gw_utf8_ok(s, strlen(s)) ? s : "");
}

void gw_rollout_describe_disk(const struct gw_rollout *r, struct gw_m_ctl_policy_states *out)
{
	const struct gw_board_disk_plan *disk = gw_board_disk_plan(gw_node_board(r->env->node));
	const char *path = gw_local_path(r->local);

	if (!r->folders)
		return;
	out->base_state = gw_text_of(gw_local_is_open(r->local) ? "checking" : path[0] ? "used" : "none");
	out->base = text_up_to(path, 1024);
	out->base_converting = text_up_to(gw_local_converting(r->local), 1024);
	out->base_rejection = text_up_to(gw_local_rejection(r->local), 511);
	out->disk_refusal = gw_text_of(disk->plan.wait == GW_DISK_LACKS_ROOM_TO_FETCH ? gw_disk_driver_shortage(r->disk) : "");
	if (r->env->cfg->publish_policy[0])
		return;
	out->model_bytes = disk->model_bytes;
	out->disk_needed_bytes = gw_planner_least_bytes(disk->model_bytes, disk->uses_base);
	out->disk_allowance_bytes = disk->allowance_bytes;
}

static void report_file_system(const struct gw_env *env)
{
	char text[GW_FS_WAITS_TEXT_BYTES];
	const uint64_t limit_ns = env->cfg->limits_stall;
	const int is_stalled = limit_ns && gw_fs_waits_stalled() && gw_fs_waits_longest_ns(text) >= limit_ns;

	gw_node_report_trouble(env->node, GW_TROUBLE_FILE_SYSTEM, is_stalled ? text : "");
}

void gw_rollout_report(struct gw_rollout *i)
{
	const int disk_err = gw_slots_error(i->cfg.slots);
	char wait[GW_NODE_WAIT_TEXT_BYTES];

	gw_rollout_describe_wait(i, wait, sizeof wait);
	gw_node_report_wait(i->env->node, wait);
	report_file_system(i->env);
	gw_node_report_disk(i->env->node, disk_err == GW_EAGAIN ? 0 : disk_err); /* A hang is reported above. */
	if (i->env->cfg->serve_policy[0])
		report_served(i);
	if (i->cfg.island_pool)
		report_pool(i);
}

/* --- the ledger --- */

/* A version that was in the store at the start may have no entry. */
static struct gw_ledger_entry *entry_of(struct gw_rollout *i, const uint8_t run[GW_RUN_BYTES], uint64_t version)
{
	struct gw_ledger *l = gw_node_ledger(i->env->node);
	struct gw_ledger_entry *it = gw_ledger_find(l, run, version);
	const struct gw_manifest *m = it ? NULL : gw_board_version(gw_node_board(i->env->node), run, version);

	return m ? gw_ledger_open(l, m) : it;
}

static void noted(struct gw_rollout *i)
{
	gw_node_ledger(i->env->node)->changed = 1;
	gw_history_look(i->cfg.history);
}

void gw_rollout_note_state(struct gw_rollout_engine *e, enum gw_engine_state state)
{
	struct gw_engine_status st;

	if (state != GW_ENGINE_DETACHED && state != GW_ENGINE_POISONED)
		return;
	if (e->proven.holds || e->poisoned) {
		gw_engines_status(e->rollout->engines, e->index, &st);
		e->ended_with = error_hash(&st);
	}
	e->proven.holds = 0;
	e->poisoned = state == GW_ENGINE_POISONED;
}

void gw_rollout_note_left(struct gw_rollout_engine *e, uint64_t back_by_ns)
{
	struct gw_engine_status st;

	gw_engines_status(e->rollout->engines, e->index, &st);
	e->back_by_ns = back_by_ns;
	e->left_with = error_hash(&st);
}

/* One that was away may come back to another place. */
static void note_present(struct gw_rollout_engine *e)
{
	struct gw_rollout *i = e->rollout;
	struct gw_rollout_engine *was = e;
	uint32_t proven = 1;

	for (struct gw_rollout_engine *o = i->e; o < i->e + gw_engines_count(i->engines); o++) {
		proven += o != e && o->proven.holds;
		if (!e->proven.holds && !e->poisoned && !is_away(was))
			was = o;
	}
	was->back_by_ns = 0;
	if (!e->proven.holds)
		i->retired &= i->retired - 1; /* Only their number counts, so any bit may go. */
	if (proven > i->expected)
		i->expected = proven;
}

void gw_rollout_note_staged(struct gw_rollout_engine *e, const uint8_t run[GW_RUN_BYTES], uint64_t version)
{
	struct gw_rollout *i = e->rollout;

	gw_ledger_reach(gw_node_ledger(i->env->node), entry_of(i, run, version), GW_LEDGER_STAGED,
			gw_clock_wall_ns());
	noted(i);
}

/* What was known before the first engine served has waited for that engine's start, not for the mesh. */
static void note_serving(struct gw_rollout *i, struct gw_ledger_entry *it)
{
	uint64_t wall_ns = gw_clock_wall_ns();

	if (!i->first_served_ns)
		i->first_served_ns = wall_ns;
	if (it && !it->is.at_ns[GW_LEDGER_SERVING] &&
	    (it->is.published_here ? it->is.published_ns : it->is.at_ns[GW_LEDGER_HEARD]) > i->first_served_ns)
		gw_tally_span(GW_TIME_CONVERGENCE, it->is.published_ns, wall_ns);
	gw_ledger_reach(gw_node_ledger(i->env->node), it, GW_LEDGER_SERVING, wall_ns);
}

/* An engine that has waited is told of again when it computes: that is no second check. */
void gw_rollout_note_proven(struct gw_rollout_engine *e, const uint8_t run[GW_RUN_BYTES], uint64_t version, int computes)
{
	struct gw_rollout *i = e->rollout;
	struct gw_ledger_entry *it = entry_of(i, run, version);
	int again = e->proven.holds && e->proven.version == version && !memcmp(e->proven.run, run, GW_RUN_BYTES);
	struct gw_engine_status st;

	gw_engines_status(e->rollout->engines, e->index, &st);
	if (it && st.commits != e->proven.commits) {
		it->is.pause_ns = gw_max_u64(it->is.pause_ns, st.last_pause_ns);
		it->is.lost_ns = gw_max_u64(it->is.lost_ns, st.last_lost_ns);
	}
	if (it && !again)
		it->is.checks_passed++;
	if (computes)
		note_serving(i, it);
	memcpy(e->proven.run, run, GW_RUN_BYTES);
	e->proven.version = version;
	e->proven.commits = st.commits;
	note_present(e);
	e->poisoned = 0;
	e->proven.holds = 1;
	noted(i);
}

static int is_mismatch(int err)
{
	return err == GW_EFINGERPRINT || err == GW_EBASE;
}

void gw_rollout_note_failed(struct gw_rollout *i, const uint8_t run[GW_RUN_BYTES], uint64_t version, int err,
			   const char *text)
{
	struct gw_ledger_entry *it = entry_of(i, run, version);

	if (it && is_mismatch(err))
		it->is.checks_failed++;
	(void)gw_ledger_fail(gw_node_ledger(i->env->node), it, text);
	noted(i);
}

void gw_rollout_note_scrub(struct gw_rollout_engine *e, int err, const char *text)
{
	struct gw_rollout *i = e->rollout;
	struct gw_ledger_entry *it = entry_of(i, e->proven.run, e->proven.version);

	if (!it || (err && !is_mismatch(err))) /* it came to no result */
		return;
	it->is.scrubs++;
	it->is.checks_passed += !err;
	if (err)
		gw_rollout_note_failed(i, e->proven.run, e->proven.version, err, text);
	else
		noted(i);
}
