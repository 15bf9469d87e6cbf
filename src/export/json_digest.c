/* Digests of JSON values that depend on their meaning and not on their spelling. */
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "export/startup_inside.h"

/* Seeds keep the kinds of values apart. */
enum { SEED_TEXT, SEED_NUMBER, SEED_WORD, SEED_ARRAY, SEED_MEMBER };
enum { EXACT_DIGITS = 15 }; /* A double holds any integer with that many digits. */

/* Members of tokenizer.json that older releases leave out, with the values that mean the same. */
static const struct {
	const char *key, *value;
} tokenizer_defaults[] = {
	{"use_regex", "true"},
	{"byte_fallback", "false"},
	{"ignore_merges", "false"},
	{"continuing_subword_prefix", "null"},
	{"continuing_subword_prefix", "\"\""},
	{"end_of_word_suffix", "null"},
	{"end_of_word_suffix", "\"\""},
	{"type", "\"BPE\""},
};

static XXH128_hash_t combine(XXH128_hash_t a, XXH128_hash_t b, unsigned seed)
{
	uint8_t bytes[32];

	gw_put_le64(bytes, a.low64);
	gw_put_le64(bytes + 8, a.high64);
	gw_put_le64(bytes + 16, b.low64);
	gw_put_le64(bytes + 24, b.high64);
	return XXH3_128bits_withSeed(bytes, sizeof bytes, seed);
}

void gw_json_digest_add(XXH128_hash_t *set, XXH128_hash_t key, XXH128_hash_t value)
{
	const XXH128_hash_t member = combine(key, value, SEED_MEMBER);

	set->low64 += member.low64;
	set->high64 += member.high64;
}

XXH128_hash_t gw_json_digest_text(const void *p, size_t n)
{
	return XXH3_128bits_withSeed(p, n, SEED_TEXT);
}

/* A merge rule is either "a b" or ["a", "b"], so with `is_merge` a string is hashed like that array. */
static XXH128_hash_t digest_string(struct gw_json *j, size_t (*read)(struct gw_json *, char *, size_t), int is_merge)
{
	struct gw_json again = *j;
	char small[256];
	const size_t n = read(j, small, sizeof small);
	char *text = n <= sizeof small ? small : calloc(1, n);
	XXH128_hash_t digest = {0};
	const char *space;

	if (!text) {
		(void)gw_json_fail(j, GW_ENOMEM, "out of memory");
		return digest;
	}
	if (text != small)
		(void)read(&again, text, n);
	space = is_merge ? memchr(text, ' ', n) : NULL;
	if (space) {
		digest = combine((XXH128_hash_t){.low64 = 1}, gw_json_digest_text(text, (size_t)(space - text)),
				 SEED_ARRAY);
		digest = combine(digest, gw_json_digest_text(space + 1, (size_t)(text + n - space - 1)), SEED_ARRAY);
	} else {
		digest = gw_json_digest_text(text, n);
	}
	if (text != small)
		free(text);
	return digest;
}

static XXH128_hash_t digest_scalar(struct gw_json *j)
{
	const size_t start = j->at;
	char text[64] = "", *end;
	uint8_t bytes[8];
	uint64_t bits;
	double number;
	size_t n;

	gw_json_skip(j);
	n = j->at - start;
	if (n && n < sizeof text)
		memcpy(text, j->p + start, n);
	number = strtod(text, &end);
	if (end == text || *end || (n > EXACT_DIGITS && !strpbrk(text, ".eE")))
		return XXH3_128bits_withSeed(j->p + start, n, SEED_WORD);
	memcpy(&bits, &number, sizeof bits);
	gw_put_le64(bytes, bits);
	return XXH3_128bits_withSeed(bytes, sizeof bytes, SEED_NUMBER);
}

static int is_text(XXH128_hash_t digest, const char *text)
{
	return XXH128_isEqual(digest, gw_json_digest_text(text, strlen(text)));
}

static int is_tokenizer_default(XXH128_hash_t key, XXH128_hash_t value)
{
	for (size_t i = 0; i < sizeof tokenizer_defaults / sizeof *tokenizer_defaults; i++)
		if (is_text(key, tokenizer_defaults[i].key) &&
		    XXH128_isEqual(value, gw_json_digest_literal(tokenizer_defaults[i].value)))
			return 1;
	return 0;
}

enum dialect { PLAIN, TOKENIZER, MERGES };

static XXH128_hash_t digest_value(struct gw_json *j, enum dialect dialect, int depth) /* NOLINT(misc-no-recursion) */
{
	const int first = gw_json_peek(j);
	XXH128_hash_t digest = {.low64 = first == '['};

	if (first == '"')
		return digest_string(j, gw_json_string, dialect == MERGES);
	if ((first != '{' && first != '[') || depth >= GW_JSON_DEPTH_MAX) {
		if (first == '{' || first == '[')
			(void)gw_json_fail(j, GW_ELIMIT, "values are nested too deeply");
		return digest_scalar(j);
	}
	gw_json_open(j, (char)first);
	while (first == '[' && gw_json_more(j, ']')) {
		const enum dialect inner = dialect == MERGES && gw_json_peek(j) != '"' ? PLAIN : dialect;

		digest = combine(digest, digest_value(j, inner, depth + 1), SEED_ARRAY);
	}
	while (first == '{' && gw_json_more(j, '}')) {
		const XXH128_hash_t key = digest_string(j, gw_json_key, 0);
		const enum dialect inner = dialect == PLAIN || is_text(key, "vocab") ? PLAIN
					   : is_text(key, "merges")		     ? MERGES
										     : TOKENIZER;
		const XXH128_hash_t value = digest_value(j, inner, depth + 1);

		if (dialect == PLAIN || !is_tokenizer_default(key, value))
			gw_json_digest_add(&digest, key, value);
	}
	return digest;
}

XXH128_hash_t gw_json_digest(struct gw_json *j)
{
	return digest_value(j, PLAIN, 0);
}

XXH128_hash_t gw_json_digest_tokenizer(struct gw_json *j)
{
	return digest_value(j, TOKENIZER, 0);
}

XXH128_hash_t gw_json_digest_literal(const char *json)
{
	struct gw_json j;

	gw_json_init(&j, json, strlen(json));
	return gw_json_digest(&j);
}

void gw_json_short_key(struct gw_json *j, char *out, size_t cap)
{
	const size_t n = gw_json_key(j, out, cap - 1);

	out[n < cap && !j->control ? n : 0] = 0;
}

int gw_json_member(const struct gw_json *j, const char *key, struct gw_json *out)
{
	char found[64];

	*out = *j;
	if (gw_json_peek(out) != '{')
		return 0;
	gw_json_open(out, '{');
	while (gw_json_more(out, '}')) {
		gw_json_short_key(out, found, sizeof found);
		if (!strcmp(found, key))
			return 1;
		gw_json_skip(out);
	}
	return 0;
}
