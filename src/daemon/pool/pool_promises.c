/*
 * What the pool has promised to a trainer, and its copy in the slot "pool" (proto/POOL.md, "Restarts").
 *
 * A promise is in force at once, but its call is answered only when it is on disk. A thread of the pool's own writes
 * it, since the daemon's workers may all be busy with publishing.
 *
 * The slot's numbers are little-endian. Its bytes are:
 *
 *     1                the format, 1
 *     1                flags: 1 the newest run is known, 2 the pool is paused, 4 there is a lowest version
 *     16               the newest run
 *     16, 8            the run and the number of the lowest acceptable version
 *     8                the version of the last /pull_weights
 *     2 + n, 2 + n     the policy, and that call's local_checkpoint_dir, each after its length
 *     8 + 1, repeated  a held version and the index of its precision, so that evaluations wait for their islands to
 * connect 8 or none        the `job` in pub_hello of the trainer whose pause it is
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "daemon/pool/pool_call.h"

#define SLOT "pool"
#define RETRY_NS 1000000000ull

enum { FORMAT = 1, HAS_RUN = 1, IS_PAUSED = 2, HAS_FLOOR = 4 };

/* --- the record --- */

static void write_text(struct gw_wr *w, const char *text)
{
	gw_wr_u16(w, (uint16_t)strlen(text));
	gw_wr_bytes(w, text, strlen(text));
}

static void read_text(struct gw_rd *r, char *out, size_t cap)
{
	const size_t n = gw_rd_u16(r);

	memset(out, 0, cap);
	if (n < cap)
		gw_rd_copy(r, out, n);
	else
		gw_rd_fail(r, GW_EMALFORMED);
}

static void encode(const struct gw_island_pool *pool, struct gw_wr *w)
{
	const struct gw_routing_promises *p = gw_routing_promises(pool->routing);

	gw_wr_init(w, GW_STORE_SLOT_MAX);
	gw_wr_u8(w, FORMAT);
	gw_wr_u8(w, (p->any_newest ? HAS_RUN : 0) | (p->pause ? IS_PAUSED : 0) | (p->has_floor ? HAS_FLOOR : 0));
	gw_wr_bytes(w, p->newest_run, sizeof p->newest_run);
	gw_wr_bytes(w, p->floor_run, sizeof p->floor_run);
	gw_wr_u64(w, p->floor);
	gw_wr_u64(w, pool->pulled);
	write_text(w, pool->settings.policy);
	write_text(w, pool->pulled_to);
	for (const struct gw_fleet_hold *h = pool->fleet.holds; h < pool->fleet.holds + pool->fleet.hold_n; h++) {
		gw_wr_u64(w, h->version);
		gw_wr_u8(w, (uint8_t)h->precision);
	}
	/* Earlier releases ignore it, because it is shorter than a hold. Only this thread changes it. */
	if (p->pause && pool->news.pause_owner.owner)
		gw_wr_u64(w, pool->news.pause_owner.owner);
}

static int decode(struct gw_island_pool *pool, struct gw_rd *r)
{
	const uint8_t format = gw_rd_u8(r), flags = gw_rd_u8(r);
	char policy[sizeof pool->settings.policy], pulled_to[sizeof pool->pulled_to];
	uint8_t run[16], floor_run[16];
	uint64_t floor, pulled;

	gw_rd_copy(r, run, sizeof run);
	gw_rd_copy(r, floor_run, sizeof floor_run);
	floor = gw_rd_u64(r);
	pulled = gw_rd_u64(r);
	read_text(r, policy, sizeof policy);
	read_text(r, pulled_to, sizeof pulled_to);
	if (format != FORMAT || r->err)
		return GW_EMALFORMED;
	if (strcmp(policy, pool->settings.policy) != 0)
		return 0;
	if (flags & HAS_RUN)
		gw_routing_set_newest_run(pool->routing, run);
	if (flags & IS_PAUSED)
		gw_routing_pause(pool->routing, GW_PAUSE_NEW);
	if (flags & HAS_FLOOR)
		gw_routing_set_floor(pool->routing, floor_run, floor);
	while (gw_rd_left(r) > sizeof(uint64_t)) {
		const uint64_t version = gw_rd_u64(r);
		const unsigned precision = gw_rd_u8(r);

		if (precision < pool->settings.precision_n ||
		    (precision >= GW_PRECISIONS_MAX && precision < GW_FLEET_PRECISIONS_MAX)) /* a conversion */
			gw_fleet_expect_hold(&pool->fleet, run, version, precision);
	}
	if (gw_rd_left(r) == sizeof(uint64_t))
		pool->news.pause_owner.owner = gw_rd_u64(r);
	pool->pulled = pulled;
	memcpy(pool->pulled_to, pulled_to, sizeof pulled_to);
	return 0;
}

/* --- saving --- */

static int write_slot(struct gw_job *job, unsigned worker)
{
	struct gw_pool_saver *s = (struct gw_pool_saver *)job;

	(void)worker;
	s->why.text[0] = 0;
	return s->record.err ? s->record.err : gw_store_put(s->store, SLOT, s->record.p, s->record.n, &s->why);
}

static void on_written(struct gw_job *job, int err)
{
	struct gw_pool_saver *s = (struct gw_pool_saver *)job;
	struct gw_island_pool *pool = (struct gw_island_pool *)((char *)s - offsetof(struct gw_island_pool, saver));

	gw_wr_free(&s->record);
	if (err) {
		(void)snprintf(s->error, sizeof s->error, "%s", s->why.text[0] ? s->why.text : gw_err_text(err));
		GW_LOG(pool_not_saved, "error", s->error, NULL);
		s->failed = s->writing;
		s->again_ns = gw_loop_now_ns(pool->front.loop) + RETRY_NS;
	} else {
		s->saved = s->writing;
	}
	gw_front_settle(&pool->front);
}

uint64_t gw_pool_promises_save(struct gw_island_pool *pool, uint64_t now_ns)
{
	struct gw_pool_saver *s = &pool->saver;

	if (s->writer && s->fleet_changes != pool->fleet.changes)
		(void)gw_pool_promise(pool);
	if (s->saved == s->changes || !s->writer || gw_workers_pending(s->writer))
		return UINT64_MAX;
	if (s->failed == s->changes && now_ns < s->again_ns)
		return s->again_ns;
	s->writing = s->changes;
	encode(pool, &s->record);
	if (!gw_workers_submit(s->writer, &s->job))
		return UINT64_MAX;
	gw_wr_free(&s->record);
	return now_ns + RETRY_NS;
}

/* --- calls --- */

uint64_t gw_pool_promise(struct gw_island_pool *pool)
{
	struct gw_pool_saver *s = &pool->saver;
	struct gw_wr old = s->wanted;

	encode(pool, &s->wanted);
	s->fleet_changes = pool->fleet.changes;
	/* After a failure, a call that changes nothing still gets an attempt of its own. */
	s->changes +=
		s->failed > s->saved || s->wanted.err || old.n != s->wanted.n || memcmp(old.p, s->wanted.p, old.n) != 0;
	gw_wr_free(&old);
	if (!gw_routing_promises(pool->routing)->pause) {
		s->granted = GW_PAUSE_NONE;
		for (struct gw_pool_call *call = pool->calls; call; call = call->next_waiting)
			call->pauses = 0;
	}
	return s->changes;
}

void gw_call_fail_unpaused(struct gw_pool_call *call, unsigned status, const char *message)
{
	struct gw_island_pool *pool = gw_island_pool_of(call->client);
	const struct gw_pool_call *other = pool->calls;

	while (other && (other == call || !other->pauses))
		other = other->next_waiting;
	if (call->pauses && !other) {
		gw_routing_pause(pool->routing, pool->saver.granted);
		(void)gw_pool_promise(pool);
	}
	gw_call_fail(call, status, message);
}

static int is_saved(struct gw_pool_call *call)
{
	struct gw_island_pool *pool = gw_island_pool_of(call->client);
	struct gw_pool_saver *s = &pool->saver;
	const int has_failed = s->failed >= call->change;
	char text[sizeof s->error + 160];

	if (s->saved >= call->change) {
		if (call->pauses)
			s->granted = gw_routing_promises(pool->routing)->pause;
		gw_call_answer(call, 200, "%s", call->answer);
		return 1;
	}
	if (!has_failed && gw_loop_now_ns(pool->front.loop) < call->until_ns)
		return 0;
	(void)snprintf(text, sizeof text, "%s: %s; free space or repair the disk of host.state, and repeat the call",
		       call->pauses ? "the pause is taken back, because it cannot be saved"
				    : "the call has taken effect, but a restart of the daemon would undo it",
		       has_failed ? s->error : "the disk has not answered in time");
	gw_call_fail_unpaused(call, has_failed ? 500 : 504, text);
	return 1;
}

void gw_call_answer_when_saved(struct gw_pool_call *call, const char *json)
{
	const struct gw_island_pool *pool = gw_island_pool_of(call->client);

	call->answer = json;
	call->saving_ns = gw_call_now_ns(call);
	call->until_ns = gw_loop_now_ns(pool->front.loop) + pool->settings.update_timeout_ns;
	gw_call_stop_waiting(call);
	gw_call_wait(call, is_saved);
}

/* --- life --- */

int gw_pool_promises_open(struct gw_island_pool *pool, struct gw_store *store, struct gw_diag *why)
{
	struct gw_pool_saver *s = &pool->saver;
	struct gw_rd r;
	uint8_t *record;
	size_t n;
	int err = gw_store_get(store, SLOT, &record, &n, why);

	if (!err) {
		gw_rd_init(&r, record, n);
		err = decode(pool, &r);
		free(record);
		if (err)
			return gw_diag_set(why, err,
					   "slots/" SLOT " in host.state has an unknown format; remove it to reset the "
					   "pool's pause and its lowest acceptable version");
	}
	if (err && err != GW_ENOENT)
		return err;
	encode(pool, &s->wanted);
	s->granted = gw_routing_promises(pool->routing)->pause;
	s->store = store;
	s->job = (struct gw_job){.work = write_slot, .done = on_written};
	return gw_workers_new(&s->writer, pool->front.loop, 1, 1, why);
}

void gw_pool_promises_close(struct gw_island_pool *pool)
{
	struct gw_workers *writer = pool->saver.writer;

	pool->saver.writer = NULL;
	gw_workers_free(writer);
	gw_wr_free(&pool->saver.wanted);
}
