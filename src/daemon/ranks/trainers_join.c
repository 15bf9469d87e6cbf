/* Decides which round a rank opens or joins, and how it takes part. */
#include <sodium.h>
#include <string.h>
#include <sys/socket.h>

#include "daemon/publish/publish_inside.h"
#include "daemon/ranks/trainers_inside.h"

/* A rank that lives notices a lost connection within a second, and TCP repeats a lost SYN after another. */
enum { RECONNECT_MS = 3000 };

/* A trainer of one rank needs nobody. New processes wait for the next round once all ranks have ended, or if their
 * predecessor has ended and left. */
int gw_round_expects(const struct gw_round *r, const struct gw_rank *k)
{
	return k->round == r && k->ranks == r->ranks && r->ranks > 1 &&
	       (!k->launch || !r->launch || k->launch == r->launch) &&
	       (k->state == GW_RANK_IDLE || (k->state == GW_RANK_WAITING && k->begin.turn == r->begin.turn)) &&
	       !gw_rank_seat(k)->left_serial && !gw_round_passes(r);
}

/* A rank of another run must not disturb this one's rounds. */
static int check_run(const struct gw_round *r, const struct gw_rank *k, struct gw_diag *why)
{
	const char *name = gw_publisher_run_name(r->publisher);

	if (r->publisher->first)
		return k->begin.is_further ? 0
					   : gw_diag_set(why, GW_EINVAL, GW_PRECISION_REFUSAL, r->publisher->policy,
							 r->publisher->first->policy);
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
				   "the current run is '%s', not '%s'; a new run must begin with a checkpoint", name,
				   k->run_name);
	return 0;
}

static enum gw_base_need need_of(const struct gw_rank *k)
{
	return !k->begin.owns_tiles ? GW_NEEDS_ALL : k->begin.maps_scales ? GW_NEEDS_SCALES : GW_NEEDS_LAYOUT;
}

/* If all ranks are on this host, one base in the daemon can replace their copies (proto/PUBLISH.md, "The base"). */
static int should_share(const struct gw_round *r, const struct gw_rank *k)
{
	if (!k->local || !k->begin.sharing || r->is_collecting || (r->ranks > 1 && (r->has_remote || r->had_remote)))
		return 0;
	for (const struct gw_rank *other = r->all->ranks; other && r->ranks > 1; other = other->next)
		if (other->round == r && other->ranks == r->ranks && !other->local)
			return 0;
	return k->begin.sharing == GW_SHARING_WANTED || r->is_base_wanted || r->needed == GW_NEEDS_ALL;
}

static void take_seat(struct gw_round *r, struct gw_rank *k)
{
	k->state = GW_RANK_JOINED;
	k->is_reconnecting = 0;
	k->is_shared = should_share(r, k);
	k->begin.owns_tiles &= !k->is_shared;
	r->has_remote |= !k->local;
	r->needed = need_of(k) > r->needed ? need_of(k) : r->needed;
	if (!k->rank)
		r->opener_serial = k->serial;
}

static void join(struct gw_round *r, struct gw_rank *k)
{
	const int is_taken = gw_rank_seat(k)->is_taken;

	if (gw_rank_seat(k)->absent_until_ns) {
		r->begin.turn = 0; /* The ranks of the restarted trainer do not hear of this failure. */
		gw_round_fail(r, GW_ECLOSED, "rank %u disconnected, and another process has taken its place", k->rank);
		return;
	}
	take_seat(r, k);
	gw_rank_seat(k)->is_taken = 1;
	gw_rank_seat(k)->token = k->begin.token;
	if (is_taken)
		gw_round_fail(r, GW_EDUPLICATE, "two processes claim to be rank %u", k->rank);
	else if (r->publisher->next && k->begin.puts_precisions != r->begin.puts_precisions)
		gw_round_fail(
			r, GW_EVERSION,
			"only one of rank %u and rank 0 puts all precisions; give both the same flags and libgodwit",
			k->rank);
	else if (k->begin.version != r->begin.version || k->begin.partial != r->begin.partial ||
		 k->begin.rewind != r->begin.rewind)
		gw_round_fail(r, GW_EINVAL,
			      "rank %u and rank 0 disagree about the version number, or about whether the version is "
			      "partial or rewinds the run",
			      k->rank);
}

void gw_rank_expect_back(struct gw_rank *k)
{
	gw_rank_seat(k)->absent_until_ns = gw_trainers_in(k->all, RECONNECT_MS);
	k->state = GW_RANK_REFUSED;
	(void)shutdown(gw_channel_fd(k->channel), SHUT_RDWR);
}

void gw_rank_note_departure(const struct gw_rank *k)
{
	gw_rank_seat(k)->left_serial = k->all->serial;
	gw_rank_seat(k)->may_return_until_ns = k->local ? 0 : gw_trainers_in(k->all, RECONNECT_MS);
}

/* The rank sends its passes again, unless the daemon has them all. */
static void rejoin(struct gw_round *r, struct gw_rank *k)
{
	struct gw_seat *seat = gw_rank_seat(k);

	for (struct gw_rank *old = r->all->ranks; old; old = old->next)
		if (gw_rank_is_in(r, old) && old->rank == k->rank)
			gw_rank_expect_back(old);
	seat->absent_until_ns = seat->left_serial = 0;
	take_seat(r, k);
	if (seat->passes == GW_PASSES) {
		k->state = GW_RANK_ENDED;
		gw_rank_send(k, &(struct gw_msg){.type = GW_MSG_pub_receipt}, -1);
	}
}

/* These ranks have outlived their rank 0, and would join the new trainer once it had counted as many versions. */
static void refuse_orphans(struct gw_round *r)
{
	for (struct gw_rank *k = r->all->ranks; k; k = k->next)
		if (k->round == r && k->rank && k->state == GW_RANK_WAITING &&
		    !sodium_is_zero(k->begin.run, GW_RUN_BYTES))
			gw_rank_refuse(k, GW_EWRONGRUN, "another trainer has taken the place of this rank's trainer");
}

/* A new process at every step would have to fetch all its old bits each time. */
static int is_base_wanted(const struct gw_round *r, const struct gw_rank *k)
{
	const struct gw_image *image = r->newest.resident->image;

	return (image && gw_image_is_whole(image)) ||
	       (k->begin.turn == 1 && !k->begin.rewind && !k->begin.is_background &&
		gw_digest_equal(&r->outcome.manifest, &r->newest.chain.last));
}

static void on_caught_up(void *ctx, const struct gw_publish_result *result)
{
	struct gw_round *r = ctx;

	r->seeding = 0;
	r->catch_up_error = result->why;
}

/* Ranks need a base in each precision. A partial version keeps bits of it, so then it must be the newest version. */
static int awaits_precisions(struct gw_round *r, const struct gw_rank *k)
{
	int is_ready = 1;

	for (const struct gw_publisher *p = r->publisher->first ? NULL : r->publisher->next; p; p = p->next)
		is_ready &= k->begin.partial ? gw_precision_is_current(p) : gw_precision_has_origin(p);
	if (is_ready)
		r->catch_up_error.text[0] = 0;
	else if (!r->seeding && !r->catch_up_error.text[0])
		r->seeding = !gw_publisher_catch_up(r->publisher, !k->begin.partial, on_caught_up, r);
	return !is_ready && !r->catch_up_error.text[0];
}

static void open_round(struct gw_round *r, struct gw_rank *k)
{
	const enum gw_repair_state repair = gw_repair_state(r->publisher->repair);

	/* A rewind needs an intact store, and a repair needs the base that the last round has restored. */
	if ((repair == GW_REPAIR_UNDER_WAY && (k->begin.rewind || r->is_restoring || r->is_collecting)) ||
	    (k->begin.rewind && gw_publisher_prepare_rewind(r->publisher, k->begin.version)) ||
	    awaits_precisions(r, k) || gw_publisher_hold(r->publisher, &r->newest))
		return;
	r->is_restoring = r->must_restore || (repair == GW_REPAIR_FAILED && k->begin.rewind);
	r->is_collecting = repair == GW_REPAIR_FAILED && !r->is_restoring && !r->has_collected && k->begin.token &&
			   k->begin.owns_tiles;
	r->has_collected = repair != GW_REPAIR_NONE && (r->has_collected || r->is_collecting);
	r->is_base_wanted = is_base_wanted(r, k);
	r->had_remote = r->has_remote && r->ranks == k->ranks;
	r->newest.ws.reads_damaged = 1;
	if (k->begin.turn == 1 && k->ranks > 1)
		refuse_orphans(r);
	r->awaits_proposals = k->begin.turn == 1 || !r->models.n;
	r->phase = GW_ROUND_PREPARING;
	r->newest.watch.since = k->begun;
	r->begin = k->begin;
	r->launch = k->launch;
	r->opened_ns = gw_trainers_in(r->all, 0);
	memcpy(r->keep, k->keep, sizeof r->keep);
	r->version = k->begin.version == UINT64_MAX ? r->newest.chain.version + 1 : k->begin.version;
	r->ranks = k->ranks;
	r->ended = 0;
	r->has_owners = r->has_remote = r->is_withdrawn = r->must_restore = 0;
	r->passes_done = GW_PASS_CLAIMS;
	r->prepared = GW_NEEDS_NOTHING;
	r->needed = r->is_restoring || r->is_collecting ? GW_NEEDS_ALL : GW_NEEDS_NOTHING;
	r->remark[0] = 0;
	r->spoilt = 0;
	memset(r->seats, 0, sizeof r->seats);
	join(r, k);
	if (r->catch_up_error.text[0])
		gw_round_fail(r, GW_EBASE, "%s", r->catch_up_error.text);
	r->catch_up_error.text[0] = 0;
	if (r->version < r->newest.chain.version && !r->begin.rewind && !r->publisher->first)
		gw_round_fail(
			r, GW_EROLLBACK,
			"the newest version is %llu, and version numbers cannot be reused; publish older weights as "
			"the next version. " GW_REWIND_HINT,
			(unsigned long long)r->newest.chain.version);
}

static void open_or_join(struct gw_round *r, struct gw_rank *k)
{
	int opens = !k->rank && r->phase == GW_ROUND_NONE,
	    joins = gw_round_is_open(r) && !r->is_undecided && gw_round_expects(r, k), err = 0;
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
	else if (!err && k->rank && gw_round_is_open(r) && k->ranks == r->ranks && k->begin.turn < r->begin.turn &&
		 k->begin.turn > 1) /* In the first turn, the rank may belong to a restarted trainer. */
		err = gw_diag_set(&why, GW_EINTR, "rank 0 has given this version up, and has begun a later one");
	if (!err && k->state == GW_RANK_WAITING && gw_trainers_in(r->all, 0) > k->deadline_ns)
		err = k->rank ? gw_diag_set(
					&why, GW_ETIMEOUT,
					"rank 0 of %u has not begun this version (publication %llu on rank %u) within "
					"%u ms",
					k->ranks, (unsigned long long)k->begin.turn, k->rank, k->begin.timeout_ms)
			      : gw_diag_set(&why, GW_ETIMEOUT,
					    "timed out after %u ms while waiting for another publication to finish",
					    k->begin.timeout_ms);
	if (err)
		gw_rank_refuse(k, err, why.text);
}

void gw_rank_join(struct gw_rank *k)
{
	struct gw_round *r = k->round;

	if (k->begin.token && k->begin.token == r->outcome_tokens[k->rank])
		gw_rank_answer(k);
	else if (k->begin.token && k->begin.token == gw_rank_seat(k)->token)
		rejoin(r, k);
	else if (gw_round_first_has_failed(r, k->rank, k->begin.token))
		gw_rank_refuse(k, r->all->rounds->outcome.err, r->all->rounds->outcome.why.text);
	else if (k->begin.resumes)
		gw_rank_refuse(k, GW_EDOUBT,
			       "the rank was disconnected for so long that the outcome of its version is not known; "
			       "publish it again with the same number");
	else
		open_or_join(r, k);
}

void gw_rank_let_put(struct gw_rank *k)
{
	struct gw_round *r = k->round;
	struct gw_seat *seat = gw_rank_seat(k);
	struct gw_msg m = {.type = GW_MSG_pub_begun};
	struct gw_m_pub_begun *b = &m.u.pub_begun;
	char precisions[GW_PRECISIONS_MAX * (GW_POLICY_NAME_MAX + 1)];

	/* The intake may still have a batch of the rank's earlier connection. */
	if (r->phase != GW_ROUND_OPEN || r->working || need_of(k) > r->prepared || (seat->has_begun && r->taking))
		return;
	if (r->is_collecting && !k->begin.owns_tiles) { /* It would compare with tensors that are lost. */
		r->must_restore = 1;
		gw_round_fail(r, GW_EDIGEST, GW_ROUND_DAMAGED);
		return;
	}
	*b = (struct gw_m_pub_begun){.from = r->newest.chain.version,
				     .version = r->version,
				     .base = r->newest.resident->id,
				     .base_bytes = r->newest.resident->memory.n,
				     .tensors = gw_image_tensors(r->newest.resident->image)};
	b->is_collecting = r->is_collecting != 0;
	b->lost_first = r->lost_first;
	b->lost_end = r->lost_end;
	b->is_restoring = r->is_restoring != 0;
	b->is_shared = k->is_shared && !r->is_restoring;
	k->begin.owns_tiles &= !r->is_restoring;
	r->has_owners |= k->begin.owns_tiles;
	if (k->begin.owns_tiles || k->begin.token)
		b->layout = gw_image_layout(r->newest.resident->image);
	if (!seat->has_begun && (seat->owns_tiles = k->begin.owns_tiles))
		gw_assembly_expect_claims(r->assembly, k->rank);
	seat->has_begun = 1;
	seat->passes = GW_PASS_CLAIMS;
	gw_seat_set_waiting(r, seat, 0);
	gw_assembly_begin_pass(r->assembly, k->rank, GW_PASS_CLAIMS);
	b->precisions.p = precisions;
	for (const struct gw_publisher *p = r->publisher->next; p && k->begin.puts_precisions; p = p->next)
		b->precisions.n += (size_t)sprintf(precisions + b->precisions.n, "%s,", p->policy);
	b->rules = r->newest.rules;
	b->checkpoint = (struct gw_text){r->publisher->rules.checkpoint, strlen(r->publisher->rules.checkpoint)};
	memcpy(b->run, r->newest.run, sizeof b->run);
	memcpy(b->manifest, r->newest.resident->manifest.b, sizeof b->manifest);
	/* An older rank sends all its bits if it does not know the manifest. */
	b->manifest[0] ^= r->is_restoring && !k->begin.token;
	k->state = GW_RANK_PUTTING;
	r->heard_ns = gw_trainers_in(r->all, 0);
	gw_rank_send(k, &m, b->base_bytes ? r->newest.resident->fd : -1);
}
