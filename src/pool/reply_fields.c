#include "pool/reply_fields.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "gate/pick.h"
#include "pool/routed_experts.h"

enum rule {
	OBJECT,	 /* Its members are looked at. */
	CHOICES, /* The same for its only element. */
	FIRST,
	LAST,
	STEP, /* of a chat completion; it is meant only for the pool */
	EXPERTS,
	TEXT,
	LIST, /* an element for each token */
	TOKEN_IDS,
	OFFSETS, /* for each token, the number of characters in the tokens before it */
	SPANS,	 /* objects with a version, and the numbers of the tokens at which it starts and ends */
	PROMPT_SPANS,
	PROMPT_IDS,
	PROMPT_COUNT,
	CACHED_COUNT,
	OUTPUT_COUNT,
	START,	/* Of a stream's events only the last ones have it, so it cannot be taken from the first. */
	FINISH, /* SGLang's names the limit that was reached, and the first stop token that was ignored. */
};

static const enum rule rules[GW_FIELDS] = {
#define GW_FIELD(name, rule) rule,
#include "pool/reply_fields.def"
#undef GW_FIELD
};

static int grows_with_output(enum rule rule)
{
	return rule == EXPERTS || rule == TEXT || rule == LIST || rule == TOKEN_IDS || rule == OFFSETS;
}

/* --- reading --- */

/* Comparisons with constants become a few instructions, where a table would need a call for each. */
static enum gw_reply_field find_field(struct gw_bytes name)
{
#define GW_FIELD(known, rule)                                                                                          \
	if (name.n == sizeof #known - 1 && !memcmp(name.p, #known, sizeof #known - 1))                                 \
		return GW_FIELD_##known;
#include "pool/reply_fields.def"
#undef GW_FIELD
	return GW_FIELDS;
}

static int note_field(struct gw_fields *f, enum gw_reply_field i, struct gw_bytes name, struct gw_bytes value)
{
	/* SGLang's statistics of speculative decoding have lists too, but they are not about tokens. */
	if (i == GW_FIELDS && gw_bytes_begin(value, "[") && value.n > 2 && !gw_bytes_begin(name, "spec_"))
		f->unjoinable = name;
	if (i == GW_FIELDS)
		return 1;
	if (!value.n || f->found_n == 2 * GW_FIELDS || (f->value[i].n && grows_with_output(rules[i])))
		return 0;
	if (!f->value[i].n)
		f->value[i] = value;
	f->found[f->found_n++] = (struct gw_found_field){i, value};
	return 1;
}

static int read_object(struct gw_fields *f, struct gw_skim *r, int depth) // NOLINT(misc-no-recursion)
{
	struct gw_bytes name = {0};
	int is_good = depth < 3;

	while (is_good && gw_next_member(r, &name)) {
		const enum gw_reply_field i = find_field(name);

		if (i < GW_FIELDS && rules[i] == OBJECT && gw_skim_peek(r) == '{') {
			is_good = read_object(f, r, depth + 1);
		} else if (i < GW_FIELDS && rules[i] == CHOICES && gw_skim_peek(r) == '[') {
			r->at++;
			is_good = (gw_skim_peek(r) == ']' || read_object(f, r, depth + 1)) &&
				  !gw_skim_take(r, ']', "there are several choices");
		} else {
			is_good = note_field(f, i, name, gw_next_value(r));
		}
	}
	return is_good && !r->what;
}

/* Returns 0, and spoils `f`, unless the object differs from the last one only in the values of known members. */
static int read_changes(struct gw_fields *f, struct gw_skim *r)
{
	const uint8_t *old = f->all.p, *end = old + f->all.n; /* `old` corresponds to the reader's place. */
	size_t same = gw_common_prefix(old, r->p, gw_min_u64(f->all.n, r->n));

	for (unsigned k = 0; k < f->found_n; k++) {
		const enum gw_reply_field i = f->found[k].field;
		struct gw_bytes value = f->found[k].value;
		const size_t at = (size_t)(value.p - old);

		if (same > at + value.n) {
			value.p = r->p + r->at + at;
		} else {
			if (same < at || rules[i] == OBJECT || rules[i] == CHOICES)
				return 0;
			old = value.p + value.n;
			r->at += at;
			value = gw_next_value(r);
			same = gw_common_prefix(old, r->p + r->at, gw_min_u64((size_t)(end - old), r->n - r->at));
		}
		if (f->value[i].p == f->found[k].value.p)
			f->value[i] = value;
		f->found[k].value = value;
	}
	return !r->what && old + same == end;
}

int gw_fields_read_next(struct gw_fields *f, struct gw_bytes object)
{
	struct gw_skim r;

	gw_walk(&r, object);
	if (!f->all.n || !read_changes(f, &r)) {
		memset(f, 0, offsetof(struct gw_fields, found));
		gw_walk(&r, object);
		r.at = gw_bytes_begin(object, "data:") ? strlen("data:") : 0;
		if (!read_object(f, &r, 0))
			return 0;
	}
	f->all = object;
	if (f->value[GW_FIELD_godwit_resume].n)
		f->token_ids = gw_pick(f->value[GW_FIELD_godwit_resume], "token_ids");
	else
		f->token_ids = f->value[f->value[GW_FIELD_output_ids].n ? GW_FIELD_output_ids : GW_FIELD_token_ids];
	f->tokens = gw_count_ids(f->token_ids);
	return 1;
}

int gw_fields_read(struct gw_fields *f, struct gw_bytes object)
{
	f->all.n = 0;
	return gw_fields_read_next(f, object);
}

/* --- joining --- */

static struct gw_bytes last_element(struct gw_bytes list)
{
	struct gw_bytes element = {0};

	while (gw_next_element(list, &element))
		;
	return element;
}

static uint64_t next_text_offset(const struct gw_bytes *last)
{
	struct gw_wr token;
	uint64_t n;

	gw_wr_init(&token, 1 << 16);
	gw_unescape(&token, gw_inside(last_element(last[GW_FIELD_tokens])));
	n = gw_count_characters(gw_written(&token));
	gw_wr_free(&token);
	return n + gw_number_of(last_element(last[GW_FIELD_text_offset]));
}

/* If `shift` is not 0, it is added to each element. */
static void join_list(struct gw_bytes before, struct gw_bytes list, uint64_t shift, struct gw_wr *out)
{
	struct gw_bytes element = {0};

	gw_wr_u8(out, '[');
	gw_append(out, before);
	for (int follows = before.n != 0; gw_next_element(list, &element); follows = 1) {
		if (follows)
			gw_wr_u8(out, ',');
		if (!shift) {
			gw_append(out, gw_inside(list));
			break;
		}
		gw_append_number(out, gw_number_of(element) + shift);
	}
	gw_wr_u8(out, ']');
}

/* Shifts the spans of the list, and keeps what then lies between `from` and `to`. */
static void join_spans(struct gw_bytes before, struct gw_bytes list, uint64_t shift, uint64_t from, uint64_t to,
		       struct gw_wr *out)
{
	struct gw_bytes element = {0};

	gw_wr_u8(out, '[');
	gw_append(out, before);
	for (int follows = before.n != 0; gw_next_element(list, &element);) {
		struct gw_bytes next = element;
		const struct gw_bytes limit =
			gw_next_element(list, &next) ? gw_pick(next, "start") : gw_pick(element, "end");
		const uint64_t start = gw_max_u64(gw_number_of(gw_pick(element, "start")) + shift, from);
		const uint64_t end = limit.n ? gw_min_u64(gw_number_of(limit) + shift, to) : to;
		const struct gw_bytes version = gw_pick(element, "version");

		if (start >= end)
			continue;
		gw_wr_print(out, "%s{\"version\":", follows++ ? "," : "");
		gw_append(out, version);
		gw_wr_print(out, "%s,\"start\":%" PRIu64 ",\"end\":%" PRIu64 "}", version.n ? "" : "null", start, end);
	}
	gw_wr_u8(out, ']');
}

/* How many tokens of the output the engine takes for a part of the prompt. */
static uint64_t shift_of(const struct gw_seam *seam)
{
	return seam->is_resumed ? 0 : seam->tokens;
}

static uint64_t prompt_tokens(const struct gw_fields *f, const struct gw_seam *seam)
{
	const uint64_t n = gw_number_of(f->value[GW_FIELD_prompt_tokens]);

	return n - gw_min_u64(n, shift_of(seam));
}

void gw_fields_join_spans(struct gw_bytes list, const struct gw_seam *seam, uint64_t n, struct gw_wr *out)
{
	join_spans(seam->spans, list, shift_of(seam), seam->tokens, n, out);
}

/* Godwit's plugin gives a position of 0 or less for a stop token that came before the seam. */
static void join_finish(struct gw_bytes reason, uint64_t shift, struct gw_wr *out)
{
	const struct gw_bytes counts[] = {gw_pick(reason, "length"),
					  gw_pick(gw_pick(reason, "ignored_stop"), "position")};
	const int is_swapped = counts[0].n && counts[1].n && counts[1].p < counts[0].p;
	const uint8_t *at = reason.p;

	for (int i = 0; i < 2; i++) {
		const struct gw_bytes count = counts[i ^ is_swapped];

		if (!count.n)
			continue;
		gw_wr_bytes(out, at, (size_t)(count.p - at));
		gw_append_number(out,
				 (uint64_t)strtoll((const char *)count.p, NULL, 10) + shift); /* A brace follows. */
		at = count.p + count.n;
	}
	gw_wr_bytes(out, at, (size_t)(reason.p + reason.n - at));
}

static void join_value(const struct gw_fields *f, struct gw_found_field found, const struct gw_seam *seam,
		       struct gw_wr *out)
{
	const enum gw_reply_field i = found.field;
	const struct gw_bytes value = found.value;
	/* A second id is the scheduler's, which may have another form, and which the plugin keeps. */
	const struct gw_bytes first = i == GW_FIELD_id && value.p != f->value[i].p ? value : seam->first[i];
	const struct gw_bytes before = seam->is_cumulative ? gw_inside(seam->last[i]) : (struct gw_bytes){0};
	const int is_list = value.p[0] == '[';
	const enum rule rule = rules[i];

	if (rule == TEXT && value.p[0] == '"') {
		gw_wr_u8(out, '"');
		gw_append(out, seam->is_cumulative ? before : seam->text);
		gw_wr_bytes(out, value.p + 1, value.n - 1);
	} else if ((rule == LIST || (rule == TOKEN_IDS && !seam->is_resumed)) && (is_list || before.n)) {
		join_list(before, value, 0, out);
	} else if (rule == OFFSETS && is_list) {
		join_list(before, value, next_text_offset(seam->last), out);
	} else if (rule == SPANS && is_list) {
		gw_fields_join_spans(value, seam, UINT64_MAX, out);
	} else if (rule == PROMPT_SPANS && is_list) {
		join_spans((struct gw_bytes){0}, first.n ? first : value, 0, 0, prompt_tokens(f, seam), out);
	} else if (rule == EXPERTS && before.n && gw_experts_fit(before, gw_inside(value))) {
		gw_wr_u8(out, '"');
		gw_experts_join(before, gw_inside(value), out);
		gw_wr_u8(out, '"');
	} else if (rule == PROMPT_IDS && seam->has_prompt_once) {
		gw_wr_bytes(out, "null", strlen("null"));
	} else if (rule == PROMPT_IDS && is_list) {
		gw_wr_bytes(out, value.p, value.n - 1 - gw_last_ids(gw_inside(value), shift_of(seam)).n);
		gw_wr_u8(out, ']');
	} else if ((rule == FIRST || rule == CACHED_COUNT) && first.n) {
		gw_append(out, first);
	} else if (rule == CACHED_COUNT && value.p[0] != 'n') {
		gw_append_number(out, gw_min_u64(gw_number_of(value), prompt_tokens(f, seam)));
	} else if (rule == PROMPT_COUNT) {
		gw_append_number(out, first.n ? gw_number_of(first) : prompt_tokens(f, seam));
	} else if (rule == START) {
		gw_append_number(out, seam->start);
	} else if (rule == OUTPUT_COUNT) {
		gw_append_number(out, gw_number_of(value) + shift_of(seam));
	} else if (rule == FINISH && value.p[0] == '{') {
		join_finish(value, shift_of(seam), out);
	} else {
		gw_append(out, value);
	}
}

void gw_fields_join(const struct gw_fields *f, const struct gw_seam *seam, struct gw_wr *out)
{
	const int may_change = seam->is_bound || seam->hides_token_ids || f->value[GW_FIELD_godwit_resume].n;
	const uint8_t *at = f->all.p;

	for (unsigned k = 0; may_change && k < f->found_n; k++) {
		const struct gw_found_field found = f->found[k];
		const enum rule rule = rules[found.field];
		const int is_hidden =
			rule == STEP || (seam->hides_token_ids && (rule == TOKEN_IDS || rule == PROMPT_IDS));

		if (is_hidden ? found.value.p[0] == 'n' : !seam->tokens && !(seam->is_bound && rule == START))
			continue;
		gw_wr_bytes(out, at, (size_t)(found.value.p - at));
		at = found.value.p + found.value.n;
		if (is_hidden)
			gw_wr_bytes(out, "null", strlen("null"));
		else
			join_value(f, found, seam, out);
	}
	gw_wr_bytes(out, at, (size_t)(f->all.p + f->all.n - at));
}

/* --- keeping --- */

static int is_in_set(enum gw_reply_field i, enum gw_field_set set)
{
	if (set == GW_FIELDS_OF_PROMPT)
		return rules[i] == FIRST || rules[i] == PROMPT_SPANS || rules[i] == PROMPT_COUNT ||
		       rules[i] == CACHED_COUNT;
	return set == GW_FIELDS_OF_OUTPUT ? grows_with_output(rules[i]) : i == GW_FIELD_tokens || rules[i] == OFFSETS;
}

/* A member is kept as the number of its field in one byte, the length of its value in four, and the value. */
void gw_fields_keep(const struct gw_fields *f, const struct gw_seam *seam, enum gw_field_set set, struct gw_wr *kept)
{
	kept->n = 0;
	for (unsigned k = 0; k < f->found_n; k++) {
		const struct gw_found_field found = f->found[k];
		const size_t at = kept->n;

		if (!is_in_set(found.field, set) || found.value.p != f->value[found.field].p)
			continue;
		gw_wr_bytes(kept, (uint8_t[5]){(uint8_t)found.field}, 5);
		if (seam->tokens)
			join_value(f, found, seam, kept);
		else
			gw_append(kept, found.value);
		if (!kept->err)
			gw_put_le32(kept->p + at + 1, (uint32_t)(kept->n - at - 5));
	}
}

void gw_fields_restore(struct gw_bytes values[GW_FIELDS], struct gw_bytes kept)
{
	memset(values, 0, GW_FIELDS * sizeof *values);
	for (size_t at = 0; at < kept.n; at += 5 + values[kept.p[at]].n)
		values[kept.p[at]] = (struct gw_bytes){kept.p + at + 5, gw_le32(kept.p + at + 1)};
}
