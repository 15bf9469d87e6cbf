/* `godwit health`: the whole mesh, as every host tells about itself. */
#include <poll.h>
#include <stdio.h>
#include <time.h>

#include "base/num.h"
#include "io/os/clock.h"
#include "report/report.h"
#include "tools/cli/control.h"
#include "tools/cli/status/health_table.h"
#include "tools/cli/status/screen.h"
#include "tools/cli/status/survey.h"

#define SECOND_NS UINT64_C(1000000000)

static int exit_code_of(const json_t *doc)
{
	if (doc_flag(doc, "healthy"))
		return 0;
	if (doc_int(json_object_get(doc, "summary"), "troubled") || doc_flag(json_object_get(doc, "head"), "stale"))
		return EXIT_UNHEALTHY;
	return doc_flag(doc, "partial") ? EXIT_PARTIAL : EXIT_UNHEALTHY;
}

static int once(struct args *a)
{
	struct sheet s;
	json_t *doc;
	int err = survey(a, (struct gw_m_ctl_mesh){0}, 0, &doc);

	if (err)
		return err;
	a->exit_code = exit_code_of(doc);
	if (arg_flag(a, "json"))
		return print_json(doc, &a->why);
	sheet_begin(&s);
	health_table(&s, doc, arg_flag(a, "all"));
	json_decref(doc);
	return sheet_print(&s);
}

/* --- again and again --- */

struct watch {
	struct args *a;
	uint64_t every_ns, pause_ns; /* as wished; as the mesh can bear */
	json_t *doc;		     /* NULL while the daemon does not answer: what it said last may not be true */
	char time[16];
};

/* A daemon may be starting again; what is wrong at the first look is the user's to mend. */
static int look(struct watch *w)
{
	int first = !w->time[0], err;
	time_t now = time(NULL);
	struct tm tm = {0};
	size_t hosts;

	json_decref(w->doc);
	w->a->why.text[0] = 0;
	err = survey(w->a, (struct gw_m_ctl_mesh){0}, 0, &w->doc);
	if (err && !w->a->why.text[0])
		gw_diag_set(&w->a->why, err, "%s", gw_err_text(err));
	(void)localtime_r(&now, &tm);
	(void)strftime(w->time, sizeof w->time, "%H:%M:%S", &tm);
	hosts = (size_t)doc_int(json_object_get(w->doc, "summary"), "hosts");
	w->pause_ns = gw_max_u64(gw_min_u64(w->every_ns, 86400 * SECOND_NS), gw_report_pace_ns(hosts));
	return first ? err : 0;
}

static void draw(const struct watch *w, struct sheet *s)
{
	sheet_say(s, INK_PLAIN, 0, "as of %s, every %g s", w->time, (double)(w->pause_ns / 1000000) / 1e3);
	if (w->doc)
		health_table(s, w->doc, arg_flag(w->a, "all"));
	else
		sheet_say(s, INK_BAD, 0, "%s", w->a->why.text);
}

static int live(struct watch *w)
{
	uint64_t until_ns = gw_clock_mono_ns() + w->pause_ns;
	struct sheet s;
	int err = 0;

	screen_begin();
	for (enum screen_news news = SCREEN_REDRAW; !err && news != SCREEN_QUIT; news = screen_wait(until_ns)) {
		if (news == SCREEN_TIME) {
			(void)look(w);
			until_ns = gw_clock_mono_ns() + w->pause_ns;
		}
		sheet_begin(&s);
		s.width--; /* erasing the rest of a full line would take its last character */
		draw(w, &s);
		err = screen_show(&s);
	}
	screen_end();
	return err;
}

static int print_next(const struct watch *w)
{
	struct sheet s;

	if (!arg_flag(w->a, "json")) {
		sheet_begin(&s);
		draw(w, &s);
		sheet_gap(&s);
		return sheet_print(&s);
	}
	if (!w->doc)
		(void)fprintf(stderr, "godwit health: %s\n", w->a->why.text);
	else if (json_dumpf(w->doc, stdout, JSON_COMPACT | JSON_REAL_PRECISION(15)) || puts("") < 0 || fflush(stdout))
		return GW_EIO;
	return 0;
}

static int watch(struct args *a)
{
	struct watch w = {.a = a, .every_ns = SECOND_NS};
	int err = arg_duration(a, "every", &w.every_ns);

	if (err || (err = look(&w)))
		return err;
	if (sheet_on_terminal() && !arg_flag(a, "json"))
		err = live(&w);
	else
		for (; !(err = print_next(&w)); (void)look(&w))
			(void)poll(NULL, 0, (int)(w.pause_ns / 1000000));
	json_decref(w.doc);
	return err;
}

static int run(struct args *a)
{
	if (arg_flag(a, "every") && !arg_flag(a, "watch"))
		return gw_diag_set(&a->why, GW_EINVAL, "--every needs --watch");
	return arg_flag(a, "watch") ? watch(a) : once(a);
}

static const struct opt opts[] = {
	{"policy", "NAME", "policy to show, if the mesh has several"},
	{"all", NULL, "list every island, and every host with its traffic; by default, alike islands of a large fleet share a row"},
	{"watch", NULL, "refresh the report continuously; on a terminal, press q to quit"},
	{"every", "S", "refresh interval of --watch (default: 1s, or longer in a large mesh)"},
	{"json", NULL, "print the result as JSON; with --watch, one document per line"},
	CONTROL_OPTION_RUN,
	{NULL, NULL, NULL},
};

const struct cmd cmd_health = {
	"health", "",
	"show the run, what each island serves and how fast, and any host that is in trouble", 0, 0, opts, run,
};
