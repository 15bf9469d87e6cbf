/* Parts that the trainer names or stacks in its own way become parts of the checkpoint's tensors. */
#include <string.h>

#include "base/num.h"
#include "lib/publisher.h"
#include "weights/renaming.h"

struct putting {
	struct godwit_publisher *p;
	const struct godwit_part *part;
	struct gw_put_matrix *matrix; /* Only note_matrix uses it. */
};

static const struct gw_tensor *find(void *ctx, const char *name)
{
	const struct gw_put_tensor *t = gw_put_find(((const struct putting *)ctx)->p, name);

	return t ? &t->is : NULL;
}

/* NumPy has no bf16, so unsigned integers stand for the bits of the dtype that the tensor has under its new name. */
static const char *dtype_of(struct putting *put, const struct gw_slice *piece)
{
	const struct gw_tensor *t = find(put, piece->name);

	if (put->part->dtype[0] != 'U' || !strcmp(piece->name, put->part->name))
		return put->part->dtype;
	if (piece->dtype == GW_DT_U16 && gw_put_is_quantised(put->p, piece->name))
		return "BF16";
	return t && gw_dtype_width(t->dtype) == gw_dtype_width(piece->dtype) ? gw_dtype_name(t->dtype)
									     : put->part->dtype;
}

static int take(void *ctx, const struct gw_slice *piece)
{
	struct putting *put = ctx;
	struct godwit_part part = {.size = sizeof part,
				   .name = piece->name,
				   .dtype = dtype_of(put, piece),
				   .dims = piece->rank,
				   .shape = piece->shape,
				   .start = piece->start,
				   .bits = piece->p,
				   .bytes = piece->bytes};
	int is_temporary = piece->bytes && (uintptr_t)piece->p - (uintptr_t)put->part->bits >= put->part->bytes, err;

	if (put->part->size >= offsetof(struct godwit_part, peak) + sizeof part.peak)
		part.peak = put->part->peak;
	if (part.peak && piece->rank < put->part->dims && put->part->shape[0] > 1)
		return gw_diag_set(&put->p->why, GW_EINVAL,
				   "%s holds several experts, so one peak cannot describe it; put whole experts",
				   put->part->name);
	err = gw_put_projected(put->p, &part);
	return err || !is_temporary ? err : gw_put_release_bits(put->p);
}

static int is_consistent(const struct gw_slice *s)
{
	uint64_t bytes;

	for (unsigned i = 0; s->start && i < s->rank; i++)
		if (s->start[i] > UINT64_MAX - s->shape[i])
			return 0;
	return gw_dtype_name(s->dtype) && !gw_tensor_bytes(s->dtype, s->rank, s->shape, &bytes) && bytes == s->bytes;
}

int gw_put_renamed(struct godwit_publisher *p, const struct godwit_part *part)
{
	const struct gw_slice s = {.name = part->name,
				   .dtype = gw_dtype_parse(part->dtype, strlen(part->dtype)),
				   .rank = part->dims,
				   .shape = part->shape,
				   .start = part->start,
				   .p = part->bits,
				   .bytes = part->bytes};
	const struct gw_renaming r = {find, take, &(struct putting){p, part, NULL}, 0};

	if (s.rank > GW_RANK_MAX || s.dtype == GW_DT_F4 || !is_consistent(&s))
		return gw_put_stored(p, part); /* It reports what is wrong. */
	if (p->gpu.has_parts && gw_rename_transposes(&r, &s))
		return gw_put_through_host(p, part, gw_put_renamed);
	return gw_rename(&r, &s);
}

enum { IS_ONE_MATRIX = 1, IS_NOT_ONE_MATRIX };

/* Both results end the renaming at its first piece, which has to be all of the part. */
static int note_matrix(void *ctx, const struct gw_slice *piece)
{
	const struct putting *put = ctx;
	const struct godwit_part *part = put->part;
	struct gw_put_matrix *m = put->matrix;

	if (piece->rank != 2 || strlen(piece->name) >= sizeof m->name)
		return IS_NOT_ONE_MATRIX;
	if (part->dims == 3 && (part->shape[0] != 1 || part->shape[1] != piece->shape[0]))
		return IS_NOT_ONE_MATRIX;
	m->part = (struct godwit_part){.size = sizeof m->part,
				       .name = m->name,
				       .dtype = part->dtype,
				       .dims = 2,
				       .shape = m->shape,
				       .bits = part->bits,
				       .bytes = part->bytes};
	memcpy(m->name, piece->name, strlen(piece->name) + 1);
	memcpy(m->shape, piece->shape, sizeof m->shape);
	if (piece->start)
		m->part.start = memcpy(m->start, piece->start, sizeof m->start);
	if (part->size >= offsetof(struct godwit_part, peak) + sizeof part->peak)
		m->part.peak = part->peak;
	return IS_ONE_MATRIX;
}

const struct godwit_part *gw_put_as_matrix(struct godwit_publisher *p, const struct godwit_part *part,
					   struct gw_put_matrix *room)
{
	static const uint8_t unread[1];
	const struct gw_renaming r = {find, note_matrix, &(struct putting){p, part, room}, .take_transposes = 1};
	struct gw_slice masters = {part->name, GW_DT_F32, part->dims, part->shape, part->start, unread, 0};

	if (masters.rank > 3 || gw_tensor_bytes(masters.dtype, masters.rank, masters.shape, &masters.bytes) ||
	    !is_consistent(&masters))
		return part;
	return gw_rename(&r, &masters) == IS_ONE_MATRIX ? &room->part : part;
}

/* A cut must suit every precision. Groups and slices are powers of two, and only one format has fused weights. */
static void narrow_slicing(struct godwit_slicing *s, const struct godwit_slicing *further)
{
	s->dtype = NULL;
	s->rows = gw_max_u64(s->rows, further->rows);
	s->columns = s->columns && further->columns ? gw_max_u64(s->columns, further->columns) : 0;
	if (further->fused) {
		s->fused = further->fused;
		s->key = further->key;
	}
	if (!further->slices || (further->axis == s->axis && further->slices < s->slices)) {
		s->axis = further->axis;
		s->slices = further->slices;
	}
}

static int find_slicing(struct godwit_publisher *p, const char *name, unsigned dims, struct godwit_slicing *s)
{
	struct gw_renaming r = {.find = find, .ctx = &(struct putting){p, NULL, NULL}};
	char stored[GW_FORMAT_NAME_MAX];
	const struct gw_tensor *t = gw_rename_find(&r, name, dims, stored);
	const struct gw_put_tensor *own = t ? gw_put_find(p, t->name) : NULL;

	if (!own)
		return GW_ENOENT;
	*s = (struct godwit_slicing){.dtype = gw_dtype_name(t->dtype),
				     .rows = 1,
				     .columns = 1,
				     .key = (uint32_t)(own - p->tensors),
				     .axis = own->axis,
				     .slices = gw_put_slices(own, own->axis),
				     .matrix_rows = gw_is_stacked(name, dims) && t->rank == 2 ? t->shape[0] : 0};
	if (gw_put_is_quantised(p, stored))
		gw_put_describe(p, stored, s);
	if (dims != t->rank) {
		s->axis = 0;
		s->slices = dims < t->rank && s->dtype;
	}
	return 0;
}

/* The first precision does not know a single expert if it has them stacked. */
int godwit_publisher_slicing(struct godwit_publisher *p, const char *name, unsigned dims, struct godwit_slicing *out)
{
	struct godwit_slicing s = {0}, further;
	uint32_t keys = p->count;
	int err;

	if (!name || !out || out->size < offsetof(struct godwit_slicing, axis))
		return GW_EINVAL;
	err = find_slicing(p, name, dims, &s);
	for (struct godwit_publisher **q = p->further; *q; keys += (*q++)->count) {
		if (find_slicing(*q, name, dims, &further) || further.dtype)
			continue;
		further.key += keys;
		if (err)
			s = (struct godwit_slicing){.columns = 1, .key = further.key, .slices = 1};
		narrow_slicing(&s, &further);
		err = 0;
	}
	s.size = out->size;
	if (!err)
		memcpy(out, &s, gw_min_u64(out->size, sizeof s));
	return err;
}
