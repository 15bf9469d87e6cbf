#include "export/tokens.h"

#include <stdio.h>

#include "base/array.h"
#include "export/startup_inside.h"

const char *const gw_token_file_names[GW_TOKENS_FILES] = {"tokenizer.json", "tokenizer_config.json",
							  "special_tokens_map.json", "added_tokens.json", "vocab.json"};

/* What the run's files say: that a token has an ID, that either is taken, or only that a text occurs in the settings.
 */
enum fact { PAIR, TAKEN, NAMED };

struct comparison {
	uint64_t *facts; /* hashes, which are sorted before any is sought */
	size_t count, capacity;
	int has_vocabulary, has_other_token, err;
};

static uint64_t hash_fact(enum fact fact, XXH128_hash_t a, XXH128_hash_t b)
{
	return XXH3_64bits_withSeed((XXH128_hash_t[]){a, b}, 2 * sizeof a, fact);
}

static int compare_facts(const void *a, const void *b)
{
	return (*(const uint64_t *)a > *(const uint64_t *)b) - (*(const uint64_t *)a < *(const uint64_t *)b);
}

static void note(struct comparison *c, enum fact fact, XXH128_hash_t a, XXH128_hash_t b)
{
	if (GW_ARRAY_ROOM(c->facts, c->count, c->capacity, 1024))
		c->err = GW_ENOMEM;
	else
		c->facts[c->count++] = hash_fact(fact, a, b);
}

static int knows(const struct comparison *c, enum fact fact, XXH128_hash_t a, XXH128_hash_t b)
{
	const uint64_t hash = hash_fact(fact, a, b);

	return c->count && bsearch(&hash, c->facts, c->count, sizeof hash, compare_facts);
}

/* Returns a reader at a member of the file, or at all of it. The reader yields nothing if that is missing. */
static struct gw_json open_member(const struct gw_token_files *all, enum gw_tokenizer_file file, const char *key)
{
	struct gw_json whole, member;

	gw_json_init(&whole, all->files[file].p, all->files[file].bytes);
	whole.python = 1;
	if (!key)
		return whole;
	return gw_json_member(&whole, key, &member) ? member : (struct gw_json){0};
}

static struct gw_json open_vocabulary(const struct gw_token_files *all)
{
	const struct gw_json model = open_member(all, GW_TOKENS_TOKENIZER, "model");
	struct gw_json vocabulary;

	return gw_json_member(&model, "vocab", &vocabulary) ? vocabulary : (struct gw_json){0};
}

static void visit_added(const struct gw_token_files *all, gw_token_visitor *visit, struct comparison *c)
{
	gw_startup_visit_tokens(open_member(all, GW_TOKENS_TOKENIZER, "added_tokens"), visit, c);
	gw_startup_visit_tokens(open_member(all, GW_TOKENS_CONFIG, "added_tokens_decoder"), visit, c);
	gw_startup_visit_tokens(open_member(all, GW_TOKENS_ADDED, NULL), visit, c);
}

static void note_token(void *ctx, XXH128_hash_t id, XXH128_hash_t content)
{
	note(ctx, PAIR, id, content);
	note(ctx, TAKEN, id, id);
	note(ctx, TAKEN, content, content);
}

/* The vocabulary of a Unigram model is a list of contents with their scores. */
static void note_vocabulary(struct comparison *c, struct gw_json j)
{
	char id[24];

	if (gw_json_peek(&j) != '[') {
		gw_startup_visit_tokens(j, note_token, c);
		return;
	}
	gw_json_open(&j, '[');
	for (size_t i = 0; gw_json_more(&j, ']'); i++) {
		struct gw_json entry = j;

		(void)snprintf(id, sizeof id, "%zu", i);
		gw_json_open(&entry, '[');
		note_token(c, gw_json_digest_literal(id), gw_json_digest(&entry));
		gw_json_skip(&j);
	}
}

/* Special tokens stand under many keys, alone, in lists and in objects, so every string counts. */
static void note_strings(struct comparison *c, struct gw_json j)
{
	for (int next; (next = gw_json_peek(&j)) >= 0;) {
		if (next == '"') {
			const XXH128_hash_t text = gw_json_digest(&j);

			note(c, NAMED, text, text);
		} else {
			j.at++;
		}
	}
}

/* A padding token is used only in training. For the others, a class has defaults that apply if the run sets none. */
static void note_defaults(struct comparison *c, const struct gw_token_files *saved, const struct gw_token_files *served)
{
	static const char *const keys[] = {"pad_token", "unk_token", "bos_token", "eos_token",
					   "sep_token", "cls_token", "mask_token"};

	for (size_t i = 0; i < sizeof keys / sizeof *keys; i++) {
		struct gw_json own = open_member(saved, GW_TOKENS_CONFIG, keys[i]);

		if (!own.n || (i && (open_member(served, GW_TOKENS_CONFIG, keys[i]).n ||
				     open_member(served, GW_TOKENS_SPECIAL, keys[i]).n)))
			continue;
		note(c, NAMED, gw_startup_digest_token(own), gw_startup_digest_token(own));
	}
}

static void check_token(void *ctx, XXH128_hash_t id, XXH128_hash_t content)
{
	struct comparison *c = ctx;

	if (knows(c, PAIR, id, content))
		return;
	c->has_other_token |= knows(c, TAKEN, id, id) || knows(c, TAKEN, content, content);
	/* A vocabulary in another format, such as SentencePiece's, may have any token. */
	c->has_other_token |= c->has_vocabulary && !knows(c, NAMED, content, content);
}

int gw_tokens_contradiction(const struct gw_token_files *saved, const struct gw_token_files *served, const char **out)
{
	const struct gw_json vocabulary = open_vocabulary(served);
	struct gw_json own = open_vocabulary(saved), theirs = vocabulary;
	struct comparison c = {0};

	*out = "vocabulary";
	if (own.n && theirs.n && !XXH128_isEqual(gw_json_digest(&own), gw_json_digest(&theirs)))
		return 0;

	note_vocabulary(&c, vocabulary.n ? vocabulary : open_member(served, GW_TOKENS_VOCABULARY, NULL));
	c.has_vocabulary = c.count != 0;
	visit_added(served, note_token, &c);
	note_strings(&c, open_member(served, GW_TOKENS_CONFIG, NULL));
	note_strings(&c, open_member(served, GW_TOKENS_SPECIAL, NULL));
	note_defaults(&c, saved, served);
	if (c.count)
		qsort(c.facts, c.count, sizeof *c.facts, compare_facts);

	visit_added(saved, check_token, &c);
	free(c.facts);
	*out = c.has_other_token && !c.err ? "set of added tokens" : NULL;
	return c.err;
}
