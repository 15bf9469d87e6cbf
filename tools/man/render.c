/* The part of Markdown that the manual uses, as plain text. The layout follows tools/man/style.lua. */
#include "tools/man/render.h"

#include <ctype.h>
#include <string.h>

enum { COLUMNS = 80, BODY = 2, NESTED = 6, ROW_INDENT = 17, CELLS_MAX = 12 };

struct layout {
	FILE *to;
	int column, indent;
	int wants_gap; /* an empty line is due before any more text */
	int in_code, in_emphasis;
	const char *labels[CELLS_MAX]; /* the headings of the current table */
};

/* Ends the current line, if there is one. */
static void new_line(struct layout *l, int indent)
{
	(void)fputs(l->column ? "\n" : "", l->to);
	l->column = 0;
	l->indent = indent;
}

/* Copies a word without the marks of code, emphasis and escapes, and returns its width. */
static int strip_marks(struct layout *l, char *out, const char *word, size_t n)
{
	int width = 0;

	for (const char *p = word; p < word + n; p++) {
		const size_t stars = l->in_code ? 0 : strspn(p, "*");

		if (*p == '`') {
			l->in_code ^= 1;
		} else if (stars && (l->in_emphasis || ((p == word || strchr("([", p[-1])) && p + stars < word + n))) {
			l->in_emphasis ^= 1;
			p += stars - 1;
		} else {
			p += *p == '\\' && (l->in_code ? p[1] == '|' : ispunct((unsigned char)p[1]));
			width += (*p & 0xc0) != 0x80;
			*out++ = *p;
		}
	}
	*out = 0;
	return width;
}

static void put_words(struct layout *l, const char *text)
{
	char word[256];

	for (size_t n; *(text += strspn(text, " ")); text += n) {
		n = strcspn(text, " ") < sizeof word ? strcspn(text, " ") : sizeof word - 1;
		const int width = strip_marks(l, word, text, n);

		if (l->column + 1 + width > COLUMNS)
			new_line(l, l->indent);
		const int spaces = l->column < l->indent ? l->indent - l->column : l->column > 0;

		(void)fprintf(l->to, "%s%*s%s", l->wants_gap ? "\n" : "", spaces, "", word);
		l->column += spaces + width;
		l->wants_gap = 0;
	}
}

/* Tables are too wide for a terminal, so each row becomes a list entry whose cells are labelled with their columns. */
static void put_table_row(struct layout *l, char *row)
{
	const int is_heading = !l->labels[0];
	char *cell = row + 1;

	if (!is_heading && !row[strspn(row, "|-: ")])
		return;
	for (unsigned i = 0; i < CELLS_MAX && *cell; i++) {
		char *end = strchrnul(cell, '|');

		while (*end && end[-1] == '\\')
			end = strchrnul(end + 1, '|');
		const char *text = cell + strspn(cell, " ");

		cell = end + (*end != 0);
		*end = 0;
		if (is_heading) {
			l->labels[i] = text;
			continue;
		}
		new_line(l, i ? NESTED : BODY);
		l->wants_gap |= !i;
		if (*text && l->labels[i] && l->labels[i][0]) {
			put_words(l, l->labels[i]);
			l->column += fprintf(l->to, ":");
		}
		put_words(l, text);
	}
}

static void put_heading(struct layout *l, char *line)
{
	const int is_section = line[2] != '#';

	for (char *p = line; is_section && *p; p++)
		*p = (char)toupper((unsigned char)*p);
	new_line(l, is_section ? 0 : 1);
	put_words(l, line + strspn(line, "#"));
	new_line(l, BODY);
}

/* Text that continues a paragraph, or begins a definition or an item of a list. A final backslash breaks the line. */
static void put_prose(struct layout *l, char *line)
{
	const size_t digits = strspn(line, "0123456789"), last = strlen(line) - 1;
	const int breaks = line[last] == '\\',
		  may_number = !l->column || l->indent > BODY || (line[0] == '1' && digits == 1);

	if (breaks)
		line[last] = 0;
	if (!strncmp(line, ": ", 2)) {
		new_line(l, NESTED);
		line += 2;
	} else if (!strncmp(line, "- ", 2) || (digits && may_number && !strncmp(line + digits, ". ", 2))) {
		new_line(l, BODY);
		put_words(l, strsep(&line, " "));
		l->indent = l->column + 1;
	}
	put_words(l, line);
	if (breaks)
		new_line(l, l->indent);
}

void render_markdown(FILE *to, char *text)
{
	struct layout l = {.to = to};
	int after_heading = 1;

	for (char *line; (line = strsep(&text, "\n")) != NULL;) {
		if (line[0] != '|')
			memset(l.labels, 0, sizeof l.labels);
		if (!line[0] || line[0] == '#') {
			new_line(&l, BODY);
			l.wants_gap = !after_heading;
		}
		if (!strncmp(line, "##", 2)) {
			put_heading(&l, line);
		} else if (line[0] == '|') {
			put_table_row(&l, line);
		} else if (!l.column && !strncmp(line, "    ", 4)) {
			(void)fprintf(to, "%s%s\n", l.wants_gap ? "\n" : "", line);
			l.wants_gap = 0;
		} else if (line[0]) {
			put_prose(&l, line);
		}
		after_heading = line[0] ? line[0] == '#' : after_heading;
	}
	new_line(&l, 0);
}

void render_row(FILE *to, const char *name, const char *description)
{
	struct layout l = {.to = to, .indent = ROW_INDENT, .column = fprintf(to, "  %s ", name)};

	put_words(&l, description);
	new_line(&l, 0);
}
