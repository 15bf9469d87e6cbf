/* What the daemon does before and between the passes in which ranks send a version (proto/PUBLISH.md). */
#include <stdlib.h>

#include "daemon/ranks/trainers_inside.h"
#include "export/cover.h"

/* --- on the round's worker --- */

static int fill_base(struct gw_round *r, enum gw_phase afterwards)
{
	struct gw_publish_job *j = &r->newest;
	int err = 0;

	if (gw_image_wanted_bytes(j->resident->image)) {
		gw_stopwatch_enter(&j->watch, GW_PHASE_LOADING);
		err = gw_publish_job_fill_base(j);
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
	if (!r->assembly)
		err = r->preparing == GW_NEEDS_ALL ? gw_publish_job_load_base(j) : gw_publish_job_open_base(j);
	if (err) {
		gw_meter_end(j->ws.meter);
		return err;
	}
	if (r->preparing > GW_NEEDS_LAYOUT)
		gw_image_want_all(j->resident->image, r->preparing == GW_NEEDS_SCALES);
	err = fill_base(r, GW_PHASE_COMPARING);
	return err || r->assembly ? err : gw_base_assemble(j->resident, j, r->ranks, NULL, &r->assembly);
}

/* Tensors that nobody put follow the rules for directories: they may be tied to another one, or be kept. */
static int fill_gaps(struct gw_round *r)
{
	const struct gw_base *b = r->newest.resident;
	struct gw_cover c = {.base = gw_image_checkpoint(b->image),
			     .base_prints = gw_image_prints(b->image),
			     .keep = {.config = b->config, .patterns = r->keep}};
	uint32_t count = gw_checkpoint_tensors(c.base), n = 0;
	struct gw_checkpoint *supplied;
	struct gw_tensor *put;

	if (gw_assembly_is_complete(r->assembly))
		return 0;
	put = calloc((size_t)count + 1, sizeof *put);
	for (uint32_t i = 0; put && i < count; i++)
		if (gw_assembly_has(r->assembly, i))
			put[n++] = *gw_checkpoint_tensor(c.base, i);
	if (!put || gw_checkpoint_of_tensors(&supplied, "the version", put, n)) {
		free(put);
		return GW_ENOMEM;
	}
	c.next = c.saved = supplied;
	gw_cover_init(&c);
	for (uint32_t i = 0; i < count; i++) {
		const struct gw_tensor *t = gw_checkpoint_tensor(c.base, i), *source;

		if (gw_assembly_has(r->assembly, i))
			continue;
		source = gw_cover_source(&c, t);
		if (source)
			gw_assembly_tie(r->assembly, i, (uint32_t)(gw_checkpoint_find(c.base, source->name) - (t - i)));
		else if (!r->begin.partial && gw_keep_tensor(&c.keep, t->name))
			gw_assembly_keep(r->assembly, i);
	}
	gw_keep_remark(&c.keep, r->remark, sizeof r->remark);
	gw_checkpoint_close(supplied);
	free(put);
	return 0;
}

static int check_parts(struct gw_round *r)
{
	const int err = fill_gaps(r);

	return err ? err : gw_assembly_check(r->assembly, r->begin.partial, &r->newest.result.why);
}

/* The base holds the old bits of only a few tensors at a time. */
static int load_old_bits(struct gw_round *r)
{
	struct gw_base *b = r->newest.resident;

	if (r->has_loaded_old_bits)
		gw_base_empty(b);
	r->next_stage = gw_assembly_want_old_bits(r->assembly) ? GW_STAGE_OLD_BITS : GW_STAGE_PROPOSALS;
	r->has_loaded_old_bits = gw_image_wanted_bytes(b->image) != 0;
	return fill_base(r, r->next_stage == GW_STAGE_OLD_BITS ? GW_PHASE_LOADING : GW_PHASE_ENCODING);
}

static int choose_models(struct gw_round *r)
{
	struct gw_diag *why = &r->newest.result.why;
	int err = gw_assembly_want_tiles(r->assembly, why);

	gw_wr_free(&r->models);
	gw_wr_init(&r->models, GW_OLD_BITS_MAX);
	if (!err)
		err = fill_base(r, GW_PHASE_ENCODING);
	if (!err)
		err = gw_assembly_choose_models(r->assembly, &r->models);
	r->next_stage = GW_STAGE_BODIES;
	if (gw_image_is_damaged(r->newest.resident->image))
		return gw_diag_set(why, GW_EBASE, GW_IMAGE_DAMAGED);
	return err ? gw_diag_set(why, err, "cannot choose the coding tables: %s", gw_err_text(err)) : 0;
}

int gw_round_end_stage(struct gw_job *job, unsigned worker)
{
	struct gw_round *r = (struct gw_round *)(void *)job;
	const int err = r->stage == GW_STAGE_CLAIMS ? check_parts(r) : 0;

	(void)worker;
	r->next_stage = GW_STAGE_COMPLETE;
	if (err || !r->has_owners || r->stage == GW_STAGE_BODIES)
		return err;
	return r->stage == GW_STAGE_PROPOSALS ? choose_models(r) : load_old_bits(r);
}

/* --- on the loop's thread --- */

void gw_rank_end_stage(struct gw_rank *k)
{
	struct gw_round *r = k->round;

	k->state = k->begin.owns_tiles && r->stage != GW_STAGE_BODIES ? GW_RANK_PAUSED : GW_RANK_ENDED;
	r->seats[k->rank] = GW_SEAT_ENDED;
	r->ended++;
}

void gw_rank_send_old_bits(struct gw_rank *k)
{
	uint8_t records[GW_OLD_BITS_MAX];
	const size_t n = gw_assembly_old_bits(k->round->assembly, k->rank, records);

	k->round->heard_ns = gw_trainers_in(k->all, 0);
	k->state = GW_RANK_FETCHING;
	if (n)
		gw_rank_send(k, &(struct gw_msg){.type = GW_MSG_pub_old, .u.pub_old.records = {records, n}}, -1);
	else
		gw_rank_end_stage(k);
}

void gw_round_begin_stage(struct gw_round *r)
{
	struct gw_msg proceed = {.type = GW_MSG_pub_proceed};

	if (r->stage == GW_STAGE_BODIES)
		proceed.u.pub_proceed.models = (struct gw_bytes){r->models.p, r->models.n};
	r->heard_ns = gw_trainers_in(r->all, 0);
	for (struct gw_rank *k = r->all->ranks; k; k = k->next) {
		if (k->round != r || k->state != GW_RANK_PAUSED)
			continue;
		k->state = GW_RANK_PUTTING;
		r->seats[k->rank] = GW_SEAT_TAKEN;
		r->ended--;
		if (r->stage == GW_STAGE_OLD_BITS)
			gw_rank_send_old_bits(k);
		else
			gw_rank_send(k, &proceed, -1);
	}
}
