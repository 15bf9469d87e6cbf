/*
 * A round: rank 0 opens it, the others join, all put; when all last receipts are in it is sealed. The publisher is held from
 * the opening until the sealing, or until a round that failed is cleared away.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "daemon/publish/publish_inside.h"
#include "daemon/ranks/trainers_inside.h"

enum { NAMED_MAX = GW_ROUND_LATE_BYTES / 40 }; /* late ranks in a message */
/* A round that is silent for so long gives way to a later trainer. */
enum { TAKEOVER_MS = 10000 };

/* --- ends --- */

void gw_rank_answer(struct gw_rank *k)
{
	const struct gw_publish_result *res = &k->round->outcome;
	struct gw_msg m = {.type = GW_MSG_ctl_published};

	if (res->err) {
		gw_rank_refuse(k, res->in_doubt || res->err == GW_EPARTLY ? GW_EDOUBT : res->err, res->why.text);
		return;
	}
	gw_publish_result_pack(&m.u.ctl_published, gw_publisher_policy(k->round->publisher), res);
	k->state = GW_RANK_IDLE;
	gw_rank_send(k, &m, -1);
}

static void end_round(struct gw_round *r, const struct gw_publish_result *res)
{
	r->phase = GW_ROUND_OVER;
	r->outcome = *res;
	for (uint32_t i = 0; i < GW_PUT_RANKS_MAX; i++)
		r->outcome_tokens[i] = i < r->ranks ? r->seats[i].token : 0;
	for (struct gw_rank *k = r->all->ranks; k; k = k->next)
		if (gw_rank_is_in(r, k))
			gw_rank_answer(k);
}

static void refuse_all(struct gw_round *r, int err, const struct gw_diag *why)
{
	/* A failure without a turn is kept from the next job, also in the precisions that fail with this one. */
	for (struct gw_round *each = r; !r->begin.turn && !r->publisher->first && each->publisher->next; each++)
		if (each[1].begin.token == r->begin.token)
			each[1].begin.turn = 0;
	end_round(r, &(struct gw_publish_result){.err = err, .why = *why});
	if (r->ranks > 1 && r->begin.turn && !gw_round_passes(r))
		r->failures[r->begin.turn % GW_ROUND_FAILURES_MAX] =
			(struct gw_round_failure){r->begin.turn, gw_trainers_in(r->all, 0), r->ranks, err, *why};
	for (struct gw_rank *k = r->all->ranks; k; k = k->next) {
		if (gw_round_expects(r, k) && k->state == GW_RANK_IDLE) {
			if (k->missed_err && k->missed_turn < r->begin.turn)
				continue; /* The rank has yet to hear of that failure, and finds this one in `failures`. */
			k->missed_turn = r->begin.turn;
			k->missed_err = r->seats[k->rank].is_taken ? 0 : err;
			k->why = *why;
		} else if (gw_round_expects(r, k)) {
			gw_rank_refuse(k, err, why->text);
		}
	}
}

void gw_round_fail(struct gw_round *r, int err, const char *fmt, ...)
{
	struct gw_diag why;
	va_list ap;

	if (!gw_round_is_open(r) && r->phase != GW_ROUND_COMPLETE)
		return;
	va_start(ap, fmt);
	(void)vsnprintf(why.text, sizeof why.text, fmt, ap);
	va_end(ap);
	(void)gw_diag_wrap(&why, err, "version %llu was aborted", (unsigned long long)r->version);
	GW_LOG(publish_failed,
	       GW_LOG_VERSION(gw_publisher_policy(r->publisher), gw_publisher_run(r->publisher), r->version), "error",
	       why.text, NULL);
	if (r->is_withdrawn && r->is_collecting)
		r->has_collected = 0;
	if (!r->is_withdrawn)
		gw_publisher_note_loss(r->publisher, why.text);
	if (err == GW_ENOSPACE)
		gw_publisher_make_room(r->publisher);
	refuse_all(r, err, &why);
}

/* It stands for a version of the first precision together with the ranks' puts, which are the same in all precisions. */
static struct gw_digest proof_of_puts(const struct gw_round *r, struct gw_digest manifest)
{
	for (uint32_t i = 0; i < r->ranks * 8; i++)
		manifest.b[i % 8] ^= (uint8_t)(r->seats[i / 8].token >> i % 8 * 8);
	return manifest;
}

/* If this fails, the further precisions refuse the version. */
static void save_proof(const struct gw_round *r, struct gw_digest manifest)
{
	const struct gw_digest proof = proof_of_puts(r, manifest);

	if (r->publisher->next && !r->publisher->first)
		(void)gw_store_put(r->all->env->store, "last-round", proof.b, sizeof proof.b, NULL);
}

static int is_published_in_first(const struct gw_round *r)
{
	const struct gw_digest proof = proof_of_puts(r, r->publisher->first->rec.manifest);
	uint8_t *saved = NULL;
	size_t n;
	const int is_same = !gw_store_get(r->all->env->store, "last-round", &saved, &n, NULL) && n == sizeof proof.b &&
			    !memcmp(saved, proof.b, n);

	free(saved);
	return is_same;
}

static void sealed(void *ctx, const struct gw_publish_result *res)
{
	struct gw_round *r = ctx;

	if (res->already)
		save_proof(r, r->publisher->rec.manifest);
	end_round(r, res);
	if (r->is_restoring || r->is_collecting)
		gw_repair_retry(r->publisher->repair);
	for (const struct gw_publisher *p = r->publisher; p; p = p->next)
		gw_round_drive(r++);
}

/* If this daemon dies before it has answered, a rank tells by the manifest whether its version was published. */
static void preview(void *ctx, const struct gw_publish_result *res)
{
	const struct gw_round *r = ctx;
	struct gw_msg m = {.type = GW_MSG_ctl_published};

	gw_publish_result_pack(&m.u.ctl_published, gw_publisher_policy(r->publisher), res);
	m.u.ctl_published.is_preview = 1;
	save_proof(r, res->manifest);
	for (struct gw_rank *k = r->all->ranks; k; k = k->next)
		if (gw_rank_is_in(r, k) && k->begin.wants_preview)
			gw_rank_send(k, &m, -1);
}

static void seal(struct gw_round *r)
{
	struct gw_publish_request req = {.assembly = r->assembly, .has_version = 1, .version = r->version, .note = r->remark,
					 .rewind = r->begin.rewind, .watch = &r->newest.watch, .preview = preview, .preview_ctx = r};
	struct gw_diag why = {""};
	int err;

	for (uint32_t i = 0; r->begin.turn == 1 && i < r->ranks; i++)
		if (!r->seats[i].token && r->newest.rules & ~(uint32_t)(GW_RULES_DEFAULT | GW_RULES_UNSETTLED))
			req.note = "a rank's libgodwit is too old to quantise by this checkpoint's rule, so any master "
				   "weights that it puts may be served on another grid; upgrade it";
	r->phase = GW_ROUND_SEALING;
	gw_publisher_let_go(r->publisher);
	err = gw_run_rules_settle(r->publisher, r->newest.trial, &why);
	if (!err)
		err = (r->begin.puts_precisions ? gw_publisher_publish_one : gw_publisher_publish)(r->publisher, &req, sealed, r);
	if (err)
		refuse_all(r, err, &why);
}

/* A rank that waits for one precision sends nothing to the others. */
static int is_silent_for(const struct gw_round *r, uint64_t ms)
{
	const struct gw_round *each = r->publisher->first ? r->all->rounds : r;

	for (const struct gw_publisher *p = each->publisher; p; p = p->next, each++)
		if (each->taking || each->working || gw_trainers_in(r->all, 0) <= each->heard_ns + ms * 1000000)
			return 0;
	return r->phase == GW_ROUND_OPEN && r->ended < r->ranks;
}

/* The ranks of a later trainer could join this round before their rank 0 asks for its own, so its arrival counts. */
static int has_successor(const struct gw_round *r)
{
	for (const struct gw_rank *k = r->all->ranks; k && k->serial > r->opener_serial; k = k->next)
		if (k->round == r && !k->rank && !k->is_reconnecting &&
		    (k->state == GW_RANK_WAITING || k->state == GW_RANK_SEEDING || (k->state == GW_RANK_IDLE && k->ranks > 1)))
			return 1;
	return gw_publisher_is_contested(r->publisher);
}

/* What is known about a first version that some ranks have left before others have begun it. */
struct departure {
	uint64_t serial;	     /* of the newest connection when the first rank left; 0 if the round is not like that */
	int was_waiting;	     /* One of those that left was waiting for the others, */
	int is_final;		     /* and it is not expected to connect again. */
	const struct gw_rank *rival; /* the oldest newcomer for a place that a rank has left */
	int is_rewound;		     /* One such newcomer replaces a dead rank 0 and goes back to before this version, */
	int blocks_checkpoint;	     /* or has a checkpoint that cannot be checked until the round ends. */
};

enum rank_origin { ORIGIN_UNKNOWN = 1, ORIGIN_SAME_JOB = 2, ORIGIN_OTHER_JOB = 4 };

static int is_newcomer(const struct gw_round *r, const struct gw_rank *k)
{
	return k->round == r && k->ranks > 1 && !k->is_reconnecting &&
	       (k->state == GW_RANK_SEEDING || (k->state == GW_RANK_IDLE && !k->begin.turn) ||
		(k->state == GW_RANK_WAITING && k->begin.turn == 1));
}

/* This is about rank 0. One without a token never says that it exits. */
static int has_died(const struct gw_round *r)
{
	return r->seats->left_serial && r->seats->token && !r->seats->has_exited;
}

static struct departure find_departure(const struct gw_round *r)
{
	struct departure d = {0};
	int lacks_rank = 0;

	for (uint32_t i = 0; gw_round_is_open(r) && r->begin.turn == 1 && !r->publisher->first && i < r->ranks; i++) {
		lacks_rank |= !r->seats[i].is_taken;
		if (r->seats[i].left_serial && r->seats[i].awaits_outcome) {
			d.was_waiting = 1;
			d.is_final |= gw_trainers_in(r->all, 0) > r->seats[i].may_return_until_ns;
		}
		if (r->seats[i].left_serial && (!d.serial || r->seats[i].left_serial < d.serial))
			d.serial = r->seats[i].left_serial;
	}
	for (const struct gw_rank *k = r->all->ranks; d.serial && k; k = k->next) {
		if (is_newcomer(r, k) && gw_rank_seat(k)->left_serial && (k->serial > r->opener_serial || k->state == GW_RANK_WAITING)) {
			d.rival = k;
			d.is_rewound |= has_died(r) && k->rewinds && k->first_version < r->version;
			d.blocks_checkpoint |= k->state == GW_RANK_SEEDING && (k->is_not_origin || k->rewinds);
		}
	}
	return lacks_rank ? d : (struct departure){0};
}

/* This is the table in proto/PUBLISH.md, "Restarted jobs". */
static enum rank_origin origin_of(const struct gw_round *r, const struct departure *d, const struct gw_rank *k)
{
	const int has_launch = k->launch && r->launch, is_missing = !gw_rank_seat(k)->is_taken;

	if (k->ranks != r->ranks || (has_launch && (k->launch != r->launch || k->launched_ns > r->opened_ns)))
		return ORIGIN_OTHER_JOB;
	if (is_missing && k->serial <= d->serial && (!d->rival || d->rival->serial > d->serial))
		return ORIGIN_SAME_JOB;
	if (d->was_waiting || (k->state == GW_RANK_WAITING && k->begin.version != UINT64_MAX &&
			       (is_missing ? k->begin.version != r->version : k->begin.version <= r->version)))
		return ORIGIN_OTHER_JOB;
	return has_launch ? ORIGIN_SAME_JOB : d->is_rewound ? ORIGIN_OTHER_JOB : ORIGIN_UNKNOWN;
}

/* Only newcomers with one of these origins hear of the failure. The others go on to the next round. */
static void give_way(struct gw_round *r, const struct departure *d, unsigned origins, int err, const char *reason)
{
	r->begin.turn = 0;
	gw_round_fail(r, err, "%s", reason);
	for (struct gw_rank *k = r->all->ranks; d->serial && k; k = k->next) {
		if (!is_newcomer(r, k) || k->state == GW_RANK_SEEDING || !(origin_of(r, d, k) & origins))
			continue;
		k->missed_turn = 1;
		k->missed_err = err;
		k->why = r->outcome.why;
		if (k->state == GW_RANK_WAITING)
			gw_rank_refuse(k, err, k->why.text);
	}
}

static void give_way_to_successor(struct gw_round *r, const struct departure *d)
{
	give_way(r, d, ORIGIN_SAME_JOB, GW_ETIMEOUT, "no data arrived for 10 s while a later trainer was waiting");
}

/* Holds late ranks back until a successor's version number shows whether they belong to its job. */
static void await_number(struct gw_round *r, const struct departure *d, int has_succeeded, int was_holding)
{
	int is_silent, has_expired;

	if (!was_holding) /* The successor gets the whole time, however late the first rank is. */
		r->heard_ns = gw_trainers_in(r->all, 0);
	is_silent = is_silent_for(r, TAKEOVER_MS);
	has_expired = is_silent_for(r, r->begin.timeout_ms);
	if (has_succeeded) /* The next step may need this version before it can begin. */
		r->is_undecided = !is_silent && !has_expired && !d->blocks_checkpoint;
	else if (has_expired)
		give_way(r, d, ORIGIN_SAME_JOB, GW_ETIMEOUT, "a process replaced a rank, but began no version within the timeout");
	else if (is_silent && (d->blocks_checkpoint || gw_publisher_is_contested(r->publisher)))
		give_way_to_successor(r, d);
	else
		r->is_undecided = 1;
	r->awaits_number = r->is_undecided;
}

/* Keeps the ranks of a later job out of the round. A dead trainer may also leave ranks that hang, and a lost machine
 * closes no connection. */
static void check_succession(struct gw_round *r)
{
	const struct departure d = find_departure(r);
	const int is_numbered = r->begin.version != UINT64_MAX, was_undecided = r->is_undecided, was_holding = r->awaits_number;
	const int has_succeeded = r->seats->left_serial && !has_died(r);
	/* The origins of the newcomers that have begun, of the successors among them, and of those for empty places: */
	unsigned begun = 0, successors = 0, missing = 0;
	int lacks_evidence;

	r->awaits_number = 0;
	r->is_undecided = d.was_waiting && !d.is_final && !d.rival;
	if (r->is_undecided)
		return;
	for (const struct gw_rank *k = r->all->ranks; d.serial && k; k = k->next) {
		const unsigned origin = is_newcomer(r, k) ? origin_of(r, &d, k) : 0;

		begun |= k->state == GW_RANK_WAITING ? origin : 0;
		successors |= origin && k->state == GW_RANK_WAITING && gw_rank_seat(k)->left_serial ? origin : 0;
		missing |= origin && !gw_rank_seat(k)->is_taken ? origin : 0;
	}
	lacks_evidence = d.rival && begun & ORIGIN_UNKNOWN && !is_numbered && missing != ORIGIN_SAME_JOB;
	if (begun & ORIGIN_OTHER_JOB || (lacks_evidence && has_died(r)))
		give_way(r, &d, ORIGIN_SAME_JOB, GW_ECLOSED, "the job was restarted before all of its ranks had begun");
	else if (was_holding && !d.rival && !has_succeeded && begun)
		give_way(r, &d, ORIGIN_SAME_JOB, GW_ECLOSED, "a process replaced a rank, but left before it began a version");
	else if (!(was_undecided && d.rival) && is_silent_for(r, TAKEOVER_MS) && has_successor(r))
		give_way_to_successor(r, &d);
	else if (d.rival && begun & ORIGIN_UNKNOWN && is_numbered && d.rival->state != GW_RANK_WAITING)
		await_number(r, &d, has_succeeded, was_holding);
	else if (lacks_evidence && successors & ORIGIN_UNKNOWN)
		give_way(r, &d, ORIGIN_SAME_JOB | ORIGIN_UNKNOWN, GW_EDUPLICATE,
			 "two processes claim to be one rank before all ranks have begun, so the weights could come from two "
			 "jobs or steps; start all ranks again, and give version numbers to avoid this");
}

void gw_round_list_late(const struct gw_round *r, char names[GW_ROUND_LATE_BYTES])
{
	unsigned n = 0;

	names[0] = 0;
	for (uint32_t i = 0; i < r->ranks && n < NAMED_MAX; i++)
		if (!r->seats[i].is_waiting)
			(void)sprintf(names + strlen(names), "%s rank %u has %s", n++ ? "," : "", i,
				      r->seats[i].is_taken ? "stopped sending" : "not begun");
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

static void check_absences(struct gw_round *r)
{
	for (uint32_t i = 0; gw_round_is_open(r) && i < r->ranks; i++)
		if (r->seats[i].absent_until_ns && gw_trainers_in(r->all, 0) > r->seats[i].absent_until_ns)
			gw_round_fail(r, GW_ECLOSED, "rank %u disconnected before it had finished sending the version", i);
}

/* The store is damaged, but the ranks have every weight. They are disconnected, so that they send the version again, and
 * this time in full. That is left to the next round if a rank has gone or cannot do so. */
static void start_restoring(struct gw_round *r, int err)
{
	uint32_t lacking = 0;

	for (uint32_t i = 0; i < r->ranks; i++)
		lacking += (uint32_t)r->seats[i].has_begun;
	for (const struct gw_rank *k = r->all->ranks; k; k = k->next)
		lacking -= gw_rank_is_in(r, k) && gw_rank_seat(k)->has_begun && k->begin.token;
	r->must_restore = lacking != 0;
	if (lacking) {
		gw_round_fail(r, err, GW_ROUND_DAMAGED);
		return;
	}
	for (struct gw_rank *k = r->all->ranks; k; k = k->next) {
		if (!gw_rank_is_in(r, k))
			continue;
		*gw_rank_seat(k) = (struct gw_seat){.is_taken = 1, .token = k->begin.token};
		if (k->state == GW_RANK_JOINED)
			continue;
		gw_rank_expect_back(k);
		gw_rank_seat(k)->absent_until_ns = gw_trainers_in(r->all, r->begin.timeout_ms); /* It is known to live. */
	}
	r->phase = GW_ROUND_PREPARING;
	r->needed = GW_NEEDS_ALL;
	r->prepared = GW_NEEDS_NOTHING;
	r->passes_done = GW_PASS_CLAIMS;
	r->ended = 0;
	r->has_owners = r->is_collecting = 0;
	r->is_restoring = 1;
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
	if (job->work != clear)
		gw_deriver_hold(r->publisher->deriver, 0);
	r->heard_ns = r->worked_ns = gw_trainers_in(r->all, 0);
	if (job->work == clear) {
		r->phase = GW_ROUND_NONE;
		gw_publisher_let_go(r->publisher);
		gw_publisher_changed(r->publisher);
	} else if (r->is_unreadable && !r->is_restoring && gw_round_is_open(r)) {
		start_restoring(r, err);
	} else if (err) {
		gw_round_fail(r, err, "%s", r->newest.result.why.text);
	} else if (job->work == gw_round_prepare && gw_round_is_open(r)) {
		r->phase = GW_ROUND_OPEN;
		r->prepared = r->preparing;
	} else if (r->phase == GW_ROUND_OPEN && !r->all->stopping) {
		gw_round_end_service(r);
		if (r->passes == GW_PASSES && r->publisher->first)
			r->phase = GW_ROUND_COMPLETE;
		else if (r->passes == GW_PASSES)
			seal(r);
	}
	for (struct gw_rank *k = r->all->ranks; k; k = k->next)
		if (k->round == r && k->is_held)
			gw_rank_resume(k);
	gw_round_drive(r);
}

static void work(struct gw_round *r, int (*what)(struct gw_job *job, unsigned worker))
{
	/* A new anchor may have replaced the objects that led to the version when the round began. */
	r->newest.chain = gw_publisher_chain(r->publisher);
	r->newest.result.why.text[0] = 0;
	r->is_unreadable = 0;
	r->preparing = r->needed;
	r->job = (struct gw_job){.work = what, .done = work_done};
	r->working = !gw_workers_submit(r->all->work, &r->job);
	if (r->working && what != clear)
		gw_deriver_hold(r->publisher->deriver, gw_publisher_lacks_anchor(r->publisher));
}

/* The job has the assembly and the base to itself, so no batch is taken meanwhile. */
static void next_work(struct gw_round *r)
{
	if (gw_round_is_open(r) && r->prepared < r->needed)
		work(r, gw_round_prepare);
	else if (r->phase == GW_ROUND_OPEN && gw_round_plan_service(r))
		work(r, gw_round_serve);
	else if (r->phase == GW_ROUND_OVER)
		work(r, clear);
}

/* A further precision is sealed only after the first, so a number has the same masters in both whatever fails. After a restart
 * of the daemon, the ranks may not yet have begun the first again. */
static void follow_first(struct gw_round *r)
{
	const struct gw_round *first = r->all->rounds;
	const int is_pending = first->begin.token == r->begin.token && first->outcome_tokens[0] != r->begin.token;

	if (is_pending || (!gw_round_is_open(r) && r->phase != GW_ROUND_COMPLETE))
		return;
	if (gw_round_first_has_failed(r, 0, r->begin.token))
		refuse_all(r, first->outcome.err, &first->outcome.why);
	if (r->phase != GW_ROUND_COMPLETE)
		return;
	if (!is_published_in_first(r)) {
		if (first->begin.token || first->publisher->fanout.is_active ||
		    gw_trainers_in(r->all, 0) > r->heard_ns + r->begin.timeout_ms * 1000000ull)
			gw_round_fail(r, GW_EINTR, "the newest version of the first precision is not from these ranks");
	} else if (gw_precision_has_run(r->publisher) || !gw_deriver_stop(r->publisher->deriver)) {
		seal(r);
	}
}

void gw_round_drive(struct gw_round *r)
{
	if (r->all->stopping)
		return;
	check_succession(r);
	if (r->publisher->first)
		follow_first(r);
	for (struct gw_rank *k = r->all->ranks; k; k = k->next) {
		if (k->round == r && k->state == GW_RANK_WAITING)
			gw_rank_join(k);
		if (k->round == r && k->state == GW_RANK_JOINED)
			gw_rank_let_put(k);
	}
	check_absences(r);
	if (is_silent_for(r, r->begin.timeout_ms))
		name_late(r);
	if (!r->working && !r->taking)
		next_work(r);
}
