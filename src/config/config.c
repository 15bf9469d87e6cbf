#include "config/config.h"

#include <ctype.h>
#include <ini.h>
#include <stddef.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "base/num.h"
#include "base/refusal.h"
#include "base/suggest.h"
#include "base/utf8.h"
#include "config/keys.h"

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
	const char *at, *end; /* the text that is still to be read */
	unsigned line;
	char *value; /* of the current line; it has room for the whole text */
	uint8_t given[GW_CONFIG_KEYS];
	int err;
};

/* Ignores case, and takes '-' for '_'. */
static int is_key(const char *key, const char *typed)
{
	while (*key && *key == (*typed == '-' ? '_' : tolower((unsigned char)*typed)))
		key++, typed++;
	return !*key && !*typed;
}

static int no_such_key(const char *section, const char *name, struct gw_diag *why)
{
	struct gw_suggestion s = {.typed = name};

	if (!section[0])
		return gw_diag_set(why, GW_ECONFIG, "key %s appears before any [section]; put its section above it", name);
	for (const struct gw_config_key *k = gw_config_keys; k < gw_config_keys + GW_CONFIG_KEYS; k++) {
		if (is_key(k->name, name))
			return gw_diag_set(why, GW_ECONFIG, "%s.%s: no such key; [%s] has a key of that name", section,
					   name, k->section);
		if (!strcmp(k->section, section))
			gw_suggest(&s, k->name, "", k->name);
	}
	return gw_diag_set(why, GW_ECONFIG, "%s.%s: no such key%s", section, name,
			   s.count ? s.text : " (`godwit help config` lists all keys)");
}

/* inih's callback: 1 goes on, 0 is an error of this line. */
static int on_pair(void *user, const char *section, const char *name, const char *unused)
{
	struct parse *p = user;

	(void)unused;
	for (size_t i = 0; i < GW_CONFIG_KEYS; i++) {
		const struct gw_config_key *k = &gw_config_keys[i];
		int any = k->type == GW_TYPE_COSTS;

		if (strcmp(k->section, section) || (!any && !is_key(k->name, name)))
			continue;
		p->err = !any && p->given[i]++
				 ? gw_diag_set(p->why, GW_ECONFIG, "%s.%s: given twice; remove one of the lines", section, name)
				 : gw_config_set(p->c, k, any ? name : k->name, p->value, p->why);
		return !p->err;
	}
	p->err = no_such_key(section, name, p->why);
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

static int is_comment_or_empty(const char *text, size_t n)
{
	gw_utf8_trim(&text, &n);
	return !n || text[0] == '#' || text[0] == ';';
}

static int bad_line(struct parse *p, const char *line, size_t n, const char *what)
{
	return gw_diag_set(p->why, GW_ECONFIG, "%s: %.*s", what, gw_config_shown(line, n), line);
}

static int read_section(struct parse *p, const char *line, size_t n, char *out, size_t cap)
{
	const char *name = line + 1, *end = memchr(line, ']', n);
	size_t len = end ? (size_t)(end - name) : 0;
	char all[256];

	gw_utf8_trim(&name, &len);
	for (const struct gw_config_key *k = gw_config_keys; end && k < gw_config_keys + GW_CONFIG_KEYS; k++) {
		if (strlen(k->section) != len || strncasecmp(k->section, name, len))
			continue;
		if (!is_comment_or_empty(end + 1, (size_t)(line + n - end - 1)))
			return bad_line(p, line, n, "unexpected text after the section name; put each key on a line of its own");
		(void)snprintf(out, cap, "[%s]", k->section);
		return 0;
	}
	return gw_diag_set(p->why, GW_ECONFIG, "no such section; the sections are %s, but the line is %.*s",
			   section_names(all, sizeof all), gw_config_shown(line, n), line);
}

static int begins(const char *text, size_t n, const char *with)
{
	return n >= strlen(with) && !memcmp(text, with, strlen(with));
}

/* Copies the text up to the closing quote. Returns what is wrong with it, or NULL. */
static const char *unquote(char *out, const char *text, size_t n, const char *quote)
{
	size_t q = strlen(quote);

	for (size_t at = 0; at < n; *out++ = text[at++]) {
		if (!begins(text + at, n - at, quote))
			continue;
		at += q;
		if (begins(text + at, n - at, quote))
			continue; /* a doubled quote stands for one */
		*out = 0;
		return is_comment_or_empty(text + at, n - at)
			       ? NULL
			       : "unexpected text after the closing quote; put one pair of quotes around the whole value";
	}
	return "the closing quote is missing";
}

/* `text` is all that follows the equals sign. Returns what is wrong with it, or NULL. */
static const char *read_value(char *out, const char *text, size_t n)
{
	/* Word processors and chat programs substitute the typographic ones. */
	static const char *const quotes[][2] = {
		{"\"", "\""}, {"'", "'"}, {"\xe2\x80\x9c", "\xe2\x80\x9d"}, {"\xe2\x80\x98", "\xe2\x80\x99"}};
	const char *value = text;
	size_t len = n;

	gw_utf8_trim(&value, &len);
	for (size_t i = 0; i < sizeof quotes / sizeof quotes[0]; i++)
		if (begins(value, len, quotes[i][0]))
			return unquote(out, value + strlen(quotes[i][0]), len - strlen(quotes[i][0]), quotes[i][1]);
	for (len = 0; len < n; len++) {
		size_t next = len + gw_utf8_blank(text + len, n - len);

		if (next > len && next < n && (text[next] == '#' || text[next] == ';'))
			break;
	}
	gw_utf8_trim(&text, &len);
	memcpy(out, text, len);
	out[len] = 0;
	return NULL;
}

static int read_pair(struct parse *p, const char *line, size_t n, char *out, size_t cap)
{
	const char *key = line, *wrong;
	size_t len = 0;

	while (len < n && !strchr("=:;", line[len]))
		len++;
	if (len == n || line[len] == ';')
		return bad_line(p, line, n, "expected [section] or key = value, all on one line");
	wrong = read_value(p->value, line + len + 1, n - len - 1);
	if (wrong)
		return bad_line(p, line, n, wrong);
	gw_utf8_trim(&key, &len);
	(void)snprintf(out, cap, "%.*s=", (int)gw_min_u64(len, cap / 2), key);
	return 0;
}

/*
 * inih's source of lines. inih takes an indented line for a continuation, splits lines of 200 bytes, and knows neither
 * quotes nor '#' after a value. It therefore gets only "[section]" or "key=", and the value waits in p->value.
 */
static char *next_line(char *out, int cap, void *user)
{
	struct parse *p = user;
	const char *line = p->at;
	size_t n;

	if (p->err || p->at == p->end)
		return NULL;
	while (p->at < p->end && *p->at != '\n' && *p->at != '\r')
		p->at++;
	n = (size_t)(p->at - line);
	p->at += begins(p->at, (size_t)(p->end - p->at), "\r\n") ? 2 : p->at < p->end;
	p->line++;
	gw_utf8_trim(&line, &n);
	out[0] = 0;
	if (memchr(line, 0, n))
		p->err = gw_diag_set(p->why, GW_ECONFIG,
				     "the line contains a NUL byte; if the file is UTF-16, save it as UTF-8");
	else if (!is_comment_or_empty(line, n))
		p->err = (line[0] == '[' ? read_section : read_pair)(p, line, n, out, (size_t)cap);
	return p->err ? NULL : out;
}

int gw_config_parse(struct gw_config *c, const char *text, size_t n, const char *name, struct gw_diag *why)
{
	struct parse p = {.c = c, .why = why, .at = text, .end = n ? text + n : text, .value = malloc(n + 1)};
	int err, line;

	if (!p.value)
		return GW_ENOMEM;
	gw_config_defaults(c);
	line = ini_parse_stream(next_line, &p, on_pair, &p);
	free(p.value);
	if (line < 0)
		return GW_ENOMEM;
	if (p.err)
		return gw_diag_wrap(why, p.err, "%s:%u", name, p.line);
	if (line > 0)
		return gw_diag_set(why, GW_ECONFIG, "%s:%d: expected [section] or key = value", name, line);
	err = gw_config_check(c, why);
	return err ? gw_diag_wrap(why, err, "%s", name) : 0;
}

static int unreadable(const char *path, int err, struct gw_diag *why)
{
	(void)gw_diag_set(why, err, "cannot read %s: %s%s", path, gw_err_text(err),
			  err == GW_ENOENT ? "; `godwitd --print-config` prints a file to start from" : "");
	return GW_ECONFIG;
}

static int load(struct gw_config *c, struct gw_fs *fs, const char *path, struct gw_diag *why)
{
	struct gw_file *f;
	struct gw_stat st;
	char *text = NULL;
	int err = gw_fs_open(fs, path, GW_OPEN_READ, &f);

	if (err)
		return unreadable(path, err, why);
	err = gw_fs_fstat(fs, f, &st);
	if (!err && st.type == GW_FILE_DIR)
		err = gw_diag_set(why, GW_ECONFIG, "%s is a directory; name the configuration file itself", path);
	if (!err && st.size > GW_CONFIG_FILE_MAX)
		err = gw_diag_set(why, GW_ECONFIG, "%s: the file is larger than %d bytes", path, GW_CONFIG_FILE_MAX);
	if (!err && !(text = malloc(st.size + 1)))
		err = GW_ENOMEM;
	if (!err)
		err = gw_fs_pread(fs, f, text, st.size, 0);
	gw_fs_close(fs, f);
	if (!err)
		err = gw_refuse_pointer(why, GW_ECONFIG, path, text, st.size);
	if (err)
		err = unreadable(path, err, why);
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
