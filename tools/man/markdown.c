/* The blocks of a Markdown text. Each function takes the lines of one from *text. */
#include <ctype.h>
#include <string.h>

#include "tools/man/roff.h"

enum { CELLS_MAX = 16 };

static int begins(const char *text, const char *with)
{
	return text && !strncmp(text, with, strlen(with));
}

static void code(struct roff *r, char **text)
{
	roff_paragraph(r);
	roff_macro(r, ".RS 4\n.nf");
	while (begins(*text, "    "))
		roff_literal(r, strsep(text, "\n") + 4);
	roff_macro(r, ".fi\n.RE");
}

/* Of the next line, without the spaces around them; "\|" is a bar within one. */
static size_t cells(char **text, const char *out[CELLS_MAX])
{
	char *cell = strsep(text, "\n") + 1;
	size_t n = 0;

	for (char *bar = cell; n < CELLS_MAX && (bar = strchr(bar, '|')) != NULL;) {
		if (bar[-1] == '\\') {
			memmove(bar - 1, bar, strlen(bar) + 1);
			continue;
		}
		for (char *end = bar; end == bar || (end >= cell && *end == ' '); end--)
			*end = 0;
		out[n++] = cell + strspn(cell, " ");
		cell = ++bar;
	}
	return n;
}

static void table(struct roff *r, char **text)
{
	const char *head[CELLS_MAX], *row[CELLS_MAX];
	size_t columns = cells(text, head);

	(void)strsep(text, "\n"); /* the rule */
	while (begins(*text, "|")) {
		size_t n = cells(text, row), shown = 0;

		for (size_t i = 0; i < n && i < columns; i++) {
			const char *label = row[i][0] ? head[i] : "";

			if (i && row[i][0] && shown++)
				roff_macro(r, ".br");
			(i ? roff_text : roff_item)(r, "%s%s%s", label, label[0] ? ": " : "", row[i]);
		}
	}
}

/* Bytes of the "- " or "12. " that begins an item, else 0. */
static size_t marker(const char *line)
{
	size_t digits = strspn(line, "0123456789");

	return begins(line, "- ") ? 2 : digits && begins(line + digits, ". ") ? digits + 2 : 0;
}

static void paragraph(struct roff *r, char **text)
{
	size_t n = marker(*text);

	if (!n)
		roff_paragraph(r);
	else if (**text == '-')
		roff_macro(r, ".IP \\(bu 2");
	else
		roff_macro(r, ".IP %.*s 4", (int)n - 1, *text);
	*text += n;
	do
		roff_text(r, "%s", strsep(text, "\n"));
	while (*text && !strchr("\n#", **text) && !(n ? marker(*text) != 0 : begins(*text, "- ")));
}

static void heading(struct roff *r, char *line)
{
	size_t n = strspn(line, "#");

	for (char *p = line; n == 2 && *p && *p != '`'; p++)
		*p = (char)toupper((unsigned char)*p);
	roff_heading(r, (int)n - 1, line + n);
}

void roff_markdown(struct roff *r, char *text, void (*insert)(struct roff *r, const char *name))
{
	while (text && *(text += strspn(text, "\n"))) {
		if (*text == '#')
			heading(r, strsep(&text, "\n"));
		else if (*text == '@')
			insert(r, strsep(&text, "\n") + 1);
		else if (*text == '|')
			table(r, &text);
		else if (begins(text, "    "))
			code(r, &text);
		else
			paragraph(r, &text);
	}
}
