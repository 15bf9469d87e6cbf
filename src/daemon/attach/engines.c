#include "daemon/attach/engines.h"

#include <poll.h>
#include <unistd.h>

#include "daemon/attach/inner.h"
#include "io/os/process/pidfd.h"

int gw_engines_new(struct gw_engines **out, const struct gw_attach_config *cfg, const char *path, struct gw_diag *why)
{
	struct gw_engines *e = calloc(1, sizeof *e);
	int err = 0;

	assert(cfg->engines >= 1 && cfg->engines <= GW_ENGINES_MAX);
	if (!e)
		return GW_ENOMEM;
	e->cfg = *cfg;
	for (uint32_t i = 0; i < cfg->engines; i++) {
		if (gw_driver_init(&e->drivers[i], &e->cfg, i))
			err = GW_ENOMEM;
		e->drivers[i].reloading_pidfd = -1;
	}
	if (!err)
		err = gw_engines_listen(e, path, why);
	if (err)
		gw_engines_free(e);
	else
		*out = e;
	return err;
}

void gw_engines_stop(struct gw_engines *e)
{
	for (uint32_t i = 0; e && i < e->cfg.engines; i++)
		gw_driver_stop(&e->drivers[i]);
}

static void watch_reloader(struct gw_attach_driver *d, const struct gw_attach_rank *rank)
{
	if (d->reloading_pidfd >= 0)
		(void)close(d->reloading_pidfd);
	if (!rank || !rank->peer || gw_pidfd_of_peer(gw_peer_fd(rank->peer), &d->reloading_pidfd))
		d->reloading_pidfd = -1;
}

int gw_engines_reloader_has_ended(const struct gw_engines *e, uint32_t engine)
{
	return poll(&(struct pollfd){.fd = e->drivers[engine].reloading_pidfd, .events = POLLIN}, 1, 0) > 0;
}

int gw_engines_reloader_pidfd(const struct gw_engines *e, uint32_t engine)
{
	return e->drivers[engine].reloading_pidfd;
}

void gw_engines_free(struct gw_engines *e)
{
	if (!e)
		return;
	gw_engines_stop(e); /* A start that has failed has not done this. */
	gw_server_free(e->server);
	for (uint32_t i = 0; i < e->cfg.engines; i++) {
		watch_reloader(&e->drivers[i], NULL);
		gw_driver_end_absence(&e->drivers[i]);
		gw_driver_free(&e->drivers[i]);
	}
	free(e);
}

uint32_t gw_engines_count(const struct gw_engines *e)
{
	return e->cfg.engines;
}

int gw_engines_command(struct gw_engines *e, uint32_t engine, const struct gw_engine_command *c, struct gw_diag *why)
{
	assert(engine < e->cfg.engines);
	if (c->kind == GW_EC_RELOAD && e->drivers[engine].instance)
		watch_reloader(&e->drivers[engine], e->drivers[engine].instance->ranks[0]);
	return gw_driver_command(&e->drivers[engine], c, why);
}

void gw_engines_status(const struct gw_engines *e, uint32_t engine, struct gw_engine_status *status)
{
	const struct gw_attach_driver *d = &e->drivers[engine];

	assert(engine < e->cfg.engines);
	*status = d->history;
	status->has_earlier_jobs = d->earlier_jobs > 0;
	status->may_compute = engine == 0 && e->serving_unattached; /* Those ranks have no place of their own yet. */
	gw_engine_status(d->machine, gw_loop_now_ns(e->cfg.loop), status);
	if (d->instance)
		gw_instance_status(d->instance, status);
}

void gw_engines_forget_departed(struct gw_engines *e)
{
	for (uint32_t i = 0; i < e->cfg.engines; i++)
		if (!e->drivers[i].instance)
			e->drivers[i].history.last_error[0] = 0;
}

struct gw_weight_bytes gw_engines_bytes(const struct gw_engines *e)
{
	struct gw_weight_bytes sum = {0};
	struct gw_engine_status st;

	for (uint32_t i = 0; i < e->cfg.engines; i++) {
		gw_engines_status(e, i, &st);
		sum.in_place += st.bytes.in_place;
		sum.by_loader += st.bytes.by_loader;
		sum.unverified += st.bytes.unverified;
		sum.unused += st.bytes.unused;
	}
	return sum;
}

struct gw_supervision *gw_engines_supervision(struct gw_engines *e)
{
	return &e->supervision;
}

static enum gw_engine_notice most_serious_sent(const struct gw_engines *e)
{
	static const enum gw_engine_notice in_order[] = {
#define GW_ENGINE_NOTICE(NAME, code, KIND, name) code,
#include "wire/engine_notice.def"
#undef GW_ENGINE_NOTICE
	};

	for (size_t i = 0; i < sizeof in_order / sizeof *in_order; i++)
		if (gw_loop_now_ns(e->cfg.loop) < e->notices[in_order[i]].until_ns)
			return in_order[i];
	return GW_ENGINE_NOTICE_NONE;
}

enum gw_engine_notice gw_engines_notice(const struct gw_engines *e, const char **text)
{
	const enum gw_engine_notice sent = most_serious_sent(e);

	for (const struct gw_attach_driver *d = e->drivers; d < e->drivers + e->cfg.engines; d++) {
		if (d->instance && d->instance->files.outdated[0]) {
			*text = d->instance->files.outdated;
			return GW_ENGINE_NOTICE_STOPPED;
		}
	}
	*text = e->notices[sent].text;
	return sent;
}
