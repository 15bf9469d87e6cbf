/* mkman OUT verbs.md pages.md FORMAT.md…: writes all manual pages into the folder OUT. */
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

static struct roff begin(const char *name, int section, const char *summary)
{
	const char *epoch = getenv("SOURCE_DATE_EPOCH");
	time_t when = epoch ? (time_t)atoll(epoch) : time(NULL);
	char path[PATH_MAX], title[64] = "", date[16];
	struct roff r = {0};

	(void)snprintf(path, sizeof path, "%s/%s.%d", folder, name, section);
	if (!(r.to = fopen(path, "w")))
		err(1, "%s", path);
	for (size_t i = 0; name[i] && i < sizeof title - 1; i++)
		title[i] = (char)toupper((unsigned char)name[i]);
	(void)strftime(date, sizeof date, "%Y-%m-%d", gmtime(&when));
	roff_macro(&r, ".TH %s %d %s \"Godwit %s\" \"Godwit Manual\"\n.nh\n.ad l", title, section, date,
		   PACKAGE_VERSION);
	roff_heading(&r, 1, "NAME");
	roff_text(&r, "%s - %s", name, summary);
	return r;
}

static void end(struct roff *r)
{
	if (ferror(r->to) || fclose(r->to))
		err(1, "writing into %s", folder);
}

/* A page of proto/ that has a version describes a format. */
static int section_of(const char *title)
{
	return strstr(title, ", version ") ? 5 : 7;
}

static void each_format(struct roff *r, void (*each)(struct roff *r, const char *name, const char *title, char *body))
{
	for (char **path = formats; *path; path++) {
		char *text = read_text(*path), *body = text, *title = strsep(&body, "\n"), name[64];

		each(r, man_name(name, gw_path_base(*path)), title + strspn(title, "# "), body);
		free(text);
	}
}

static void format_entry(struct roff *r, const char *name, const char *title, char *body)
{
	(void)body;
	roff_item(r, "`%s`(%d)", name, section_of(title));
	roff_text(r, "%s", title);
}

static void insert(struct roff *r, const char *name)
{
	if (!strcmp(name, "formats"))
		each_format(r, format_entry);
	else
		man_table(r, name);
}

static void format_page(struct roff *r, const char *name, const char *title, char *body)
{
	*r = begin(name, section_of(title), title);
	roff_heading(r, 1, "DESCRIPTION");
	roff_markdown(r, body, insert);
	roff_heading(r, 1, "SEE ALSO");
	roff_text(r,
		  "`godwit`(1). What is called NAME.md here is the page godwit-name; other paths are of the source.");
	end(r);
}

/* The options come before the first heading of the verb's own. */
static void verb_page(const struct cmd *c, char *body)
{
	char name[64], *rest = body ? strstr(body, "\n## ") : NULL;
	struct roff r = begin(man_name(name, c->verb), 1, c->does);

	if (rest)
		*rest++ = 0;
	roff_heading(&r, 1, "SYNOPSIS");
	roff_text(&r, "`godwit %s` [*OPTION*…] %s", c->verb, c->args);
	roff_heading(&r, 1, "DESCRIPTION");
	roff_markdown(&r, body, insert);
	roff_heading(&r, 1, "OPTIONS");
	man_options(&r, c->opts);
	roff_markdown(&r, rest, insert);
	roff_heading(&r, 1, "SEE ALSO");
	roff_text(&r, "`godwit`(1) for exit codes and other verbs, `godwit-errors`(7)");
	end(&r);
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
		struct roff r;

		if (sscanf(title, "%63[^(](%d): %n", name, &section, &at) != 2 || !at)
			errx(1, "%s: not \"name(section): summary\"", title);
		r = begin(name, section, title + at);
		roff_markdown(&r, body, insert);
		end(&r);
	}
	free(text);
}

int main(int argc, char **argv)
{
	struct roff r;

	if (argc < 4)
		errx(2, "usage: mkman OUT verbs.md pages.md FORMAT.md...");
	folder = argv[1];
	formats = argv + 4;
	verb_pages(read_text(argv[2]));
	other_pages(read_text(argv[3]));
	each_format(&r, format_page);
	return 0;
}
