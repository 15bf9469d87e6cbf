#include "tools/cli/cmd.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/utf8.h"
#include "config/keys.h"
#include "io/os/process/bar.h"
#include "io/os/threads/pool.h"

const char *arg_value(const struct args *a, const char *name)
{
	for (int i = 0; a->cmd->opts[i].name; i++)
		if (!strcmp(a->cmd->opts[i].name, name))
			return a->value[i];
	assert(0 && "an option that the verb does not declare");
	return NULL;
}

int arg_flag(const struct args *a, const char *name)
{
	return arg_value(a, name) != NULL;
}

int arg_set(struct args *a, const char *name, const char *value)
{
	for (int i = 0; a->cmd->opts[i].name; i++) {
		if (!strcmp(a->cmd->opts[i].name, name)) {
			a->value[i] = value;
			return 1;
		}
	}
	return 0;
}

int cmd_call(struct args *a, struct args *other)
{
	int err = other->cmd->run(other);

	if (err)
		a->why = other->why;
	return err;
}

int arg_u64(struct args *a, const char *name, uint64_t min, uint64_t max, uint64_t *out)
{
	const char *text = arg_value(a, name);
	uint64_t v = 0;

	if (!text)
		return 0;
	if (gw_config_number(GW_TYPE_BYTES, text, &v) || v < min || v > max)
		return gw_diag_set(&a->why, GW_EINVAL, "%s%s %s: expected an integer from %llu to %llu", name[1] ? "--" : "-", name, text,
				   (unsigned long long)min, (unsigned long long)max);
	*out = v;
	return 0;
}

int arg_duration(struct args *a, const char *name, uint64_t *ns)
{
	const char *text = arg_value(a, name);
	char seconds[64];

	if (!text || !gw_config_number(GW_TYPE_DURATION, text, ns))
		return 0;
	/* On the command line, a number without a unit means seconds. */
	if (!text[strspn(text, "0123456789.")] && (size_t)snprintf(seconds, sizeof seconds, "%ss", text) < sizeof seconds &&
	    !gw_config_number(GW_TYPE_DURATION, seconds, ns))
		return 0;
	return gw_diag_set(&a->why, GW_EINVAL,
			   "--%s %s: expected a duration such as 250ms, 90s, 1m30s, 12h or 7d", name, text);
}

int print_json(json_t *doc, struct gw_diag *why)
{
	int bad = !doc || json_dumpf(doc, stdout, JSON_INDENT(2) | JSON_REAL_PRECISION(15)) || putchar('\n') == EOF || fflush(stdout);

	json_decref(doc);
	return bad ? gw_diag_set(why, GW_EIO, "cannot write the JSON document to standard output") : 0;
}

json_t *json_clean(const char *text)
{
	char clean[4096];

	return json_stringn(clean, gw_utf8_clean(clean, sizeof clean, text));
}

json_t *json_u64(uint64_t v)
{
	char text[24];

	if (v <= INT64_MAX)
		return json_integer((json_int_t)v);
	(void)snprintf(text, sizeof text, "%llu", (unsigned long long)v);
	return json_string(text);
}

const char *human_bytes(char *buf, uint64_t bytes)
{
	return gw_bytes_text(buf, bytes);
}

const char *plural(uint64_t n)
{
	return n == 1 ? "" : "s";
}

struct gw_pool *cmd_pool(struct args *a, unsigned threads)
{
	static struct gw_pool pool;

	if (!pool.run && gw_pool_threads_init(&pool, threads, &a->why))
		return NULL;
	return &pool;
}

/* The one bar that a process draws. */
static struct {
	struct gw_progress progress;
	struct gw_bar line;
	int sampled; /* it shows samples of a daemon's work, and never sees the end of that */
} bar;

static void draw(void *ctx, uint64_t done, uint64_t total)
{
	gw_bar_draw(&bar.line, ctx, done, total);
}

struct gw_progress *progress_bar(const char *what)
{
	if (!isatty(STDERR_FILENO))
		return NULL;
	bar.progress = (struct gw_progress){.told = draw, .ctx = (void *)(uintptr_t)what};
	bar.sampled = 0;
	gw_bar_note(&bar.line, what, 0);
	return &bar.progress;
}

void progress_show(const char *what, uint64_t done, uint64_t total)
{
	if (!isatty(STDERR_FILENO))
		return;
	bar.sampled = 1;
	gw_bar_draw(&bar.line, what, done, total);
}

void progress_end(void)
{
	(bar.sampled ? gw_bar_erase : gw_bar_end)(&bar.line);
}
