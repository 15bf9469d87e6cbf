/* A front's life, and its thread. */
#include "daemon/front/front.h"

#include <stdio.h>
#include <unistd.h>

#include "base/num.h"
#include "io/os/sockets/socket_file.h"
#include "io/os/threads/thread.h"

#define SWEEP_MIN_NS 10000000ull
#define SWEEP_MAX_NS 1000000000ull

/* A look at all clients now and then costs less than a timer for each request. */
static void on_sweep(void *ctx)
{
	struct gw_front *f = ctx;
	const uint64_t shortest_ns =
		f->cfg.reply_timeout_ns ? gw_min_u64(f->cfg.idle_ns, f->cfg.reply_timeout_ns) : f->cfg.idle_ns;
	const uint64_t every_ns = gw_max_u64(gw_min_u64(shortest_ns / 8, SWEEP_MAX_NS), SWEEP_MIN_NS);

	gw_front_sweep(f, gw_loop_now_ns(f->loop));
	gw_front_settle(f);
	if (gw_timer_set(f->loop, &f->sweep, gw_loop_now_ns(f->loop) + every_ns))
		gw_abort("out of memory for the timer that ends late requests");
}

static void *run(void *arg)
{
	struct gw_front *f = arg;

	if (gw_loop_run(f->loop))
		gw_abort("the event loop of an HTTP server failed"); /* A new daemon will serve again. */
	return NULL;
}

int gw_front_init(struct gw_front *f, const struct gw_front_config *cfg, const struct gw_backend *backend,
		  struct gw_diag *why)
{
	f->cfg = *cfg;
	f->backend = backend;
	(void)snprintf(f->address, sizeof f->address, "%s", cfg->listen);
	f->listen_fd = -1;
	TAILQ_INIT(&f->queues[0]);
	TAILQ_INIT(&f->queues[1]);
	f->sweep = (struct gw_timer){.fire = on_sweep, .ctx = f};
	gw_run_names_init(&f->run_names);
	gw_wr_init(&f->text, (size_t)4 * GW_HTTP_HEAD_MAX);
	return gw_loop_new(&f->loop, why);
}

int gw_front_start(struct gw_front *f, struct gw_diag *why)
{
	int err = gw_front_listen(f, why);

	if (!err)
		err = gw_timer_set(f->loop, &f->sweep, 0);
	return err ? err : gw_thread_start(&f->thread, "gate", run, f);
}

void gw_front_stop(struct gw_front *f)
{
	gw_loop_stop(f->loop, 0);
	(void)pthread_join(f->thread, NULL);
}

void gw_front_close(struct gw_front *f)
{
	while (f->clients)
		gw_front_gone(f->clients);
}

void gw_front_free(struct gw_front *f)
{
	gw_front_free_dead(f);
	gw_spare_buffers_trim(&f->spares, 0, 0);
	gw_loop_free(f->loop);
	gw_socket_file_free(f->socket_file);
	if (f->listen_fd >= 0)
		(void)close(f->listen_fd);
	gw_wr_free(&f->text);
	gw_run_names_free(&f->run_names);
}
