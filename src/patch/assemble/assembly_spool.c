/*
 * The spool: changes by tile, in a scratch file. What one record has of one tile is a fragment: a head, the gaps
 * between places (all of 1, 2 or 4 bytes), and the new bits. The fragments of a tile are a list,
 * newest first.
 */
#include <string.h>

#include "patch/assemble/assembly_inside.h"
#include "patch/element.h"

/* A place holds its slice above these bits. */
enum { SLICES_MAX = 16, PLACE_BITS = 24, PLACE_MASK = (1 << PLACE_BITS) - 1 };
enum { EXTENT = 64 * 1024 }; /* bytes of the spool that a thread reserves at once */
enum { RUNS_MAX = 256 };     /* fragments of a tile that are put in order */

struct fragment {
	uint64_t before_at, before_sum;
	uint32_t before_bytes, changes, first, gap_bytes;
};

_Static_assert(sizeof(struct fragment) + 5 * GW_BATCH_STRETCH <= 8 * GW_TILE_ELEMENTS_MAX, "fits a worker's body");

int gw_spool_flush(struct gw_assembly *a, struct gw_spooler *s)
{
	int err = gw_scratch_write(&a->spool, s->pending.p, s->pending.n, s->at);

	if (err)
		return err;
	s->at += s->pending.n;
	s->room -= s->pending.n;
	s->pending.n = 0;
	return 0;
}

static int make_room(struct gw_assembly *a, struct gw_spooler *s, size_t bytes)
{
	int err = s->pending.n + bytes > s->room ? gw_spool_flush(a, s) : 0;

	if (!err && s->pending.n + bytes > s->room) {
		s->room = gw_max_u64(EXTENT, bytes);
		s->at = gw_scratch_reserve(&a->spool, s->room);
	}
	return err;
}

int gw_spool_add_body(struct gw_assembly *a, struct gw_spooler *s, struct gw_assembly_tile *t, const uint8_t *body)
{
	const int err = make_room(a, s, t->coded.size);

	if (err)
		return err;
	t->body_at = s->at + s->pending.n;
	t->body_sum = gw_scratch_sum(&a->spool, body, t->coded.size, t->body_at);
	gw_wr_bytes(&s->pending, body, t->coded.size);
	return s->pending.err;
}

/* Makes the fragment at p, which goes to `at` in the spool, the newest of its tile. */
static void link_fragment(const struct gw_assembly *a, struct gw_assembly_tile *t, struct fragment f, uint8_t *p,
			  uint32_t bytes, uint64_t at)
{
	gw_assembly_lock(&t->locked);
	f.before_at = t->last_at;
	f.before_sum = t->last_sum;
	f.before_bytes = t->last_bytes;
	memcpy(p, &f, sizeof f);
	t->last_at = at;
	t->last_sum = gw_scratch_sum(&a->spool, p, bytes, at);
	t->last_bytes = bytes;
	t->changes += f.changes;
	atomic_store_explicit(&t->locked, 0, memory_order_release);
}

/* n > 0 changes, whose numbers stand in `order`. */
static int add_fragment(struct gw_assembly *a, struct gw_spooler *s, struct gw_assembly_tile *t, const uint32_t *order,
			uint32_t n, const uint8_t *bits, unsigned width)
{
	const uint32_t *places = s->places;
	uint32_t last = places[order[0]], gaps = 0, bytes;
	struct fragment f = {.changes = n, .first = last & PLACE_MASK};
	uint8_t *p;
	int err;

	for (uint32_t i = 1; i < n; i++)
		gaps |= places[order[i]] - places[order[i - 1]];
	f.gap_bytes = gaps > UINT16_MAX ? 4 : gaps > UINT8_MAX ? 2 : 1;
	bytes = (uint32_t)sizeof f + n * (f.gap_bytes + width);
	err = make_room(a, s, bytes);
	p = err ? NULL : gw_wr_reserve(&s->pending, bytes);
	if (!p)
		return err ? err : GW_ENOMEM;
	p += sizeof f;
	for (size_t i = 0; i < n; last = places[order[i++]], p += f.gap_bytes)
		gw_element_store(p, f.gap_bytes, places[order[i]] - last);
	for (size_t i = 0; i < n; i++, p += width)
		gw_element_store(p, width, gw_element_load(bits + (size_t)order[i] * width, width));
	link_fragment(a, t, f, p - bytes, bytes, s->at + s->pending.n - bytes);
	return 0;
}

static void find_band(const struct gw_tiling *t, uint64_t element, struct gw_tile_band *band)
{
	for (uint32_t low = 0, high = gw_tiling_bands(t);;) {
		uint32_t middle = low + (high - low) / 2;

		gw_tiling_band(t, middle, band);
		if (element < band->first)
			high = middle;
		else if (element - band->first >= band->elements)
			low = middle + 1;
		else
			return;
	}
}

/* Of an element of a band whose tiles lie side by side. */
static uint32_t place_of(const struct gw_tiling *t, uint32_t in_band)
{
	uint32_t cols = (uint32_t)t->slice_cols, run = in_band / cols; /* slices are a power of two */

	return (run & (t->slices - 1)) << PLACE_BITS | ((run >> __builtin_ctz(t->slices)) * cols + in_band % cols);
}

/* The changes from *at on that lie in one band, sorted into its tiles by counting. */
static int add_band(struct gw_assembly *a, struct gw_spooler *s, const struct gw_diff_row *r, const uint8_t *bits,
		    size_t n, uint32_t *at)
{
	uint32_t count[SLICES_MAX] = {0}, next[SLICES_MAX] = {0}, end = *at;
	struct gw_tile_band band;
	int err = 0;

	find_band(&r->tiling, s->elements[*at], &band);
	for (; end < n && s->elements[end] - band.first < band.elements; end++) {
		uint32_t in_band = (uint32_t)(s->elements[end] - band.first);

		s->places[end] = band.tiles > 1 ? place_of(&r->tiling, in_band) : in_band;
		count[s->places[end] >> PLACE_BITS]++;
	}
	for (uint32_t k = 1; k < band.tiles; k++)
		next[k] = next[k - 1] + count[k - 1];
	for (uint32_t i = *at; i < end; i++)
		s->order[next[s->places[i] >> PLACE_BITS]++] = i;
	for (uint32_t k = 0; !err && k < band.tiles; k++)
		if (count[k])
			err = add_fragment(a, s, &a->tensors[r->item].tiles[band.tile + k * band.tile_step],
					   s->order + next[k] - count[k], count[k], bits, gw_tensor_width(r->new_));
	*at = end;
	return err;
}

int gw_spool_add(struct gw_assembly *a, struct gw_spooler *s, uint32_t tensor, const uint8_t *bits, size_t n)
{
	int err = 0;

	for (uint32_t at = 0; !err && at < n;)
		err = add_band(a, s, &a->diff.rows[tensor], bits, n, &at);
	return err;
}

int gw_spool_add_tile(struct gw_assembly *a, struct gw_spooler *s, struct gw_assembly_tile *t, const struct gw_tile_changes *c,
		      unsigned width)
{
	int err = 0;

	for (size_t first = 0, n; !err && first < c->n; first += n) {
		n = gw_min_u64(GW_BATCH_STRETCH / width, c->n - first);
		for (uint32_t i = 0; i < n; i++) {
			s->places[i] = c->at[first + i];
			s->order[i] = i;
		}
		err = add_fragment(a, s, t, s->order, (uint32_t)n, c->new_bits + first * width, width);
	}
	return err;
}

/* Reads the fragment before *f in its place. What a disk gives back leads nowhere out of bounds. */
static int read_before(const struct gw_assembly *a, struct fragment *f, size_t most, unsigned width, uint8_t *room)
{
	size_t bytes = f->before_bytes;
	int err = bytes < sizeof *f || bytes > 8 * GW_TILE_ELEMENTS_MAX
			  ? GW_EIO
			  : gw_scratch_read(&a->spool, room, bytes, f->before_at, f->before_sum);

	if (err)
		return err;
	memcpy(f, room, sizeof *f);
	if (!f->changes || f->changes > most || (f->gap_bytes != 1 && f->gap_bytes != 2 && f->gap_bytes != 4))
		return GW_EIO;
	return bytes == sizeof *f + (size_t)f->changes * (f->gap_bytes + width) ? 0 : GW_EIO;
}

/* Where a fragment's changes lie among those of its tile. */
struct run {
	uint32_t first, at, changes;
};

static void reorder(uint8_t *p, size_t width, const struct run *runs, size_t count, uint8_t *room)
{
	size_t bytes = 0;

	for (const struct run *r = runs + count; r-- > runs; bytes += r->changes * width)
		memcpy(room + bytes, p + r->at * width, r->changes * width);
	memcpy(p, room, bytes);
}

/* Workers add neighbouring fragments in any order. The runs come last first, and are sorted likewise. */
static void sort_runs(struct run *runs, size_t count, unsigned width, struct gw_diff_worker *w)
{
	int moved = 0;

	for (size_t i = 1; i < count; i++) {
		struct run r = runs[i];
		size_t k = i;

		for (; k && runs[k - 1].first < r.first; k--, moved = 1)
			runs[k] = runs[k - 1];
		runs[k] = r;
	}
	if (!moved)
		return;
	reorder((uint8_t *)w->changes.at, sizeof *w->changes.at, runs, count, w->body);
	reorder(w->changes.new_bits, width, runs, count, w->body);
}

int gw_spool_read(const struct gw_assembly *a, const struct gw_diff_row *r, uint32_t tile, struct gw_diff_worker *w,
		  size_t *n)
{
	const struct gw_assembly_tile *t = &a->tensors[r->item].tiles[tile];
	struct fragment f = {.before_at = t->last_at, .before_sum = t->last_sum, .before_bytes = t->last_bytes};
	unsigned width = gw_tensor_width(r->new_);
	struct run runs[RUNS_MAX];
	struct gw_tile_rect rect;
	size_t count = 0;

	gw_tiling_rect(&r->tiling, tile, &rect);
	if (t->changes > rect.rows * rect.cols) /* A rank has sent some twice. */
		return GW_EMALFORMED;
	for (size_t left = *n = t->changes; left; count++) {
		const uint8_t *p = w->body + sizeof f;
		int err = read_before(a, &f, left, width, w->body);
		uint64_t place = f.first;

		if (err)
			return err;
		left -= f.changes;
		for (size_t i = 0; i < f.changes; i++, p += f.gap_bytes)
			w->changes.at[left + i] = (uint32_t)(place += gw_element_load(p, f.gap_bytes));
		if (place >= rect.rows * rect.cols)
			return GW_EIO;
		memcpy(w->changes.new_bits + left * width, p, (size_t)f.changes * width);
		if (count < RUNS_MAX)
			runs[count] = (struct run){f.first, (uint32_t)left, f.changes};
	}
	if (count <= RUNS_MAX)
		sort_runs(runs, count, width, w);
	return 0;
}
