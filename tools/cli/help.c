#include "tools/cli/help.h"

#include <err.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/suggest.h"
#include "tools/man/pages.h"
#include "tools/man/render.h"

enum { TOPIC_MAX = 80 };

/* The length of "mesh " in "mesh init", and 0 for a command of one word. */
static size_t family_length(const char *verb)
{
	return strchr(verb, ' ') ? strcspn(verb, " ") + 1 : 0;
}

static int is_in_family(const char *verb, const char *word)
{
	return family_length(verb) == strlen(word) + 1 && !strncmp(verb, word, strlen(word));
}

static int is_family(const char *word)
{
	for (const struct cmd *const *c = commands; *c; c++)
		if (is_in_family((*c)->verb, word))
			return 1;
	return 0;
}

/* Lists all commands, or those that have `word` as one of two words. Returns their number. */
static int list_commands(FILE *to, const char *word)
{
	int count = 0;

	for (const struct cmd *const *c = commands; *c; c++) {
		const char *verb = (*c)->verb, *second = strchr(verb, ' ');

		if (word && !is_in_family(verb, word) && !(second && !strcmp(second + 1, word)))
			continue;
		(void)fputs(count++ ? "" : "COMMANDS\n", to);
		render_row(to, verb, (*c)->does);
	}
	return count;
}

int help_overview(FILE *to, int code)
{
	static const struct {
		const char *task, *line;
	} rows[] = {
#define GW_COMMAND(name, task, line) {task, line},
#include "tools/cli/commands.def"
	};

	(void)fputs("usage: godwit COMMAND [OPTION…] [ARGUMENT…]\n\n", to);
	for (size_t i = 0; commands[i]; i++) {
		const char *verb = commands[i]->verb;
		const size_t family = family_length(verb);

		if (rows[i].line)
			render_row(to, verb, rows[i].line);
		else if (!rows[i].task)
			continue;
		else if (!i || !rows[i - 1].task || strcmp(rows[i].task, rows[i - 1].task))
			(void)fprintf(to, "\n%-16s %s", rows[i].task, verb);
		else if (family && !strncmp(verb, commands[i - 1]->verb, family))
			(void)fprintf(to, "|%s", verb + family);
		else
			(void)fprintf(to, ", %s", verb);
	}
	(void)fputs("\n\nRun `godwit help COMMAND` for its manual page, and `godwit help all` for a list.\n"
		    "See also `godwit help config`, `godwit help exit-codes`, `godwit help topics`.\n",
		    to);
	return code;
}

/* What follows `godwit help` for this page. A format that has the name of a command keeps its section: "health.5". */
static const char *topic_of(char out[TOPIC_MAX], const struct man_page *p)
{
	const char *name = p->name + (strncmp(p->name, "godwit-", 7) ? 0 : 7);

	(void)snprintf(out, TOPIC_MAX, "%s.%d", name, p->section);
	for (const struct cmd *const *c = commands; *c; c++)
		if (!strcmp((*c)->verb, name) && !p->cmd)
			return out;
	return p->cmd ? p->cmd->verb : strcmp(name, "godwit.conf") ? name : "config";
}

/* Suggests commands, or with `of_pages` any page. A match of two words is preferred to a match of the odd word alone.
 */
static int unknown(const char *word, const char *next, int of_pages)
{
	const char *prefix = of_pages ? "godwit help " : "godwit ", *odd = next && is_family(word) ? next : word;
	char both[TOPIC_MAX], topic[TOPIC_MAX], family[TOPIC_MAX];
	struct gw_suggestion two = {.typed = both}, one = {.typed = odd + strspn(odd, "-")};

	(void)snprintf(both, sizeof both, "%s%s%s", word, next ? " " : "", next ? next : "");
	for (struct man_page p = {0}; man_next_page(&p);) {
		const char *name = topic_of(topic, &p);

		if (p.cmd || of_pages)
			gw_suggest(&one, name + family_length(name), prefix, name);
		if (sscanf(name, "%79s", family) == 1 && family_length(name)) {
			gw_suggest(&one, family, prefix, family);
			gw_suggest(&two, name, prefix, name);
		}
	}
	gw_suggest(&one, of_pages ? "topics" : "help", prefix, of_pages ? "topics" : "help");
	gw_suggest(&one, of_pages ? "all" : "version", prefix, of_pages ? "all" : "--version");
	(void)fprintf(stderr, "godwit: unknown %s %s%s\n", of_pages ? "help topic" : "command", odd,
		      two.count && (next || !one.count) ? two.text : one.text);
	(void)fprintf(stderr, "`godwit help %s` lists them.\n", odd == next ? word : of_pages ? "topics" : "all");
	return 2;
}

int help_no_command(const char *word, const char *next)
{
	const int asked = next && (!strcmp(next, "--help") || !strcmp(next, "-h"));

	if (!is_family(word) || (next && !asked))
		return unknown(word, next, 0);
	(void)fprintf(asked ? stdout : stderr, "usage: godwit %s COMMAND [OPTION…] [ARGUMENT…]\n\n", word);
	(void)list_commands(asked ? stdout : stderr, word);
	return asked ? 0 : 2;
}

/* A page also answers to the name by which other pages refer to it, with or without the section. */
static int is_page(const struct man_page *p, const char *asked)
{
	char topic[TOPIC_MAX], reference[TOPIC_MAX];

	(void)snprintf(reference, sizeof reference, "%s(%d)", p->name, p->section);
	return !strcmp(asked, topic_of(topic, p)) || !strcmp(asked, p->name) || !strcmp(asked, reference);
}

/* Shows the related commands, and then the page, or without one the pages of that family. A terminal gets a pager. */
static int show_pages(const char *asked, const struct man_page *page)
{
	static const char pager[] = "export LESS=\"${LESS-FX}\"; "
				    "eval exec \"${PAGER:-$(command -v less || command -v more || echo cat)}\"";
	char *text = NULL;
	size_t size = 0;
	FILE *markdown = open_memstream(&text, &size), *to;

	for (struct man_page p = {0}; markdown && man_next_page(&p);)
		if (page ? p.body == page->body : p.cmd && is_in_family(p.cmd->verb, asked))
			man_write_page(markdown, &p);
	/* NOLINTNEXTLINE(cert-env33-c,bugprone-command-processor): by convention, PAGER is a command for the shell. */
	if (!markdown || fclose(markdown) || !(to = isatty(STDOUT_FILENO) ? popen(pager, "w") : stdout))
		err(1, "cannot show the page");
	(void)signal(SIGINT, to == stdout ? SIG_DFL : SIG_IGN);
	(void)fputs(list_commands(to, asked) ? "\n" : "", to);
	render_markdown(to, text);
	(void)fputs("\nTo read a page such as godwit-errors(7), run `godwit help errors`.\n", to);
	free(text);
	return to != stdout && pclose(to);
}

int help_topic(const char *word, const char *next)
{
	char asked[TOPIC_MAX], topic[TOPIC_MAX];

	if (!word || !strcmp(word, "help") || !strcmp(word, "--help") || !strcmp(word, "-h"))
		return help_overview(stdout, 0);
	if (!strcmp(word, "all"))
		return !list_commands(stdout, NULL);
	next = is_family(word) && next && next[0] != '-' ? next : NULL;
	(void)snprintf(asked, sizeof asked, "%s%s%s", word, next ? " " : "", next ? next : "");
	for (struct man_page p = {0}; man_next_page(&p);) {
		if (is_page(&p, asked))
			return show_pages(asked, &p);
		if (!strcmp(asked, "topics") && !p.cmd)
			render_row(stdout, topic_of(topic, &p), p.summary);
	}
	return is_family(asked) ? show_pages(asked, NULL) : strcmp(asked, "topics") ? unknown(word, next, 1) : 0;
}
