#include "base/log.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "base/hex.h"
#include "base/quiet.h"
#include "base/utf8.h"

/* A line fits PIPE_BUF, so that those of several threads do not mix. Its values share VALUES_BYTES. */
enum { PAIRS_MAX = 16, LINE_BYTES = 4096, VALUES_BYTES = 3200 };

static _Atomic enum gw_log_level limit = GW_LOG_INFO;
static _Atomic enum gw_log_form form = GW_LOG_TEXT;
static const char *_Atomic process;
static _Atomic int shows_times;
static void (*_Atomic diverted)(const char *line, size_t n);

/* Cut rather than allocated for: logging must work when memory is gone. */
struct line {
	char text[LINE_BYTES];
	size_t n, value_max;
	int json;
};

static void put(struct line *l, const char *s)
{
	size_t n = strnlen(s, sizeof l->text - l->n);

	memcpy(l->text + l->n, s, n);
	l->n += n;
}

/* One character as JSON spells it; returns its bytes. For both forms, so that a hostile value can neither forge a line
 * nor move a terminal's cursor. */
static size_t put_char(struct line *l, const char *s)
{
	const unsigned char *c = (const unsigned char *)s;
	size_t n = gw_utf8_len(s, strnlen(s, 4));
	char out[8] = "?";

	if (*c == '"' || *c == '\\')
		(void)snprintf(out, sizeof out, "\\%c", *c);
	else if (*c < 0x20 || *c == 0x7f || (n == 2 && *c == 0xc2 && c[1] < 0xa0))
		(void)snprintf(out, sizeof out, "\\u%04x", c[n == 2]);
	else
		memcpy(out, s, n);
	put(l, out);
	return n ? n : 1;
}

static int is_plain(const char *s)
{
	if (!*s)
		return 0;
	for (; *s; s++)
		if ((unsigned char)*s <= 0x20 || (unsigned char)*s >= 0x7f || *s == '"' || *s == '\\')
			return 0;
	return 1;
}

static void put_pair(struct line *l, const char *key, const char *value)
{
	const char *quote = l->json || !is_plain(value) ? "\"" : "";

	put(l, l->json ? ",\"" : " ");
	put(l, key);
	put(l, l->json ? "\":" : "=");
	put(l, quote);
	for (size_t end = l->n + l->value_max; *value && l->n < end;)
		value += put_char(l, value);
	put(l, *value ? "..." : "");
	put(l, quote);
}

/* In UTC. gmtime_r() takes a lock and may read files, which the handler of a crash must not do. */
static void put_time(struct line *l, const struct timespec *now)
{
	static const int month_days[] = {31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31};
	const int second = (int)(now->tv_sec % 86400);
	int day = (int)(now->tv_sec / 86400), year = 1970, month = 0;
	char text[80];

	for (;;) {
		const int is_leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
		const int days = month_days[month] + (month == 1 && is_leap);

		if (day < days)
			break;
		day -= days;
		month = (month + 1) % 12;
		year += month == 0;
	}
	(void)snprintf(text, sizeof text, "%d-%02d-%02dT%02d:%02d:%02d.%03dZ ", year, month + 1, day + 1, second / 3600,
		       second / 60 % 60, second % 60, (int)(now->tv_nsec / 1000000));
	put(l, text);
}

static void start(struct line *l, const struct gw_log_event *e)
{
	const char *who = process;
	struct timespec now = {0};

	(void)timespec_get(&now, TIME_UTC);
	if (!l->json) {
		l->n = (size_t)snprintf(l->text, sizeof l->text, "<%d>%.32s%s", (int)e->level, who ? who : "",
					who ? ": " : "");
		if (shows_times)
			put_time(l, &now);
		put(l, e->text);
		return;
	}
	l->n = (size_t)snprintf(l->text, sizeof l->text, "{\"time_ns\":%lld,\"level\":%d",
				now.tv_sec * 1000000000ll + now.tv_nsec, (int)e->level);
	if (who)
		put_pair(l, "process", who);
	put_pair(l, "event", e->name);
	put_pair(l, "message", e->text);
}

static void say(const struct gw_log_event *e, const char *const keys[], const char *const values[], size_t n)
{
	struct line l = {.value_max = VALUES_BYTES / (n ? n : 1), .json = form == GW_LOG_JSON};
	void (*const output)(const char *line, size_t n) = diverted;
	ssize_t r;

	start(&l, e);
	for (size_t i = 0; i < n; i++)
		put_pair(&l, keys[i], values[i]);
	if (!l.json)
		put_pair(&l, "event", e->name);
	put(&l, l.json ? "}\n" : "\n");
	if (output) {
		output(l.text, l.n);
		return;
	}
	r = write(STDERR_FILENO, l.text, l.n);
	(void)r; /* there is nowhere left to say that the log cannot be written */
}

void gw_log_setup(enum gw_log_level max, enum gw_log_form f, const char *who)
{
	limit = max;
	form = f;
	process = who;
}

void gw_log_show_times(void)
{
	shows_times = 1;
}

void gw_log_output(void (*output)(const char *line, size_t n))
{
	diverted = output;
}

int gw_log_enabled(enum gw_log_level level)
{
	return level <= limit;
}

void gw_log(const struct gw_log_event *event, ...)
{
	const char *keys[PAIRS_MAX], *values[PAIRS_MAX], *reason = "";
	size_t n = 0;
	va_list ap;

	if (!gw_log_enabled(event->level))
		return;
	va_start(ap, event);
	for (; n < PAIRS_MAX && (keys[n] = va_arg(ap, const char *)) != NULL; n++) {
		const char *value = va_arg(ap, const char *);

		values[n] = value ? value : "-";
		if (!strcmp(keys[n], "reason"))
			reason = values[n];
	}
	va_end(ap);
	if (!event->quiet || gw_quiet_may_say(event->quiet, reason))
		say(event, keys, values, n);
}

const char *gw_log_u64(char out[24], uint64_t n)
{
	(void)snprintf(out, 24, "%llu", (unsigned long long)n);
	return n == UINT64_MAX ? NULL : out;
}

const char *gw_log_run(char out[33], const uint8_t *run)
{
	return run ? gw_hex(out, run, 16) : NULL;
}
