#include "tools/man/pages.h"

#include <err.h>
#include <string.h>

extern const char man_text[];

/* A page begins with "# VERB", "# NAME(SECTION): SUMMARY" or "# FILE.md: SUMMARY". */
int man_next_page(struct man_page *p)
{
	const char *text = p->end ? p->end : man_text, *next = strstr(text, "\n# ");
	char title[64], section[2];

	*p = (struct man_page){.body = strchrnul(text, '\n'), .end = next ? next + 1 : strchr(text, 0)};
	if (sscanf(text, "# %63[^:\n]: %159[^\n]", title, p->summary) < 1)
		return 0;
	if (sscanf(title, "%63[^(](%1[1-8])", p->name, section) == 2) {
		p->section = section[0] - '0';
		return 1;
	}
	(void)man_name(p->name, title);
	p->is_format = strstr(title, ".md") != NULL;
	p->section = !p->is_format ? 1 : strstr(p->summary, ", version ") ? 5 : 7;
	for (const struct cmd *const *c = commands; *c; c++)
		if (!strcmp((*c)->verb, title))
			p->cmd = *c;
	if (!p->cmd && !p->is_format)
		errx(1, "the manual's title \"%s\" is neither a command nor \"name(section): summary\"", title);
	return 1;
}

static void list_formats(FILE *to)
{
	for (struct man_page p = {0}; man_next_page(&p);)
		if (p.is_format)
			(void)fprintf(to, MAN_ENTRY("`%s`(%d)", "%s"), p.name, p.section, p.summary);
}

/* Copies the lines after the newline at `text`, and replaces each line "@name" with that table. */
static void copy_markdown(FILE *to, const char *text, const char *end)
{
	for (const char *line = text + 1; line < end; line += strcspn(line, "\n") + 1) {
		char table[32];

		if (line[0] != '@' || sscanf(line, "@%31s", table) != 1)
			(void)fprintf(to, "%.*s\n", (int)strcspn(line, "\n"), line);
		else if (!strcmp(table, "formats"))
			list_formats(to);
		else
			man_table(to, table);
	}
}

/* The options come before the first heading of the command's own. */
static void write_command(FILE *to, const struct man_page *p)
{
	const char *heading = strstr(p->body, "\n## "), *rest = heading && heading < p->end ? heading : p->end - 1;

	(void)fprintf(to, "## Synopsis\n`godwit %s` [*OPTION*…] %s\n## Description\n", p->cmd->verb, p->cmd->args);
	copy_markdown(to, p->body, rest);
	(void)fputs("## Options\n", to);
	man_options(to, p->cmd->opts);
	copy_markdown(to, rest, p->end);
	(void)fputs("## See also\n`godwit`(1), `godwit-errors`(7), `godwit-exit-codes`(7)\n", to);
}

void man_write_page(FILE *to, const struct man_page *p)
{
	(void)fprintf(to, "## Name\n%s - %s\n%s", p->name, p->cmd ? p->cmd->does : p->summary,
		      p->is_format ? "## Description\n" : "");
	if (p->cmd)
		write_command(to, p);
	else
		copy_markdown(to, p->body, p->end);
	if (p->is_format)
		(void)fputs(
			"## See also\n`godwit`(1). A file called NAME.md on this page is the manual page godwit-name. "
			"Other paths refer to the source tree.\n",
			to);
}
