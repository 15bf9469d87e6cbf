/*
 * The daemon's machine for an attached engine, with two ranks and their memory as a model. Whatever comes, in whatever
 * order: no memory is written while a rank computes, and ranks that compute hold one whole version, the one that the
 * machine names. Once a stray store has been reported, it is neither overwritten nor served again without a proof.
 * The input is events, a byte each (two where an owner asks): an answer that is due, good or bad, or something new.
 */
#include "fuzz.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "engine/command.h"

const char fuzz_name[] = "engine";

enum { RANKS = 2, DUE_MAX = 64, DAMAGED = 1000 };

static struct rank {
	int up, computes, doubt;
	int in_process, is_old; /* The library of 0.5.0 checks only in the pause, and cannot swap. */
	int stray, is_reported; /* A place that every list names holds neither value. */
	int computed;		/* when it was asked to pause */
	int settles;		/* left in a commit: it goes on with its memory when all ranks have followed the page */
	uint64_t memory;	/* a version; from DAMAGED on: none */
	uint64_t before, after; /* of its list; 0 without one */
} ranks[RANKS];

static struct gw_engine *engine;
static struct gw_engine_actions out;
static struct gw_engine_action due[DUE_MAX];
static size_t due_n;
static enum gw_decision page;
static uint64_t now, damages, staged;
static uint8_t luck; /* of the event at hand */

static int step(struct gw_engine_event ev);

/* --- the ranks --- */

static int is_of(const struct gw_engine_action *a, uint32_t rank)
{
	return a->rank == rank && a->kind != GW_EA_TIMER && a->kind != GW_EA_PROVE && a->kind != GW_EA_STAGE;
}

/* The engine side of a rank that lost its daemon: the page decides, unless the island has to. Nothing answers for it
 * any more. */
static void leave(struct rank *r)
{
	if (!r->up)
		return;
	r->up = 0;
	for (size_t i = due_n; i-- > 0;)
		if (is_of(&due[i], (uint32_t)(r - ranks)))
			memmove(&due[i], &due[i + 1], (--due_n - i) * sizeof *due);
	if (r->after && page == GW_DECISION_OPEN)
		page = GW_DECISION_OLD;
	r->doubt = r->after && page == GW_DECISION_REPORTED;
	if (!r->after || r->doubt)
		return;
	r->settles = r->computes || (r->computed && !r->is_reported);
	r->memory = page == GW_DECISION_NEW ? r->after : r->before;
	r->before = r->after = 0;
}

static void check_whole(void)
{
	uint64_t version = 0;

	for (int i = 0; i < RANKS; i++) {
		if (!ranks[i].settles && (!ranks[i].up || !ranks[i].computes))
			continue;
		assert(ranks[i].memory < DAMAGED && (!version || version == ranks[i].memory));
		version = ranks[i].memory;
	}
}

static void compute(struct rank *r, uint64_t version)
{
	assert(r->up && r->memory == version && !r->is_reported);
	r->computes = 1;
}

static struct gw_engine_event did(struct rank *r, const struct gw_engine_action *a, int fails)
{
	struct gw_engine_event ev = {.kind = GW_EE_DID, .rank = a->rank, .op = a->op, .err = fails ? GW_EDEVICE : 0};

	for (int i = 0; i < RANKS; i++)
		assert(!ranks[i].up || !ranks[i].computes);
	assert(r->after);
	if (ev.op == GW_OP_SWAP && r->is_old)
		ev.op = GW_OP_CHECK;
	if (ev.op == GW_OP_WRITE || ev.op == GW_OP_UNDO) {
		assert(!r->is_reported);
		r->stray = 0;
	}
	if (r->stray && !fails) { /* A swap has taken back its own stores. */
		ev.found.neither_n = 1;
		r->is_reported = 1;
		return ev;
	}
	if (ev.op != GW_OP_CHECK)
		r->memory = fails ? DAMAGED + ++damages : ev.op == GW_OP_UNDO ? r->before : r->after;
	ev.found.old_n = r->memory == r->before && ev.op != GW_OP_SWAP;
	ev.found.new_n = r->memory == r->after;
	ev.found.neither_n = r->memory != r->before && r->memory != r->after;
	return ev;
}

/* What all memory holds: 0 where it is no version, or not one. */
static uint64_t held(void)
{
	for (int i = 0; i < RANKS; i++)
		if (ranks[i].up && (ranks[i].stray || (ranks[0].up && ranks[i].memory != ranks[0].memory)))
			return 0;
	return ranks[!ranks[0].up].memory < DAMAGED ? ranks[!ranks[0].up].memory : 0;
}

/* The daemon checks the old bits of the ranks that it writes. Like the driver, this drops lists that are not wanted. */
static void listed(struct gw_engine_event ev)
{
	struct rank *damaged = NULL;

	for (struct rank *r = ranks; r < ranks + RANKS; r++)
		if (r->up && r->stray && !r->in_process && !ev.err)
			damaged = r;
	ev.kind = GW_EE_LISTED;
	ev.err = damaged ? GW_EBASE : ev.err;
	ev.found.neither_n = damaged != NULL;
	if (step(ev))
		return;
	assert(!damaged || !damaged->computes);
	if (!ev.err)
		staged = ev.version;
}

/* --- answers --- */

/* A rank has one connection, so it answers its oldest request first. All else comes in any order. */
static size_t next_due(size_t wanted)
{
	const uint32_t rank = due[wanted].rank;

	for (size_t i = 0; i < wanted; i++)
		if (is_of(&due[wanted], rank) && is_of(&due[i], rank))
			return i;
	return wanted;
}

static int is_told_to_resume(uint32_t rank)
{
	for (size_t i = 0; i < due_n; i++)
		if (due[i].kind == GW_EA_RESUME && due[i].rank == rank)
			return 1;
	return 0;
}

static void answer(uint8_t which, int fails)
{
	struct gw_engine_action a;
	struct gw_engine_event ev = {.kind = GW_EE_TIMER};
	struct rank *r;

	if (!due_n)
		return;
	which = (uint8_t)next_due(which % due_n);
	a = due[which];
	memmove(&due[which], &due[which + 1], (--due_n - which) * sizeof *due);
	r = &ranks[a.rank];
	ev.key = a.key;
	ev.rank = a.rank;
	ev.version = a.version;
	ev.err = fails ? GW_EIO : 0;
	switch (a.kind) {
	case GW_EA_PROVE:
		ev.kind = GW_EE_PROVED;
		if (!held() || (a.version != GW_VERSION_NONE && a.version != held()))
			ev.err = GW_EFINGERPRINT;
		ev.version = held();
		break;
	case GW_EA_STAGE:
		listed(ev);
		return;
	case GW_EA_HAND:
		ev.kind = GW_EE_TAKEN;
		if (staged && !fails) {
			r->before = r->memory;
			r->after = staged;
			ev.found.neither_n = r->stray && r->in_process && !r->is_old;
		}
		if (r->up && !step(ev) && ev.found.neither_n)
			assert(!r->computes);
		return;
	case GW_EA_PAUSE:
		ev.kind = GW_EE_PAUSED;
		r->computed = r->computes;
		r->computes &= is_told_to_resume(a.rank);
		break;
	case GW_EA_OP:
		if (!r->up)
			return;
		ev = did(r, &a, fails);
		break;
	case GW_EA_RESUME:
		ev.kind = GW_EE_RESUMED;
		break;
	case GW_EA_SETTLE:
		ev.kind = GW_EE_RESUMED;
		r->memory = a.decision == GW_DECISION_NEW ? r->after : r->before;
		ev.version = r->memory;
		r->before = r->after = 0;
		r->doubt = 0;
		break;
	default:
		break;
	}
	if (ev.kind == GW_EE_TIMER || ev.kind == GW_EE_PROVED || r->up)
		(void)step(ev);
}

/* --- actions --- */

static void decided(enum gw_decision wanted)
{
	struct gw_engine_event ev = {.kind = GW_EE_DECIDED};

	/* The engine side may have thought the daemon gone, and gone back by itself. */
	if (page == GW_DECISION_OPEN)
		page = luck % 16 == 15 ? GW_DECISION_OLD : wanted;
	else if (page == GW_DECISION_REPORTED)
		page = wanted;
	ev.decision = page;
	(void)step(ev);
}

static void execute(const struct gw_engine_action *a)
{
	switch (a->kind) {
	case GW_EA_ATTACH_OK:
		for (int i = 0; i < RANKS; i++)
			compute(&ranks[i], a->version);
		break;
	case GW_EA_RESUME:
		compute(&ranks[a->rank], a->version);
		break;
	case GW_EA_POISON:
		/* As in engine/client.c, a rank in doubt drops its list, since nobody will learn the decision. */
		for (struct rank *r = ranks; r < ranks + RANKS; r++) {
			if (r->up && r->doubt) {
				r->before = r->after = 0;
				r->doubt = 0;
			}
			if (r->up && r->stray) /* An anchor's list will have the stray bits as its old ones. */
				r->memory = DAMAGED + ++damages;
			r->stray &= !r->up;
			r->is_reported &= !r->up;
		}
		/* fall through */
	case GW_EA_WAIT:
		for (int i = 0; i < RANKS; i++)
			ranks[i].computes = ranks[i].computed = 0;
		break;
	case GW_EA_REFUSE:
		for (int i = 0; i < RANKS; i++)
			leave(&ranks[i]);
		break;
	case GW_EA_LET_GO:
		leave(&ranks[a->rank]);
		break;
	case GW_EA_RELOAD:
		ranks[a->rank].memory = a->version;
		ranks[a->rank].computes = ranks[a->rank].stray = ranks[a->rank].is_reported = 0;
		break;
	case GW_EA_UNSTAGE:
		for (int i = 0; i < RANKS; i++)
			if (ranks[i].up)
				ranks[i].before = ranks[i].after = 0;
		page = GW_DECISION_OPEN;
		staged = 0;
		break;
	case GW_EA_SERVED:
		for (int i = 0; i < RANKS; i++)
			assert(ranks[i].up && ranks[i].computes && ranks[i].memory == a->version && !ranks[i].stray);
		break;
	case GW_EA_DECIDE:
		decided(a->decision);
		return;
	case GW_EA_REPORT:
		decided(GW_DECISION_REPORTED);
		return;
	default:
		break;
	}
	if ((a->kind == GW_EA_PROVE || a->kind == GW_EA_STAGE || a->kind == GW_EA_HAND || a->kind == GW_EA_PAUSE ||
	     a->kind == GW_EA_OP || a->kind == GW_EA_RESUME || a->kind == GW_EA_SETTLE || a->kind == GW_EA_TIMER) &&
	    due_n < DUE_MAX)
		due[due_n++] = *a;
}

static void run_actions(void)
{
	struct gw_engine_action v[32];
	const size_t n = out.n;

	out.n = 0;
	assert(!out.err && n <= sizeof v / sizeof v[0]);
	if (n)
		memcpy(v, out.v, n * sizeof *v);
	for (size_t i = 0; i < n; i++)
		execute(&v[i]);
	check_whole();
}

static int step(struct gw_engine_event ev)
{
	int err;

	ev.now_ns = ++now;
	err = gw_engine_step(engine, &ev, &out);
	run_actions();
	return err;
}

/* --- what begins somewhere else --- */

static void attach(struct rank *r, uint8_t how)
{
	struct gw_engine_event ev = {.kind = GW_EE_RANK_UP, .rank = (uint32_t)(r - ranks), .ranks = RANKS};

	if (r->up || gw_engine_state(engine) != GW_ENGINE_DETACHED)
		return;
	r->up = 1;
	r->computes = r->computed = r->settles = 0;
	ev.doubt = r->doubt;
	ev.in_process = r->in_process = how & 1;
	r->is_old = how & 4;
	ev.version = r->doubt ? r->after : r->memory < DAMAGED && !(how & 2) ? r->memory : GW_VERSION_NONE;
	(void)step(ev);
}

static void lose(struct rank *r)
{
	struct gw_engine_event ev = {.kind = GW_EE_RANK_DOWN, .rank = (uint32_t)(r - ranks)};

	if (!r->up)
		return;
	leave(r);
	(void)step(ev);
}

/* After the write, only a scrub would find it. */
static void store_stray_bits(struct rank *r)
{
	r->stray |= r->memory != r->after;
}

static void ask(uint8_t what, uint8_t how)
{
	static const enum gw_engine_command_kind kinds[] = {GW_EC_STAGE, GW_EC_COMMIT,  GW_EC_DECIDE, GW_EC_GO,
							  GW_EC_WAIT,  GW_EC_UNSTAGE, GW_EC_RELOAD, GW_EC_SCRUB};
	static const enum gw_decision decisions[] = {GW_DECISION_OLD, GW_DECISION_NEW, GW_DECISION_OPEN,
						     GW_DECISION_NEW};
	static const struct gw_attempt attempt;
	const struct gw_engine_command c = {.kind = kinds[what % 8],
					    .version = 1 + how % 5,
					    .anchor = how >> 7,
					    .attempt = how & 64 ? &attempt : NULL,
					    .decision = decisions[how % 4]};

	(void)gw_engine_command(engine, &c, ++now, &out);
	run_actions();
}

int LLVMFuzzerTestOneInput(const uint8_t *p, size_t n)
{
	struct gw_engine_limits limits;

	if (!n)
		return 0;
	gw_engine_limits_default(&limits);
	limits.asks = p[0] & 1;
	assert(!gw_engine_new(&engine, &limits));
	memset(ranks, 0, sizeof ranks);
	due_n = 0;
	page = GW_DECISION_OPEN;
	damages = staged = 0;
	now = 1;
	for (int i = 0; i < RANKS; i++)
		ranks[i].memory = 1;
	for (size_t i = 1; i < n && i < 512; i++) {
		luck = p[i];
		if (p[i] < 160)
			answer(p[i] % 8, p[i] >= 144);
		else if (p[i] >= 168 && p[i] < 176 && !(p[i] & 2))
			store_stray_bits(&ranks[p[i] % RANKS]);
		else if (p[i] < 176)
			attach(&ranks[p[i] % RANKS], p[i] / RANKS);
		else if (p[i] < 180)
			lose(&ranks[p[i] % RANKS]);
		else if (i + 1 < n)
			ask(p[i], p[i + 1]), i++;
	}
	gw_engine_free(engine);
	return 0;
}
