/*
 * Coding and decoding a tile. The decoder reads from the top of a stack of bits and puts the rest of a change's time
 * back on it; the coder undoes what the decoder will do, from its last step to its first.
 */
#include "patch/codec/coder.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/err.h"
#include "patch/codec/coder_inside.h"

#define INLINE inline __attribute__((always_inline))
#define NOINLINE __attribute__((noinline))

enum {
	GROUPS_MAX = GW_TILE_ELEMENTS_MAX / GW_GROUP,
	/* Words that putting back may need beyond those that the payload has. */
	BACK_WORDS = GW_TILE_ELEMENTS_MAX / 32 * GW_WEIGHT_LOG + GW_BATCH,
	LINE = 64, /* bytes, of the cache */
	PAYLOAD_MAX = GW_TILE_ELEMENTS_MAX * 8,
	WORDS_MAX = BACK_WORDS + PAYLOAD_MAX / 4,
};

struct gw_coder {
	struct gw_survey survey;
	struct gw_parts parts;
	const uint64_t *hot;  /* of the tile at hand */
	/* Old bits of the listed elements. After decoding, new bits of those that changed, which listed_at then holds. */
	uint8_t *listed_bits;
	uint32_t *listed_steps; /* coding: place << 8 | symbol of each listed change, after one entry that is none */
	uint32_t *words;
};

int gw_coder_new(struct gw_coder **out)
{
	struct gw_coder *k = calloc(1, sizeof *k);
	struct gw_parts *p;

	if (!k)
		return GW_ENOMEM;
	p = &k->parts;
	k->survey.before = malloc((GROUPS_MAX + 1 + GW_SURVEY_SLACK) * sizeof *k->survey.before);
	k->survey.listed = malloc(GW_TILE_ELEMENTS_MAX / 8);
	p->listed_at = malloc((GW_TILE_ELEMENTS_MAX + 8) * sizeof *p->listed_at);
	p->timed_at = malloc(GW_TILE_ELEMENTS_MAX * sizeof *p->timed_at);
	p->timed_change = malloc(GW_TILE_ELEMENTS_MAX * sizeof *p->timed_change);
	p->listed_change = malloc(GW_TILE_ELEMENTS_MAX * sizeof *p->listed_change);
	p->begin = malloc(GW_TILE_ELEMENTS_MAX * sizeof *p->begin);
	k->listed_bits = malloc(GW_TILE_ELEMENTS_MAX * sizeof(uint64_t));
	k->listed_steps = malloc((GW_TILE_ELEMENTS_MAX + 1) * sizeof *k->listed_steps);
	k->words = malloc((WORDS_MAX + 1) * sizeof *k->words);
	if (!k->survey.before || !k->survey.listed || !p->listed_at || !p->timed_at || !p->timed_change ||
	    !p->listed_change || !p->begin || !k->listed_bits || !k->listed_steps || !k->words) {
		gw_coder_free(k);
		return GW_ENOMEM;
	}
	*out = k;
	return 0;
}

void gw_coder_free(struct gw_coder *k)
{
	if (!k)
		return;
	free(k->survey.before);
	free(k->survey.listed);
	free(k->parts.listed_at);
	free(k->parts.timed_at);
	free(k->parts.timed_change);
	free(k->parts.listed_change);
	free(k->parts.begin);
	free(k->listed_bits);
	free(k->listed_steps);
	free(k->words);
	free(k);
}

static INLINE int bit_of(const uint64_t *bits, uint32_t at)
{
	return (int)(bits[at / 64] >> at % 64 & 1);
}

static void look(struct gw_coder *k, const struct gw_plan *p, const void *old, uint32_t n, const uint64_t *hot)
{
	const struct gw_survey_ops *ops = gw_survey_for(p);

	assert(!hot || !p->shape.is_float);
	ops->take(&k->survey, p, old, n);
	k->hot = hot;
	for (uint32_t i = 0; hot && i < (n + 63) / 64; i++)
		k->survey.listed[i] |= hot[i];
	k->parts.listed = p->edge || hot ? ops->listed(&k->survey, n, k->parts.listed_at) : 0;
}

/* What must be coded of a tile with these changes. */
static void split(struct gw_coder *k, const struct gw_plan *p, const void *old, uint32_t n, const uint64_t *hot,
		  const struct gw_tile_changes *c)
{
	struct gw_parts *parts = &k->parts;
	uint32_t timed = 0, listed = 0;

	look(k, p, old, n, hot);
	for (uint32_t i = 0; i < c->n; i++) {
		uint32_t at = c->at[i], is_listed = (uint32_t)bit_of(k->survey.listed, at);

		/* Written as both, kept as what it is: nobody can guess that. */
		parts->timed_at[timed] = at;
		parts->timed_change[timed] = i;
		parts->listed_change[listed] = i;
		timed += 1 - is_listed;
		listed += is_listed;
	}
	parts->timed = timed;
	parts->listed_changes = listed;
	gw_survey_for(p)->begin(&k->survey, p, old, n, parts->timed_at, timed, parts->begin);
}

/* How many timed changes are read before the rest of their times is put back: half of what is left, so that the
 * last ones, when the stack runs empty, give away little. */
static uint32_t batch_of(uint32_t left)
{
	return left >= 2 * GW_BATCH ? GW_BATCH : (left + 1) / 2;
}

/* --- the stack, as the coder sees it ---------------------------------------------------------- */

struct pushing {
	uint64_t x;
	uint32_t *base, *p, *end; /* words below x; the highest at p[-1] */
	int full;
};

/* Moves the low half of x to the words if `spill` is 1. Without a branch, because nobody can guess when. */
static INLINE void push_word_if(struct pushing *s, uint64_t spill)
{
	*s->p = (uint32_t)s->x;
	s->p += spill;
	s->x >>= 32 * spill;
	if (__builtin_expect(s->p > s->end, 0)) {
		s->full = 1;
		s->p = s->end;
	}
}

/* bits <= 32 */
static INLINE void push_bits(struct pushing *s, uint32_t v, unsigned bits)
{
	push_word_if(s, s->x > UINT64_MAX >> bits);
	s->x = s->x << bits | v;
}

static INLINE void push_long(struct pushing *s, uint64_t v, unsigned bits)
{
	if (bits > 32)
		push_bits(s, (uint32_t)(v >> 32), bits - 32);
	push_bits(s, (uint32_t)v, bits > 32 ? 32 : bits);
}

/* What the decoder will put back. The word at p is read, and used only if it was on the stack. */
static INLINE uint32_t pull_bits(struct pushing *s, unsigned bits)
{
	uint32_t v = (uint32_t)(s->x & ((1u << bits) - 1));
	uint64_t low;

	s->x >>= bits;
	low = (uint64_t)(s->x >> 32 == 0) & (s->p > s->base);
	s->p -= low;
	s->x = s->x << 32 * low | (*s->p & -low);
	return v;
}

/* Dividing 64 bits takes some processors longer than all the rest of a symbol. */
static uint64_t reciprocals[GW_TABLE_SIZE + 1];

__attribute__((constructor)) static void make_reciprocals(void)
{
	for (unsigned slots = 1; slots <= GW_TABLE_SIZE; slots++)
		reciprocals[slots] = UINT64_MAX / slots;
}

static INLINE void push_symbol(struct pushing *s, const struct gw_table *t, unsigned symbol, int often)
{
	uint64_t slots = t->slots[symbol], quotient;

	if (__builtin_expect(!slots, 0)) {
		push_bits(s, symbol, 8);
		symbol = GW_ESCAPE;
		slots = t->slots[symbol];
	}
	if (often)
		push_word_if(s, s->x >> (64 - GW_TABLE_BITS) >= slots);
	else if (__builtin_expect(s->x >> (64 - GW_TABLE_BITS) >= slots, 0))
		push_word_if(s, 1);
	quotient = (uint64_t)((__uint128_t)s->x * reciprocals[slots] >> 64); /* It is at most 1 too small. */
	quotient += s->x - quotient * slots >= slots;
	s->x += quotient * (GW_TABLE_SIZE - slots) + t->first[symbol];
}

/* --- coding ----------------------------------------------------------------------------------- */

/* The table of a listed element. */
static INLINE const struct gw_table *listed_table(const struct gw_coder *k, const struct gw_model *m, uint32_t at,
						  uint64_t was, const struct gw_shape *sh)
{
	if (sh->is_float)
		return &m->listed[gw_listed_class(&m->plan, gw_exponent(sh, was))];
	return &m->listed[k->hot && bit_of(k->hot, at) ? GW_CLASS_HOT : 0];
}

static inline uint64_t load(const struct gw_shape *s, const void *p, size_t i)
{
	return gw_element_load((const uint8_t *)p + i * s->width, s->width);
}

/* An old element, while decoding. */
static inline uint64_t load_once(const struct gw_shape *s, const uint8_t *old, size_t i)
{
	return gw_element_load_once(old + i * s->width, s->width);
}

/* The old bits of the listed elements. They have left the nearest cache, and a loop of their own waits for many at once. */
static INLINE void load_listed(struct gw_coder *k, const uint8_t *old, const struct gw_shape *sh)
{
	const uint32_t *at = k->parts.listed_at, count = k->parts.listed;
	uint8_t *bits = k->listed_bits;

	for (size_t i = 0; i < count; i++)
		gw_element_store(bits + i * sh->width, sh->width, load_once(sh, old, at[i]));
}

/* Where speed counts, loops are compiled once for each of the frequent dtypes and once for all others. */
#define BY_SHAPE(function, plan, ...) \
	((plan)->shape.dtype == GW_DT_BF16	? function(__VA_ARGS__, gw_shape_make(GW_DT_BF16, 2, 1)) \
	 : (plan)->shape.dtype == GW_DT_F8_E4M3 ? function(__VA_ARGS__, gw_shape_make(GW_DT_F8_E4M3, 1, 1)) \
	 : (plan)->shape.dtype == GW_DT_U8	? function(__VA_ARGS__, gw_shape_make(GW_DT_U8, 1, 0)) \
						: function(__VA_ARGS__, (plan)->shape))

static INLINE struct gw_step step_of(const struct gw_model *m, const struct gw_tile_changes *c, size_t i, const struct gw_shape *sh)
{
	return gw_step_of(sh, m->plan.kind, load(sh, c->old_bits, i), load(sh, c->new_bits, i));
}

/* The steps of those that changed are worked out first, so that the loop over all has no branch on whether one did. */
static INLINE int push_listed(struct gw_coder *k, struct pushing *s, const struct gw_model *m, const void *old,
			      const struct gw_tile_changes *c, const struct gw_shape sh)
{
	const uint32_t *change = k->parts.listed_change, *places = k->parts.listed_at;
	uint32_t *steps = k->listed_steps;
	size_t count = k->parts.listed, left = k->parts.listed_changes;

	if (sh.is_float)
		load_listed(k, old, &sh);
	steps[0] = UINT32_MAX;
	for (size_t i = 0; i < left; i++)
		steps[i + 1] = c->at[change[i]] << 8 | step_of(m, c, change[i], &sh).symbol;
	while (count--) {
		uint32_t at = places[count], changed = steps[left] >> 8 == at, symbol = steps[left] & 255 & -changed;
		uint64_t was = sh.is_float ? load(&sh, k->listed_bits, count) : 0;

		left -= changed;
		if (__builtin_expect(m->extra_bits[symbol] > 0, 0)) {
			struct gw_step y = step_of(m, c, change[left], &sh);

			push_long(s, y.extra, y.extra_bits);
		}
		push_symbol(s, listed_table(k, m, at, was, &sh), symbol, 0);
	}
	return 0;
}

/* One timed change: gap, sign or step. */
static INLINE void push_timed(struct pushing *s, const struct gw_model *m, const struct gw_step *y, uint32_t gap)
{
	unsigned extra_bits, symbol;
	uint32_t extra;

	symbol = gw_gap_symbol(gap, &extra_bits, &extra);
	if (m->plan.kind == GW_STEPS_VALUE && y->symbol <= 2) {
		push_bits(s, extra << 1 | (y->symbol - 1), extra_bits + 1);
	} else {
		symbol++;
		push_long(s, y->extra, y->extra_bits);
		push_symbol(s, &m->step, y->symbol, 0);
		push_bits(s, extra, extra_bits);
	}
	push_symbol(s, &m->gap, symbol, 1);
}

static INLINE unsigned weight_log(const struct gw_model *m, const struct gw_tile_changes *c, size_t i, const struct gw_shape *sh)
{
	return sh->is_float ? m->plan.weight_log[gw_timed_class(&m->plan, gw_exponent(sh, load(sh, c->old_bits, i)))] : 0;
}

/* Batches from the last to the first. */
static INLINE int push_all_timed(struct gw_coder *k, struct pushing *s, const struct gw_model *m,
				 const struct gw_tile_changes *c, const struct gw_shape sh)
{
	uint32_t sizes[64 + GW_TILE_ELEMENTS_MAX / GW_BATCH], batches = 0, first = k->parts.timed;
	const struct gw_parts *p = &k->parts;

	for (uint32_t left = first; left; left -= sizes[batches++])
		sizes[batches] = batch_of(left);
	while (batches--) {
		uint32_t size = sizes[batches], time[GW_BATCH], base = 0;
		struct gw_step y[GW_BATCH];

		first -= size;
		for (uint32_t i = size; i--;) {
			time[i] = p->begin[first + i] + pull_bits(s, weight_log(m, c, p->timed_change[first + i], &sh));
			y[i] = step_of(m, c, p->timed_change[first + i], &sh);
		}
		if (first)
			base = p->begin[first - 1] + (1u << weight_log(m, c, p->timed_change[first - 1], &sh));
		for (uint32_t i = size; i--;)
			push_timed(s, m, &y[i], time[i] - (i ? time[i - 1] + 1 : base));
	}
	return 0;
}

static size_t put_count(uint8_t *out, size_t cap, uint32_t v)
{
	size_t n = 0;

	for (; n < cap; v >>= 7) {
		out[n++] = (uint8_t)(v > 127 ? v | 128 : v);
		if (v <= 127)
			return n;
	}
	return 0;
}

/* The stack as bytes: x, then the words from the top. */
static INLINE size_t put_stack(const struct pushing *s, uint8_t *out, size_t cap)
{
	unsigned top = s->x ? gw_log2(s->x) / 8 + 1 : 0;
	size_t words = (size_t)(s->p - s->base);

	if (s->full || top + 4 * words > cap)
		return SIZE_MAX;
	for (unsigned i = 0; i < top; i++)
		out[i] = (uint8_t)(s->x >> 8 * i);
	for (size_t i = 0; i < words; i++)
		gw_put_le32(out + top + 4 * i, s->p[-1 - (ptrdiff_t)i]);
	return top + 4 * words;
}

size_t gw_tile_code(struct gw_coder *k, const struct gw_model *m, const void *old, uint32_t n, const uint64_t *hot,
		    const struct gw_tile_changes *c, uint8_t *out, size_t cap)
{
	struct pushing s = {0, k->words, k->words, k->words + WORDS_MAX, 0};
	size_t head, body;

	assert(c->n && n <= GW_TILE_ELEMENTS_MAX);
	*s.p = 0; /* may be read, is never used */
	split(k, &m->plan, old, n, hot, c);
	(void)BY_SHAPE(push_listed, &m->plan, k, &s, m, old, c);
	(void)BY_SHAPE(push_all_timed, &m->plan, k, &s, m, c);
	head = put_count(out, cap, k->parts.timed);
	if (!head)
		return 0;
	body = put_stack(&s, out + head, cap - head);
	return body == SIZE_MAX ? 0 : head + body;
}

void gw_model_learn(struct gw_coder *k, struct gw_sample *s, const void *old, uint32_t n, const uint64_t *hot,
		    const struct gw_tile_changes *c)
{
	split(k, gw_sample_plan(s), old, n, hot, c);
	gw_model_count(s, &k->parts, old, n, hot, c);
}

/* --- the stack, as the decoder sees it -------------------------------------------------------- */

struct popping {
	uint64_t x;
	uint32_t *base, *p, *end; /* words below x, the next at p */
	int err;
};

/* Where it is rare. */
static INLINE void refill(struct popping *s)
{
	if (__builtin_expect(s->x >> 32 == 0, 0) && s->p < s->end)
		s->x = s->x << 32 | *s->p++;
}

/* Where nobody can guess: without a branch. */
static INLINE void refill_often(struct popping *s)
{
	uint64_t refilled, limit = 1ull << 32;

	if (__builtin_expect(s->p == s->end, 0))
		return;
	refilled = s->x << 32 | *s->p;
	s->p += s->x < limit;
	__asm__("" : "+r"(refilled), "+r"(limit)); /* Otherwise gcc joins both comparisons in a branch. */
	s->x = s->x < limit ? refilled : s->x;
}

/* bits <= 32 */
static INLINE uint32_t pop_bits(struct popping *s, unsigned bits)
{
	uint32_t v = (uint32_t)(s->x & ((1ull << bits) - 1));

	s->x >>= bits;
	refill_often(s);
	return v;
}

static INLINE uint64_t pop_long(struct popping *s, unsigned bits)
{
	uint64_t v = pop_bits(s, bits > 32 ? 32 : bits);

	return bits > 32 ? v | (uint64_t)pop_bits(s, bits - 32) << 32 : v;
}

/* Without a branch on whether a word goes back: the one below p is written in any case. */
static INLINE void put_back(struct popping *s, uint32_t v, unsigned bits)
{
	const uint64_t spill = s->x > UINT64_MAX >> bits;

	if (__builtin_expect(s->p == s->base, 0)) {
		s->err = 1;
		return;
	}
	s->p[-1] = (uint32_t)s->x;
	s->p -= spill;
	s->x = s->x >> 32 * spill << bits | v;
}

static INLINE unsigned escaped(struct popping *s, const struct gw_table *t)
{
	unsigned symbol = pop_bits(s, 8);

	s->err |= t->slots[symbol] != 0;
	return symbol;
}

static INLINE unsigned pop_symbol(struct popping *s, const struct gw_table *t, int often)
{
	unsigned slot = s->x & (GW_TABLE_SIZE - 1), symbol = t->at[slot];

	s->x = (s->x >> GW_TABLE_BITS) * t->slots[symbol] + slot - t->first[symbol];
	if (often)
		refill_often(s);
	else
		refill(s);
	return __builtin_expect(symbol == GW_ESCAPE, 0) ? escaped(s, t) : symbol;
}

/* The survey has pushed the tables out of the cache, and each symbol would wait for its own line. */
static INLINE void ask_for_table(const struct gw_table *t)
{
	__builtin_prefetch(t->slots);
	__builtin_prefetch(t->first);
#pragma GCC unroll 8
	for (size_t i = 0; i < GW_TABLE_SIZE; i += LINE)
		__builtin_prefetch(t->at + i);
}

/* Lays the words so that there is room below them. */
static INLINE int open_stack(struct gw_coder *k, struct popping *s, const uint8_t *p, size_t bytes)
{
	size_t words = bytes > 8 ? (bytes - 5) / 4 : 0, top = bytes - 4 * words;

	if (bytes > PAYLOAD_MAX || (top && !p[top - 1]))
		return GW_EMALFORMED;
	*s = (struct popping){0, k->words, k->words + BACK_WORDS, k->words + BACK_WORDS + words, 0};
	for (size_t i = 0; i < top; i++)
		s->x |= (uint64_t)p[i] << 8 * i;
	for (size_t i = 0; i < words; i++)
		s->p[i] = gw_le32(p + top + 4 * i);
	return 0;
}

/* --- decoding --------------------------------------------------------------------------------- */

struct timed {
	unsigned symbol;
	uint64_t extra;
};

/* The step, other than the near ones that a gap's symbol holds. */
static INLINE int pop_step(struct popping *s, const struct gw_model *m, struct timed *y)
{
	int bits;

	y->symbol = pop_symbol(s, &m->step, 1);
	bits = m->extra_bits[y->symbol];
	if (bits < 0 || !y->symbol || (m->plan.kind == GW_STEPS_VALUE && y->symbol <= 2))
		return GW_EMALFORMED;
	y->extra = bits ? pop_long(s, (unsigned)bits) : 0;
	return 0;
}

/* A batch of times and steps; base is the first time that may be. */
static INLINE int pop_batch(struct popping *s, const struct gw_model *m, uint32_t base, uint32_t end, uint32_t *time,
			    struct timed *y, uint32_t size)
{
	for (uint32_t i = 0; i < size; i++) {
		unsigned symbol = pop_symbol(s, &m->gap, 1), b = symbol / 8;
		uint32_t gap;

		if (symbol >= GW_GAP_SYMBOLS)
			return GW_EMALFORMED;
		y[i].extra = 0;
		if (symbol & 1) {
			gap = pop_bits(s, b);
			if (pop_step(s, m, &y[i]))
				return GW_EMALFORMED;
		} else {
			if (m->plan.kind != GW_STEPS_VALUE)
				return GW_EMALFORMED;
			gap = pop_bits(s, b + 1);
			y[i].symbol = 1 + (gap & 1);
			gap >>= 1;
		}
		gap += ((4 | (symbol / 2 & 3)) << b) - 4;
		/* No sum here can overflow: times end below 2^28, gaps below 2^30. */
		time[i] = base + gap;
		if (time[i] >= end)
			return GW_EMALFORMED;
		base = time[i] + 1;
	}
	return 0;
}

/* Timed changes into at and new_bits. */
static INLINE int pop_all_timed(struct gw_coder *k, struct popping *s, const struct gw_model *m, const uint8_t *old,
				uint32_t n, uint32_t count, uint32_t *at, uint8_t *new_bits, const struct gw_shape sh)
{
	const struct gw_survey_ops *ops = gw_survey_for(&m->plan);
	uint32_t end = k->survey.before[gw_div_up(n, GW_GROUP)], base = 0, group = 0, next = 0, time[GW_BATCH];
	struct timed y[GW_BATCH];
	struct gw_place place[GW_BATCH];

	ask_for_table(&m->gap);
	for (uint32_t done = 0; done < count;) {
		uint32_t size = batch_of(count - done);

		if (pop_batch(s, m, base, end, time, y, size))
			return GW_EMALFORMED;
		ops->find(&k->survey, &m->plan, old, n, time, size, &group, place);
		for (uint32_t i = 0; i < size; i++, done++) {
			uint32_t here = place[i].at;
			uint64_t was, now;

			/* Behind the end, or listed: the base changed since the survey. */
			if (here < next || here >= n || bit_of(k->survey.listed, here))
				return GW_EMALFORMED;
			was = load_once(&sh, old, here);
			now = gw_step_apply(&sh, m->plan.kind, was, y[i].symbol, y[i].extra);
			if (now == was)
				return GW_EMALFORMED;
			next = here + 1;
			at[done] = here;
			gw_element_store(new_bits + (size_t)done * sh.width, sh.width, now);
			put_back(s, time[i] - place[i].begin, place[i].weight_log);
		}
		base = place[size - 1].begin + (1u << place[size - 1].weight_log);
	}
	return s->err ? GW_EMALFORMED : 0;
}

/* A listed element's step, where its symbol says more than a near one. */
static NOINLINE int pop_far(struct popping *s, const struct gw_model *m, uint64_t was, unsigned symbol, uint64_t *now)
{
	int bits = m->extra_bits[symbol];

	if (bits < 0)
		return GW_EMALFORMED;
	*now = gw_step_apply(&m->plan.shape, m->plan.kind, was, symbol, pop_long(s, (unsigned)bits));
	return *now == was && symbol ? GW_EMALFORMED : 0;
}

/* Listed elements that changed, into listed_at and listed_bits. Whether one did cannot be guessed: all are written, and
 * those that did not are written over. */
static INLINE int pop_listed(struct gw_coder *k, struct popping *stack, const struct gw_model *m, const uint8_t *old,
			     uint32_t *changes, const struct gw_shape sh)
{
	uint32_t count = k->parts.listed, found = 0, *places = k->parts.listed_at;
	uint8_t *bits = k->listed_bits;
	struct popping s = *stack;

	load_listed(k, old, &sh);
	/* Most listed elements are in the first classes, since each has about half as many as the one before. */
	for (unsigned c = 0; c < GW_CLASSES && count >> c >= GW_TABLE_SIZE / LINE; c++)
		ask_for_table(&m->listed[c]);
	for (uint32_t i = 0; i < count; i++) {
		uint32_t at = places[i];
		uint64_t was = load(&sh, bits, i), now;
		unsigned symbol = pop_symbol(&s, listed_table(k, m, at, was, &sh), 0);

		if (__builtin_expect(sh.is_float && symbol < GW_STEP_FAR, 1)) {
			uint64_t step = (symbol + 1) / 2;

			now = gw_disorder(&sh, (gw_order(&sh, was) + (symbol & 1 ? step : -step)) & sh.mask);
		} else {
			/* A copy: s itself stays in registers as long as nobody has its address. */
			struct popping far = s;
			uint64_t got;

			if (pop_far(&far, m, was, symbol, &got))
				return GW_EMALFORMED;
			s = far;
			now = got;
		}
		places[found] = at;
		gw_element_store(bits + (size_t)found * sh.width, sh.width, now);
		found += symbol != 0;
	}
	*changes = found;
	*stack = s;
	return s.err ? GW_EMALFORMED : 0;
}

/* Both by place, from the back, so that the timed ones need no room of their own. Which comes next cannot be guessed
 * either: it is chosen without a branch. */
static INLINE int merge(const struct gw_coder *k, uint32_t timed, uint32_t listed, uint32_t *at, uint8_t *new_bits,
			const struct gw_shape sh)
{
	const uint32_t *places = k->parts.listed_at;
	const uint8_t *bits = k->listed_bits;
	size_t width = sh.width;

	while (timed && listed) {
		uint32_t a = at[timed - 1], b = places[listed - 1], which = b > a, place = which ? b : a;
		uint64_t x = gw_element_load(new_bits + (timed - 1) * width, sh.width), y = load(&sh, bits, listed - 1);
		size_t to = timed + listed - 1;

		at[to] = place;
		gw_element_store(new_bits + to * width, sh.width, which ? y : x);
		timed -= 1 - which;
		listed -= which;
	}
	for (; listed; listed--) {
		at[listed - 1] = places[listed - 1];
		gw_element_store(new_bits + (listed - 1) * width, sh.width, load(&sh, bits, listed - 1));
	}
	return 0;
}

/* The old bits of all changes. */
static INLINE int gather(const uint8_t *old, const uint32_t *at, size_t n, uint8_t *old_bits, const struct gw_shape sh)
{
	for (size_t i = 0; i < n; i++)
		gw_element_store(old_bits + i * sh.width, sh.width, load(&sh, old, at[i]));
	return 0;
}

/* --- decoding integers --- */

/*
 * Their symbols do not depend on the old bits. Until these have arrived from memory, a change is its place times 256 plus its symbol,
 * and its extra bits stand in for its new bits.
 */
struct rows {
	const uint8_t *first;
	uint64_t between;    /* bytes from the end of a row to the next */
	uint64_t reciprocal; /* of the number of columns, times 2^36 */
};

static INLINE const uint8_t *address_of(const struct rows *r, uint64_t at, unsigned width)
{
	return r->first + at * width + (at * r->reciprocal >> 36) * r->between;
}

static INLINE int pop_timed_integers(struct popping *s, const struct gw_model *m, const struct rows *r, uint32_t end,
				     const uint64_t *hot, uint32_t count, uint32_t *steps, uint8_t *extras, unsigned width)
{
	for (uint32_t i = 0, at = 0; i < count; i++, at++) {
		struct timed y;

		if (pop_batch(s, m, at, end, &at, &y, 1) || (hot && bit_of(hot, at)))
			return GW_EMALFORMED;
		__builtin_prefetch(address_of(r, at, width), 0, 2);
		steps[i] = at << 8 | y.symbol;
		gw_element_store(extras + (size_t)i * width, width, y.extra);
	}
	return 0;
}

/* Returns how many listed elements change. */
static INLINE uint32_t pop_listed_integers(struct gw_coder *k, struct popping *s, const struct gw_model *m, const struct rows *r,
					   uint32_t n, const uint64_t *hot, unsigned width)
{
	const uint64_t all = m->plan.edge ? UINT64_MAX : 0;
	uint32_t found = 0, *steps = k->parts.listed_at;
	uint8_t *extras = k->listed_bits;

	for (size_t word = 0, words = hot || all ? (n + 63) / 64 : 0; word < words; word++) {
		while (!all && word + 4 < words && !(hot[word] | hot[word + 1] | hot[word + 2] | hot[word + 3]))
			word += 4;
		const uint32_t first = 64 * (uint32_t)word;
		const uint64_t hot_bits = hot ? hot[word] : 0;

		for (uint64_t rest = (all | hot_bits) & UINT64_MAX >> (64 - gw_min_u64(n - first, 64)); rest; rest &= rest - 1) {
			const uint32_t at = first + (uint32_t)__builtin_ctzll(rest);
			const unsigned symbol = pop_symbol(s, &m->listed[rest & -rest & hot_bits ? GW_CLASS_HOT : 0], 1);
			const int bits = m->extra_bits[symbol];

			s->err |= bits < 0;
			__builtin_prefetch(address_of(r, at, width), 0, 2);
			steps[found] = at << 8 | symbol;
			gw_element_store(extras + (size_t)found * width, width, bits > 0 ? pop_long(s, (unsigned)bits) : 0);
			found += symbol != 0;
		}
	}
	return found;
}

/* Merges both kinds of changes from the back. Listed ones come in clusters, so a branch is mostly guessed right. */
static INLINE int apply_integer_steps(const struct gw_coder *k, enum gw_step_kind kind, const struct rows *r, size_t listed,
				      uint32_t *at, uint8_t *old_bits, uint8_t *new_bits, const struct gw_shape sh)
{
	const uint32_t *listed_at = k->parts.listed_at;
	int is_same = 0;

	for (size_t i = k->parts.timed + listed; i--;) {
		const int is_listed = listed && (i < listed || listed_at[listed - 1] > at[i - listed]);
		const uint32_t step = is_listed ? listed_at[--listed] : at[i - listed];
		const uint64_t extra = is_listed ? load(&sh, k->listed_bits, listed) : load(&sh, new_bits, i - listed);
		const uint64_t was = gw_element_load_once(address_of(r, step >> 8, sh.width), sh.width);
		const uint64_t now = gw_step_apply(&sh, kind, was, step & 255, extra);

		is_same |= now == was;
		at[i] = step >> 8;
		gw_element_store(old_bits + i * sh.width, sh.width, was);
		gw_element_store(new_bits + i * sh.width, sh.width, now);
	}
	return is_same ? GW_EMALFORMED : 0;
}

static INLINE int pop_integers(struct gw_coder *k, struct popping s, const struct gw_model *m, struct rows r, uint32_t n,
			       const uint64_t *hot, uint32_t *at, uint8_t *old_bits, uint8_t *new_bits, size_t *changes,
			       const struct gw_shape sh)
{
	const uint32_t timed = k->parts.timed;
	uint32_t listed;

	if (pop_timed_integers(&s, m, &r, m->plan.edge ? 0 : n, hot, timed, at, new_bits, sh.width))
		return GW_EMALFORMED;
	listed = pop_listed_integers(k, &s, m, &r, n, hot, sh.width);
	if (s.err || s.x || s.p != s.end || !(timed + listed))
		return GW_EMALFORMED;
	if (apply_integer_steps(k, m->plan.kind, &r, listed, at, old_bits, new_bits, sh))
		return GW_EMALFORMED;
	*changes = timed + listed;
	return 0;
}

/* Sets k->parts.timed. */
static INLINE int open_payload(struct gw_coder *k, struct popping *s, const uint8_t *p, size_t bytes, uint32_t n)
{
	struct gw_rd head;
	uint64_t timed;

	assert(n <= GW_TILE_ELEMENTS_MAX);
	gw_rd_init(&head, p, bytes);
	timed = gw_rd_varint(&head);
	k->parts.timed = (uint32_t)timed;
	return head.err || timed > n ? GW_EMALFORMED : open_stack(k, s, p + head.at, bytes - head.at);
}

int gw_tile_uncode_rows(struct gw_coder *k, const struct gw_model *m, const uint8_t *p, size_t bytes, const void *old,
			uint32_t n, uint32_t cols, uint64_t pitch, const uint64_t *hot, uint32_t *at, uint8_t *old_bits,
			uint8_t *new_bits, size_t *changes)
{
	const struct gw_shape *sh = &m->plan.shape;
	const struct rows r = {old, pitch - (uint64_t)cols * sh->width, (1ull << 36) / cols + 1};
	struct popping s;

	assert(!sh->is_float);
	if (open_payload(k, &s, p, bytes, n))
		return GW_EMALFORMED;
	return sh->width == 1 ? pop_integers(k, s, m, r, n, hot, at, old_bits, new_bits, changes, gw_shape_make(GW_DT_U8, 1, 0))
			      : pop_integers(k, s, m, r, n, hot, at, old_bits, new_bits, changes, *sh);
}

int gw_tile_uncode(struct gw_coder *k, const struct gw_model *m, const uint8_t *p, size_t bytes, const void *old,
		   uint32_t n, const uint64_t *hot, uint32_t *at, uint8_t *old_bits, uint8_t *new_bits, size_t *changes)
{
	struct popping s;
	uint32_t timed, listed = 0;
	int err;

	if (!m->plan.shape.is_float)
		return gw_tile_uncode_rows(k, m, p, bytes, old, n, 1, m->plan.shape.width, hot, at, old_bits, new_bits, changes);
	err = open_payload(k, &s, p, bytes, n);
	if (err)
		return err;
	timed = k->parts.timed;
	look(k, &m->plan, old, n, hot);
	err = BY_SHAPE(pop_all_timed, &m->plan, k, &s, m, old, n, timed, at, new_bits);
	if (!err)
		err = BY_SHAPE(pop_listed, &m->plan, k, &s, m, old, &listed);
	if (err)
		return err;
	if (s.x || s.p != s.end || !(timed + listed))
		return GW_EMALFORMED;
	*changes = timed + listed;
	(void)BY_SHAPE(merge, &m->plan, k, timed, listed, at, new_bits);
	(void)BY_SHAPE(gather, &m->plan, old, at, *changes, old_bits);
	return 0;
}
