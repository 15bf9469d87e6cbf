#include "config/edit.h"

#include <ctype.h>
#include <string.h>

#include "base/utf8.h"

/* Compares as the parser does, which ignores blanks and case, and takes '-' for '_'. */
static int is_name(const char *name, const char *typed, size_t n)
{
	gw_utf8_trim(&typed, &n);
	for (size_t i = 0; i < n; i++)
		if (name[i] != (typed[i] == '-' ? '_' : tolower((unsigned char)typed[i])) || !name[i])
			return 0;
	return !name[n];
}

static size_t span_until(const char *p, size_t n, const char *stops)
{
	size_t len = 0;

	while (len < n && !strchr(stops, p[len]))
		len++;
	return len;
}

/* Finds the bytes that the key's line replaces. They are none if the key is new. Returns 0 if its section is new too.
 */
static int find(const char *text, size_t n, const struct gw_config_key *key, size_t *from, size_t *to)
{
	int inside = 0, found = 0;

	*from = *to = n;
	for (size_t at = 0, end; at < n; at = end) {
		const char *line = text + at;
		size_t len = span_until(line, n - at, "\r\n");

		end = at + len;
		end += end < n && text[end] == '\r';
		end += end < n && text[end] == '\n';
		gw_utf8_trim(&line, &len);
		if (!len || line[0] == '#' || line[0] == ';')
			continue;
		if (line[0] == '[') {
			inside = is_name(key->section, line + 1, span_until(line + 1, len - 1, "]"));
		} else if (inside && is_name(key->name, line, span_until(line, len, "=:"))) {
			*from = at;
			*to = end;
			return 1;
		}
		if (inside) {
			*from = *to = end;
			found = 1;
		}
	}
	return found;
}

static void write_pair(struct gw_wr *w, const char *name, const char *value)
{
	int plain = 1;

	for (const char *p = value; *p; p++)
		plain &= isalnum((unsigned char)*p) || strchr("/.:,_-[]", *p);
	gw_wr_print(w, "%s = %s", name, plain ? "" : "\"");
	for (const char *p = value; *p; p++)
		gw_wr_print(w, "%c%s", *p, *p == '"' ? "\"" : "");
	gw_wr_print(w, "%s\n", plain ? "" : "\"");
}

int gw_config_edit(struct gw_wr *text, const struct gw_config_key *key, const char *value)
{
	const char *old = text->n ? (const char *)text->p : "";
	size_t from, to;
	int has_section = find(old, text->n, key, &from, &to), err;
	struct gw_wr w;

	if (!gw_utf8_printable(value, strlen(value)))
		return GW_EINVAL;
	gw_wr_init(&w, GW_CONFIG_FILE_MAX);
	gw_wr_bytes(&w, old, from);
	if (value[0]) {
		if (from && !strchr("\r\n", old[from - 1]))
			gw_wr_u8(&w, '\n');
		if (!has_section)
			gw_wr_print(&w, "\n[%s]\n", key->section);
		write_pair(&w, key->name, value);
	}
	gw_wr_bytes(&w, old + to, text->n - to);
	err = w.err;
	gw_wr_free(err ? &w : text);
	if (!err)
		*text = w;
	return err;
}
