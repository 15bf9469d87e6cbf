/* Compares the kernels of gpu/find.cu with the host's quantisers, over four versions of masters that are hard to
 * round. */
#include <assert.h>
#include <stdlib.h>

#include "gpu/find_inside.h"
#include "gpu/verify/comparison.h"
#include "patch/assemble/checksum.h"
#include "patch/fingerprint.h"
#include "weights/nvfp4.h"

enum { VERSIONS = 4 };

/* What the first version has beside the usual masters. Only the host takes these, unless they are just rounded. */
enum flaw { SOUND, NOT_FINITE, ABOVE_PEAK, DEQUANTISED, FLAWS };

struct trial {
	struct gw_comparison *c;
	struct gw_finder *finder;
	struct gw_matrix m; /* Without a format, its `width` is that of the masters, and the values are bf16. */
	enum flaw flaw;
	uint8_t *masters, *expected[2];
	struct gw_previous previous[2];
	unsigned widths[2];
	struct gw_dev_mem cache;
};

static uint64_t elements_of(const struct trial *t)
{
	return t->m.size[0] * t->m.size[1];
}

static void set_master(struct trial *t, uint64_t i, float x)
{
	if (t->m.width == 4)
		gw_put_le32(t->masters + 4 * i, gw_f32_bits(x));
	else
		gw_put_le16(t->masters + 2 * i, (uint16_t)(gw_f32_bits(x) >> 16));
}

/* Many lie on or beside a tie of bf16, or of a code if the scale is a power of two. Some are zeros, or subnormal. */
static float hard_master(struct gw_rng *r)
{
	const uint32_t sign = (uint32_t)gw_rng_below(r, 2) << 31, kind = (uint32_t)gw_rng_below(r, 16);
	const uint32_t bits = (uint32_t)((127 - gw_rng_below(r, kind < 4 ? 24 : 4)) << 23 | gw_rng_below(r, 1 << 23));
	const uint32_t tie = kind % 3 == 0 ? 1 << 15 : kind % 3 == 1 ? 1 << 19 : 1 << 21;

	if (kind == 15)
		return gw_f32_of(sign | (uint32_t)gw_rng_below(r, 2) * (bits & 0x7fffff));
	return gw_f32_of(sign | (kind < 9 ? ((bits & -tie) | tie) + (uint32_t)gw_rng_below(r, 3) - 1 : bits));
}

/* Every second row has peaks whose scales are powers of two. One in eight is zeros, or is tiny. */
static void train(struct trial *t, uint64_t every)
{
	for (uint64_t i = gw_rng_below(&t->c->r, every); i < elements_of(t);
	     i += 1 + gw_rng_below(&t->c->r, 2 * every - 1)) {
		const uint64_t row = i / t->m.size[1];
		const float top = t->m.format && t->m.format->packed == 2 ? 3 : 3.5f;
		const float x = row % 2 == 0 && i % 16 == 5 ? top : hard_master(&t->c->r);

		set_master(t, i, row % 8 != 3 ? x : row % 16 == 3 ? 0 : x * 0x1p-125f);
	}
}

static int convert(struct trial *t)
{
	struct gw_matrix m = t->m;

	m.p = t->masters;
	if (m.format && gw_rule_for(m.rules, m.format)->flags & GW_RULE_NVFP4_ARITHMETIC)
		return gw_nvfp4_quantise(&gw_rounding_scalar, &m, t->expected[0], t->expected[1]);
	if (m.format)
		return gw_quantise(&gw_rounding_scalar, &m, t->expected[0], t->expected[1]);
	if (m.width == 4)
		gw_rounding_scalar.cast(m.p, elements_of(t), t->expected[0]);
	else
		memcpy(t->expected[0], m.p, t->previous[0].bytes);
	return 0;
}

/* Returns whether the host has to take the masters. */
static int add_flaw(struct trial *t)
{
	const struct gw_quantised q = t->m.format ? gw_quantised_at(&t->m, t->previous[0].bits, t->previous[1].bits)
						  : (struct gw_quantised){0};

	if (t->flaw == NOT_FINITE)
		set_master(t, elements_of(t) - 1, gw_f32_of(gw_rng_below(&t->c->r, 2) ? 0xffc12345 : GW_F32_INFINITY));
	if (t->flaw == ABOVE_PEAK)
		t->m.above = gw_f32_bits(3);
	if (t->flaw == DEQUANTISED && t->m.format) {
		t->m.origin = q;
		for (uint64_t row = 0; row < t->m.size[0]; row++)
			for (uint64_t i = 0; i < t->m.size[1]; i++) {
				const float x = gw_quantise_code(&t->m, &q, row, i) *
						gw_quantise_scale(&t->m, &q, row, i / t->m.format->group_cols);

				set_master(t, row * t->m.size[1] + i, t->m.width == 2 ? gw_bf16_value(x) : x);
			}
	}
	return t->flaw != SOUND && t->m.format;
}

/* The part is a matrix anywhere in a wider one. */
static struct gw_found_place random_place(struct gw_rng *r, uint64_t bytes, unsigned width)
{
	const uint32_t shift = width >= 4 ? 2 : width / 2, units = (uint32_t)(bytes >> shift) + 1;
	const uint32_t run = gw_rng_below(r, 2) ? units : 2 + 2 * (uint32_t)gw_rng_below(r, 300);

	return (struct gw_found_place){2 * gw_rng_below(r, 1ull << 40), run + 2 * gw_rng_below(r, 2000), run, shift};
}

static void print_part(const struct gw_previous *p, uint64_t lane[2])
{
	const struct gw_found_place place = p->place;

	for (uint64_t i = 0, units = p->bytes >> place.shift; i < units; i += place.run)
		gw_print_run(lane, 1u << place.shift, place.first + i / place.run * place.pitch,
			     p->bits + (i << place.shift), gw_min_u64(place.run, units - i));
}

/* Brings the old bits up to date, as a share does. */
static void take_changes(struct trial *t, unsigned stream)
{
	struct gw_previous *p = &t->previous[stream];
	const unsigned width = t->widths[stream];
	const size_t most = gw_found_most(p, width);
	struct gw_found_changes changes = {0, calloc(most, sizeof *changes.at), calloc(most, width),
					   calloc(most, width)};
	uint64_t before[2] = {p->found.print_change[0], p->found.print_change[1]}, after[2] = {0, 0};
	int is_right = 1;

	print_part(p, before);
	if (gw_compare_done(t->c, changes.at && changes.old_bits && changes.new_bits
					  ? gw_found_expand(p, width, &changes)
					  : GW_ENOMEM))
		for (size_t i = 0; i < changes.n; i++) {
			uint8_t *element = p->bits + (size_t)changes.at[i] * width;

			is_right &= !memcmp(element, changes.old_bits + i * width, width) &&
				    memcmp(element, changes.new_bits + i * width, width) != 0;
			memcpy(element, changes.new_bits + i * width, width);
		}
	print_part(p, after);
	is_right &= !memcmp(before, after, sizeof after);
	(void)gw_compare_same(t->c, is_right && p->found.checksum == gw_checksum(p->bits, p->bytes));
	p->tag = p->found.tag;
	p->found = (struct gw_found){0};
	free(changes.at);
	free(changes.old_bits);
	free(changes.new_bits);
}

static void compare_peak(struct trial *t, const struct gw_matrix *on_device)
{
	float peak = 0;

	t->c->doing = "finding a peak";
	if (gw_compare_done(t->c, gw_finder_peaks(t->finder, on_device, 1, &peak)))
		(void)gw_compare_same(t->c, gw_f32_bits(peak) == gw_f32_bits(gw_quantise_peak(t->masters, t->m.width,
											      elements_of(t), 0)));
}

/* The first version reads the host's copy, the second the cache, and the third finds other bits there. The fourth
 * reads another place, which a prefetch has filled. */
static void compare_version(struct trial *t, unsigned version)
{
	struct gw_comparison *c = t->c;
	const int is_left = add_flaw(t);
	const uint64_t shift = version == 1 ? 0 : 2 * gw_rng_below(&c->r, 8);
	const uint64_t cache = (gw_div_up(t->cache.addr, 16) + (version == 3)) * 16;
	struct gw_matrix m = t->m;
	struct gw_find_band band = {.bytes = t->previous[0].bytes,
				    .rounds = !m.format && m.width == 4,
				    .masters = m.format ? &m : NULL,
				    .previous = {&t->previous[0], &t->previous[1]}};
	struct gw_dev_mem masters;

	/* The masters are put behind a few other bytes, which gives them any alignment. */
	if (!gw_compare_put(c, (struct gw_dev_mem){(uintptr_t)t->masters - 16 - shift, 32 + elements_of(t) * m.width},
			    &masters))
		return;
	band.address = masters.addr + 16 + shift;
	m.p = gw_host_bytes((struct gw_dev_mem){band.address, 0});
	if (m.format && !version)
		compare_peak(t, &m);
	c->doing = m.format ? m.format->name : "finding changes";
	if (version == 3)
		(void)gw_compare_done(c,
				      gw_finder_prefetch(t->finder, t->finder->c->stream, cache, t->cache.bytes - 32));
	gw_finder_begin(t->finder);
	if (gw_compare_done(c, gw_finder_prepare(t->finder, NULL, cache, t->cache.bytes - 32)) &&
	    gw_compare_done(c, gw_finder_run(t->finder, &band, 1)) && gw_compare_same(c, band.is_found == !is_left) &&
	    !is_left && gw_compare_done(c, convert(t)) &&
	    gw_compare_same(c, t->previous[0].found.has_read_bits == !(version % 2))) {
		for (unsigned i = 0; i < 2; i++) {
			if (t->previous[i].found.units)
				take_changes(t, i);
			else if (band.block_scales)
				memcpy(t->previous[i].bits, band.block_scales, t->previous[i].bytes);
			(void)gw_compare_same(c, !memcmp(t->previous[i].bits, t->expected[i], t->previous[i].bytes));
		}
	}
	gw_compare_drop(c, &masters);
}

static void compare_versions(struct trial *t, int keeps_scales)
{
	train(t, 1);
	if (!gw_compare_done(t->c, convert(t)))
		return;
	for (unsigned i = 0; i < 2; i++)
		memcpy(t->previous[i].bits, t->expected[i], t->previous[i].bytes);
	if (keeps_scales && t->m.format) {
		t->m.old = t->previous[1].bits;
		t->m.old_pitch = gw_format_bytes(t->m.format, GW_STORED_SCALES, (uint64_t[]){1, t->m.size[1]});
	}
	for (unsigned version = 0; !t->c->err && version < (t->flaw ? 1 : VERSIONS); version++) {
		train(t, version ? 50 : 3);
		if (version == 2) /* A hash that does not fit stands for a cache that has been overwritten. */
			t->previous[1].tag = t->previous[0].tag += 2;
		compare_version(t, version);
	}
}

/* `width` is that of the elements of a tensor that is neither rounded nor quantised. */
static void compare_matrix(struct gw_comparison *c, struct gw_finder *finder, struct gw_matrix m, unsigned width,
			   enum flaw flaw)
{
	struct trial t = {.c = c, .finder = finder, .m = m, .flaw = flaw, .widths = {m.format ? 1 : width, 1}};
	const uint64_t room = gw_div_up(4 * elements_of(&t) + 1024, 64) * 64;
	struct gw_slab *slab = gw_slab_new(5 * room);
	uint8_t *memory = slab ? slab->bits : NULL;

	if (!gw_compare_done(c, memory ? 0 : GW_ENOMEM) || !memory)
		return;
	gw_random_bytes(&c->r, memory, 5 * room);
	for (unsigned i = 0; i < 2; i++) {
		t.previous[i].bits = memory + i * room;
		t.previous[i].slab = slab;
		t.previous[i].bytes = m.format ? gw_format_bytes(m.format, (enum gw_stored)i, m.size) : 0;
		t.expected[i] = memory + (2 + i) * room;
	}
	assert(m.format || width);
	if (!m.format)
		t.previous[0].bytes = 2 * elements_of(&t) - (width == 1 ? 1 : 2 * elements_of(&t) % width);
	for (unsigned i = 0; i < 2; i++)
		t.previous[i].place = random_place(&c->r, t.previous[i].bytes, t.widths[i]);
	t.masters = memory + 4 * room + 64;
	if (gw_compare_put(c, (struct gw_dev_mem){(uintptr_t)memory, room}, &t.cache))
		compare_versions(&t, (int)gw_rng_below(&c->r, 2));
	gw_compare_drop(c, &t.cache);
	gw_finder_unpin(finder, slab);
	gw_slab_free(slab);
}

/* The formats that the kernel takes, with each dtype of scales. */
static const struct gw_format formats[] = {
	{"quantising to block fp8", GW_SCHEME_FP8, 128, 128, 1, {{"", GW_DT_F8_E4M3}, {"", GW_DT_F32}}},
	{"quantising to mxfp8", GW_SCHEME_MXFP8, 1, 32, 1, {{"", GW_DT_F8_E4M3}, {"", GW_DT_U8}}},
	{"quantising to nvfp4", GW_SCHEME_NVFP4, 1, 16, 2, {{"", GW_DT_U8}, {"", GW_DT_F8_E4M3}, {"", GW_DT_F32}}},
	{"quantising to inverse nvfp4",
	 GW_SCHEME_NVFP4_INVERSE,
	 1,
	 16,
	 2,
	 {{"", GW_DT_U8}, {"", GW_DT_F8_E4M3}, {"", GW_DT_F32}}},
	{"quantising to block fp8 with scales in bf16",
	 GW_SCHEME_FP8,
	 128,
	 128,
	 1,
	 {{"", GW_DT_F8_E4M3}, {"", GW_DT_BF16}}},
	{"quantising to block fp8 with scales in ue8m0",
	 GW_SCHEME_FP8,
	 128,
	 128,
	 1,
	 {{"", GW_DT_F8_E4M3}, {"", GW_DT_F8_E8M0}}},
};

/* A brief comparison has one unit for a matrix, and the others have several, with ragged edges. */
static struct gw_matrix random_matrix(struct gw_comparison *c, const struct gw_format *f, unsigned rule)
{
	const uint64_t step = f ? gw_min_u64(f->group_cols, f->group_rows > 1 ? 16 : 32) : 1;
	const uint64_t side = c->plan.find_side, columns = side / 2 + gw_rng_below(&c->r, side);
	struct gw_matrix m = {.format = f,
			      .width = gw_rng_below(&c->r, 2) ? 4 : 2,
			      .size = {side / 2 + gw_rng_below(&c->r, side), gw_div_up(columns, step) * step},
			      .rules = f ? gw_rule_bit(rule) : 0};

	if (f && f->stored[GW_STORED_GLOBAL].suffix) {
		m.peak = gw_rng_below(&c->r, 2) ? 5.25f : 3.7f; /* The first gives a power of two. */
		m.global = gw_quantise_global(f, m.rules, m.peak, NULL);
	}
	return m;
}

static void compare_format(struct gw_comparison *c, struct gw_finder *finder, const struct gw_format *f)
{
	for (unsigned i = 0, tried = 0; !c->err && gw_rule_at(i); i++) {
		if (!gw_rule_suits(gw_rule_at(i), f) || gw_rule_at(i)->flags & GW_RULE_INEXACT)
			continue;
		if (!c->plan.is_brief || !tried ||
		    gw_rule_at(i)->flags == (GW_RULE_FOUR_OVER_SIX | GW_RULE_AS_TRANSFORMER_ENGINE))
			compare_matrix(c, finder, random_matrix(c, f, i), 0, SOUND);
		for (enum flaw flaw = NOT_FINITE; !c->err && !c->plan.is_brief && !tried && flaw < FLAWS; flaw++)
			compare_matrix(c, finder, random_matrix(c, f, i), 0, flaw);
		tried++;
	}
}

void gw_compare_finding(struct gw_comparison *c)
{
	struct gw_finder *finder = NULL;

	(void)gw_compare_done(c, gw_finder_new(&finder, c->dev));
	for (unsigned i = 0; !c->err && i < (c->plan.is_brief ? 2 : 6); i++) {
		struct gw_matrix m = random_matrix(c, NULL, 0);

		m.width = i % 5 ? 2 : 4;
		compare_matrix(c, finder, m, i % 5 ? 1u << (i - 1) : 2, i == 5 ? NOT_FINITE : SOUND);
	}
	for (size_t i = 0; !c->err && i < (c->plan.is_brief ? 3 : sizeof formats / sizeof *formats); i++)
		compare_format(c, finder, &formats[i]);
	gw_finder_free(finder);
}
