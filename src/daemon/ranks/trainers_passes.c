/* What the daemon does before and between the passes in which ranks send a version (proto/PUBLISH.md). */
#include "base/num.h"
#include "daemon/ranks/trainers_inside.h"
#include "export/cover.h"
#include "io/os/sockets/seqpacket.h"

/* --- on the round's worker --- */

static int note_damage(struct gw_round *r, int err)
{
	r->is_unreadable = err && gw_err_whose(err) == GW_WHOSE_PEER;
	return err;
}

static int fill_base(struct gw_round *r, enum gw_phase afterwards)
{
	struct gw_publish_job *j = &r->newest;
	int err = 0;

	if (gw_image_wanted_bytes(j->resident->image)) {
		gw_stopwatch_enter(&j->watch, GW_PHASE_LOADING);
		gw_image_tolerate_loss(j->resident->image, !r->prepared && (r->is_restoring || r->is_collecting));
		err = note_damage(r, gw_publish_job_fill_base(j));
		gw_image_tolerate_loss(j->resident->image, 0);
	}
	gw_meter_end(j->ws.meter);
	gw_stopwatch_enter(&j->watch, afterwards);
	return err;
}

/* It runs again if a rank joins that needs more. The image then has an assembly, and must not be opened anew. */
int gw_round_prepare(struct gw_job *job, unsigned worker)
{
	struct gw_round *r = (struct gw_round *)(void *)job;
	struct gw_publish_job *j = &r->newest;
	int err = 0;

	(void)worker;
	gw_stopwatch_enter(&j->watch, GW_PHASE_LOADING);
	if (!r->prepared) { /* A round that starts over has an assembly from before. */
		gw_assembly_free(r->assembly);
		r->assembly = NULL;
		err = gw_publish_job_open_base(j);
	}
	if (err) {
		gw_meter_end(j->ws.meter);
		return err;
	}
	if (r->preparing > GW_NEEDS_LAYOUT)
		gw_image_want_all(j->resident->image, r->preparing == GW_NEEDS_SCALES);
	err = fill_base(r, GW_PHASE_COMPARING);
	if (!err && !r->assembly && r->preparing == GW_NEEDS_ALL && !j->resident->memory.p)
		err = gw_publish_job_load_base(j); /* All tensors are empty. */
	r->lost_first = r->lost_end = 0;
	for (uint32_t i = 0; !err && r->is_collecting && i < gw_image_tensors(j->resident->image); i++) {
		if (!gw_image_has_lost(j->resident->image, i))
			continue;
		r->lost_first = r->lost_end ? r->lost_first : i;
		r->lost_end = i + 1;
	}
	return err || r->assembly ? err : gw_base_assemble(j->resident, j, r->ranks, NULL, &r->assembly);
}

struct gaps {
	struct gw_cover cover;
	struct gw_round *round;
};

static int is_put(const struct gw_cover *gaps, uint32_t i)
{
	return gw_assembly_has(((const struct gaps *)gaps)->round->assembly, i);
}

static int note_supplied(void *gaps, size_t from, size_t to)
{
	struct gw_cover *c = gaps;

	for (uint32_t i = (uint32_t)from; i < to; i++)
		if (is_put(c, i))
			gw_keep_supplied(&c->keep, gw_checkpoint_tensor(c->base, i)->name);
	return 0;
}

/* Tensors that nobody put follow the rules for directories: they may be tied to another one, or be kept. */
static int fill_gaps(void *gaps, size_t from, size_t to)
{
	struct gaps *g = gaps;

	for (uint32_t i = (uint32_t)from; i < to; i++) {
		const struct gw_tensor *t = gw_checkpoint_tensor(g->cover.base, i), *source;

		if (is_put(&g->cover, i))
			continue;
		source = gw_cover_source(&g->cover, t);
		if (source)
			gw_assembly_tie(g->round->assembly, i, (uint32_t)(source - (t - i)));
		else if (!g->round->begin.partial && gw_keep_tensor(&g->cover.keep, t->name))
			gw_assembly_keep(g->round->assembly, i);
	}
	return 0;
}

static int check_parts(struct gw_round *r)
{
	const struct gw_base *b = r->newest.resident;
	const struct gw_checkpoint *base = gw_image_checkpoint(b->image);
	struct gaps g = {
		{base, base, base, gw_image_prints(b->image), is_put, .keep = {b->config, .patterns = r->keep}}, r};
	int err = gw_pool_ranges(r->newest.ws.pool, gw_checkpoint_tensors(base), note_supplied, &g);

	if (!err)
		err = gw_pool_ranges(r->newest.ws.pool, gw_checkpoint_tensors(base), fill_gaps, &g);
	gw_keep_remark(&g.cover.keep, r->remark, sizeof r->remark);
	return err ? err : gw_assembly_check(r->assembly, r->begin.partial, &r->newest.result.why);
}

static int correct_from(void *round, const struct gw_image_source *from)
{
	struct gw_round *r = round;
	const uint64_t newest = r->newest.chain.version;

	return gw_assembly_make_corrections(r->assembly, from, r->version < newest ? newest - r->version : 0,
					    &r->newest.result.why);
}

static int make_corrections(struct gw_round *r)
{
	struct gw_publish_job *j = &r->newest;
	struct gw_chain steps = j->chain;
	struct gw_chain_reader *reader;

	if (!gw_assembly_plan_corrections(r->assembly))
		return 0;
	gw_stopwatch_enter(&j->watch, GW_PHASE_LOADING);
	steps.cumulative = (struct gw_digest){0}; /* It may lead past the version that the ranks hold. */
	if (r->begin.rewind && !gw_chain_open(&reader, &steps, &j->ws, NULL))
		return gw_chain_close(reader, correct_from(r, gw_chain_source(reader)));
	if (gw_image_is_whole(j->resident->image) && !gw_image_has_lost_tensors(j->resident->image))
		return correct_from(r, &(struct gw_image_source){0});
	return gw_chain_read(&j->chain, &j->ws, correct_from, r, &j->result.why);
}

static int choose_models(struct gw_round *r, int is_final)
{
	struct gw_diag *why = &r->newest.result.why;
	int err = is_final ? gw_assembly_want_tiles(r->assembly, why) : 0;

	gw_wr_free(&r->models);
	gw_wr_init(&r->models, GW_OLD_BITS_MAX);
	if (!err)
		err = fill_base(r, GW_PHASE_ENCODING);
	if (!err)
		err = gw_assembly_choose_models(r->assembly, is_final, &r->models);
	if (is_final && gw_image_is_damaged(r->newest.resident->image))
		return gw_diag_set(why, GW_EBASE, GW_IMAGE_DAMAGED);
	return err ? gw_diag_set(why, err, "cannot choose the coding tables: %s", gw_err_text(err)) : 0;
}

static int have_all_just_ended(const struct gw_round *r, enum gw_batch_pass pass)
{
	return r->passes > pass && r->passes_done <= pass;
}

int gw_round_serve(struct gw_job *job, unsigned worker)
{
	struct gw_round *r = (struct gw_round *)(void *)job;
	const int is_final = r->has_owners && have_all_just_ended(r, GW_PASS_PROPOSALS);
	int err = have_all_just_ended(r, GW_PASS_CLAIMS) ? check_parts(r) : 0;

	(void)worker;
	if (!err && r->makes_corrections && (err = note_damage(r, make_corrections(r))))
		(void)gw_diag_wrap(&r->newest.result.why, err, "cannot read this host's copy of version %llu",
				   (unsigned long long)r->newest.chain.version);
	gw_stopwatch_enter(&r->newest.watch, GW_PHASE_ENCODING);
	return !err && (is_final || r->chooses_models) ? choose_models(r, is_final) : err;
}

/* --- on the loop's thread --- */

enum gw_batch_pass gw_round_passes(const struct gw_round *r)
{
	enum gw_batch_pass least = GW_PASSES;

	for (const struct gw_seat *s = r->seats; least && s < r->seats + r->ranks; s++)
		least = s->passes < least ? s->passes : least;
	return least;
}

/* Ranks share each read of the store, and claims that are about to come may make it unnecessary. */
static int corrections_should_wait(const struct gw_round *r)
{
	enum { YIELD_MS = 200 };
	const int yields = gw_trainers_in(r->all, 0) < r->worked_ns + YIELD_MS * 1000000ULL;

	for (const struct gw_rank *k = r->all->ranks; k; k = k->next)
		if (k->round == r && (k->state == GW_RANK_FETCHING || (yields && k->state == GW_RANK_PUTTING &&
								       !gw_seq_wait(gw_channel_fd(k->channel), 0, 0))))
			return 1;
	return 0;
}

/* In a trainer's first version nothing stands in for missing proposals, and the quickest rank has the fewest changes.
 * The others are awaited only while they make progress, since they may in turn be waiting for the urgent rank. */
static int models_should_wait(const struct gw_round *r)
{
	enum { SILENCE_MS = 1000 };
	int is_due = 0;

	for (uint32_t i = 0; r->awaits_proposals && i < r->ranks; i++)
		is_due |= r->seats[i].is_taken && r->seats[i].passes < GW_PASS_BODIES;
	return is_due &&
	       gw_trainers_in(r->all, 0) < r->heard_ns + gw_min_u64(SILENCE_MS, r->begin.timeout_ms / 4) * 1000000;
}

int gw_round_plan_service(struct gw_round *r)
{
	const int has_proposals = !models_should_wait(r);
	int waits = -1;

	r->passes = gw_round_passes(r);
	r->makes_corrections = r->chooses_models = 0;
	for (struct gw_rank *k = r->all->ranks; k; k = k->next) {
		if (k->round != r)
			continue;
		k->is_served = k->state == GW_RANK_PAUSED && (k->is_urgent || gw_rank_seat(k)->passes == r->passes);
		if (k->is_served && gw_rank_seat(k)->passes == GW_PASS_BODIES) {
			k->is_served = r->chooses_models = has_proposals;
		} else if (k->is_served) {
			waits = waits < 0 ? corrections_should_wait(r) : waits;
			k->is_served = r->makes_corrections = !waits;
			gw_assembly_ask_corrections(r->assembly, k->rank, k->begin.token != 0);
		}
	}
	return r->makes_corrections || r->chooses_models || r->passes > r->passes_done;
}

static void enter(struct gw_rank *k, enum gw_rank_state state)
{
	k->state = state;
	k->round->heard_ns = gw_trainers_in(k->all, 0);
	gw_seat_set_waiting(k->round, gw_rank_seat(k), state == GW_RANK_PAUSED || state == GW_RANK_ENDED);
}

static void begin_next_pass(struct gw_rank *k)
{
	const struct gw_round *r = k->round;
	struct gw_msg m = {.type = GW_MSG_pub_proceed};

	if (gw_rank_seat(k)->passes == GW_PASS_BODIES)
		m.u.pub_proceed.models = (struct gw_bytes){r->models.p, r->models.n};
	gw_assembly_begin_pass(r->assembly, k->rank, gw_rank_seat(k)->passes);
	k->pass_batches = 0;
	enter(k, GW_RANK_PUTTING);
	gw_rank_send(k, &m, -1);
}

/* If a rank is wrong about being current, its tiles do not add up in the end. */
void gw_rank_end_pass(struct gw_rank *k, int is_current)
{
	struct gw_seat *seat = gw_rank_seat(k);

	seat->passes = k->begin.owns_tiles ? seat->passes + 1 : GW_PASSES;
	if (seat->passes == GW_PASS_PROPOSALS && is_current)
		begin_next_pass(k);
	else
		enter(k, seat->passes == GW_PASSES ? GW_RANK_ENDED : GW_RANK_PAUSED);
}

void gw_rank_send_corrections(struct gw_rank *k)
{
	uint8_t records[GW_OLD_BITS_MAX];
	const size_t n = gw_assembly_next_corrections(k->round->assembly, k->rank, records);

	enter(k, n ? GW_RANK_FETCHING : GW_RANK_PAUSED);
	if (n)
		gw_rank_send(k, &(struct gw_msg){.type = GW_MSG_pub_old, .u.pub_old.records = {records, n}}, -1);
	else if (gw_assembly_is_corrected(k->round->assembly, k->rank))
		begin_next_pass(k);
}

void gw_round_end_service(struct gw_round *r)
{
	r->awaits_proposals &= !r->chooses_models;
	r->passes_done = r->passes > r->passes_done ? r->passes : r->passes_done;
	for (struct gw_rank *k = r->all->ranks; k; k = k->next) {
		if (k->round != r || k->state != GW_RANK_PAUSED || !k->is_served)
			continue;
		if (gw_rank_seat(k)->passes == GW_PASS_BODIES)
			begin_next_pass(k);
		else
			gw_rank_send_corrections(k);
	}
}
