/* What the index of a delta says in its "metadata". */
#include <stdlib.h>
#include <string.h>

#include "export/delta.h"
#include "weights/index.h"
#include "weights/json.h"

enum { VERSION, BASE_VERSION, ENCODING, COMPRESSION, CHECKSUM, FIELDS };
enum { WORD_MAX = 31, DIGITS_MAX = 18 };

static const char *const keys[FIELDS] = {"version", "base_version", "delta_encoding", "compression_format",
					 "checksum_format"};

struct fields {
	char value[FIELDS][WORD_MAX + 1];
	size_t seen[FIELDS];
};

/* Ends a string that was just read; one that is no short word becomes empty. */
static void end_word(const struct gw_json *j, char word[WORD_MAX + 1], size_t n)
{
	word[n > WORD_MAX || j->control ? 0 : n] = 0;
}

static void read_field(struct gw_json *j, struct fields *f)
{
	char key[WORD_MAX + 1];
	size_t i = 0;

	end_word(j, key, gw_json_key(j, key, WORD_MAX));
	while (i < FIELDS && strcmp(key, keys[i]))
		i++;
	if (i < FIELDS)
		f->seen[i]++;
	if (i < FIELDS && gw_json_peek(j) == '"')
		end_word(j, f->value[i], gw_json_string(j, f->value[i], WORD_MAX));
	else
		gw_json_skip(j);
}

static void read_fields(struct gw_json *j, struct fields *f)
{
	char key[WORD_MAX + 1];

	gw_json_open(j, '{');
	while (gw_json_more(j, '}')) {
		end_word(j, key, gw_json_key(j, key, WORD_MAX));
		if (strcmp(key, "metadata") || gw_json_peek(j) != '{') {
			gw_json_skip(j);
			continue;
		}
		gw_json_open(j, '{');
		while (gw_json_more(j, '}'))
			read_field(j, f);
	}
}

static int is_number(const char *word, uint64_t *value)
{
	size_t n = strspn(word, "0123456789");

	*value = strtoull(word, NULL, 10);
	return n && n <= DIGITS_MAX && !word[n];
}

static int unsupported(const struct fields *f, int i, const char *known, struct gw_diag *why)
{
	return gw_diag_set(why, GW_EUNSUP, "%s \"%s\" is not supported; configure the trainer to write %s", keys[i],
			   f->value[i], known);
}

static int interpret(struct gw_delta *d, const struct fields *f, struct gw_diag *why)
{
	int is_xor = !strcmp(f->value[ENCODING], "xor"), is_adler = !strcmp(f->value[CHECKSUM], "adler32");

	for (int i = 0; i < FIELDS; i++)
		if (f->seen[i] != 1)
			return gw_diag_set(why, GW_EMALFORMED, "%s must appear exactly once in a delta's metadata",
					   keys[i]);
	if (!is_number(f->value[VERSION], &d->version) || !is_number(f->value[BASE_VERSION], &d->base_version) ||
	    d->base_version >= d->version)
		return gw_diag_set(why, GW_EMALFORMED,
				   "base_version and version must be strings of digits, and version must be the "
				   "greater");
	if (!is_xor && strcmp(f->value[ENCODING], "overwrite"))
		return unsupported(f, ENCODING, "xor or overwrite", why);
	if (strcmp(f->value[COMPRESSION], "zstd"))
		return unsupported(f, COMPRESSION, "zstd", why);
	if (!is_adler && strcmp(f->value[CHECKSUM], "xxh3-128"))
		return unsupported(f, CHECKSUM, "xxh3-128 or adler32 (--update-weight-delta-checksum)", why);
	d->encoding = is_xor ? GW_DELTA_XOR : GW_DELTA_OVERWRITE;
	d->checksum = is_adler ? GW_DELTA_ADLER32 : GW_DELTA_XXH3_128;
	return 0;
}

int gw_delta_parse(struct gw_delta *out, const void *index, size_t n, struct gw_diag *why)
{
	struct fields f = {0};
	struct gw_index x;
	struct gw_json j;
	int err = gw_index_parse(&x, index, n, why);

	*out = (struct gw_delta){.tensors = x.count};
	if (err)
		return err;
	gw_index_free(&x);
	gw_json_init(&j, index, n);
	read_fields(&j, &f);
	return j.err || !f.seen[ENCODING] ? j.err : interpret(out, &f, why);
}
