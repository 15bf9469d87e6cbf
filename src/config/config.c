#include "config/config.h"

#include <ini.h>
#include <stddef.h>
#include <stdlib.h>
#include <string.h>

#include "config/keys.h"

/* inih cuts longer lines without a word (ini.h: INI_MAX_LINE 200). */
enum { LINE_MAX_BYTES = 196 };

void gw_config_defaults(struct gw_config *c)
{
	memset(c, 0, sizeof *c);
	for (size_t i = 0; i < GW_CONFIG_KEYS; i++)
		if (gw_config_keys[i].type != GW_TYPE_COSTS)
			(void)gw_config_set(c, &gw_config_keys[i], gw_config_keys[i].name, gw_config_keys[i].def, NULL);
}

struct parse {
	struct gw_config *c;
	struct gw_diag *why;
	uint8_t given[GW_CONFIG_KEYS];
	int err;
};

/* inih's callback: 1 goes on, 0 is an error of this line. */
static int on_pair(void *user, const char *section, const char *name, const char *value)
{
	struct parse *p = user;

	if (p->err)
		return 1;
	for (size_t i = 0; i < GW_CONFIG_KEYS; i++) {
		const struct gw_config_key *k = &gw_config_keys[i];
		int any = k->type == GW_TYPE_COSTS;

		if (strcmp(k->section, section) || (!any && strcmp(k->name, name)))
			continue;
		p->err = !any && p->given[i]++ ? gw_diag_set(p->why, GW_ECONFIG, "%s.%s: given twice", section, name)
					       : gw_config_set(p->c, k, name, value, p->why);
		return !p->err;
	}
	p->err = section[0] ? gw_diag_set(p->why, GW_ECONFIG,
					  "%s.%s: no such key (godwitd --print-config lists all keys)",
					  section, name)
			    : gw_diag_set(p->why, GW_ECONFIG, "key %s appears before any [section]", name);
	return 0;
}

/* A section's name without its brackets; inih itself is silent about one that holds no key. */
static int section_known(const char *line, size_t len)
{
	const char *end = memchr(line, ']', len);
	size_t n = end ? (size_t)(end - line) - 1 : 0;

	for (size_t i = 0; i < GW_CONFIG_KEYS; i++)
		if (strlen(gw_config_keys[i].section) == n && !memcmp(gw_config_keys[i].section, line + 1, n))
			return 1;
	return 0;
}

/* "host, trust, …": those of the table, in its order. */
static const char *section_names(char *buf, size_t cap)
{
	const char *last = "";
	size_t n = 0;

	for (size_t i = 0; i < GW_CONFIG_KEYS; i++) {
		if (strcmp(last, gw_config_keys[i].section))
			n += (size_t)snprintf(buf + n, cap - n, "%s%s", n ? ", " : "", gw_config_keys[i].section);
		last = gw_config_keys[i].section;
	}
	return buf;
}

static int is_blank(const char *line, size_t len)
{
	while (len && strchr(" \t\r", line[len - 1]))
		len--;
	return !len;
}

/* Behind a section's brackets inih passes over all there is: a key on the same line would be lost. */
static int ends_there(const char *line, size_t len)
{
	const char *end = memchr(line, ']', len);
	size_t at = (size_t)(end - line) + 1;

	while (at < len && strchr(" \t\r", line[at]))
		at++;
	return at == len || line[at] == ';' || line[at] == '#';
}

/* Refuses what inih would cut, join, misread or pass over. */
static int check_lines(const char *text, size_t n, const char *name, struct gw_diag *why)
{
	unsigned number = 1;
	char all[256];

	for (size_t at = 0; at < n; number++) {
		const char *line = text + at, *end = memchr(line, '\n', n - at);
		size_t len = end ? (size_t)(end - line) : n - at;

		if (memchr(line, 0, len))
			return gw_diag_set(why, GW_ECONFIG, "%s:%u: the line contains a NUL byte", name, number);
		if (len > LINE_MAX_BYTES)
			return gw_diag_set(why, GW_ECONFIG, "%s:%u: the line is longer than %d bytes", name, number,
					   LINE_MAX_BYTES);
		if (len && line[0] == '[' && !section_known(line, len))
			return gw_diag_set(why, GW_ECONFIG, "%s:%u: no such section; the sections are %s", name, number,
					   section_names(all, sizeof all));
		if (len && line[0] == '[' && !ends_there(line, len))
			return gw_diag_set(why, GW_ECONFIG,
					   "%s:%u: unexpected text after the section name; put each key on a line of "
					   "its own", name,
					   number);
		if (len && (line[0] == ' ' || line[0] == '\t') && !is_blank(line, len))
			return gw_diag_set(why, GW_ECONFIG,
					   "%s:%u: the line starts with a space; indentation and continuation lines "
					   "are not allowed",
					   name, number);
		at += len + 1;
	}
	return 0;
}

int gw_config_parse(struct gw_config *c, const char *text, size_t n, const char *name, struct gw_diag *why)
{
	struct parse p = {.c = c, .why = why};
	char *copy;
	int err = check_lines(text, n, name, why), line;

	if (err)
		return err;
	copy = strndup(text, n);
	if (!copy)
		return GW_ENOMEM;
	gw_config_defaults(c);
	line = ini_parse_string(copy, on_pair, &p);
	free(copy);
	if (line < 0)
		return GW_ENOMEM;
	if (line > 0)
		return p.err ? gw_diag_wrap(why, p.err, "%s:%d", name, line)
			     : gw_diag_set(why, GW_ECONFIG, "%s:%d: expected [section] or key = value", name, line);
	err = gw_config_check(c, why);
	return err ? gw_diag_wrap(why, err, "%s", name) : 0;
}

static int load(struct gw_config *c, struct gw_fs *fs, const char *path, struct gw_diag *why)
{
	struct gw_file *f;
	struct gw_stat st;
	char *text = NULL;
	int err = gw_fs_open(fs, path, GW_OPEN_READ, &f);

	if (err)
		return gw_diag_set(why, GW_ECONFIG, "cannot read %s: %s", path, gw_err_text(err));
	err = gw_fs_fstat(fs, f, &st);
	if (!err && st.size > GW_CONFIG_FILE_MAX)
		err = gw_diag_set(why, GW_ECONFIG, "%s: the file is larger than %d bytes", path, GW_CONFIG_FILE_MAX);
	if (!err && !(text = malloc(st.size + 1)))
		err = GW_ENOMEM;
	if (!err)
		err = gw_fs_pread(fs, f, text, st.size, 0);
	gw_fs_close(fs, f);
	if (err)
		err = gw_diag_set(why, GW_ECONFIG, "cannot read %s: %s", path, gw_err_text(err));
	else
		err = gw_config_parse(c, text, st.size, path, why);
	free(text);
	return err;
}

const char *gw_config_file(struct gw_fs *fs, const char *named)
{
	struct gw_stat st;

	return named || gw_fs_stat(fs, GW_CONFIG_FILE, &st) == GW_ENOENT ? named : GW_CONFIG_FILE;
}

int gw_config_load(struct gw_config *c, struct gw_fs *fs, const char *path, struct gw_diag *why)
{
	gw_config_defaults(c);
	return path ? load(c, fs, path, why) : 0;
}

static size_t field_bytes(const struct gw_config_key *k)
{
	return gw_config_is_text(k) ? GW_CONFIG_TEXT_MAX : sizeof(uint64_t);
}

int gw_config_reload(struct gw_config *now, const struct gw_config *next, struct gw_diag *why)
{
	for (const struct gw_config_key *k = gw_config_keys; k < gw_config_keys + GW_CONFIG_KEYS; k++) {
		const char *name = k->reload ? NULL : gw_config_differs(k, now, next);

		if (name)
			return gw_diag_set(why, GW_ECONFIG,
					   "%s.%s cannot change while godwitd is running; restart the daemon to "
					   "apply it",
					   k->section, name);
	}
	/* These alone: workers read the others meanwhile. */
	for (size_t i = 0; i < GW_CONFIG_KEYS; i++)
		if (gw_config_keys[i].reload)
			memcpy((char *)now + gw_config_keys[i].offset, (const char *)next + gw_config_keys[i].offset,
			       field_bytes(&gw_config_keys[i]));
	return 0;
}
