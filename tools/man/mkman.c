/* mkman OUT verbs.md pages.md FORMAT.md…: writes each manual page as OUT/NAME.SECTION.md, for pandoc. */
#include "config.h"

#include <ctype.h>
#include <err.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "base/publish.h"
#include "tools/man/tables.h"

static const char *folder;
static char **formats;

static char *read_text(const char *path)
{
	FILE *f = fopen(path, "r");
	char *text = NULL;
	size_t cap = 0;

	if (!f || getdelim(&text, &cap, 0, f) < 0 || fclose(f))
		err(1, "%s", path);
	return text;
}

/* Cuts the next "# title" and what stands under it from *text. */
static char *next_part(char **text, char **body)
{
	char *end = *text ? strstr(*text, "\n# ") : NULL;

	*body = *text;
	*text = end ? end + 1 : NULL;
	if (end)
		*end = 0;
	return *body && !strncmp(*body, "# ", 2) ? strsep(body, "\n") + 2 : NULL;
}

static FILE *begin(const char *name, int section, const char *summary)
{
	const char *epoch = getenv("SOURCE_DATE_EPOCH");
	time_t when = epoch ? (time_t)atoll(epoch) : time(NULL);
	char path[PATH_MAX], title[64] = "", date[16];
	FILE *to;

	(void)snprintf(path, sizeof path, "%s/%s.%d.md", folder, name, section);
	if (!(to = fopen(path, "w")))
		err(1, "%s", path);
	for (size_t i = 0; name[i] && i < sizeof title - 1; i++)
		title[i] = (char)toupper((unsigned char)name[i]);
	(void)strftime(date, sizeof date, "%Y-%m-%d", gmtime(&when));
	(void)fprintf(to, "---\ntitle: %s\nsection: %d\ndate: %s\nfooter: Godwit %s\n---\n", title, section, date,
		      PACKAGE_VERSION);
	(void)fprintf(to, "## Name\n%s - %s\n", name, summary);
	return to;
}

static void end(FILE *to)
{
	if (ferror(to) || fclose(to))
		err(1, "writing into %s", folder);
}

/* A page of proto/ that has a version describes a format. */
static int section_of(const char *title)
{
	return strstr(title, ", version ") ? 5 : 7;
}

static void each_format(FILE *to, void (*each)(FILE *to, const char *name, const char *title, char *body))
{
	for (char **path = formats; *path; path++) {
		char *text = read_text(*path), *body = text, *title = strsep(&body, "\n"), name[64];

		each(to, man_name(name, gw_path_base(*path)), title + strspn(title, "# "), body);
		free(text);
	}
}

static void format_entry(FILE *to, const char *name, const char *title, char *body)
{
	(void)body;
	(void)fprintf(to, MAN_ENTRY("`%s`(%d)", "%s"), name, section_of(title), title);
}

/* Copies Markdown, and replaces each line "@name" with that table. */
static void copy_markdown(FILE *to, char *text)
{
	for (const char *line; (line = strsep(&text, "\n")) != NULL;)
		if (!strcmp(line, "@formats"))
			each_format(to, format_entry);
		else if (line[0] == '@')
			man_table(to, line + 1);
		else
			(void)fprintf(to, "%s\n", line);
}

static void format_page(FILE *to, const char *name, const char *title, char *body)
{
	to = begin(name, section_of(title), title);
	(void)fputs("## Description\n", to);
	copy_markdown(to, body);
	(void)fputs("## See also\n`godwit`(1). A file called NAME.md on this page is the manual page godwit-name. "
		    "Other paths refer to the source tree.\n",
		    to);
	end(to);
}

/* The options come before the first heading of the verb's own. */
static void verb_page(const struct cmd *c, char *body)
{
	char name[64], *rest = body ? strstr(body, "\n## ") : NULL;
	FILE *to = begin(man_name(name, c->verb), 1, c->does);

	if (rest)
		*rest++ = 0;
	(void)fprintf(to, "## Synopsis\n`godwit %s` [*OPTION*…] %s\n## Description\n", c->verb, c->args);
	copy_markdown(to, body);
	(void)fputs("## Options\n", to);
	man_options(to, c->opts);
	copy_markdown(to, rest);
	(void)fputs("## See also\n`godwit`(1) for exit codes and other commands, `godwit-errors`(7)\n", to);
	end(to);
}

static void verb_pages(char *text)
{
	for (char *rest = text, *body, *verb; (verb = next_part(&rest, &body)) != NULL;)
		for (const struct cmd *const *c = commands; *c; c++)
			if (!strcmp((*c)->verb, verb))
				verb_page(*c, body);
	free(text);
}

static void other_pages(char *text)
{
	for (char *rest = text, *body, *title; (title = next_part(&rest, &body)) != NULL;) {
		char name[64];
		int section, at = 0;
		FILE *to;

		if (sscanf(title, "%63[^(](%d): %n", name, &section, &at) != 2 || !at)
			errx(1, "%s: not \"name(section): summary\"", title);
		to = begin(name, section, title + at);
		copy_markdown(to, body);
		end(to);
	}
	free(text);
}

int main(int argc, char **argv)
{
	if (argc < 4)
		errx(2, "usage: mkman OUT verbs.md pages.md FORMAT.md...");
	folder = argv[1];
	formats = argv + 4;
	verb_pages(read_text(argv[2]));
	other_pages(read_text(argv[3]));
	each_format(NULL, format_page);
	return 0;
}
