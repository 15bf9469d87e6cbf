#include "tools/man/tables.h"

#include <ctype.h>
#include <err.h>
#include <string.h>

#include "base/log.h"
#include "config/keys.h"

const char *man_name(char out[64], const char *of)
{
	(void)snprintf(out, 64, "godwit-%.*s", (int)strcspn(of, "."), of);
	for (char *p = out; *p; p++)
		*p = *p == ' ' ? '-' : (char)tolower((unsigned char)*p);
	return out;
}

void man_options(FILE *to, const struct opt *o)
{
	for (; o->name; o++)
		if (o->arg)
			(void)fprintf(to, MAN_ENTRY("`%s%s` *%s*", "%s"), o->name[1] ? "--" : "-", o->name, o->arg,
				      o->help);
		else
			(void)fprintf(to, MAN_ENTRY("`%s%s`", "%s"), o->name[1] ? "--" : "-", o->name, o->help);
}

static void verbs(FILE *to)
{
	char name[64];

	for (const struct cmd *const *c = commands; *c; c++)
		(void)fprintf(to, MAN_ENTRY("`%s`", "%s; see `%s`(1)"), (*c)->verb, (*c)->does,
			      man_name(name, (*c)->verb));
}

static void daemon_options(FILE *to)
{
	static const struct opt opts[] = {
#define GW_OPTION(code, name, arg, help) {name, sizeof arg > 1 ? arg : NULL, help},
#include "daemon/options.def"
		{NULL, NULL, NULL},
	};

	man_options(to, opts);
}

static void exits(FILE *to)
{
#define GW_EXIT(code, text) (void)fprintf(to, MAN_ENTRY("`%d`", "%s"), code, text);
#include "tools/cli/exits.def"
}

static const int is_common[GW_CONFIG_KEYS] = {
#undef GW_COMMON
#define GW_COMMON !
#define GW_CONFIG(...) 0,
#define GW_CHOICE GW_CONFIG
#include "config/config.def"
};

static void keys(FILE *to, int common)
{
	const char *section = "";
	char text[96];

	for (const struct gw_config_key *k = gw_config_keys; k < gw_config_keys + GW_CONFIG_KEYS; k++) {
		if (is_common[k - gw_config_keys] != common)
			continue;
		if (strcmp(section, k->section))
			(void)fprintf(to, "### [%s]%s\n", section = k->section, common ? "" : " (advanced)");
		(void)fprintf(to, MAN_ENTRY("`%s.%s`%s%s", "%s" MAN_BREAK "(%s; a change needs a %s)"), k->section,
			      k->name, k->def[0] ? " = " : "", k->def, k->help, gw_config_range(text, k),
			      k->reload ? "reload" : "restart");
	}
}

static void common_keys(FILE *to)
{
	keys(to, 1);
}

static void advanced_keys(FILE *to)
{
	keys(to, 0);
}

static void event(FILE *to, const struct gw_log_event *e, const char *names, const char *help)
{
	static const char *const levels[] = {[GW_LOG_ERR] = "error", "warning", "notice", "info", "debug"};

	(void)fprintf(to, MAN_ENTRY("`%s` (%s%s)", "\"%s\"%s%s" MAN_BREAK "%s"), e->name, levels[e->level],
		      e->quiet ? ", rate-limited" : "", e->text, names[0] ? "; keys: " : "", names, help);
}

static void events(FILE *to)
{
#define GW_LOG_GROUP(title) (void)fprintf(to, "### %s\n", title);
#define GW_LOG_EVENT(name, level, rate, names, text, help) event(to, GW_LOGGED(name), names, help);
#include "base/log.def"
}

/* An error without a remedy does not compile. */
static void errors(FILE *to)
{
#define GW_REMEDY(name, text) const char *remedy_##name = text;
#include "tools/man/remedies.def"
#define GW_ERR(code, name, text, whose, retry)                                                                         \
	(void)fprintf(to, MAN_ENTRY("`%s` (%s, %d; exit code %d%s)", "%s"), text, #name, code, gw_err_exit_code(code), \
		      retry ? "; retryable" : "", remedy_##name);
#include "base/err.def"
}

static void metrics(FILE *to)
{
	static const char COUNTER[] = "counter", GAUGE[] = "gauge", HISTOGRAM[] = "histogram";

#define GW_METRIC(name, type, labels, help)                                                                            \
	(void)fprintf(to, MAN_ENTRY("`%s` (%s%s%s)", "%s"), #name, type, sizeof labels > 1 ? ", by " : "", labels,     \
		      help);
#include "daemon/common/metrics.def"
}

static void findings(FILE *to)
{
#define GW_FINDING(area, code, level, remedy)                                                                          \
	(void)fprintf(to, MAN_ENTRY("`%s` (%s, %s)", "%s"), #code, #area, #level, remedy);
#include "tools/cli/doctor/doctor.def"
}

static void troubles(FILE *to)
{
#define GW_TROUBLE(name, code, unhealthy, what, remedy)                                                                \
	(void)fprintf(to, MAN_ENTRY("`%s`%s: %s", "%s"), code, unhealthy ? " (unhealthy)" : "", what, remedy);
#include "report/trouble.def"
}

void man_table(FILE *to, const char *name)
{
	static const struct {
		const char *name;
		void (*write)(FILE *to);
	} tables[] = {
		{"verbs", verbs},	{"options", daemon_options},	  {"exits", exits},
		{"common-keys", common_keys}, {"advanced-keys", advanced_keys}, {"events", events},
		{"errors", errors},	{"metrics", metrics},		  {"findings", findings},
		{"troubles", troubles},
	};

	for (size_t i = 0; i < sizeof tables / sizeof tables[0]; i++)
		if (!strcmp(tables[i].name, name)) {
			tables[i].write(to);
			return;
		}
	errx(1, "@%s: no such table", name);
}
