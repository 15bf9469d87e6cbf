/* Reduces one start-up file to its settings, by the tables of startup.def. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "base/utf8.h"
#include "export/startup_inside.h"
#include "export/startup_roles.h"
#include "weights/selection.h"

enum format {
	UNREAD = 0,
	MODEL = 1,
	ROPE_SECTION = 2, /* not a file, but rope_scaling or rope_parameters in config.json */
	GENERATION = 4,
	TOKENIZER = 8,
	TOKENS = 16,
	ADDED_TOKENS = 32,
	TEMPLATE = 64,
	OTHER = 128
};

/* After RENAMED, and after a DEFAULT that the value does not equal, later rows still apply. */
enum treatment {
	AS_IT_IS,
	IGNORED,
	IGNORED_FOR_TEXT,	/* in the configuration of a decoder that takes only text */
	IGNORED_WITHOUT_WINDOW, /* if use_sliding_window is false */
	DEFAULT,		/* The argument is a value that means the same as no key. */
	RENAMED,		/* The argument is the key's other name. */
	REDUNDANT,		/* It counts only if both checkpoints have it. */
	REDUNDANT_IF_FALSE,
	SET,	     /* a token, or an unordered list of them */
	TOKEN,	     /* a string, or an object that has it as `content` */
	TOKEN_TABLE, /* the added tokens with their IDs */
	LAYER_TYPES,
	SECTION, /* the configuration of a part of the model */
	ROPE	 /* Its members may also stand beside it. */
};

static const struct file_rule {
	enum format format;
	enum gw_startup_scope scope;
	const char *names;
} file_rules[] = {
#define GW_STARTUP_FILES(format, scope, names) {format, GW_STARTUP_##scope, names},
#include "export/startup.def"
};

static const struct key_rule {
	int formats;
	enum treatment treatment;
	const char *argument, *keys;
} key_rules[] = {
#define GW_STARTUP_KEYS(formats, treatment, argument, keys) {formats, treatment, argument, keys},
#include "export/startup.def"
};

enum { KEY_BYTES = 128, PATH_BYTES = 1024, SETTINGS_PER_FILE_MAX = 1024, SECTIONS_MAX = 4 };

struct reader {
	struct gw_startup *s;
	size_t first; /* the first setting of this file */
	const char *file;
	int err;
};

/* One JSON object whose members are settings. */
struct section {
	enum format format;
	struct gw_json object;
	const char *names, *places; /* the prefixes of its settings' names and places */
	int depth, is_text_decoder;
};

static int is_listed(const char *list, const char *name)
{
	const size_t n = strlen(name);

	for (size_t length; *list; list += length + (list[length] == ' ')) {
		const size_t head = strcspn(list, "* ");
		size_t tail;

		length = strcspn(list, " ");
		tail = head < length ? length - head - 1 : 0;
		if ((head < length ? n >= head + tail : n == head) && !memcmp(name, list, head) &&
		    !memcmp(name + n - tail, list + length - tail, tail))
			return 1;
	}
	return 0;
}

static const struct file_rule *rule_of_file(const char *file)
{
	const struct file_rule *rule = file_rules;

	while (!is_listed(rule->names, file)) /* The last row matches every name. */
		rule++;
	return rule;
}

int gw_startup_may_read(const char *file)
{
	return !gw_selection_is_litter(file) && rule_of_file(file)->format != UNREAD;
}

int gw_startup_is_read(const char *file)
{
	return gw_startup_may_read(file) && rule_of_file(file)->scope != GW_STARTUP_IF_MODEL_CODE;
}

int gw_startup_is_vocabulary(const char *file)
{
	return is_listed("tokenizer.json vocab.json vocab.txt *.model tokenizer.model.* *.tiktoken *.spm tekken*.json",
			 file);
}

int gw_startup_is_json_object(const char *file)
{
	const enum format format = rule_of_file(file)->format;

	return format & (MODEL | GENERATION | TOKENIZER | TOKENS | ADDED_TOKENS) ||
	       is_listed("params.json vocab.json *processor_config.json *quant_config.json", file);
}

int gw_startup_replaces(const struct gw_other_file *file, const char *other)
{
	struct gw_json object, member;

	if (gw_startup_is_vocabulary(file->name))
		return gw_startup_is_vocabulary(other) || !strcmp(other, "merges.txt");
	if (!strcmp(file->name, "processor_config.json")) /* transformers 5 saves the parts of a processor in it. */
		return is_listed("*preprocessor_config.json", other);
	if (is_listed("chat_template.*", file->name))
		return is_listed("chat_template.*", other);
	if (strcmp(file->name, "tokenizer_config.json") != 0)
		return 0;
	gw_json_init(&object, file->p, file->bytes);
	object.python = 1;
	return is_listed("chat_template.*", other) ? gw_json_member(&object, "chat_template", &member)
						   : is_listed("special_tokens_map.json added_tokens.json", other);
}

void gw_startup_hash_name(uint8_t out[8], const char *text)
{
	gw_put_le64(out, XXH3_64bits(text, strlen(text)));
}

static void add(struct reader *r, const char *name, const char *place, XXH128_hash_t value, enum gw_startup_scope scope)
{
	struct gw_startup_setting *all = r->err ? NULL : reallocarray(r->s->settings, r->s->count + 1, sizeof *all);
	const char *key = strchr(place, '/');
	struct gw_startup_setting *it;

	if (!all) {
		r->err = r->err ? r->err : GW_ENOMEM;
		return;
	}
	r->s->settings = all;
	it = memset(&all[r->s->count++], 0, sizeof *it);
	gw_startup_hash_name(it->name, name);
	gw_startup_hash_name(it->place, place);
	gw_startup_hash_name(it->file_id, r->file);
	gw_put_le64(it->value, value.low64);
	gw_put_le64(it->value + 8, value.high64);
	it->scope = (uint8_t)scope;
	(void)gw_utf8_clean(it->file, sizeof it->file, r->file);
	(void)gw_utf8_clean(it->key, sizeof it->key, key ? key + 1 : "");
	if (r->s->count - r->first > SETTINGS_PER_FILE_MAX)
		r->err = GW_ELIMIT;
}

/* --- Values. These functions take copies of the reader, so the caller's stays at the value. --- */

static int equals(struct gw_json j, const char *literal)
{
	return XXH128_isEqual(gw_json_digest(&j), gw_json_digest_literal(literal));
}

static int has_member(const struct gw_json *object, const char *key, const char *literal)
{
	struct gw_json value;

	return gw_json_member(object, key, &value) && (literal ? equals(value, literal) : !equals(value, "null"));
}

XXH128_hash_t gw_startup_digest_token(struct gw_json j)
{
	struct gw_json content;

	return gw_json_digest(gw_json_member(&j, "content", &content) ? &content : &j);
}

/* transformers.Trainer adds the tokenizer's last token to the list, even if that repeats it. */
static XXH128_hash_t digest_set(struct gw_json j)
{
	XXH128_hash_t set = {0}, seen[16];
	const int is_list = gw_json_peek(&j) == '[';
	size_t count = 0;

	if (is_list)
		gw_json_open(&j, '[');
	while (is_list ? gw_json_more(&j, ']') : !count) {
		const XXH128_hash_t token = gw_startup_digest_token(j);
		size_t i = 0;

		while (i < count && !XXH128_isEqual(seen[i], token))
			i++;
		if (i == count)
			gw_json_digest_add(&set, token, token);
		if (i == count && count < sizeof seen / sizeof *seen)
			seen[count++] = token;
		gw_json_skip(&j);
	}
	return set;
}

void gw_startup_visit_tokens(struct gw_json j, gw_token_visitor *visit, void *ctx)
{
	const char bracket = gw_json_peek(&j) == '[' ? '[' : '{';
	char number[KEY_BYTES];
	struct gw_json id;

	gw_json_open(&j, bracket);
	while (gw_json_more(&j, bracket == '[' ? ']' : '}')) {
		struct gw_json key = j;

		if (bracket == '{')
			gw_json_short_key(&j, number, sizeof number);
		id = j;
		if (bracket == '{' && gw_json_peek(&j) == '{')
			visit(ctx, gw_json_digest_literal(number), gw_startup_digest_token(j));
		else if (bracket == '{' || gw_json_member(&j, "id", &id))
			visit(ctx, gw_json_digest(&id), gw_startup_digest_token(key));
		gw_json_skip(&j);
	}
}

static void add_to_set(void *set, XXH128_hash_t id, XXH128_hash_t content)
{
	gw_json_digest_add(set, id, content);
}

static XXH128_hash_t digest_token_ids(struct gw_json j)
{
	XXH128_hash_t set = {0};

	gw_startup_visit_tokens(j, add_to_set, &set);
	return set;
}

static int has_only_full_attention(struct gw_json j)
{
	gw_json_open(&j, '[');
	while (gw_json_more(&j, ']') && equals(j, "\"full_attention\""))
		gw_json_skip(&j);
	return !j.err && gw_json_peek(&j) != '"';
}

/* Encoders and models with images or sound compute with the IDs of their padding and first tokens. */
static int is_text_decoder(const struct gw_json *config)
{
	char type[KEY_BYTES] = "";
	struct gw_json j;

	if (gw_json_member(config, "model_type", &j))
		(void)gw_json_string(&j, type, sizeof type - 1);
	return !has_member(config, "vision_config", NULL) && !has_member(config, "audio_config", NULL) &&
	       !has_member(config, "thinker_config", NULL) && !has_member(config, "is_encoder_decoder", "true") &&
	       !strstr(type, "bert") && !is_listed("longcat* moondream*", type);
}

/* --- Settings --- */

static enum treatment treatment_of(const struct section *in, const char **key, struct gw_json value)
{
	const char *spelled = *key;
	const int has_no_window = in->format == MODEL && is_listed("sliding_window layer_types", spelled) &&
				  has_member(&in->object, "use_sliding_window", "false");

	for (const struct key_rule *rule = key_rules; rule < key_rules + sizeof key_rules / sizeof *rule; rule++) {
		if (!(rule->formats & (int)in->format) || !is_listed(rule->keys, spelled))
			continue;
		switch (rule->treatment) {
		case RENAMED:
			*key = rule->argument;
			break;
		case DEFAULT:
			if (equals(value, rule->argument))
				return IGNORED;
			break;
		case IGNORED_FOR_TEXT:
			return in->is_text_decoder ? IGNORED : AS_IT_IS;
		case IGNORED_WITHOUT_WINDOW:
			return has_no_window ? IGNORED : AS_IT_IS;
		case LAYER_TYPES:
			return has_no_window && has_only_full_attention(value) ? IGNORED : AS_IT_IS;
		case REDUNDANT_IF_FALSE:
			return equals(value, "false") ? REDUNDANT : AS_IT_IS;
		default:
			return rule->treatment;
		}
	}
	return AS_IT_IS;
}

static void read_section(struct reader *r, const struct section *in);

/* NOLINTNEXTLINE(misc-no-recursion) */
static void read_setting(struct reader *r, const struct section *in, const char *key, struct gw_json value)
{
	char name[PATH_BYTES], place[PATH_BYTES];
	const char *usual = key;
	enum treatment how = treatment_of(in, &usual, value);
	struct section inner = {
		how == ROPE ? ROPE_SECTION : MODEL, value, how == ROPE ? in->names : name, place, in->depth + 1, 0};
	const int is_null = gw_json_peek(&value) == 'n';

	if (how == IGNORED || (is_null && (how == ROPE || in->format == GENERATION)))
		return;
	if ((how == SECTION || how == ROPE) && (gw_json_peek(&value) != '{' || in->depth == SECTIONS_MAX))
		how = AS_IT_IS;
	(void)snprintf(name, sizeof name, "%s%s/", in->names, usual);
	(void)snprintf(place, sizeof place, "%s%s%s", in->places, key, how == SECTION || how == ROPE ? "." : "");
	if (how == SECTION || how == ROPE) {
		read_section(r, &inner);
	} else if (how == SET || how == TOKEN) {
		add(r, name, place, how == SET ? digest_set(value) : gw_startup_digest_token(value), GW_STARTUP_ALWAYS);
	} else {
		if (how == TOKEN_TABLE) {
			add(r, "added tokens", place, digest_token_ids(value), GW_STARTUP_ALWAYS);
			(void)snprintf(place, sizeof place, "%s%s flags", in->places, key);
		}
		add(r, name, place, in->format == TOKENIZER ? gw_json_digest_tokenizer(&value) : gw_json_digest(&value),
		    how == REDUNDANT || (how == TOKEN_TABLE && in->format == TOKENS) ? GW_STARTUP_IF_IN_BOTH
										     : GW_STARTUP_ALWAYS);
		r->err = r->err ? r->err : value.err;
	}
}

static void read_section(struct reader *r, const struct section *in) /* NOLINT(misc-no-recursion) */
{
	struct gw_json j = in->object;
	char key[KEY_BYTES];

	gw_json_open(&j, '{');
	while (!r->err && gw_json_more(&j, '}')) {
		gw_json_short_key(&j, key, sizeof key);
		if (!key[0])
			r->err = GW_ELIMIT;
		read_setting(r, in, key, j);
		gw_json_skip(&j);
	}
	if (!r->err && (j.err || (!in->depth && gw_json_peek(&j) >= 0)))
		r->err = GW_EMALFORMED;
}

/* A JSON file that cannot be split into settings counts as one value, and any other file counts by its bytes. */
static void read_whole(struct reader *r, const struct file_rule *rule, struct gw_json j)
{
	const XXH128_hash_t bytes = gw_json_digest_text(j.p, j.n), ids = digest_token_ids(j),
			    value = is_listed("*.json", r->file) ? gw_json_digest(&j) : bytes;

	if (j.err || gw_json_peek(&j) >= 0)
		add(r, rule->format == TEMPLATE ? "tokens/chat_template/" : r->file, r->file, bytes, rule->scope);
	else if (rule->format == ADDED_TOKENS)
		add(r, "added tokens", r->file, ids, rule->scope);
	else
		add(r, r->file, r->file, value, rule->scope);
}

int gw_startup_read_file(struct gw_startup *s, const char *file, const void *p, size_t n)
{
	const struct file_rule *rule = rule_of_file(file);
	struct reader r = {s, s->count, file, 0};
	char places[PATH_BYTES];
	struct section top = {.format = rule->format, .places = places};

	if (!gw_startup_may_read(file))
		return 0;
	gw_json_init(&top.object, p, n);
	top.object.python = 1;
	(void)snprintf(places, sizeof places, "%s/", file);
	top.names = rule->format == TOKENS ? "tokens/" : places;
	top.is_text_decoder = rule->format == MODEL && is_text_decoder(&top.object);
	if (rule->format & (MODEL | GENERATION | TOKENIZER | TOKENS) || is_listed("*config.json", file)) {
		read_section(&r, &top);
		/* vLLM takes its defaults from config.json if generation_config.json is missing, but not if it is
		 * empty. */
		if (rule->format != TOKENS)
			add(&r, file, file, (XXH128_hash_t){0}, GW_STARTUP_ALWAYS);
		for (size_t i = r.first; rule->scope && i < s->count; i++)
			s->settings[i].scope = (uint8_t)rule->scope;
		if (!r.err || r.err == GW_ENOMEM)
			return r.err;
		s->count = r.first;
		r.err = 0;
	}
	read_whole(&r, rule, top.object);
	return r.err;
}
