#include "daemon/gate/gates.h"

#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <stddef.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/log.h"
#include "config/budgets.h"
#include "io/os/files/fs_os.h"
#include "io/os/process/resources.h"

#define NO_ENGINE UINT32_MAX

struct one {
	struct gw_gates *gates;
	struct gw_gate *gate;
	char address[64];  /* of its engine */
	uint32_t engine;   /* its place, or NO_ENGINE */
	int serves;        /* it was told SERVES: of these */
	uint8_t run[16];
	uint64_t version;
	int down;          /* else: what it was told, or -1 */
	int prepared;      /* gw_gates_let began a change */
	int is_reloading, reloader_pidfd; /* from gw_gates_note_reload until the engine serves again */

	/* From the gate's thread: both post at most once at a time. */
	struct gw_post ready, wake;
	pthread_mutex_t lock;
	int is_ready, wakes;
	uint64_t wanted;
};

struct gw_gates {
	struct gw_loop *loop;
	struct gw_gates_hooks hooks;
	struct gw_token_file token, engine_key;
	struct gw_engine_status engines[GW_ENGINES_MAX];
	struct one v[GW_CONFIG_GATES_MAX];
	uint32_t n;
};

/* --- from the gates' threads --- */

static void ready_here(struct gw_post *post)
{
	struct one *o = (struct one *)((char *)post - offsetof(struct one, ready));

	pthread_mutex_lock(&o->lock);
	o->is_ready = 0;
	pthread_mutex_unlock(&o->lock);
	if (o->engine != NO_ENGINE)
		o->gates->hooks.ready(o->gates->hooks.ctx, o->engine);
}

static void wake_here(struct gw_post *post)
{
	struct one *o = (struct one *)((char *)post - offsetof(struct one, wake));
	uint64_t wanted;

	pthread_mutex_lock(&o->lock);
	o->wakes = 0;
	wanted = o->wanted;
	pthread_mutex_unlock(&o->lock);
	o->gates->hooks.wake(o->gates->hooks.ctx, wanted);
}

static void post_once(struct one *o, int *posted, struct gw_post *post)
{
	int first;

	pthread_mutex_lock(&o->lock);
	first = !*posted;
	*posted = 1;
	pthread_mutex_unlock(&o->lock);
	if (first)
		gw_loop_post(o->gates->loop, post);
}

static void on_ready(void *ctx, const uint8_t run[16], uint64_t version)
{
	struct one *o = ctx;

	(void)run;
	(void)version;
	post_once(o, &o->is_ready, &o->ready);
}

static void on_wake(void *ctx, uint64_t version)
{
	struct one *o = ctx;

	pthread_mutex_lock(&o->lock);
	o->wanted = version;
	pthread_mutex_unlock(&o->lock);
	post_once(o, &o->wakes, &o->wake);
}

/* --- which engine is behind which gate --- */

static uint32_t find_engine(const struct gw_gates *g, const struct one *o)
{
	uint32_t attached = 0, last = NO_ENGINE;

	for (uint32_t i = 0; i < GW_ENGINES_MAX; i++) {
		const struct gw_engine_status *st = &g->engines[i];

		if (!st->ranks)
			continue;
		if (!strcmp(st->address, o->address))
			return i;
		attached++;
		last = i;
	}
	return g->n == 1 && attached == 1 && !g->engines[last].address[0] ? last : NO_ENGINE;
}

/* --- telling --- */

static void tell_down(struct one *o, enum gw_admit_down down, int halted)
{
	struct gw_admit_event ev = {.kind = GW_AE_DOWN, .down = down, .halted = halted};

	if (!o->serves && o->down == (int)down)
		return;
	o->serves = o->prepared = 0;
	o->down = (int)down;
	gw_gate_tell(o->gate, &ev);
}

static void forget_reload(struct one *o)
{
	if (o->is_reloading && o->reloader_pidfd >= 0)
		(void)close(o->reloader_pidfd);
	o->is_reloading = 0;
}

static void tell_serves(struct one *o, const struct gw_engine_status *st)
{
	struct gw_admit_event ev = {.kind = GW_AE_SERVES, .version = st->served};

	memcpy(ev.run, st->run, sizeof ev.run);
	forget_reload(o);
	o->serves = 1;
	o->prepared = 0;
	o->version = st->served;
	memcpy(o->run, st->run, sizeof o->run);
	gw_gate_keeps_kv_cache(o->gate, st->keeps_kv_cache);
	gw_gate_converts_to(o->gate, st->converts_to);
	gw_gate_tell(o->gate, &ev);
}

static void look(struct one *o, int changes)
{
	const struct gw_engine_status *st = o->engine == NO_ENGINE ? NULL : &o->gates->engines[o->engine];

	if (!st || st->ranks < st->ranks_wanted)
		tell_down(o, GW_DOWN_ENGINE, 0);
	else if (st->state == GW_ENGINE_POISONED)
		tell_down(o, GW_DOWN_POISONED, 1);
	else if (st->waits)
		tell_down(o, GW_DOWN_WAITING, 0);
	else if (st->served == GW_VERSION_NONE)
		tell_down(o, GW_DOWN_UNPROVEN, 0);
	else if (!o->serves || o->version != st->served || memcmp(o->run, st->run, sizeof o->run) != 0 || (o->prepared && !changes))
		tell_serves(o, st);
}

void gw_gates_engine(struct gw_gates *g, uint32_t engine, const struct gw_engine_status *st, int changes)
{
	if (!g)
		return;
	g->engines[engine] = *st;
	for (uint32_t i = 0; i < g->n; i++) {
		uint32_t before = g->v[i].engine;

		g->v[i].engine = find_engine(g, &g->v[i]);
		/* One that is still there was taken for the engine: it will change without asking this gate. */
		if (g->v[i].engine != before)
			tell_down(&g->v[i], GW_DOWN_ENGINE, before != NO_ENGINE && g->engines[before].ranks);
		if (g->v[i].engine == engine || g->v[i].engine != before)
			look(&g->v[i], changes);
	}
}

int gw_gates_let(struct gw_gates *g, uint32_t engine, const uint8_t run[16], uint64_t version)
{
	struct gw_admit_event ev = {.kind = GW_AE_PREPARE, .version = version};
	int all = 1;

	memcpy(ev.run, run, sizeof ev.run);
	for (uint32_t i = 0; g && i < g->n; i++) {
		struct one *o = &g->v[i];

		if (o->engine != engine || gw_gate_is_ready(o->gate, run, version))
			continue;
		o->prepared = 1;
		gw_gate_tell(o->gate, &ev);
		all &= gw_gate_is_ready(o->gate, run, version);
	}
	return all;
}

void gw_gates_newest(struct gw_gates *g, const uint8_t run[16], uint64_t version, int stale, uint64_t eta_ns)
{
	struct gw_admit_event ev = {.kind = GW_AE_NEWEST, .version = version, .stale = stale, .eta_ns = eta_ns};

	memcpy(ev.run, run, sizeof ev.run);
	for (uint32_t i = 0; g && i < g->n; i++)
		gw_gate_tell(g->v[i].gate, &ev);
}

void gw_gates_name_run(struct gw_gates *g, const uint8_t run[16])
{
	for (uint32_t i = 0; g && i < g->n; i++)
		gw_gate_name_run(g->v[i].gate, run);
}

/* --- life --- */

static int open_one(struct one *o, const struct gw_config *cfg, const char *listen, const char *engine, struct gw_diag *why)
{
	struct gw_gate_config c = {
		.listen = listen,
		.engine = o->address,
		.body_max_bytes = cfg->gate_body_max,
		.body_budget_bytes = gw_config_budgets(cfg, gw_resources_read("").memory).gate,
		.tunnel_memory_bytes = gw_config_budgets(cfg, gw_resources_read("").memory).tunnels,
		.engine_timeout_ns = cfg->gate_engine_timeout,
		.idle_ns = cfg->gate_idle,
		.health_ns = cfg->gate_health,
		.stall_ns = cfg->limits_stall,
		.max_cache_age = cfg->gate_max_cache_age,
		.unmet_status = (unsigned)cfg->gate_unmet_status,
		.admit = {(uint32_t)cfg->gate_requests, (uint32_t)cfg->gate_waiting, cfg->gate_wait, cfg->gate_wait_max, cfg->gate_drain,
			  !strcmp(cfg->gate_stale, "refuse")},
		.access.token = o->gates->token,
		.engine_key = o->gates->engine_key,
		.host = cfg->host_name,
		.policy = cfg->serve_policy,
		.ready = on_ready,
		.wake = on_wake,
		.ctx = o,
	};

	o->engine = NO_ENGINE;
	o->down = -1;
	o->ready.fn = ready_here;
	o->wake.fn = wake_here;
	(void)snprintf(o->address, sizeof o->address, "%s", engine);
	pthread_mutex_init(&o->lock, NULL);
	(void)gw_engine_kind_of(cfg->gate_kind, &c.kind); /* was checked */
	(void)gw_allow_parse(&c.access.allow, cfg->gate_allow, NULL);
	return gw_gate_new(&o->gate, &c, why);
}

static int open_secrets(struct gw_gates *g, const struct gw_config *cfg, struct gw_diag *why)
{
	int err = gw_token_file_open(&g->token, gw_fs_os(), cfg->gate_token_file, GW_CLIENT_TOKEN_MIN, why);

	if (err)
		return gw_diag_wrap(why, err, "gate.token_file");
	err = gw_token_file_open(&g->engine_key, gw_fs_os(), cfg->gate_engine_key_file, 1, why);
	return err ? gw_diag_wrap(why, err, "gate.engine_key_file") : 0;
}

int gw_gates_new(struct gw_gates **out, struct gw_loop *loop, const struct gw_config *cfg, const struct gw_gates_hooks *hooks,
		 struct gw_diag *why)
{
	struct gw_config_gates a;
	struct gw_gates *g;
	int err = gw_config_gates(&a, cfg, why);

	*out = NULL;
	if (err || !a.n)
		return err;
	g = calloc(1, sizeof *g);
	if (!g)
		return GW_ENOMEM;
	g->loop = loop;
	g->hooks = *hooks;
	err = open_secrets(g, cfg, why);
	for (uint32_t i = 0; !err && i < a.n; i++) {
		g->v[i].gates = g;
		err = open_one(&g->v[i], cfg, a.listen[i], a.engine[i], why);
		g->n = i + 1;
		if (!err)
			GW_LOG(gate_open, "address", a.listen[i], "engine", a.engine[i], NULL);
	}
	if (err) {
		gw_gates_free(g);
		return err;
	}
	*out = g;
	return 0;
}

struct gw_gate *gw_gates_at(const struct gw_gates *g, uint32_t i)
{
	return g && i < g->n ? g->v[i].gate : NULL;
}

uint32_t gw_gates_of_engine(const struct gw_gates *g, uint32_t engine)
{
	uint32_t i = 0;

	while (g && i < g->n && g->v[i].engine != engine)
		i++;
	return i;
}

void gw_gates_note_reload(struct gw_gates *g, uint32_t i, int pidfd)
{
	if (!gw_gates_at(g, i))
		return;
	forget_reload(&g->v[i]);
	g->v[i].is_reloading = 1;
	g->v[i].reloader_pidfd = fcntl(pidfd, F_DUPFD_CLOEXEC, 0);
}

int gw_gates_has_workers(const struct gw_gates *g, uint32_t i)
{
	const struct one *o = &g->v[i];

	if (o->is_reloading && o->down == GW_DOWN_ENGINE)
		return poll(&(struct pollfd){.fd = o->reloader_pidfd, .events = POLLIN}, 1, 0) <= 0;
	return o->serves || o->down == GW_DOWN_UNPROVEN || o->down == GW_DOWN_WAITING;
}

void gw_gates_free(struct gw_gates *g)
{
	if (!g)
		return;
	for (uint32_t i = 0; i < g->n; i++) {
		gw_gate_free(g->v[i].gate); /* NULL where it did not open */
		forget_reload(&g->v[i]);
		pthread_mutex_destroy(&g->v[i].lock);
	}
	gw_token_file_close(&g->token);
	gw_token_file_close(&g->engine_key);
	free(g);
}
