#include "engine/decl.h"

#include <stdlib.h>
#include <string.h>

#include "base/num.h"

static const uint64_t segment_max = 1ull << 46;

int gw_decl_new(struct gw_decl **out)
{
	struct gw_decl *d = calloc(1, sizeof *d);

	if (!d)
		return GW_ENOMEM;
	gw_map_init(&d->names, 0);
	gw_arena_init(&d->shapes, SIZE_MAX);
	*out = d;
	return 0;
}

void gw_decl_drop_tensors(struct gw_decl *d)
{
	free(d->tensors);
	free(d->maps);
	free(d->opaques);
	d->tensors = NULL;
	d->maps = NULL;
	d->opaques = NULL;
	gw_map_free(&d->names, NULL);
	gw_arena_reset(&d->shapes);
}

void gw_decl_free(struct gw_decl *d)
{
	if (!d)
		return;
	gw_decl_drop_tensors(d);
	for (size_t i = 0; i < d->table_n; i++)
		free(d->tables[i].v);
	for (size_t i = 0; i < d->layout_n; i++)
		gw_layout_free(d->layouts[i]);
	free(d->segments);
	free(d->tables);
	free(d->layouts);
	free(d);
}

int gw_decl_room(void **v, size_t n, size_t *cap, size_t size, size_t limit)
{
	size_t more = *cap ? *cap * 2 : 1; /* Most tensors have one window and one part. */
	void *p;

	if (n >= limit)
		return GW_ELIMIT;
	if (n < *cap)
		return 0;
	p = reallocarray(*v, more, size);
	if (!p)
		return GW_ENOMEM;
	*v = p;
	*cap = more;
	return 0;
}

static void take_text(char *out, size_t size, struct gw_text t)
{
	size_t n = t.n < size ? t.n : size - 1;

	if (n)
		memcpy(out, t.p, n);
	out[n] = 0;
}

int gw_decl_hello(struct gw_decl *d, const struct gw_m_eng_hello *m, struct gw_diag *why)
{
	struct gw_decl_info *i = &d->info;

	if (d->hello)
		return gw_diag_set(why, GW_ESTATE, "the rank sent eng_hello twice");
	if (m->protocol != 1)
		return gw_diag_set(why, GW_EVERSION,
				   "the engine uses attach protocol %u, but this daemon supports only protocol 1",
				   m->protocol);
	if (m->ranks == 0 || m->ranks > GW_PLAN_RANKS_MAX || m->rank >= m->ranks)
		return gw_diag_set(why, GW_EINVAL,
				   "rank %u of %u is out of range (an engine may have at most %d ranks)",
				   m->rank, m->ranks, GW_PLAN_RANKS_MAX);
	if (m->apply != 1 && m->apply != 2)
		return gw_diag_set(why, GW_EINVAL, "unknown apply mode %u; use 1 (import) or 2 (in-process)", m->apply);
	take_text(i->engine, sizeof i->engine, m->engine);
	take_text(i->engine_version, sizeof i->engine_version, m->engine_version);
	take_text(i->quantisation, sizeof i->quantisation, m->quantisation);
	take_text(i->converts_to, sizeof i->converts_to, m->converts_to);
	take_text(i->device, sizeof i->device, m->device);
	take_text(i->address, sizeof i->address, m->address);
	i->pid = m->pid;
	i->start_ticks = m->start_ticks;
	i->rank = m->rank;
	i->ranks = m->ranks;
	i->in_process = m->apply == 2;
	i->loader_copies = m->loader_copies;
	i->keeps_kv_cache = m->keeps_kv_cache;
	i->batches = m->batches;
	i->version = m->version;
	i->doubt = m->doubt;
	i->computes = m->computes;
	memcpy(i->attempt.coordinator, m->doubt_coordinator, sizeof i->attempt.coordinator);
	i->attempt.number = m->doubt_number;
	i->doubt_to = m->doubt_to;
	memcpy(i->instance, m->instance, sizeof i->instance);
	memcpy(i->run, m->run, sizeof i->run);
	d->hello = 1;
	return 0;
}

static int ready(const struct gw_decl *d, struct gw_diag *why)
{
	if (!d->hello)
		return gw_diag_set(why, GW_ESTATE, "the rank did not send eng_hello first");
	if (d->info.ended)
		return gw_diag_set(why, GW_ESTATE, "the rank sent another declaration after eng_attach");
	return 0;
}

/* All of a rank's segments are reached in one way: by the host, on one GPU, or through the engine side. */
static int same_way(const struct gw_decl_info *i, const struct gw_m_eng_segment *m)
{
	int own = m->kind == GW_SHARE_OWN;

	if (own && !i->in_process)
		return 0;
	return !i->segments || (memcmp(i->gpu, m->device, sizeof i->gpu) == 0 && own == (i->kind == GW_SHARE_OWN) &&
				(m->kind == GW_SHARE_MEMFD) == (i->kind == GW_SHARE_MEMFD));
}

static int check_segment(const struct gw_m_eng_segment *m, struct gw_diag *why)
{
	int allocated = m->kind == GW_SHARE_CUDA_IPC || m->kind == GW_SHARE_CUDA_FD;
	uint64_t end;

	if (m->kind < GW_SHARE_MEMFD || m->kind > GW_SHARE_OWN)
		return gw_diag_set(why, GW_EUNSUP,
				   "segment %u has the unknown kind %u; this daemon supports kinds 1 to 4",
				   m->id, m->kind);
	if (m->bytes == 0 || m->bytes > segment_max)
		return gw_diag_set(why, GW_EINVAL, "segment %u has an invalid size of %llu bytes",
				   m->id, (unsigned long long)m->bytes);
	if (allocated && (gw_add_u64(m->offset, m->bytes, &end) || end > m->allocation))
		return gw_diag_set(why, GW_EINVAL, "segment %u extends beyond its allocation of %llu bytes", m->id,
				   (unsigned long long)m->allocation);
	if (m->handle.n != (m->kind == GW_SHARE_CUDA_IPC ? GW_SHARE_HANDLE : 0))
		return gw_diag_set(why, GW_EINVAL, "segment %u has a handle of the wrong size (%zu bytes)",
				   m->id, m->handle.n);
	return 0;
}

int gw_decl_segment(struct gw_decl *d, const struct gw_m_eng_segment *m, struct gw_diag *why)
{
	struct gw_decl_info *i = &d->info;
	int more = i->segments && m->id == i->segments - 1 && m->kind == GW_SHARE_CUDA_FD && i->kind == GW_SHARE_CUDA_FD;
	int err = ready(d, why);

	if (!err)
		err = check_segment(m, why);
	if (err)
		return err;
	if (m->id != i->segments && !more)
		return gw_diag_set(why, GW_EINVAL, "segment %u was declared out of order; expected segment %u",
				   m->id, i->segments);
	if (!same_way(i, m))
		return gw_diag_set(why, GW_EINVAL,
				   "segment %u differs in kind from the earlier ones: a rank's segments must be all "
				   "in memfds, all on one GPU, or all private memory that the engine writes itself",
				   m->id);
	if (d->allocations++ == GW_PLAN_ALLOCATIONS_MAX)
		return gw_diag_set(why, GW_ELIMIT, "the rank's segments span more than %d allocations",
				   GW_PLAN_ALLOCATIONS_MAX);
	if (!more) {
		err = gw_decl_room((void **)&d->segments, m->id, &d->segment_cap, sizeof *d->segments, GW_PLAN_SEGMENTS_MAX);
		if (err)
			return gw_diag_set(why, err, "segment %u: %s", m->id, gw_err_text(err));
		d->segments[i->segments++] = 0;
	}
	i->kind = (enum gw_share_kind)m->kind;
	memcpy(i->gpu, m->device, sizeof i->gpu);
	d->segments[m->id] += m->bytes;
	return 0;
}

/* A name that neither a tensor nor an opaque of this rank has; *out is a copy. */
static int take_name(struct gw_decl *d, struct gw_text name, const char **out, struct gw_diag *why)
{
	int err;

	if (name.n == 0 || name.n > GW_TABLE_NAME_MAX || memchr(name.p, 0, name.n))
		return gw_diag_set(why, GW_EINVAL, "a tensor name is empty, is too long or contains a NUL byte");
	if (gw_map_get(&d->names, name.p, name.n))
		return gw_diag_set(why, GW_EDUPLICATE, "tensor %.*s is declared twice", (int)name.n, name.p);
	err = gw_map_put(&d->names, name.p, name.n, d, NULL);
	if (!err)
		*out = (const char *)d->names.entries[d->names.used - 1].key;
	return err;
}

static int read_shape(struct gw_decl *d, struct gw_decl_tensor *t, struct gw_bytes shape)
{
	if (shape.n % 8 || shape.n / 8 > GW_TABLE_DIMS_MAX)
		return GW_EINVAL;
	t->shape = gw_arena_alloc(&d->shapes, shape.n);
	if (!t->shape)
		return GW_ENOMEM;
	t->dims = (unsigned)(shape.n / 8);
	for (unsigned i = 0; i < t->dims; i++)
		t->shape[i] = gw_le64(shape.p + 8 * i);
	return gw_table_elements(t->dtype, t->dims, t->shape, &t->elements);
}

static int add_tensor(struct gw_decl *d, const struct gw_r_eng_tensor *r, struct gw_diag *why)
{
	struct gw_decl_tensor t = {.dtype = (enum gw_dtype)r->dtype};
	int err = gw_decl_room((void **)&d->tensors, d->tensor_n, &d->tensor_cap, sizeof t, GW_PLAN_TENSORS_MAX);

	if (!err)
		err = take_name(d, r->name, &t.name, why);
	if (err)
		return gw_diag_set(why, err, "cannot store the list of tensors: %s", gw_err_text(err));
	t.width = gw_dtype_width(t.dtype);
	/* Owned by the declaration from here on, whatever its shape. */
	d->tensors[d->tensor_n++] = t;
	err = t.width ? read_shape(d, &d->tensors[d->tensor_n - 1], r->shape) : GW_EINVAL;
	if (err)
		return gw_diag_set(why, err, "tensor %s has an invalid dtype or shape: %s", t.name, gw_err_text(err));
	return 0;
}

int gw_decl_tensors(struct gw_decl *d, const struct gw_m_eng_tensors *m, struct gw_diag *why)
{
	int err = ready(d, why);

	for (size_t i = 0; !err && i < m->rows.n; i++)
		err = add_tensor(d, &m->rows.v[i], why);
	return err;
}

/* --- layouts --- */

/* Entries come in messages, and the room for them grows by what has come. */
static int grow_table(struct gw_decl_table *t, size_t more)
{
	size_t cap = gw_max_u64(t->n + more, t->cap * 2);
	uint32_t *v;

	if (t->n + more <= t->cap)
		return 0;
	v = reallocarray(t->v, cap, sizeof *v);
	if (!v)
		return GW_ENOMEM;
	t->v = v;
	t->cap = cap;
	return 0;
}

int gw_decl_table(struct gw_decl *d, const struct gw_m_eng_table *m, struct gw_diag *why)
{
	size_t more = m->entries.n / 4;
	struct gw_decl_table *t;
	int err = ready(d, why);

	if (err)
		return err;
	if (m->entries.n % 4 || !more || m->id > d->table_n || m->id + 1 < d->table_n)
		return gw_diag_set(why, GW_EINVAL,
				   "table %u is out of order or has an invalid size (%zu tables so far, %zu bytes in "
				   "this message)", m->id, d->table_n, m->entries.n);
	if (more > GW_PLAN_TABLE_ENTRIES_MAX - d->table_entries)
		return gw_diag_set(why, GW_ELIMIT, "the layout tables have more than %d entries in total",
				   GW_PLAN_TABLE_ENTRIES_MAX);
	if (m->id == d->table_n) {
		err = gw_decl_room((void **)&d->tables, d->table_n, &d->table_cap, sizeof *t, GW_PLAN_LAYOUTS_MAX);
		if (err)
			return gw_diag_set(why, err, "cannot store a layout table: %s", gw_err_text(err));
		d->tables[d->table_n++] = (struct gw_decl_table){NULL, 0, 0};
	}
	t = &d->tables[m->id];
	err = grow_table(t, more);
	if (err)
		return gw_diag_set(why, err, "cannot store a layout table: %s", gw_err_text(err));
	for (size_t i = 0; i < more; i++)
		t->v[t->n + i] = gw_le32(m->entries.p + 4 * i);
	t->n += more;
	d->table_entries += more;
	return 0;
}

static int take_axis(const struct gw_decl *d, struct gw_layout *spec, unsigned axis, struct gw_bytes digits,
		     uint32_t table)
{
	if (digits.n % 16 || digits.n / 16 > GW_LAYOUT_DIGITS_MAX || table > d->table_n)
		return GW_EINVAL;
	spec->digits[axis] = (unsigned)(digits.n / 16);
	for (unsigned i = 0; i < spec->digits[axis]; i++)
		spec->digit[axis][i] = (struct gw_digit){gw_le64(digits.p + 16 * i), gw_le64(digits.p + 16 * i + 8)};
	if (table) {
		spec->table[axis] = d->tables[table - 1].v;
		spec->table_n[axis] = d->tables[table - 1].n;
	}
	return 0;
}

static int add_layout(struct gw_decl *d, const struct gw_r_eng_layout *r, struct gw_diag *why)
{
	struct gw_layout spec = {.width = r->width, .parts = r->parts, .parts_axis = r->parts_axis,
				 .unit_bits = r->unit_bits, .codec = (enum gw_codec)r->codec, .xor_bits = r->xor_bits};
	struct gw_diag reason = {""};
	int err = gw_decl_room((void **)&d->layouts, d->layout_n, &d->layout_cap, sizeof *d->layouts, GW_PLAN_LAYOUTS_MAX);

	if (!err)
		err = take_axis(d, &spec, 0, r->row_digits, r->row_table);
	if (!err)
		err = take_axis(d, &spec, 1, r->col_digits, r->col_table);
	if (!err && r->values.n != (spec.codec != GW_CODEC_VALUES ? 0 : spec.unit_bits == 4 ? 16 : 256))
		err = gw_diag_set(&reason, GW_EINVAL, "its list of %zu values has the wrong length for its codec", r->values.n);
	if (!err) {
		if (r->values.n)
			memcpy(spec.values, r->values.p, r->values.n);
		spec.number = (uint32_t)d->layout_n + 1;
		err = gw_layout_new(&d->layouts[d->layout_n], &spec, &reason);
	}
	if (err)
		return gw_diag_set(why, err, "layout %zu: %s", d->layout_n + 1,
				   reason.text[0] ? reason.text : gw_err_text(err));
	d->layout_n++;
	return 0;
}

int gw_decl_layouts(struct gw_decl *d, const struct gw_m_eng_layouts *m, struct gw_diag *why)
{
	int err = ready(d, why);

	for (size_t i = 0; !err && i < m->rows.n; i++)
		err = add_layout(d, &m->rows.v[i], why);
	return err;
}

static int add_map(struct gw_decl *d, const struct gw_r_eng_map *r, struct gw_diag *why)
{
	struct gw_decl_map m = {
		.tensor = r->tensor,
		.layout = r->layout,
		.w = {.segment = r->segment, .base = r->base, .row_pitch = r->row_pitch, .col_pitch = r->col_pitch,
		      .rows = r->rows, .cols = r->cols, .row0 = r->row0, .col0 = r->col0, .tensor_cols = r->tensor_cols,
		      .from = {r->from_row, r->from_col}},
	};
	const struct gw_decl_tensor *t;
	int err = gw_decl_room((void **)&d->maps, d->map_n, &d->map_cap, sizeof m, GW_PLAN_MAPS_MAX);

	if (err)
		return gw_diag_set(why, err, "cannot store the list of maps: %s", gw_err_text(err));
	if (r->tensor >= d->tensor_n || r->segment >= d->info.segments)
		return gw_diag_set(why, GW_EINVAL,
				   "a map refers to a tensor or segment that was not declared (tensor %u of %zu, "
				   "segment %u of %u)", r->tensor,
				   d->tensor_n, r->segment, d->info.segments);
	if (r->layout > d->layout_n || (!r->layout && (r->from_row || r->from_col)))
		return gw_diag_set(why, GW_EINVAL,
				   "a map refers to an undeclared layout, or sets from_row or from_col without one "
				   "(layout %u of %zu)", r->layout, d->layout_n);
	t = &d->tensors[r->tensor];
	m.w.width = t->width;
	m.w.layout = r->layout ? d->layouts[r->layout - 1] : NULL;
	err = gw_window_check(&m.w, t->elements, d->segments[r->segment], why);
	if (err)
		return gw_diag_wrap(why, err, "tensor %s", t->name);
	d->maps[d->map_n++] = m;
	return 0;
}

int gw_decl_maps(struct gw_decl *d, const struct gw_m_eng_maps *m, struct gw_diag *why)
{
	int err = ready(d, why);

	for (size_t i = 0; !err && i < m->rows.n; i++)
		err = add_map(d, &m->rows.v[i], why);
	return err;
}

static int add_opaque(struct gw_decl *d, const struct gw_r_eng_opaque *r, struct gw_diag *why)
{
	struct gw_decl_opaque o = {.reason = (enum gw_opaque_reason)r->reason};
	int err = gw_decl_room((void **)&d->opaques, d->opaque_n, &d->opaque_cap, sizeof o, GW_PLAN_TENSORS_MAX);

	if (!err && (r->reason < GW_OPAQUE_VALUES || r->reason > GW_OPAQUE_UNUSED))
		err = gw_diag_set(why, GW_EINVAL, "opaque tensor %.*s has the unknown reason code %u",
				  (int)r->name.n, r->name.p, r->reason);
	if (!err)
		err = take_name(d, r->name, &o.name, why);
	if (err)
		return gw_diag_set(why, err, "cannot store the list of opaque tensors: %s", gw_err_text(err));
	d->opaques[d->opaque_n++] = o;
	return 0;
}

int gw_decl_opaques(struct gw_decl *d, const struct gw_m_eng_opaques *m, struct gw_diag *why)
{
	int err = ready(d, why);

	for (size_t i = 0; !err && i < m->rows.n; i++)
		err = add_opaque(d, &m->rows.v[i], why);
	return err;
}

int gw_decl_end(struct gw_decl *d, const struct gw_m_eng_attach *m, struct gw_diag *why)
{
	int err = ready(d, why);

	if (err)
		return err;
	if (m->segments != d->info.segments || m->tensors != d->tensor_n || m->maps != d->map_n ||
	    m->opaques != d->opaque_n || m->tables != d->table_n || m->layouts != d->layout_n)
		return gw_diag_set(why, GW_EINVAL,
				   "the counts in eng_attach (%u, %u, %u, %u, %u, %u) differ from the declarations "
				   "received (%u, %zu, %zu, %zu, %zu, %zu)",
				   m->segments, m->tensors, m->maps, m->opaques, m->tables, m->layouts, d->info.segments,
				   d->tensor_n, d->map_n, d->opaque_n, d->table_n, d->layout_n);
	d->info.ended = 1;
	return 0;
}

const struct gw_decl_info *gw_decl_info(const struct gw_decl *d)
{
	return &d->info;
}
