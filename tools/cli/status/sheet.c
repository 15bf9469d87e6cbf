#include "tools/cli/status/sheet.h"

#include <locale.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <time.h>
#include <unistd.h>
#include <wchar.h>

#include "base/num.h"
#include "tools/cli/status/survey.h"

enum { TEXT_MAX = 4096, SHEET_MAX = 256 << 20, COLUMNS_MAX = 24, GAP = 2, WIDTH_MIN = 10, NAME_MIN = 8 };

int sheet_on_terminal(void)
{
	const char *term = getenv("TERM");

	return isatty(STDOUT_FILENO) && (!term || strcmp(term, "dumb"));
}

void sheet_begin(struct sheet *s)
{
	const char *no_colour = getenv("NO_COLOR");
	struct winsize size = {0};

	(void)setlocale(LC_CTYPE, "C.UTF-8"); /* for the widths of characters */
	(void)ioctl(STDOUT_FILENO, TIOCGWINSZ, &size);
	s->width = size.ws_col ? gw_max_u64(size.ws_col, WIDTH_MIN) : SIZE_MAX;
	s->is_piped = !size.ws_col;
	s->height = size.ws_row ? size.ws_row : SIZE_MAX;
	s->colour = sheet_on_terminal() && !(no_colour && no_colour[0]);
	gw_wr_init(&s->text, SHEET_MAX);
	gw_wr_init(&s->cells, SHEET_MAX);
}

void sheet_limit(struct sheet *s, size_t width)
{
	if (s->is_piped)
		s->width = width;
}

void sheet_free(struct sheet *s)
{
	gw_wr_free(&s->text);
	gw_wr_free(&s->cells);
}

int sheet_print(struct sheet *s)
{
	int err = s->text.err ? s->text.err : s->cells.err;

	if (!err && s->text.n && (fwrite(s->text.p, s->text.n, 1, stdout) != 1 || fflush(stdout)))
		err = GW_EIO;
	sheet_free(s);
	return err;
}

/* How many bytes of text fit into `room` places, and how many of these they take. */
static size_t fit(const char *text, size_t room, size_t *taken)
{
	size_t at = 0;

	for (*taken = 0; text[at];) {
		wchar_t c;
		int len = mbtowc(&c, text + at, strnlen(text + at, 4));
		size_t places = len > 0 && wcwidth(c) >= 0 ? (size_t)wcwidth(c) : 1;

		if (*taken + places > room)
			break;
		*taken += places;
		at += len > 0 ? (size_t)len : 1;
	}
	return at;
}

static size_t width_of(const char *text)
{
	size_t taken;

	(void)fit(text, SIZE_MAX, &taken);
	return taken;
}

static void put(struct sheet *s, size_t blanks, enum ink ink, const char *text, size_t n)
{
	while (blanks--)
		gw_wr_u8(&s->text, ' ');
	if (s->colour && ink)
		gw_wr_print(&s->text, "\033[%dm", (int)ink);
	gw_wr_bytes(&s->text, text, n);
	if (s->colour && ink)
		gw_wr_print(&s->text, "\033[m");
}

void sheet_gap(struct sheet *s)
{
	gw_wr_u8(&s->text, '\n');
}

/* Finds the blank at which the first n bytes are wrapped. A clause and a command in backquotes stay whole if they can. */
static const char *last_blank(const char *text, size_t n)
{
	const char *outside = NULL, *clause = NULL;
	int is_quoted = 0;

	for (size_t i = 0; i < n; i++) {
		is_quoted ^= text[i] == '`';
		if (text[i] == ' ' && !is_quoted)
			outside = text + i;
		if (text[i] == ' ' && i > n / 3 && text[i - 1] == ';')
			clause = text + i;
	}
	if (clause)
		return clause;
	return outside ? outside : memrchr(text, ' ', n);
}

void sheet_say(struct sheet *s, enum ink ink, size_t indent, const char *format, ...)
{
	char text[TEXT_MAX];
	va_list ap;

	va_start(ap, format);
	(void)vsnprintf(text, sizeof text, format, ap);
	va_end(ap);
	for (const char *p = text; *p; p += strspn(p, " ")) {
		size_t taken, n = fit(p, s->width - indent, &taken);
		const char *blank = p[n] ? last_blank(p, n + 1) : NULL;

		n = blank ? (size_t)(blank - p) : n;
		put(s, indent, ink, p, n);
		sheet_gap(s);
		p += n;
	}
}

void sheet_quote(struct sheet *s, const char *host, const char *label, const char *text)
{
	const size_t width = s->width;

	if (s->is_piped)
		s->width = SIZE_MAX;
	sheet_say(s, INK_PLAIN, 2, "%s: %s%s", host, label, text);
	s->width = width;
}

/* --- tables: a cell is its ink, its text and a NUL --- */

void sheet_cell(struct sheet *s, enum ink ink, const char *format, ...)
{
	char text[TEXT_MAX];
	va_list ap;

	va_start(ap, format);
	if (vsnprintf(text, sizeof text, format, ap) <= 0)
		strcpy(text, "-");
	va_end(ap);
	gw_wr_u8(&s->cells, (uint8_t)ink);
	gw_wr_bytes(&s->cells, text, strlen(text) + 1);
}

void sheet_text(struct sheet *s, const json_t *o, const char *key)
{
	sheet_cell(s, INK_PLAIN, "%s", doc_text(o, key));
}

void sheet_number(struct sheet *s, const json_t *o, const char *key)
{
	const json_t *v = json_object_get(o, key);

	if (json_is_integer(v))
		sheet_cell(s, INK_PLAIN, "%lld", doc_int(o, key));
	else if (json_is_real(v))
		sheet_cell(s, INK_PLAIN, "%.1f", json_real_value(v));
	else
		sheet_cell(s, INK_PLAIN, "-");
}

void sheet_time(struct sheet *s, const json_t *o, const char *key)
{
	const time_t at = (time_t)(json_integer_value(json_object_get(o, key)) / 1000000000);
	char text[32] = "";
	struct tm tm;

	if (at && gmtime_r(&at, &tm))
		(void)strftime(text, sizeof text, "%Y-%m-%d %H:%M:%S", &tm);
	sheet_cell(s, INK_PLAIN, "%s", text);
}

void sheet_bytes(struct sheet *s, const json_t *o, const char *key)
{
	char buf[32];

	sheet_cell(s, INK_PLAIN, "%s",
		   json_is_integer(json_object_get(o, key)) ? human_bytes(buf, (uint64_t)doc_int(o, key)) : "");
}

struct table {
	const struct column *columns;
	size_t n, width[COLUMNS_MAX]; /* 0: left out */
};

/* One step towards fitting: a spare column goes, else the widest text shrinks, else the last column goes. Numbers are
 * never cut. 0 where it fits. */
static int narrow(struct table *t, size_t room)
{
	size_t all = 0, spare = t->n, widest = t->n, last = 0;

	for (size_t i = 0; i < t->n; i++) {
		if (!t->width[i])
			continue;
		all += t->width[last = i] + (all ? GAP : 0);
		if (t->columns[i].spare > (spare < t->n ? t->columns[spare].spare : 0))
			spare = i;
		if (!t->columns[i].numbers && t->width[i] > (widest < t->n ? t->width[widest] : NAME_MIN))
			widest = i;
	}
	if (all <= room)
		return 0;
	if (spare == t->n && widest < t->n)
		t->width[widest]--;
	else
		t->width[spare < t->n ? spare : last] = 0;
	return 1;
}

/* *blanks: owed since the last cell, and never paid at the end of a line. */
static void put_cell(struct sheet *s, const struct table *t, size_t i, enum ink ink, const char *text, size_t *blanks)
{
	if (t->width[i]) {
		size_t cut = width_of(text) > t->width[i], taken, n = fit(text, t->width[i] - cut, &taken);
		size_t rest = t->width[i] - cut - taken;

		put(s, *blanks + (t->columns[i].numbers ? rest : 0), ink, text, n);
		gw_wr_bytes(&s->text, "~", cut);
		*blanks = GAP + (t->columns[i].numbers ? 0 : rest);
	}
	if (i + 1 == t->n) {
		sheet_gap(s);
		*blanks = 0;
	}
}

static void name_lost_columns(struct sheet *s, const struct table *whole, const struct table *shown)
{
	char titles[TEXT_MAX];
	size_t n = 0;

	for (size_t i = 0; i < whole->n && n < sizeof titles; i++)
		if (whole->width[i] && !shown->width[i])
			n += (size_t)snprintf(titles + n, sizeof titles - n, "%s%s", n ? ", " : "", whole->columns[i].title);
	if (n)
		sheet_say(s, INK_PLAIN, 0, "no room for %s; use a wider terminal or --json", titles);
}

static void draw_table(struct sheet *s, const struct column *columns, int shows_empty)
{
	const char *cells = (const char *)s->cells.p;
	struct table t = {.columns = columns}, whole;
	size_t blanks = 0;

	if (s->cells.err || !s->cells.n)
		return;
	for (; columns[t.n].title; t.n++)
		t.width[t.n] = shows_empty ? strlen(columns[t.n].title) : 0;
	for (size_t at = 0, i = 0; at < s->cells.n; at += 2 + strlen(cells + at + 1), i = (i + 1) % t.n)
		if (strcmp(cells + at + 1, "-"))
			t.width[i] = gw_max_u64(gw_max_u64(t.width[i], strlen(columns[i].title)), width_of(cells + at + 1));
	whole = t;
	while (narrow(&t, s->width))
		;
	for (size_t i = 0; i < t.n; i++)
		put_cell(s, &t, i, INK_BOLD, columns[i].title, &blanks);
	for (size_t at = 0, i = 0; at < s->cells.n; at += 2 + strlen(cells + at + 1), i = (i + 1) % t.n)
		put_cell(s, &t, i, (enum ink)cells[at], cells + at + 1, &blanks);
	name_lost_columns(s, &whole, &t);
	s->cells.n = 0;
}

void sheet_table(struct sheet *s, const struct column *columns)
{
	draw_table(s, columns, 1);
}

void sheet_table_of_known(struct sheet *s, const struct column *columns)
{
	draw_table(s, columns, 0);
}
