/*
 * A round: rank 0 opens it, the others join, all put; when all last receipts are in it is sealed. The publisher is held from
 * the opening until the sealing, or until a round that failed is cleared away.
 */
#include <sodium.h>
#include <stdio.h>
#include <string.h>

#include "base/log.h"
#include "daemon/publish/publish_inside.h"
#include "daemon/ranks/trainers_inside.h"

enum { NAMED_MAX = GW_ROUND_LATE_BYTES / 40 }; /* late ranks in a message */
/* A round that is silent for so long gives way to a later trainer. */
enum { TAKEOVER_MS = 10000 };

static int is_in(const struct gw_round *r, const struct gw_rank *k)
{
	return k->round == r && k->state >= GW_RANK_JOINED && k->state <= GW_RANK_ENDED;
}

static int is_open(const struct gw_round *r)
{
	return r->phase == GW_ROUND_PREPARING || r->phase == GW_ROUND_OPEN;
}

/* Whether it has yet to join. Trainers of one rank need nobody, and wait for their turn. */
static int is_expected(const struct gw_round *r, const struct gw_rank *k)
{
	return k->round == r && k->ranks == r->ranks && r->ranks > 1 &&
	       (k->state == GW_RANK_IDLE || (k->state == GW_RANK_WAITING && k->begin.turn == r->begin.turn));
}

/* --- ends --- */

static void refuse_all(struct gw_round *r, int err, const struct gw_diag *why)
{
	r->phase = GW_ROUND_OVER;
	/* In the first turn, a rank that connects later cannot be told from one of a restarted trainer. */
	if (r->ranks > 1 && r->begin.turn > 1)
		r->failures[r->begin.turn % GW_ROUND_FAILURES_MAX] =
			(struct gw_round_failure){r->begin.turn, r->ranks, err, *why};
	for (struct gw_rank *k = r->all->ranks; k; k = k->next) {
		if (is_expected(r, k) && k->state == GW_RANK_IDLE) {
			if (k->missed_err && k->missed_turn < r->begin.turn)
				continue; /* The rank has yet to hear of that failure, and finds this one in `failures`. */
			k->missed_turn = r->begin.turn;
			k->missed_err = r->seats[k->rank] == GW_SEAT_EMPTY ? err : 0;
			k->why = *why;
		} else if (is_in(r, k) || is_expected(r, k)) {
			gw_rank_refuse(k, err, why->text);
		}
	}
}

void gw_round_fail(struct gw_round *r, int err, const char *fmt, ...)
{
	struct gw_diag why;
	va_list ap;

	if (!is_open(r))
		return;
	va_start(ap, fmt);
	(void)vsnprintf(why.text, sizeof why.text, fmt, ap);
	va_end(ap);
	(void)gw_diag_wrap(&why, err, "version %llu was aborted", (unsigned long long)r->version);
	GW_LOG(publish_failed,
	       GW_LOG_VERSION(gw_publisher_policy(r->publisher), gw_publisher_run(r->publisher), r->version), "error",
	       why.text, NULL);
	if (!r->is_withdrawn)
		gw_publisher_note_loss(r->publisher, why.text);
	if (err == GW_ENOSPACE)
		gw_publisher_make_room(r->publisher);
	refuse_all(r, err, &why);
}

static void sealed(void *ctx, const struct gw_publish_result *res)
{
	struct gw_round *r = ctx;
	struct gw_msg m = {.type = GW_MSG_ctl_published};

	gw_publish_result_pack(&m.u.ctl_published, gw_publisher_policy(r->publisher), res);
	r->phase = GW_ROUND_OVER;
	for (struct gw_rank *k = r->all->ranks; k; k = k->next) {
		if (is_in(r, k) && res->err) {
			gw_rank_refuse(k, res->in_doubt ? GW_EDOUBT : res->err, res->why.text);
		} else if (is_in(r, k)) {
			k->state = GW_RANK_IDLE;
			gw_rank_send(k, &m, -1);
		}
	}
	gw_round_drive(r);
}

/* If this daemon dies before it has answered, a rank tells by the manifest whether its version was published. */
static void preview(void *ctx, const struct gw_publish_result *res)
{
	const struct gw_round *r = ctx;
	struct gw_msg m = {.type = GW_MSG_ctl_published};

	gw_publish_result_pack(&m.u.ctl_published, gw_publisher_policy(r->publisher), res);
	m.u.ctl_published.is_preview = 1;
	for (struct gw_rank *k = r->all->ranks; k; k = k->next)
		if (is_in(r, k) && k->begin.wants_preview)
			gw_rank_send(k, &m, -1);
}

static void seal(struct gw_round *r)
{
	struct gw_publish_request req = {.assembly = r->assembly, .has_version = 1, .version = r->version, .note = r->remark,
					 .rewind = r->begin.rewind, .watch = &r->newest.watch, .preview = preview};
	struct gw_diag why = {""};
	int err;

	r->phase = GW_ROUND_SEALING;
	gw_publisher_let_go(r->publisher);
	err = gw_run_rules_settle(r->publisher, r->newest.trial, &why);
	if (!err)
		err = gw_publisher_publish(r->publisher, &req, sealed, r);
	if (err)
		refuse_all(r, err, &why);
}

static int is_silent_for(const struct gw_round *r, uint64_t ms)
{
	return r->phase == GW_ROUND_OPEN && r->ended < r->ranks && !r->taking && !r->working &&
	       gw_trainers_in(r->all, 0) > r->heard_ns + ms * 1000000;
}

/* The ranks of a later trainer could join this round before their rank 0 asks for its own, so its arrival counts. */
static int has_successor(const struct gw_round *r)
{
	for (const struct gw_rank *k = r->all->ranks; k && k->serial > r->opener_serial; k = k->next)
		if (k->round == r && !k->rank &&
		    (k->state == GW_RANK_WAITING || k->state == GW_RANK_SEEDING || (k->state == GW_RANK_IDLE && k->ranks > 1)))
			return 1;
	return gw_publisher_is_contested(r->publisher);
}

/* A dead trainer may leave ranks that hang, and a lost machine closes no connection. */
static void give_way(struct gw_round *r)
{
	r->begin.turn = 0; /* No other rank is expected now, so the successor's do not hear of this failure. */
	gw_round_fail(r, GW_ETIMEOUT, "no data arrived for %d s while a later trainer was waiting", TAKEOVER_MS / 1000);
}

void gw_round_list_late(const struct gw_round *r, char names[GW_ROUND_LATE_BYTES])
{
	unsigned n = 0;

	names[0] = 0;
	for (uint32_t i = 0; i < r->ranks && n < NAMED_MAX; i++)
		if (r->seats[i] != GW_SEAT_ENDED)
			(void)sprintf(names + strlen(names), "%s rank %u has %s", n++ ? "," : "", i,
				      r->seats[i] == GW_SEAT_EMPTY ? "not begun" : "stopped sending");
}

static void name_late(struct gw_round *r)
{
	char names[GW_ROUND_LATE_BYTES];

	gw_round_list_late(r, names);
	gw_round_fail(r, GW_ETIMEOUT,
		      "no data arrived for %u ms from %u of %u ranks:%s; check whether those processes are frozen, stuck "
		      "in a collective or cut off, and raise the publisher's timeout if they are only slow",
		      r->begin.timeout_ms, r->ranks - r->ended, r->ranks, names);
}

/* --- work --- */

static int clear(struct gw_job *job, unsigned worker)
{
	struct gw_round *r = (struct gw_round *)(void *)job;

	(void)worker;
	gw_assembly_free(r->assembly);
	r->assembly = NULL;
	return 0;
}

static void work_done(struct gw_job *job, int err)
{
	struct gw_round *r = (struct gw_round *)(void *)job;

	r->working = 0;
	if (job->work == clear) {
		r->phase = GW_ROUND_NONE;
		gw_publisher_let_go(r->publisher);
	} else if (err) {
		gw_round_fail(r, err, "%s", r->newest.result.why.text);
	} else if (job->work == gw_round_prepare && is_open(r)) {
		r->phase = GW_ROUND_OPEN;
		r->prepared = r->preparing;
	} else if (r->phase == GW_ROUND_OPEN && !r->all->stopping) {
		r->stage = r->next_stage;
		if (r->stage == GW_STAGE_COMPLETE)
			seal(r);
		else
			gw_round_begin_stage(r);
	}
	gw_round_drive(r);
}

static void work(struct gw_round *r, int (*what)(struct gw_job *job, unsigned worker))
{
	/* A new anchor may have replaced the objects that led to the version when the round began. */
	r->newest.chain = gw_publisher_chain(r->publisher);
	r->preparing = r->needed;
	r->job = (struct gw_job){.work = what, .done = work_done};
	r->working = !gw_workers_submit(r->all->work, &r->job);
}

static void next_work(struct gw_round *r)
{
	if (is_open(r) && r->prepared < r->needed)
		work(r, gw_round_prepare);
	else if (r->phase == GW_ROUND_OPEN && r->ended == r->ranks)
		work(r, gw_round_end_stage);
	if (r->phase == GW_ROUND_OVER && !r->working && !r->taking)
		work(r, clear);
}

/* --- who takes part --- */

/* One that is of another run must not disturb this one's rounds. */
static int check_run(const struct gw_round *r, const struct gw_rank *k, struct gw_diag *why)
{
	const char *name = gw_publisher_run_name(r->publisher);

	if (gw_publisher_newest(r->publisher) == UINT64_MAX)
		return gw_diag_set(why, GW_ENOENT,
				   "no run has begun; give the publisher the checkpoint that the engines load, or "
				   "publish that checkpoint with `godwit seed publish`");
	if (!sodium_is_zero(k->begin.run, GW_RUN_BYTES) &&
	    memcmp(k->begin.run, gw_publisher_run(r->publisher), GW_RUN_BYTES))
		return gw_diag_set(why, GW_EWRONGRUN, "another run, '%s', has replaced this trainer's run%s", name,
				   strcmp(k->run_name, name) ? "" : ", or another program has rewound it");
	if (k->run_name[0] && name[0] && strcmp(k->run_name, name))
		return gw_diag_set(why, GW_EWRONGRUN,
				   "the current run is '%s', not '%s'; a new run must begin with a checkpoint",
				   name, k->run_name);
	return 0;
}

static enum gw_base_need need_of(const struct gw_rank *k)
{
	return !k->begin.owns_tiles ? GW_NEEDS_ALL : k->begin.maps_scales ? GW_NEEDS_SCALES : GW_NEEDS_LAYOUT;
}

static void join(struct gw_round *r, struct gw_rank *k)
{
	k->state = GW_RANK_JOINED;
	r->needed = need_of(k) > r->needed ? need_of(k) : r->needed;
	r->has_owners |= k->begin.owns_tiles;
	if (r->seats[k->rank] != GW_SEAT_EMPTY)
		gw_round_fail(r, GW_EDUPLICATE, "two processes claim to be rank %u", k->rank);
	else if (k->begin.version != r->begin.version || k->begin.partial != r->begin.partial ||
		 k->begin.rewind != r->begin.rewind)
		gw_round_fail(r, GW_EINVAL,
			      "rank %u and rank 0 disagree about the version number, or about whether the version is "
			      "partial or rewinds the run", k->rank);
	r->seats[k->rank] = GW_SEAT_TAKEN;
}

/* These ranks have outlived their rank 0, and would join the new trainer once it had counted as many versions. */
static void refuse_orphans(struct gw_round *r)
{
	for (struct gw_rank *k = r->all->ranks; k; k = k->next)
		if (k->round == r && k->rank && k->state == GW_RANK_WAITING && !sodium_is_zero(k->begin.run, GW_RUN_BYTES))
			gw_rank_refuse(k, GW_EWRONGRUN, "another trainer has taken the place of this rank's trainer");
}

static void open_round(struct gw_round *r, struct gw_rank *k)
{
	if ((k->begin.rewind && gw_publisher_prepare_rewind(r->publisher, k->begin.version)) ||
	    gw_publisher_hold(r->publisher, &r->newest))
		return;
	if (k->begin.turn == 1 && k->ranks > 1)
		refuse_orphans(r);
	r->opener_serial = k->serial;
	r->phase = GW_ROUND_PREPARING;
	r->newest.watch.since = k->begun;
	r->begin = k->begin;
	memcpy(r->keep, k->keep, sizeof r->keep);
	r->version = k->begin.version == UINT64_MAX ? r->newest.chain.version + 1 : k->begin.version;
	r->ranks = k->ranks;
	r->ended = 0;
	r->has_owners = r->has_loaded_old_bits = r->is_withdrawn = 0;
	r->stage = GW_STAGE_CLAIMS;
	r->needed = r->prepared = GW_NEEDS_NOTHING;
	r->remark[0] = 0;
	r->spoilt = 0;
	memset(r->seats, GW_SEAT_EMPTY, sizeof r->seats);
	join(r, k);
	if (r->version < r->newest.chain.version && !r->begin.rewind)
		gw_round_fail(
			r, GW_EROLLBACK,
			"the newest version is %llu, and version numbers cannot be reused; publish older weights as "
			"the next version. " GW_REWIND_HINT,
			(unsigned long long)r->newest.chain.version);
}

static void seat(struct gw_round *r, struct gw_rank *k)
{
	int opens = !k->rank && r->phase == GW_ROUND_NONE, joins = is_open(r) && is_expected(r, k), err = 0;
	struct gw_diag why = {""};

	if (gw_publisher_is_repairing(r->publisher))
		k->deadline_ns = gw_trainers_in(r->all, k->begin.timeout_ms);
	if (r->seeding) /* which may take long */
		k->deadline_ns = gw_trainers_in(r->all, k->begin.timeout_ms);
	else if (opens || joins ||
		 !sodium_is_zero(k->begin.run, GW_RUN_BYTES)) /* else rank 0 may be about to begin its run */
		err = check_run(r, k, &why);
	if (!err && opens)
		open_round(r, k);
	else if (!err && joins)
		join(r, k);
	if (!err && k->state == GW_RANK_WAITING && gw_trainers_in(r->all, 0) > k->deadline_ns)
		err = k->rank ? gw_diag_set(&why, GW_ETIMEOUT,
					    "rank 0 of %u has not begun this version (publication %llu on rank %u) within "
					    "%u ms",
					    k->ranks, (unsigned long long)k->begin.turn, k->rank, k->begin.timeout_ms)
			      : gw_diag_set(&why, GW_ETIMEOUT,
					    "timed out after %u ms while waiting for another publication to finish",
					    k->begin.timeout_ms);
	if (err)
		gw_rank_refuse(k, err, why.text);
}

static void let_put(struct gw_round *r, struct gw_rank *k)
{
	struct gw_msg m = {.type = GW_MSG_pub_begun};
	struct gw_m_pub_begun *b = &m.u.pub_begun;

	*b = (struct gw_m_pub_begun){.from = r->newest.chain.version,
				     .version = r->version,
				     .base = r->newest.resident->id,
				     .base_bytes = r->newest.resident->memory.n,
				     .tensors = gw_image_tensors(r->newest.resident->image)};
	if (k->begin.owns_tiles) {
		b->layout = gw_image_layout(r->newest.resident->image);
		gw_assembly_expect_claims(r->assembly, k->rank);
	}
	b->rules = r->newest.rules;
	b->checkpoint = (struct gw_text){r->publisher->rules.checkpoint, strlen(r->publisher->rules.checkpoint)};
	memcpy(b->run, r->newest.run, sizeof b->run);
	memcpy(b->manifest, r->newest.resident->manifest.b, sizeof b->manifest);
	k->state = GW_RANK_PUTTING;
	r->heard_ns = gw_trainers_in(r->all, 0);
	gw_rank_send(k, &m, b->base_bytes ? r->newest.resident->fd : -1);
}

void gw_round_drive(struct gw_round *r)
{
	if (r->all->stopping)
		return;
	if (is_silent_for(r, TAKEOVER_MS) && has_successor(r))
		give_way(r);
	for (struct gw_rank *k = r->all->ranks; k; k = k->next) {
		if (k->round == r && k->state == GW_RANK_WAITING)
			seat(r, k);
		if (k->round == r && k->state == GW_RANK_JOINED && r->phase == GW_ROUND_OPEN && !r->working &&
		    need_of(k) <= r->prepared)
			let_put(r, k);
	}
	if (is_silent_for(r, r->begin.timeout_ms))
		name_late(r);
	if (!r->working)
		next_work(r);
}
