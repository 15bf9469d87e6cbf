#include "gate/want.h"

#include <string.h>

#include "base/hex.h"
#include "base/num.h"
#include "gate/pick.h"
#include "weights/json.h"

enum { RUN_DIGITS_MIN = 4, RUN_DIGITS_MAX = 32 };

void gw_want_any(struct gw_want *w)
{
	*w = (struct gw_want){.max = GW_WANT_ANY, .lag = GW_WANT_ANY, .wait_ns = GW_WANT_ANY};
}

/* --- the values, whoever spelled them --- */

/* What was said, before it is one thing. */
struct words {
	struct gw_want *w;
	struct gw_diag *why;
	unsigned said;      /* one bit a row of the table */
	uint64_t exact;     /* GW_WANT_ANY: not said */
};

static int set_run(struct words *s, const char *p, size_t n)
{
	if (n < RUN_DIGITS_MIN || n > RUN_DIGITS_MAX)
		return gw_diag_set(s->why, GW_EMALFORMED, "run must have %d to %d hexadecimal digits",
				   RUN_DIGITS_MIN, RUN_DIGITS_MAX);
	for (size_t i = 0; i < n; i++) {
		int d = gw_hex_digit(p[i]);

		if (d < 0)
			return gw_diag_set(s->why, GW_EMALFORMED, "run must have %d to %d hexadecimal digits",
					   RUN_DIGITS_MIN, RUN_DIGITS_MAX);
		s->w->run[i / 2] |= (uint8_t)(i % 2 ? d : d << 4);
	}
	s->w->run_digits = (uint8_t)n;
	return 0;
}

/* Two runs agree if one begins with the other, apart from the digits in which a run's precisions differ. */
static int runs_agree(const struct gw_want *a, const struct gw_want *b)
{
	struct gw_want shorter = a->run_digits < b->run_digits ? *a : *b;

	shorter.spans_precisions = 1;
	return gw_want_takes_run(&shorter, a->run_digits < b->run_digits ? b->run : a->run);
}

/* Narrows `all` by what was said. A proxy or a library may have added either constraint, so neither overrules. */
static int finish(const struct words *s, struct gw_want *all)
{
	const struct gw_want *w = s->w;
	const int is_exact = s->exact != GW_WANT_ANY;

	if (!runs_agree(w, all))
		return gw_diag_set(s->why, GW_EMALFORMED, "the request's version constraints name different runs");
	if (w->run_digits >= all->run_digits) {
		memcpy(all->run, w->run, sizeof all->run);
		all->run_digits = w->run_digits;
	}
	all->min = gw_max_u64(gw_max_u64(all->min, w->min), is_exact ? s->exact : 0);
	all->max = gw_min_u64(gw_min_u64(all->max, w->max), s->exact);
	all->lag = gw_min_u64(all->lag, w->lag);
	all->wait_ns = gw_min_u64(all->wait_ns, w->wait_ns);
	all->single |= w->single || is_exact;
	if (all->min > all->max)
		return gw_diag_set(s->why, GW_EMALFORMED, "no version meets every min, max and exact of the request");
	return 0;
}

enum word { RUN, MIN, MAX, EXACT, MAX_LAG, WAIT, SPAN, WORDS };

static const struct {
	const char *header, *json;
} names[WORDS] = {
	[RUN] = {"run", "run"},
	[MIN] = {"min", "min_version"},
	[MAX] = {"max", "max_version"},
	[EXACT] = {"exact", "exact_version"},
	[MAX_LAG] = {"max-lag", "max_lag"},
	[WAIT] = {"wait", "wait_ms"},
	[SPAN] = {"span", "single"},
};

static uint64_t *number_of(struct words *s, enum word word)
{
	switch (word) {
	case MIN: return &s->w->min;
	case MAX: return &s->w->max;
	case EXACT: return &s->exact;
	case MAX_LAG: return &s->w->lag;
	case WAIT: return &s->w->wait_ns;
	case RUN:
	case SPAN:
	case WORDS: break;
	}
	return NULL;
}

static int find(struct words *s, const char *p, size_t n, int json, enum word *out)
{
	for (unsigned i = 0; i < WORDS; i++) {
		const char *name = json ? names[i].json : names[i].header;

		if (strlen(name) != n || memcmp(name, p, n))
			continue;
		if (s->said & 1u << i)
			return gw_diag_set(s->why, GW_EMALFORMED, "%s is given twice", name);
		s->said |= 1u << i;
		*out = (enum word)i;
		return 0;
	}
	return gw_diag_set(s->why, GW_EMALFORMED, "%.*s is not a known parameter of %s", n < 40 ? (int)n : 40, p,
			   json ? "weight_version" : "Policy-Version-Accept");
}

/* --- the header: run=1f3a, min=120, wait=2000ms, span=single --- */

static int header_number(struct words *s, enum word word, const char *p, size_t n)
{
	uint64_t v = 0, unit = 1;
	size_t i = 0;

	while (i < n && p[i] >= '0' && p[i] <= '9')
		i++;
	if (i && !gw_pick_digits(p, i, UINT64_MAX, &v))
		return gw_diag_set(s->why, GW_EMALFORMED, "%s is too large", names[word].header);
	if (word == WAIT) {
		unit = n - i == 2 && !memcmp(p + i, "ms", 2) ? 1000000 : n - i == 1 && p[i] == 's' ? 1000000000 : 0;
		n = i;
	}
	if (!i || i != n || !unit || gw_mul_u64(v, unit, &v) || v == GW_WANT_ANY)
		return gw_diag_set(s->why, GW_EMALFORMED, word == WAIT ? "%s must be an integer followed by ms or s" :
				   "%s must be a non-negative integer below 2^64 - 1",
				   names[word].header);
	*number_of(s, word) = v;
	return 0;
}

static int header_value(struct words *s, enum word word, const char *p, size_t n)
{
	if (word == RUN)
		return set_run(s, p, n);
	if (word != SPAN)
		return header_number(s, word, p, n);
	s->w->single = n == 6 && !memcmp(p, "single", 6);
	if (!s->w->single && (n != 3 || memcmp(p, "any", 3) != 0))
		return gw_diag_set(s->why, GW_EMALFORMED, "span must be any or single");
	return 0;
}

static int is_blank(char c)
{
	return c == ' ' || c == '\t';
}

int gw_want_header(struct gw_want *w, const char *p, size_t n, struct gw_diag *why)
{
	struct gw_want own;
	struct words s = {&own, why, 0, GW_WANT_ANY};
	const char *end = p + n;
	int err = 0;

	gw_want_any(&own);
	while (!err && p < end) {
		const char *stop = memchr(p, ',', (size_t)(end - p)), *next = stop ? stop + 1 : end, *equals;
		enum word word = WORDS;

		stop = stop ? stop : end;
		while (p < stop && is_blank(*p))
			p++;
		while (stop > p && is_blank(stop[-1]))
			stop--;
		equals = p < stop ? memchr(p, '=', (size_t)(stop - p)) : NULL;
		if (!equals)
			return gw_diag_set(why, GW_EMALFORMED,
					   "Policy-Version-Accept must be a comma-separated list of name=value pairs");
		err = find(&s, p, (size_t)(equals - p), 0, &word);
		if (!err)
			err = header_value(&s, word, equals + 1, (size_t)(stop - equals - 1));
		p = next;
	}
	return err ? err : finish(&s, w);
}

/* --- the body's twin --- */

/* A time may have a fraction, as it does when a client computes it from seconds. */
static int json_wait(struct words *s, struct gw_bytes value)
{
	const double ns = gw_pick_real(value) * 1e6;

	if (!(ns >= 0 && ns < 0x1p64))
		return gw_diag_set(s->why, GW_EMALFORMED, "wait_ms must be a number from 0 to 2^64 nanoseconds");
	s->w->wait_ns = (uint64_t)ns;
	return 0;
}

static int json_value(struct words *s, enum word word, struct gw_json *j)
{
	char text[RUN_DIGITS_MAX + 1];
	int c = gw_json_peek(j);
	struct gw_bytes value = {j->p + j->at, 0};
	size_t n;

	if (word == RUN && c != 'n') {
		n = gw_json_string(j, text, sizeof text);
		return j->err ? 0 : set_run(s, text, n);
	}
	gw_json_skip(j);
	if (j->err || c == 'n')
		return 0;
	value.n = (size_t)(j->p + j->at - value.p);
	if (word == WAIT)
		return json_wait(s, value);
	if (word == SPAN) {
		s->w->single = (uint8_t)gw_pick_is_true(value);
		return gw_pick_boolean(value) < 0 ? gw_diag_set(s->why, GW_EMALFORMED, "single must be true or false") : 0;
	}
	if (!gw_pick_count_up_to(value, GW_WANT_ANY - 1, number_of(s, word)))
		return gw_diag_set(s->why, GW_EMALFORMED, "%s must be a non-negative integer below 2^64 - 1",
				   names[word].json);
	return 0;
}

int gw_want_json(struct gw_want *w, const uint8_t *p, size_t n, struct gw_diag *why)
{
	struct gw_want own;
	struct words s = {&own, why, 0, GW_WANT_ANY};
	struct gw_json j;
	int err = 0;

	gw_want_any(&own);
	gw_json_init(&j, p, n);
	if (gw_json_peek(&j) == 'n') {
		gw_json_skip(&j);
	} else {
		gw_json_open(&j, '{');
		while (!err && gw_json_more(&j, '}')) {
			enum word word = WORDS;
			char key[24];
			size_t len = gw_json_key(&j, key, sizeof key);

			if (j.err)
				break;
			err = find(&s, key, len < sizeof key ? len : sizeof key, 1, &word);
			if (!err)
				err = json_value(&s, word, &j);
		}
	}
	if (err)
		return err;
	if (j.err || gw_json_peek(&j) != -1)
		return gw_diag_set(why, GW_EMALFORMED, "weight_version must be a valid JSON object");
	return finish(&s, w);
}

/* --- what it takes --- */

int gw_is_same_job(const uint8_t a[16], const uint8_t b[16])
{
	return !memcmp(a, b, GW_WANT_JOB_BYTES);
}

int gw_want_takes_run(const struct gw_want *w, const uint8_t run[16])
{
	size_t whole = w->run_digits / 2u;

	if (w->spans_precisions && whole >= GW_WANT_JOB_BYTES)
		return gw_is_same_job(w->run, run);
	if (memcmp(w->run, run, whole) != 0)
		return 0;
	return w->run_digits % 2 == 0 || w->run[whole] >> 4 == run[whole] >> 4;
}

int gw_want_takes(const struct gw_want *w, const uint8_t run[16], uint64_t version)
{
	return gw_want_takes_run(w, run) && version >= w->min && version <= w->max;
}
