/* A study as table, JSON and CSV. */
#include <inttypes.h>

#include "tools/cli/study/study.h"

static const struct {
	const char *key, *plural, *title;
	int numbered, sized;
} sections[STUDY_SECTIONS] = {
	[BY_STEP] = {"step", "steps", "to version", 1, 1},
	[BY_DISTANCE] = {"distance", "distances", "versions apart", 1, 1},
	[BY_DTYPE] = {"dtype", "dtypes", "dtype", 0, 1},
	[BY_TENSOR] = {"tensor", "tensors", "tensor", 0, 1},
	[BY_EXPONENT] = {"exponent", "exponents", "exponent of the old value", 1, 0},
	[BY_ULPS] = {"ulps", "ulps", "size of the change in ulps (lower bound)", 1, 0},
};

enum { COUNTS = 7, COUNTS_UNSIZED = 3 };
static const char *const counts[COUNTS] = {"pairs",	  "elements", "changed",    "raw_bytes",
					   "patch_bytes", "tiles",    "dense_tiles"};

static uint64_t count_of(const struct study_row *r, unsigned i)
{
	return (uint64_t[COUNTS]){r->pairs,	  r->elements, r->changed,    r->raw_bytes,
				  r->patch_bytes, r->tiles,    r->dense_tiles}[i];
}

static int has_count(enum study_by by, unsigned i)
{
	return i < (sections[by].sized ? COUNTS : COUNTS_UNSIZED);
}

double study_percent(uint64_t part, uint64_t whole)
{
	return whole ? 100 * (double)part / (double)whole : 0;
}

/* Means of a pair. */
static void table_row(enum study_by by, const struct study_row *r)
{
	char size[32];

	(void)printf("%13.0f %9.4f %%", (double)r->elements / (double)r->pairs, study_percent(r->changed, r->elements));
	if (sections[by].sized)
		(void)printf(" %9s %8.3f %% %11.2f %4.0f %%", human_bytes(size, r->patch_bytes / r->pairs),
			     study_percent(r->patch_bytes, r->raw_bytes),
			     study_percent(8 * r->patch_bytes, r->changed) / 100,
			     study_percent(r->dense_tiles, r->tiles));
	if (r->dtype)
		(void)printf("  %s", gw_dtype_name(r->dtype));
	if (sections[by].numbered)
		(void)printf("  %d", r->number);
	(void)printf("%s%s\n", r->name[0] ? "  " : "", r->name);
}

/* The summary comes first, and the list of tensors, which may have thousands of lines, comes last. */
void study_table(const struct study *s)
{
	static const enum study_by order[STUDY_SECTIONS] = {BY_STEP, BY_DISTANCE, BY_DTYPE, BY_EXPONENT, BY_ULPS, BY_TENSOR};

	for (size_t i = 0; i < STUDY_SECTIONS; i++) {
		enum study_by by = order[i];
		const struct study_row *r;

		(void)printf("     elements     changed%s  %s\n",
			     sections[by].sized ? "     patch    of full bits/change  dense" : "", sections[by].title);
		for (size_t at = 0; (r = study_next(s, by, &at));)
			table_row(by, r);
		if (i + 1 < STUDY_SECTIONS)
			(void)putchar('\n');
	}
}

static json_t *unless(int bad, json_t *o)
{
	if (bad)
		json_decref(o);
	return bad ? NULL : o;
}

static json_t *json_row(enum study_by by, const struct study_row *r)
{
	json_t *o = json_pack("{s:s*, s:s*}", "name", r->name[0] ? r->name : NULL, "dtype", gw_dtype_name(r->dtype));
	int bad = sections[by].numbered && json_object_set_new(o, sections[by].key, json_integer(r->number));

	for (unsigned i = 0; has_count(by, i); i++)
		bad |= json_object_set_new(o, counts[i], json_u64(count_of(r, i)));
	return unless(bad, o);
}

json_t *study_json(const struct study *s)
{
	json_t *o = json_object();
	int bad = 0;

	for (enum study_by by = 0; by < STUDY_SECTIONS; by++) {
		json_t *rows = json_array();
		const struct study_row *r;

		for (size_t at = 0; (r = study_next(s, by, &at));)
			bad |= json_array_append_new(rows, json_row(by, r));
		bad |= json_object_set_new(o, sections[by].plural, rows);
	}
	return unless(bad, o);
}

/* RFC 4180. */
static void quoted(struct gw_wr *w, const char *text)
{
	gw_wr_u8(w, '"');
	for (; *text; text++)
		gw_wr_print(w, *text == '"' ? "\"%c" : "%c", *text);
	gw_wr_u8(w, '"');
}

static void csv_row(struct gw_wr *w, enum study_by by, const struct study_row *r)
{
	gw_wr_print(w, "%s,%s,", sections[by].key, r->dtype ? gw_dtype_name(r->dtype) : "");
	if (sections[by].numbered)
		gw_wr_print(w, "%d", r->number);
	else
		quoted(w, r->name);
	for (unsigned i = 0; i < COUNTS; i++) {
		gw_wr_u8(w, ',');
		if (has_count(by, i))
			gw_wr_print(w, "%" PRIu64, count_of(r, i));
	}
	gw_wr_u8(w, '\n');
}

void study_csv(const struct study *s, struct gw_wr *w)
{
	const struct study_row *r;

	gw_wr_print(w, "by,dtype,key");
	for (unsigned i = 0; i < COUNTS; i++)
		gw_wr_print(w, ",%s", counts[i]);
	gw_wr_u8(w, '\n');
	for (enum study_by by = 0; by < STUDY_SECTIONS; by++)
		for (size_t at = 0; (r = study_next(s, by, &at));)
			csv_row(w, by, r);
}
