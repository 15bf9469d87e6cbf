#include "pool/outlier.h"

#include <assert.h>
#include <inttypes.h>
#include <stdio.h>

#include "base/map.h"
#include "base/num.h"
#include "base/stall.h"
#include "base/utf8.h"

#define SECOND_NS UINT64_C(1000000000)
#define BACKOFF_MIN_NS (2 * SECOND_NS)
#define BACKOFF_MAX_NS (64 * SECOND_NS)
#define EJECT_NS (30 * SECOND_NS)
#define SILENCE_MEMORY_NS (3600 * SECOND_NS)

enum {
	SUSPECT_ERRORS = 3, /* in a row, after which the routing tests a target */
	EJECT_ERRORS = 12,  /* in a row, and as many successes in a row at the witness */
	EJECT_FAULTS = 8,   /* among a target's last 16 outcomes */
	SILENCE_FACTOR = 4, /* A target is probed after this fraction of the silence that would eject it. */
	FEW_REQUESTS = 8,   /* So few do not keep a probe waiting in an engine's queue. */
};

/* --- ejecting --- */

static int is_in_service(const struct gw_target *t)
{
	return t->rules.takes_requests && !t->is_ejected;
}

static int has_witness(const struct gw_outliers *o, const struct gw_target *t,
		       int (*testifies)(const struct gw_target *witness, const struct gw_target *t))
{
	const struct gw_target *witness;

	for (uint32_t i = 0; (witness = gw_routing_target(o->routing, i)); i++)
		if (witness != t && is_in_service(witness) && testifies(witness, t))
			return 1;
	return 0;
}

static void end_silence(struct gw_track_record *r, uint64_t now_ns)
{
	r->silent_since_ns = now_ns;
	r->is_probed = r->is_silent = 0;
}

static void back_off(struct gw_track_record *r, uint64_t now_ns)
{
	r->backoff_ns = gw_min_u64(gw_max_u64(2 * r->backoff_ns, BACKOFF_MIN_NS), BACKOFF_MAX_NS);
	r->backoff_began_ns = now_ns;
	r->is_probed = 0;
}

static void eject(struct gw_outliers *o, struct gw_target *t, uint64_t now_ns)
{
	struct gw_track_record *r = &t->record;

	if (now_ns - r->backoff_began_ns > r->backoff_ns + 2 * BACKOFF_MAX_NS)
		r->backoff_ns = 0;
	back_off(r, now_ns);
	gw_routing_eject(o->routing, t, 1);
	o->has_changed = 1;
}

/* Its record stays bad, so that a few more errors eject it again. */
static void restore(struct gw_outliers *o, struct gw_target *t, uint64_t now_ns)
{
	t->record.errors = (uint32_t)gw_min_u64(t->record.errors, EJECT_ERRORS - SUSPECT_ERRORS);
	t->record.excused_turn = gw_routing_turn(o->routing);
	end_silence(&t->record, now_ns);
	gw_routing_eject(o->routing, t, 0);
	o->has_changed = 1;
}

/* --- errors --- */

/* The request has failed at `t` and then succeeded at the witness, which proves that the error was t's fault. */
static void blame(struct gw_outliers *o, struct gw_target *t, const struct gw_target *witness, uint64_t now_ns)
{
	t->record.faults = t->record.faults << 1 | 1;
	if (is_in_service(t) && is_in_service(witness) && !witness->record.faults &&
	    __builtin_popcount(t->record.faults & UINT16_MAX) >= EJECT_FAULTS)
		eject(o, t, now_ns);
}

void gw_outliers_succeeded(struct gw_outliers *o, struct gw_routed *q, uint64_t now_ns)
{
	struct gw_track_record *r = &q->target->record;
	struct gw_target *t;

	gw_outliers_progress(o, q->target, now_ns);
	if (now_ns - q->sent_ns > o->longest_reply_ns) {
		o->longest_reply_ns = now_ns - q->sent_ns;
		o->forget_reply_ns = now_ns + SILENCE_MEMORY_NS;
	}
	(void)gw_routing_keeps_failing(o->routing, q, 0, now_ns);
	r->errors = 0;
	r->successes += r->successes < EJECT_ERRORS;
	r->success_turn = gw_max_u64(r->success_turn, q->turn);
	r->faults <<= 1;
	q->target->test_turn = 0;
	for (uint32_t k = 0; k < q->failure_n; k++)
		for (uint32_t i = 0; (t = gw_routing_target(o->routing, i)); i++)
			if (t->serial == q->failures[k].serial && q->failures[k].turn > t->record.excused_turn)
				blame(o, t, q->target, now_ns);
	q->failure_n = 0;
}

static int succeeds_meanwhile(const struct gw_target *witness, const struct gw_target *t)
{
	return witness->record.successes == EJECT_ERRORS && witness->record.success_turn > t->record.first_error_turn;
}

void gw_outliers_failed(struct gw_outliers *o, struct gw_routed *q, const char *error, uint64_t now_ns)
{
	struct gw_target *t = q->target;
	struct gw_track_record *r = &t->record;
	const int is_repeated = gw_routing_keeps_failing(o->routing, q, 1, now_ns);

	assert(q->list == &t->sent);
	(void)gw_utf8_clean(r->last_error, sizeof r->last_error, error);
	r->successes = 0;
	if (q->failure_n < GW_ROUTING_AVOIDED_MAX)
		q->failures[q->failure_n++] = (struct gw_failure){t->serial, q->turn};
	/* Errors come at once and successes after minutes. An error that overtakes an older request is not in a row. */
	if (q == t->sent.first && !is_repeated && !r->errors++)
		r->first_error_turn = q->turn;
	if (r->errors < (is_repeated ? 1 : SUSPECT_ERRORS) || !is_in_service(t))
		return;
	/* The number of turns is irregular, so that no rhythm of good and bad requests gives one target the bad ones.
	 */
	gw_routing_test(o->routing, t, gw_siphash13(0, 0, &q->turn, sizeof q->turn));
	if (r->errors >= EJECT_ERRORS && has_witness(o, t, succeeds_meanwhile))
		eject(o, t, now_ns);
}

/* --- hangs --- */

void gw_outliers_progress(struct gw_outliers *o, struct gw_target *t, uint64_t now_ns)
{
	const uint64_t silence_ns = now_ns - t->record.silent_since_ns;

	if (!t->is_ejected && t->record.is_probed && silence_ns > o->longest_silence_ns) {
		o->longest_silence_ns = silence_ns;
		o->forget_ns = now_ns + SILENCE_MEMORY_NS;
	}
	gw_outliers_alive(t, now_ns);
}

int gw_outliers_doubts(const struct gw_target *t)
{
	return t->rules.takes_requests && (t->is_ejected ? t->sent.first != NULL : t->record.is_probed);
}

void gw_outliers_alive(struct gw_target *t, uint64_t now_ns)
{
	if (t->is_ejected)
		t->record.silent_since_ns = now_ns;
	else
		end_silence(&t->record, now_ns);
}

static uint64_t shortest_silence(const struct gw_outliers *o)
{
	return gw_min_u64(o->hang_ns, EJECT_NS);
}

/* The silence after which new requests go elsewhere. If only its replies show that an engine computes, then one that
 * is full of unstreamed requests looks like one that hangs, until the first of them ends. */
static uint64_t eject_timeout(const struct gw_outliers *o, const struct gw_target *t)
{
	const bool is_opaque = !t->reports_load && t->lacks_health_check;

	if (!is_opaque || !t->sent.first || t->sent.first->is_streamed)
		return shortest_silence(o);
	return gw_max_u64(SILENCE_FACTOR * shortest_silence(o), 2 * o->longest_reply_ns);
}

/* The silence after which its requests are taken away. The island can see whether its engine works, so it decides,
 * unless the user wants less time than engines allow for a step. */
static uint64_t hang_timeout(const struct gw_outliers *o, const struct gw_target *t)
{
	const uint64_t timeout_ns = gw_max_u64(o->hang_ns, eject_timeout(o, t));

	return o->hang_ns < GW_ENGINE_STEP_NS ? timeout_ns : gw_max_u64(timeout_ns, t->patience_ns);
}

void gw_outliers_probed(struct gw_outliers *o, struct gw_target *t, unsigned status, uint64_t now_ns)
{
	if (t->is_ejected && status && status < 500)
		restore(o, t, now_ns);
	else if (t->is_ejected)
		back_off(&t->record, now_ns);
	else if (status < 500 || status == 503) /* A probe that did not reach the engine is repeated later. */
		end_silence(&t->record, now_ns);
}

/* A probe may wait behind many requests in a sound engine. It is then a hang only if later requests have finished. */
static int is_livelier(const struct gw_target *witness, const struct gw_target *t)
{
	return !witness->record.is_probed &&
	       (!t->sent.first || t->outstanding <= FEW_REQUESTS || witness->record.success_turn > t->sent.first->turn);
}

static int exists(const struct gw_target *witness, const struct gw_target *t)
{
	(void)witness;
	(void)t;
	return 1;
}

static enum gw_outlier_action tick_ejected(const struct gw_outliers *o, struct gw_target *t, uint64_t now_ns)
{
	struct gw_track_record *r = &t->record;
	const int is_needed = !has_witness(o, t, exists);
	const uint64_t wait_ns = r->is_probed ? BACKOFF_MAX_NS : is_needed ? BACKOFF_MIN_NS : r->backoff_ns;
	const int fails_probes = r->is_silent || r->backoff_ns > BACKOFF_MIN_NS ||
				 (r->is_probed && now_ns - r->backoff_began_ns >= shortest_silence(o));

	if (o->hang_ns && (t->sent.first || gw_target_count_doubted(t)) && !is_needed && fails_probes &&
	    now_ns - r->silent_since_ns >= hang_timeout(o, t))
		return GW_OUTLIER_HANGS;
	if (!t->rules.takes_requests || now_ns - r->backoff_began_ns < wait_ns)
		return GW_OUTLIER_NOTHING;
	r->backoff_began_ns = now_ns;
	r->is_probed = 1;
	return GW_OUTLIER_PROBE;
}

enum gw_outlier_action gw_outliers_tick(struct gw_outliers *o, struct gw_target *t, uint64_t now_ns)
{
	struct gw_track_record *r = &t->record;
	uint64_t silence_ns;

	if (now_ns >= o->forget_ns)
		o->longest_silence_ns = 0;
	if (now_ns >= o->forget_reply_ns)
		o->longest_reply_ns = 0;
	if (!t->rules.takes_requests) /* Its gate has noticed, and the engine that comes back may be a new one. */
		r->excused_turn = gw_routing_turn(o->routing);
	if (t->is_ejected)
		return tick_ejected(o, t, now_ns);
	if (o->hang_ns && !t->rules.takes_requests && r->is_probed) { /* Its gate has noticed first. */
		r->is_silent = 1;
		/* A gate that was only drained is in no doubt. */
		return gw_target_count_doubted(t) && now_ns - r->silent_since_ns >= hang_timeout(o, t) &&
				       has_witness(o, t, exists)
			       ? GW_OUTLIER_HANGS
			       : GW_OUTLIER_NOTHING;
	}
	if (!o->hang_ns || !t->rules.takes_requests || r->is_silent || !r->silent_since_ns ||
	    (!t->sent.first && !r->is_probed)) {
		end_silence(r, now_ns);
		return GW_OUTLIER_NOTHING;
	}
	silence_ns = now_ns - r->silent_since_ns;
	if (!r->is_probed) {
		r->is_probed = silence_ns >= shortest_silence(o) / SILENCE_FACTOR;
		return r->is_probed ? GW_OUTLIER_PROBE : GW_OUTLIER_NOTHING;
	}
	if (silence_ns < gw_max_u64(eject_timeout(o, t), SILENCE_FACTOR * o->longest_silence_ns) ||
	    !has_witness(o, t, is_livelier))
		return GW_OUTLIER_NOTHING;
	(void)snprintf(r->last_error, sizeof r->last_error,
		       "the engine hangs or is in a long step: it has generated nothing for %" PRIu64 " s",
		       silence_ns / SECOND_NS);
	eject(o, t, now_ns);
	r->is_silent = 1;
	return silence_ns < hang_timeout(o, t) ? GW_OUTLIER_NOTHING : GW_OUTLIER_HANGS;
}

/* --- lagging --- */

/* Using the target, or its catching up, is progress. So that one slow update is no alarm, the floor must also have
 * risen by two, and other targets must have had requests. */
uint64_t gw_outliers_time_unused(const struct gw_outliers *o, struct gw_target *t, uint64_t now_ns)
{
	const struct gw_routing_promises *promised = gw_routing_promises(o->routing);
	struct gw_track_record *r = &t->record;
	const bool is_idle = is_in_service(t) && !t->outstanding && !t->is_held;
	const bool is_below_floor = promised->has_floor && gw_is_same_job(t->rules.run, promised->floor_run) &&
				    t->rules.served < promised->floor;
	const uint64_t lag = promised->floor - t->rules.served;
	const bool gains = r->unused.has_work && lag < r->least_lag;
	const uint64_t unused_ns =
		gw_stall_observe(&r->unused, is_idle && is_below_floor && !gains, t->last_used, now_ns);

	if (!unused_ns) {
		r->least_lag = lag;
		r->unused_floor = promised->floor;
		r->unused_turn = gw_routing_turn(o->routing);
	}
	if (promised->floor < r->unused_floor + 2 || gw_routing_turn(o->routing) == r->unused_turn)
		return 0;
	return unused_ns;
}
