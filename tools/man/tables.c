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

void man_options(struct roff *r, const struct opt *o)
{
	for (; o->name; o++) {
		roff_item(r, o->arg ? "`%s%s` *%s*" : "`%s%s`", o->name[1] ? "--" : "-", o->name, o->arg);
		roff_text(r, "%s", o->help);
	}
}

static void verbs(struct roff *r)
{
	char name[64];

	for (const struct cmd *const *c = commands; *c; c++) {
		roff_item(r, "`%s`", (*c)->verb);
		roff_text(r, "%s; see `%s`(1)", (*c)->does, man_name(name, (*c)->verb));
	}
}

static void daemon_options(struct roff *r)
{
	static const struct opt opts[] = {
#define GW_OPTION(code, name, arg, help) {name, sizeof arg > 1 ? arg : NULL, help},
#include "daemon/options.def"
		{NULL, NULL, NULL},
	};

	man_options(r, opts);
}

static void exits(struct roff *r)
{
#define GW_EXIT(code, text)                                                                                            \
	roff_item(r, "`%d`", code);                                                                                    \
	roff_text(r, "%s", text);
#include "tools/cli/exits.def"
}

static void keys(struct roff *r)
{
	char text[96];

	for (const struct gw_config_key *k = gw_config_keys; k < gw_config_keys + GW_CONFIG_KEYS; k++) {
		(void)snprintf(text, sizeof text, "[%s]", k->section);
		if (k == gw_config_keys || strcmp(k[-1].section, k->section))
			roff_heading(r, 2, text);
		roff_item(r, "`%s.%s`%s%s", k->section, k->name, k->def[0] ? " = " : "", k->def);
		roff_text(r, "%s", k->help);
		roff_macro(r, ".br");
		roff_text(r, "(%s; needs a %s)", gw_config_range(text, k), k->reload ? "reload" : "restart");
	}
}

static void event(struct roff *r, const struct gw_log_event *e, const char *names, const char *help)
{
	static const char *const levels[] = {[GW_LOG_ERR] = "error", "warning", "notice", "info", "debug"};

	roff_item(r, "`%s` (%s%s)", e->name, levels[e->level], e->quiet ? ", limited" : "");
	roff_text(r, "\"%s\"%s%s", e->text, names[0] ? "; keys: " : "", names);
	roff_macro(r, ".br");
	roff_text(r, "%s", help);
}

static void events(struct roff *r)
{
#define GW_LOG_GROUP(title) roff_heading(r, 2, title);
#define GW_LOG_EVENT(name, level, rate, names, text, help) event(r, GW_LOGGED(name), names, help);
#include "base/log.def"
}

/* An error without a remedy does not compile. */
static void errors(struct roff *r)
{
#define GW_REMEDY(name, text) const char *remedy_##name = text;
#include "tools/man/remedies.def"
#define GW_ERR(code, name, text, whose, retry)                                                                         \
	roff_item(r, "`%s` (%s, %d; exit code %d%s)", text, #name, code, gw_err_exit_code(code),                       \
		  retry ? "; may pass" : "");                                                                          \
	roff_text(r, "%s", remedy_##name);
#include "base/err.def"
}

static void metrics(struct roff *r)
{
	static const char COUNTER[] = "counter", GAUGE[] = "gauge", HISTOGRAM[] = "histogram";

#define GW_METRIC(name, type, labels, help)                                                                            \
	roff_item(r, "`%s` (%s%s%s)", #name, type, sizeof labels > 1 ? ", by " : "", labels);                          \
	roff_text(r, "%s", help);
#include "daemon/common/metrics.def"
}

static void findings(struct roff *r)
{
#define GW_FINDING(area, code, level, remedy)                                                                          \
	roff_item(r, "`%s` (%s, %s)", #code, #area, #level);                                                           \
	roff_text(r, "%s", remedy);
#include "tools/cli/doctor/doctor.def"
}

static void troubles(struct roff *r)
{
#define GW_TROUBLE(name, code, unhealthy, what, remedy)                                                                \
	roff_item(r, "`%s`%s: %s", code, unhealthy ? " (unhealthy)" : "", what);                                       \
	roff_text(r, "%s", remedy);
#include "report/trouble.def"
}

void man_table(struct roff *r, const char *name)
{
	static const struct {
		const char *name;
		void (*write)(struct roff *r);
	} tables[] = {
		{"verbs", verbs},     {"options", daemon_options}, {"exits", exits},
		{"keys", keys},	      {"events", events},	   {"errors", errors},
		{"metrics", metrics}, {"findings", findings},	   {"troubles", troubles},
	};

	for (size_t i = 0; i < sizeof tables / sizeof tables[0]; i++)
		if (!strcmp(tables[i].name, name)) {
			tables[i].write(r);
			return;
		}
	errx(1, "@%s: no such table", name);
}
