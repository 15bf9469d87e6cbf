#include "daemon/monitor.h"

#include <config.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/num.h"
#include "daemon/core.h"
#include "daemon/metrics_host.h"
#include "daemon/service.h"
#include "daemon/web.h"
#include "io/os/clock.h"

#define TIMEOUT_NS 30000000000ull

struct gw_monitor {
	struct gw_core *core;
	struct gw_web *web;
	uint64_t started_ns, queries;
};

static void metrics(struct gw_monitor *m, struct gw_web_reply *r)
{
	struct gw_scrape s;

	gw_scrape_begin(&s);
	gw_metrics_host(m->core, &s);
	gw_scrape_real(&s, GW_M_process_start_time_seconds, GW_NO_LABELS, (double)m->started_ns / 1e9);
	gw_scrape_u64(&s, GW_M_godwit_monitor_queries_total, GW_NO_LABELS, m->queries);
	gw_scrape_end(&s, &r->body);
}

static void live(struct gw_monitor *m, struct gw_web_reply *r)
{
	(void)m;
	gw_wr_print(&r->body, "alive\n");
}

static void ready(struct gw_monitor *m, struct gw_web_reply *r)
{
	if (gw_service_ready(m->core, &r->body))
		gw_wr_print(&r->body, "ready\n");
	else
		r->status = 503;
}

static struct gw_web_reply *local(struct gw_monitor *m, const char *path)
{
	static const struct {
		const char *path, *type;
		void (*write)(struct gw_monitor *m, struct gw_web_reply *r);
	} routes[] = {  {"/metrics", GW_METRICS_TYPE, metrics},
		{"/livez", "text/plain", live},		  {"/readyz", "text/plain", ready},
	};

	for (size_t i = 0; i < sizeof routes / sizeof routes[0]; i++) {
		struct gw_web_reply *r;

		if (strcmp(path, routes[i].path))
			continue;
		r = gw_web_reply_new(200, routes[i].type);
		if (r)
			routes[i].write(m, r);
		return r;
	}
	return gw_web_reply_text(404,
				 "this port has /metrics, /livez, /readyz");
}

static void request(void *monitor, struct gw_web_client *c, const char *path, const char *query)
{
	(void)query;
	gw_web_answer(c, local(monitor, path));
}

/* --- life --- */

/* Several daemons on one machine share the default: that must not keep any from starting. */
static int not_open(const struct gw_config *cfg, int err, const char *text, struct gw_diag *why)
{
	struct gw_config defaults;

	gw_config_defaults(&defaults);
	if (strcmp(cfg->monitor_listen, defaults.monitor_listen))
		return gw_diag_set(why, err, "monitor.listen: cannot listen on %s: %s; name another address, or none",
				   cfg->monitor_listen, text);
	GW_LOG(monitor_missing, "address", cfg->monitor_listen, "error", text, NULL);
	return 0;
}

int gw_monitor_new(struct gw_monitor **out, struct gw_core *core, struct gw_diag *why)
{
	struct gw_web_config web = {.listen = core->cfg->monitor_listen, .timeout_ns = TIMEOUT_NS, .request = request};
	struct gw_diag refused = {""};
	struct gw_monitor *m;
	int err;

	*out = NULL;
	if (!web.listen[0])
		return 0;
	web.ctx = m = calloc(1, sizeof *m);
	err = m ? gw_web_new(&m->web, core->loop, &web, &refused) : GW_ENOMEM;
	if (err) {
		free(m);
		return not_open(core->cfg, err, refused.text[0] ? refused.text : gw_err_text(err), why);
	}
	m->core = core;
	m->started_ns = gw_clock_wall_ns();
	GW_LOG(monitor_open, "address", web.listen, NULL);
	*out = m;
	return 0;
}

void gw_monitor_free(struct gw_monitor *m)
{
	if (!m)
		return;
	gw_web_free(m->web);
	free(m);
}
