#include "daemon/tunnel/tunnel_set.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/log.h"
#include "base/num.h"
#include "base/slist.h"
#include "daemon/tunnel/tunnel_codec.h"
#include "trust/key.h"

enum { THREADS_BY_DEFAULT = 2 }; /* one for each direction */

/* A tunnel on its way to the owner's thread. */
struct gw_tunnel_arrival {
	struct gw_tunnel_end end;
	struct gw_tunnel_arrival *next;
};

static void close_end(const struct gw_tunnel_end *end)
{
	(void)shutdown(end->fd, SHUT_RDWR);
	(void)close(end->fd);
}

const char *gw_tunnel_link_greeted(struct gw_tunnel_link *l, const char *own, struct gw_text policy)
{
	if (policy.n != strlen(own) || memcmp(policy.p, own, policy.n) != 0)
		return "the other side is for another policy";
	l->is_greeted = 1;
	return NULL;
}

static void on_lost(void *ctx)
{
	struct gw_tunnel_link *l = ctx;

	GW_SLIST_REMOVE(l->set->links, l);
	if (l->set->cfg.hooks.lost)
		l->set->cfg.hooks.lost(l);
	free(l);
}

static int start_workers(struct gw_tunnel_set *set, unsigned threads)
{
	if (!set->shared.workers)
		(void)gw_workers_new(&set->shared.workers, set->cfg.loop,
				     (unsigned)gw_min_u64(threads, GW_TUNNEL_THREADS_MAX), SIZE_MAX, NULL);
	return set->shared.workers ? 0 : GW_ENOMEM;
}

static void open_link(struct gw_tunnel_set *set, const struct gw_tunnel_end *end)
{
	struct gw_tunnel_link *l = start_workers(set, THREADS_BY_DEFAULT) ? NULL : calloc(1, set->cfg.link_bytes);
	struct gw_tunnel_hooks hooks = set->cfg.hooks;

	hooks.lost = on_lost;
	hooks.ctx = l;
	if (!l)
		close_end(end);
	if (!l || gw_tunnel_new(&l->tunnel, set->cfg.loop, &set->shared, end, &hooks)) {
		GW_LOG(tunnel_down, "host", end->host, "reason", "out of memory", NULL);
		free(l);
		return;
	}
	l->set = set;
	l->precision = end->precision;
	memcpy(l->host, end->host, sizeof l->host);
	(void)snprintf(l->island, sizeof l->island, "%s", end->island[0] ? end->island : end->host);
	l->next = set->links;
	set->links = l;
	hooks.tick(l, 0);
}

static void take_arrivals(struct gw_tunnel_set *set, int to_open)
{
	struct gw_tunnel_arrival *a, *following;

	pthread_mutex_lock(&set->shared.lock);
	a = set->arrivals;
	set->arrivals = NULL;
	pthread_mutex_unlock(&set->shared.lock);
	for (; a; a = following) {
		following = a->next;
		if (to_open)
			open_link(set, &a->end);
		else
			close_end(&a->end);
		gw_wipe(a, sizeof *a);
		free(a);
	}
}

static void on_arrival(struct gw_post *post)
{
	take_arrivals((struct gw_tunnel_set *)((char *)post - offsetof(struct gw_tunnel_set, arrival)), 1);
}

void gw_tunnel_set_take(struct gw_tunnel_set *set, const struct gw_tunnel_end *end)
{
	struct gw_tunnel_arrival *a = malloc(sizeof *a);

	if (!a) {
		close_end(end);
		return;
	}
	pthread_mutex_lock(&set->shared.lock);
	*a = (struct gw_tunnel_arrival){*end, set->arrivals};
	set->arrivals = a;
	if (!a->next)
		gw_loop_post(set->cfg.loop, &set->arrival);
	pthread_mutex_unlock(&set->shared.lock);
}

int gw_tunnel_set_shortage(struct gw_tunnel_set *set, char host[64])
{
	int is_short;

	pthread_mutex_lock(&set->shared.lock);
	is_short = set->shared.is_short;
	memcpy(host, set->shared.short_host, sizeof set->shared.short_host);
	pthread_mutex_unlock(&set->shared.lock);
	return is_short;
}

static int flush_all(void *ctx)
{
	struct gw_tunnel_set *set = ctx;

	if (set->cfg.before_sleep)
		set->cfg.before_sleep(set->cfg.hooks.thread);
	return gw_tunnel_flush_all(&set->shared, gw_loop_now_ns(set->cfg.loop));
}

int gw_tunnel_set_init(struct gw_tunnel_set *set, const struct gw_tunnel_set_config *cfg)
{
	*set = (struct gw_tunnel_set){.cfg = *cfg, .arrival.fn = on_arrival};
	(void)pthread_mutex_init(&set->shared.lock, NULL);
	set->shared.memory_bytes = cfg->memory_bytes;
	return cfg->threads && start_workers(set, cfg->threads) ? GW_ENOMEM : gw_loop_idle(cfg->loop, flush_all, set);
}

void gw_tunnel_set_stop_workers(struct gw_tunnel_set *set)
{
	if (set->cfg.loop)
		take_arrivals(set, 0); /* They would start workers again. */
	gw_workers_free(set->shared.workers);
	set->shared.workers = NULL;
}

void gw_tunnel_set_free(struct gw_tunnel_set *set)
{
	if (!set->cfg.loop)
		return;
	gw_tunnel_set_stop_workers(set);
	take_arrivals(set, 0);
	while (set->links)
		gw_tunnel_end(set->links->tunnel, "the daemon is stopping");
	for (size_t i = 0; i <= GW_TUNNEL_THREADS_MAX; i++)
		gw_tunnel_codec_free(set->shared.codecs[i]);
	(void)pthread_mutex_destroy(&set->shared.lock);
}
