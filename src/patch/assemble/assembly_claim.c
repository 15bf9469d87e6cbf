/* Ranks that own tiles: the fingerprints that they claim, the coding tables, and their bodies. */
#include <assert.h>
#include <math.h>

#include "patch/assemble/assembly_inside.h"

/* --- claims --- */

/* A plain part has only the sum of its changes so far. */
static void complete_plain_part(const struct gw_tensor *t, struct gw_assembly_part *p)
{
	struct gw_box box;

	gw_box_of_ranges(&box, t, p->ranges);
	gw_box_print(&box, gw_tensor_width(t), t->p, 1, p->old_print);
	p->new_print[0] += p->old_print[0];
	p->new_print[1] += p->old_print[1];
}

int gw_assembly_sum_prints(void *assembly, size_t from, size_t to)
{
	struct gw_assembly *a = assembly;

	for (struct gw_assembly_tensor *t = a->tensors + from; t < a->tensors + to; t++) {
		for (struct gw_assembly_part *p = t->parts; p && t->is_claimed && t->has_plain_parts; p = p->next)
			if (!a->ranks[p->rank].owns_tiles)
				complete_plain_part(&a->base->tensors[p->tensor], p);
		for (const struct gw_assembly_part *p = t->parts; p && !t->odd_replica; p = p->next) {
			if (memcmp(p->new_print, p->first->new_print, sizeof p->new_print) != 0)
				t->odd_replica = p;
			for (int k = 0; p == p->first && k < 2; k++)
				t->new_print[k] += p->new_print[k];
		}
	}
	return 0;
}

/* --- coding tables --- */

static struct gw_assembly_proposal *proposals_of(struct gw_assembly *a, uint8_t dtype)
{
	struct gw_image *im = a->base;
	struct gw_assembly_proposal *all;

	gw_assembly_lock(&a->proposals_locked);
	if (!im->proposals[dtype])
		im->proposals[dtype] = gw_arena_array(&im->arena, GW_PUT_RANKS_MAX, sizeof *all);
	all = im->proposals[dtype];
	atomic_store_explicit(&a->proposals_locked, 0, memory_order_release);
	return all;
}

int gw_assembly_take_proposal(struct gw_assembly *a, uint32_t rank, uint32_t bytes, struct gw_rd *r)
{
	struct gw_image *im = a->base;
	struct gw_assembly_proposal *p;
	struct gw_model *model = NULL;
	struct gw_rd proposal, row;
	uint64_t weight;
	uint8_t dtype;
	int err;

	gw_rd_sub(r, bytes, &proposal);
	weight = gw_rd_u64(&proposal);
	dtype = gw_rd_u8(&proposal);
	row = proposal;
	err = gw_dtype_name((enum gw_dtype)dtype) ? gw_model_read(&model, (enum gw_dtype)dtype, &row) : GW_EMALFORMED;
	gw_model_free(model);
	if (err || (err = gw_rd_end(&row)))
		return err;
	p = proposals_of(a, dtype);
	if (!p)
		return GW_ENOMEM;
	p += rank;
	p->previous_weight = p->assembly + 1 == im->assemblies ? p->weight : 0;
	p->weight = weight;
	p->assembly = im->assemblies;
	gw_wr_free(&p->model);
	gw_wr_init(&p->model, GW_BATCH_MAX);
	gw_wr_bytes(&p->model, proposal.p + proposal.at, gw_rd_left(&proposal));
	return p->model.err;
}

/* Each record's kind is checked here, because a local rank can change its batch after the caller has looked at it. */
int gw_assembly_take_proposals(struct gw_assembly *a, uint32_t rank, const uint8_t *batch, size_t n,
			       struct gw_diag *why)
{
	struct gw_rd r;
	int err;

	assert(rank < a->rank_count);
	err = a->ranks[rank].owns_tiles && a->ranks[rank].pass == GW_PASS_PROPOSALS ? 0 : GW_EMALFORMED;
	for (gw_rd_init(&r, batch, n); !err && gw_rd_left(&r);) {
		const unsigned kind = gw_rd_u8(&r);
		const uint32_t bytes = gw_rd_u32(&r);

		err = r.err || kind != GW_BATCH_PROPOSAL ? GW_EMALFORMED
							 : gw_assembly_take_proposal(a, rank, bytes, &r);
	}
	return err ? gw_diag_set(why, err, "cannot read a batch from rank %u, before byte %zu: %s", rank, r.at,
				 gw_err_text(err))
		   : 0;
}

int gw_assembly_want_tiles(struct gw_assembly *a, struct gw_diag *why)
{
	int err = gw_assembly_drain(a, why);

	gw_assembly_end_collection(a);
	gw_assembly_copy_ties(a);
	for (uint32_t i = 0; !err && i < a->base->count; i++) {
		const struct gw_assembly_tensor *t = &a->tensors[i];
		const int must_check = !t->is_claimed && a->base->resident_bytes; /* for damage */

		for (uint32_t tile = 0; t->has_left_tiles && tile < a->diff.rows[i].tiling.count; tile++)
			if (t->tiles[tile].is_left)
				gw_image_want_tile(a->base, i, tile);
		a->diff.rows[i].is_coded_elsewhere =
			!t->has_left_tiles && !t->has_plain_parts && !t->twin && !must_check;
	}
	return err;
}

/* Returns the proposal whose rank has about as many changes as the rank of an average change, or NULL. Ranks that are
 * still to come count with their previous proposals, and their changes are taken to have grown like the others'. */
static const struct gw_assembly_proposal *typical_proposal(const struct gw_assembly *a, unsigned dtype, int is_final)
{
	enum { FEW_CHANGES = 100 }; /* These say nothing about that growth. */
	const struct gw_assembly_proposal *all = a->base->proposals[dtype], *best = NULL;
	const uint64_t now = a->base->assemblies, oldest = now - !is_final;
	double grown = FEW_CHANGES, previous = FEW_CHANGES, sum = 1, squares = 0;

	for (const struct gw_assembly_proposal *p = all; p && p < all + a->rank_count; p++) {
		if (p->assembly != now)
			continue;
		best = p;
		grown += p->previous_weight ? (double)p->weight : 0;
		previous += (double)p->previous_weight;
	}
	for (const struct gw_assembly_proposal *p = all; best && p < all + a->rank_count; p++) {
		const double weight =
			p->assembly < oldest ? 0 : (double)p->weight * (p->assembly < now ? grown / previous : 1);

		sum += weight;
		squares += weight * weight;
	}
	for (const struct gw_assembly_proposal *p = all; best && p < all + a->rank_count; p++)
		if (p->model.n && p->assembly >= oldest &&
		    fabs((double)p->weight - squares / sum) < fabs((double)best->weight - squares / sum))
			best = p;
	return best;
}

/* Summing the ranks' samples would take two more passes, and tables that come from one share are nearly as good. */
int gw_assembly_choose_models(struct gw_assembly *a, int is_final, struct gw_wr *models)
{
	struct gw_model **model = a->diff.model, *chosen[GW_PATCH_DTYPES];
	const struct gw_assembly_proposal *best[GW_PATCH_DTYPES];
	int learns = 0, err;

	for (unsigned i = 0; i < GW_PATCH_DTYPES; i++) {
		chosen[i] = model[i];
		model[i] = NULL;
		best[i] = chosen[i] ? NULL : typical_proposal(a, i, is_final);
		learns |= is_final && !chosen[i] && a->own_changes[i] > (best[i] ? best[i]->weight : 0);
	}
	err = learns ? gw_assembly_learn(a) : 0;
	for (unsigned i = 0; i < GW_PATCH_DTYPES; i++) {
		if (!err && best[i] && (!model[i] || a->own_changes[i] <= best[i]->weight))
			err = gw_model_read(&chosen[i], (enum gw_dtype)i,
					    &(struct gw_rd){.p = best[i]->model.p, .n = best[i]->model.n});
		if (chosen[i]) {
			gw_model_free(model[i]);
			model[i] = chosen[i];
		}
		if (model[i])
			gw_model_write(model[i], models);
	}
	a->has_learned |= is_final;
	return err ? err : models->err;
}

/* --- bodies --- */

int gw_assembly_take_tile(struct gw_assembly *a, struct gw_assembly_rank *k, uint32_t part, struct gw_rd *r)
{
	const struct gw_assembly_part *p = gw_assembly_claim(k, part);
	const uint32_t tile = gw_rd_u32(r);
	struct gw_diff_coded c;
	struct gw_tile_rect rect;

	c.size = gw_rd_u32(r);
	c.changed = gw_rd_u32(r);
	c.non_finite.rose = gw_rd_u32(r);
	c.non_finite.fell = gw_rd_u32(r);
	c.non_finite.nans = gw_rd_u32(r);
	c.print_change[0] = gw_rd_u64(r);
	c.print_change[1] = gw_rd_u64(r);
	if (r->err || !p || k->coded.size || tile >= a->diff.rows[p->tensor].tiling.count)
		return GW_EMALFORMED;
	gw_tiling_rect(&a->diff.rows[p->tensor].tiling, tile, &rect);
	k->tensor = p->tensor;
	k->tile = tile;
	k->tile_bytes = rect.rows * rect.cols * gw_tensor_width(&a->base->tensors[p->tensor]);
	k->coded = c;
	gw_wr_free(&k->body);
	gw_wr_init(&k->body, c.size);
	if (c.size <= GW_BODY_EXTRA || c.size > k->tile_bytes + GW_BODY_EXTRA)
		return GW_EMALFORMED;
	return c.changed && c.changed <= rect.rows * rect.cols ? 0 : GW_EMALFORMED;
}

/* The check word of coded changes covers their old bits, so only a host that has those can check it. */
static int check_body(const struct gw_assembly *a, const struct gw_assembly_rank *k, const uint8_t *body)
{
	const struct gw_tensor *t = &a->base->tensors[k->tensor];
	enum gw_patch_mode mode;
	const uint8_t *payload;
	uint32_t base;
	size_t n;

	if (body[0] == GW_MODE_CODED)
		return a->diff.model[t->dtype] ? 0 : GW_EMALFORMED;
	if (gw_body_open(body, k->coded.size, &mode, &payload, &n, &base))
		return GW_EDIGEST;
	if (mode == GW_MODE_RAW)
		return n == k->tile_bytes ? 0 : GW_EMALFORMED;
	return mode == GW_MODE_ZSTD || (mode == GW_MODE_PLANES && gw_tensor_width(t) > 1) ? 0 : GW_EMALFORMED;
}

int gw_assembly_take_body(struct gw_assembly *a, struct gw_assembly_rank *k, uint32_t bytes, struct gw_rd *r,
			  struct gw_diag *why)
{
	const uint8_t *body = gw_rd_bytes(r, bytes);
	struct gw_assembly_tile *t;
	int err;

	if (!body || !bytes || !k->coded.size || bytes > k->coded.size - k->body.n)
		return GW_EMALFORMED;
	if (bytes < k->coded.size) {
		gw_wr_bytes(&k->body, body, bytes);
		if (k->body.n < k->coded.size)
			return k->body.err;
		body = k->body.p;
	}
	t = &a->tensors[k->tensor].tiles[k->tile];
	err = check_body(a, k, body);
	if (!err && !atomic_exchange(&t->has_body, 1)) { /* Otherwise a replica has been quicker. */
		t->coded = k->coded;
		if (k->spool_at + t->coded.size > k->spool_end) { /* Workers share no pages this way. */
			k->spool_at = gw_scratch_reserve(&a->spool, t->coded.size + gw_rd_left(r));
			k->spool_end = k->spool_at + t->coded.size + gw_rd_left(r);
		}
		t->body_at = k->spool_at;
		k->spool_at += t->coded.size;
		t->body_sum = gw_scratch_sum(&a->spool, body, t->coded.size, t->body_at);
		err = gw_scratch_write(&a->spool, body, t->coded.size, t->body_at);
		if (err)
			return gw_diag_set(why, err, "cannot write %s: %s", a->spool.path, gw_err_text(err));
	}
	k->coded.size = 0;
	return err;
}
