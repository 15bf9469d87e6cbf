/* A configuration, or the table, as a file. */
#include <string.h>

#include "base/utf8.h"
#include "config/keys.h"

enum { COMMENT_COLUMNS = 100 };

static void put_section(struct gw_wr *w, const struct gw_config_key *k)
{
	if (k == gw_config_keys || strcmp(k[-1].section, k->section))
		gw_wr_print(w, "%s[%s]\n", k == gw_config_keys ? "" : "\n", k->section);
}

/* In lines that the reader takes. */
static void put_comment(struct gw_wr *w, const char *text)
{
	while (*text) {
		size_t n = strnlen(text, COMMENT_COLUMNS);

		n += strcspn(text + n, " ");
		gw_wr_print(w, "# %.*s\n", (int)n, text);
		text += n + strspn(text + n, " ");
	}
}

/* Whether the reader would take a part of the value for quotes, padding or a comment. */
static int needs_quotes(const char *value)
{
	size_t n = strlen(value);

	for (size_t at = 0; at < n; at++) {
		size_t next = at + gw_utf8_blank(value + at, n - at);

		if (next > at && (!at || strchr("#;", value[next])))
			return 1;
	}
	return n && (strchr("\"'#", value[0]) || !strncmp(value, "\xe2\x80", 2));
}

static void put_pair(struct gw_wr *w, const char *name, const char *value)
{
	if (!needs_quotes(value)) { /* after a space, ';' would begin a comment */
		gw_wr_print(w, "%s =%s%s\n", name, value[0] && value[0] != ';' ? " " : "", value);
		return;
	}
	gw_wr_print(w, "%s = \"", name);
	for (; *value; value++)
		gw_wr_print(w, "%s%c", *value == '"' ? "\"" : "", *value);
	gw_wr_print(w, "\"\n");
}

int gw_config_print(FILE *to)
{
	struct gw_wr w;
	char range[96];
	int err;

	gw_wr_init(&w, GW_CONFIG_FILE_MAX);
	for (const struct gw_config_key *k = gw_config_keys; k < gw_config_keys + GW_CONFIG_KEYS; k++) {
		put_section(&w, k);
		put_comment(&w, k->help);
		gw_wr_print(&w, "# (%s; a change needs a %s)\n#", gw_config_range(range, k),
			    k->reload ? "reload" : "restart");
		put_pair(&w, k->name, k->def);
	}
	err = w.err ? w.err : fwrite(w.p, 1, w.n, to) == w.n ? 0 : GW_EIO;
	gw_wr_free(&w);
	return err;
}

int gw_config_write(const struct gw_config *c, struct gw_wr *w)
{
	char buf[32];

	for (const struct gw_config_key *k = gw_config_keys; k < gw_config_keys + GW_CONFIG_KEYS; k++) {
		put_section(w, k);
		if (k->type != GW_TYPE_COSTS)
			put_pair(w, k->name, gw_config_get(buf, c, k));
		for (uint32_t i = 0; k->type == GW_TYPE_COSTS && i < c->cost_count; i++)
			gw_wr_print(w, "%s = %u\n", c->costs[i].region, c->costs[i].cost);
	}
	return w->err;
}
