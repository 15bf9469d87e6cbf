#include "serve_world.h"

#include "base/stall.h"

/* The engine's age at each event, in seconds. */
enum { FAILS_EARLY_S = 14, VERIFIED_S = 20, OPEN_S = 23, SERVES_S = 26, FAILS_S = 60 };
enum { LIMIT_S = GW_ENGINE_STEP_NS / SECOND_NS, HOUR_S = 3600 };

void serve_world_init(struct serve_world *w, uint64_t seed)
{
	*w = (struct serve_world){.machine.can_stream = true,
				  .has_room = true,
				  .stall_ns = GW_ENGINE_STEP_NS,
				  .now_ns = 1000 * SECOND_NS,
				  .daemon = 100};
	gw_rng_init(&w->rng, seed);
}

static void set_verified(struct daemon_view *d)
{
	d->is_attached = d->is_verified = d->has_error = true;
}

static void say(struct daemon_view *d, enum gw_engine_notice notice)
{
	d->notice = notice;
	d->has_stopped = gw_engine_notice_kind(notice) == GW_ENGINE_NOTICE_STOPPED;
	d->trouble = d->has_stopped ? GW_TROUBLE_ENGINE_STOPPED : GW_TROUBLE_ENGINE_NOT_FOLLOWING;
	d->has_cause = true;
}

static struct look next_look(struct serve_world *w)
{
	struct look l = {.now_ns = w->now_ns += SECOND_NS, .daemon = {.pid = w->daemon, .has_answered = true}};

	if (w->now_ns < w->old_notice_until_ns)
		say(&l.daemon, w->old_notice);
	if (w->now_ns < w->old_workers_until_ns)
		set_verified(&l.daemon);
	l.stall_ns = w->stall_ns;
	return l;
}

bool serve_world_start(struct serve_world *w)
{
	for (unsigned s = 0; s < HOUR_S; s++) {
		struct look l = next_look(w);

		if (supervisor_wish(&w->machine) != GW_STREAM_WISH_DIRECTORY)
			l.source = SOURCE_STREAM;
		else if (w->has_room)
			l.source = SOURCE_DIRECTORY;
		else
			l.daemon.trouble = GW_TROUBLE_DISK;
		if (supervisor_step(&w->machine, &l).kind == ORDER_START)
			return true;
	}
	return false;
}

/* The daemon calls it busy after 15 s, and disconnects it after 60 s. */
static void be_silent(const struct serve_world *w, struct look *l, unsigned silent_s)
{
	const bool is_overdue = w->stall_ns && silent_s * SECOND_NS >= w->stall_ns;

	if (silent_s >= 15) {
		l->daemon.trouble = is_overdue ? GW_TROUBLE_ENGINE_NOT_FOLLOWING : GW_TROUBLE_ENGINE_BUSY;
		l->daemon.has_cause = true;
	}
	if (silent_s >= 60)
		l->daemon.is_attached = l->daemon.is_verified = l->daemon.gate_is_ready = false;
}

static void fail_early(const struct serve_world *w, enum fate fate, struct look *l)
{
	switch (fate) {
	case FATE_STREAM_FAILS:
		l->has_stream_failed = w->machine.start.is_streamed;
		l->has_died = !l->has_stream_failed;
		break;
	case FATE_ASKS_FOR_RESTART:
		say(&l->daemon, GW_ENGINE_NOTICE_STOPPED);
		break;
	case FATE_INCOMPLETE:
		say(&l->daemon, GW_ENGINE_NOTICE_INCOMPLETE);
		break;
	case FATE_LACKS_HOOK:
		say(&l->daemon, GW_ENGINE_NOTICE_HOOK_REQUIRED);
		l->has_died = true;
		break;
	default:
		l->has_died = fate != FATE_HANGS_LOADING;
		l->has_usage_error = fate == FATE_USAGE_ERROR;
	}
}

static void fail_late(const struct serve_world *w, enum fate fate, struct look *l, unsigned faulty_s)
{
	struct daemon_view *d = &l->daemon;
	const unsigned step_s = fate == FATE_TAKES_LONG_STEP ? 5 * LIMIT_S : 10 * LIMIT_S;

	if (fate != FATE_HANGS_IDLE)
		l->usage.processor_ns = faulty_s * SECOND_NS;
	switch (fate) {
	case FATE_COMPILES:
		l->usage.ended_processor_ns = faulty_s / 100 * SECOND_NS;
		[[fallthrough]];
	case FATE_TAKES_LONG_STEP:
		be_silent(w, l, faulty_s < step_s ? faulty_s : 0);
		l->has_lost_process = faulty_s % 100 == 0; /* a helper */
		break;
	case FATE_HANGS_IDLE:
	case FATE_HANGS_SPINNING:
		be_silent(w, l, faulty_s);
		break;
	case FATE_LOSES_WORKER:
		l->has_lost_process = !faulty_s;
		d->is_attached = d->is_verified = d->gate_is_ready = false;
		break;
	case FATE_POISONED:
		d->is_poisoned = true;
		d->is_verified = d->gate_is_ready = false;
		break;
	case FATE_LACKS_MEMORY:
		say(d, GW_ENGINE_NOTICE_NO_MEMORY);
		break;
	case FATE_NEEDS_OTHER_FILES:
		l->has_other_files = true;
		d->gate_is_ready = faulty_s < 10; /* Requests still need the old version. */
		break;
	case FATE_CANNOT_LOAD:
		say(d, GW_ENGINE_NOTICE_CANNOT_LOAD);
		l->has_current_moved = true;
		break;
	default:
		l->has_died = fate == FATE_DIES_SERVING;
	}
}

/* Returns for how many seconds the fault has gone on. */
static unsigned live(struct serve_world *w, enum fate fate, struct look *l, unsigned age_s)
{
	if (fate == FATE_WAITS_FOR_SHARDS) {
		l->waits_for_shard = age_s < HOUR_S;
		age_s = l->waits_for_shard ? 0 : age_s - HOUR_S;
	}
	if (fate >= FATE_USAGE_ERROR && fate < FATE_DIES_VERIFIED && age_s >= FAILS_EARLY_S) {
		fail_early(w, fate, l);
		return age_s - FAILS_EARLY_S;
	}
	if (age_s >= VERIFIED_S)
		set_verified(&l->daemon);
	l->has_died = fate == FATE_DIES_VERIFIED && age_s > VERIFIED_S;
	l->daemon.gate_is_ready = age_s >= OPEN_S;
	if (age_s < FAILS_S)
		return 0;
	fail_late(w, fate, l, age_s - FAILS_S);
	return age_s - FAILS_S;
}

static void disturb(struct serve_world *w, struct look *l)
{
	if (!gw_rng_below(&w->rng, 200)) {
		l->now_ns = w->now_ns += gw_rng_below(&w->rng, HOUR_S) * SECOND_NS;
		l->usage.is_runnable = l->usage.processor_ns != 0;
	}
	if (!gw_rng_below(&w->rng, 200)) {
		l->daemon = (struct daemon_view){.pid = -1};
		w->daemon++;
	}
}

bool serve_world_run(struct serve_world *w, enum fate fate)
{
	struct supervisor *m = &w->machine;

	for (unsigned age_s = 0; age_s < 2 * HOUR_S; age_s++) {
		struct look l = next_look(w);

		w->faulty_ns = live(w, fate, &l, age_s) * SECOND_NS;
		if (fate < FATE_USAGE_ERROR && age_s > FAILS_EARLY_S)
			disturb(w, &l);
		l.has_current = true;
		l.own_limit_ns = m->state < SUPERVISOR_SERVING ? 2 * GW_ENGINE_STEP_NS : GW_ENGINE_STEP_NS;
		l.answers_health = supervisor_needs_health(m, l.daemon.pid) && age_s >= SERVES_S;
		l.has_usage = supervisor_needs_usage(m, l.now_ns);
		if (supervisor_step(m, &l).kind != ORDER_END)
			continue;
		w->old_notice = l.daemon.notice;
		w->old_notice_until_ns = l.daemon.notice ? w->now_ns + 10 * SECOND_NS : 0;
		w->old_workers_until_ns = l.daemon.is_verified ? w->now_ns + gw_rng_below(&w->rng, 14) * SECOND_NS : 0;
		l = next_look(w);
		w->last_order = supervisor_step(m, &l).kind;
		return true;
	}
	return false;
}
