#include "daemon/rollout/adapters.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/hex.h"
#include "base/log.h"
#include "base/publish.h"
#include "base/utf8.h"
#include "board/board.h"
#include "daemon/common/bounded.h"
#include "daemon/gate/adapters_engine.h"
#include "daemon/attach/held.h"
#include "patch/disk/disk.h"
#include "patch/disk/match.h"
#include "swarm/swarm.h"

#define TICK_NS 100000000ull
#define RETRY_NS 10000000000ull
enum { SWEEP_TICKS = 10, DIR_MAX = 900, NAMES_BYTES = 16384 };

struct listed {
	struct gw_adapter is[GW_HEAD_ADAPTERS_MAX];
	uint64_t retry_ns[GW_HEAD_ADAPTERS_MAX];
	uint32_t n;
};

struct gw_adapters {
	struct gw_job job; /* makes or removes one folder: */
	char label[256];
	struct gw_held *held; /* NULL: removes */
	struct gw_model_print print;
	struct gw_adapter_misreading misreading;
	struct gw_diag why;
	int busy;

	const struct gw_env *env;
	struct gw_objects *objects;
	const struct gw_slots *slots;
	char dir[DIR_MAX];
	int had_some, ticks; /* before this start; the timer runs */
	unsigned turn;
	struct gw_timer timer;
	struct listed listed;
	uint64_t sequence; /* of the head that gw_adapters_look() last saw */
	char refusal[GW_RECORD_ERROR_MAX]; /* of the last adapter that could not be written */
	struct gw_adapter_engine *engines[GW_CONFIG_GATES_MAX];
	uint32_t engine_count;
};

/* listed->n where it is not listed. */
static uint32_t place_of(const struct listed *l, const char *label)
{
	uint32_t i = 0;

	while (i < l->n && strcmp(l->is[i].label, label))
		i++;
	return i;
}

/* --- on the worker --- */

/* One that an earlier start left may be in an engine's use: it stays where it is right. */
static int write_folder(struct gw_adapters *a, const struct gw_patch *pt, const char *path)
{
	const struct gw_env *env = a->env;
	struct gw_patch_info info;
	uint64_t model[2];
	int err;

	gw_patch_info(pt, &info);
	if (!info.anchor || memcmp(info.to_print, a->print.lane, sizeof model))
		return gw_diag_set(&a->why, GW_EFINGERPRINT, "the adapter's content does not match its manifest");
	if (!gw_match_path(pt, env->fs, env->pool, NULL, path, model, NULL))
		return 0;
	(void)gw_publish_remove(env->fs, path);
	err = gw_publish_folder(env->fs, a->dir, &a->why);
	return err ? err : gw_disk_apply(pt, NULL, env->fs, env->pool, NULL, path, NULL, &a->why);
}

static int inspect_folder(struct gw_adapters *a, const char *path)
{
	struct gw_checkpoint *c;
	const int err = gw_checkpoint_open(&c, a->env->fs, path, &a->why);

	if (err)
		return err;
	a->misreading = gw_adapter_find_misreading(c);
	gw_checkpoint_close(c);
	return 0;
}

static int work(struct gw_job *job, unsigned worker)
{
	struct gw_adapters *a = (struct gw_adapters *)(void *)job;
	char path[sizeof a->dir + sizeof a->label];
	struct gw_patch *pt;
	int err;

	(void)worker;
	(void)snprintf(path, sizeof path, "%s/%s", a->dir, a->label);
	if (!a->held)
		return gw_publish_remove(a->env->fs, path);
	err = gw_patch_open(&pt, a->held->patch.p, a->held->patch.n, &a->why);
	if (err)
		return err;
	err = write_folder(a, pt, path);
	gw_patch_close(pt);
	return err ? err : inspect_folder(a, path);
}

/* --- folders --- */

static void refuse(struct gw_adapters *a, uint32_t i, const char *why)
{
	char text[2 * sizeof a->refusal];

	GW_LOG(adapter_refused, "adapter", a->listed.is[i].label, "error", why, NULL);
	(void)snprintf(text, sizeof text, "adapter %s: %s", a->listed.is[i].label, why);
	(void)gw_utf8_clean(a->refusal, sizeof a->refusal, text);
	a->listed.retry_ns[i] = gw_loop_now_ns(a->env->loop) + RETRY_NS;
}

static void done(struct gw_job *job, int err)
{
	struct gw_adapters *a = (struct gw_adapters *)(void *)job;
	uint32_t i = a->held && !a->env->stopping ? place_of(&a->listed, a->label) : a->listed.n;

	if (i < a->listed.n && err) {
		refuse(a, i, a->why.text[0] ? a->why.text : gw_err_text(err));
		gw_objects_doubt(a->objects, &a->held->id);
	} else if (i < a->listed.n) {
		a->listed.is[i].ready = 1;
		a->listed.is[i].misreading = a->misreading;
	}
	gw_held_free(a->held);
	a->held = NULL;
	a->busy = 0;
	if (!err) {
		a->turn = 0;
		(void)gw_timer_set(a->env->loop, &a->timer, gw_loop_now_ns(a->env->loop));
	}
}

static void submit(struct gw_adapters *a, const char *label)
{
	int err;

	(void)snprintf(a->label, sizeof a->label, "%s", label);
	a->job = (struct gw_job){.work = work, .done = done};
	a->why.text[0] = 0;
	a->busy = 1;
	err = gw_workers_submit(a->env->workers, &a->job);
	if (err)
		done(&a->job, err);
}

static void unpack(struct gw_adapters *a, const struct gw_head *h, uint32_t i)
{
	const struct gw_board *b = gw_node_board(a->env->node);
	const struct gw_manifest *m = gw_board_manifest(b, &h->adapters.v[i].manifest, NULL);
	struct gw_adapter *it = &a->listed.is[i];
	struct gw_swarm_object o = {0};
	const char *odd = m ? gw_adapter_unbound(m, h, gw_board_version(b, m->run, m->from)) : NULL;

	if (odd)
		refuse(a, i, odd);
	else if (m)
		(void)gw_swarm_object(gw_node_swarm(a->env->node), &m->id, &o);
	if (!o.whole || !(a->held = gw_held_new(a->env, a->objects, &m->id)))
		return;
	memcpy(it->run, m->run, sizeof it->run);
	it->from = m->from;
	it->to = m->to;
	a->print = m->after;
	submit(a, it->label);
}

/* Names that do not fit are found by a later sweep. */
struct listing {
	struct gw_fs *fs;
	size_t n;
	char dir[DIR_MAX], names[NAMES_BYTES];
};

static int note_name(void *ctx, const char *name)
{
	struct listing *l = ctx;
	const size_t n = strlen(name) + 1;

	if (n > sizeof l->names - l->n)
		return GW_ELIMIT;
	memcpy(l->names + l->n, name, n);
	l->n += n;
	return 0;
}

static int list_names(void *arg, struct gw_diag *why)
{
	struct listing *l = arg;

	(void)why;
	return gw_fs_list(l->fs, l->dir, note_name, l);
}

static void remove_unused(struct gw_adapters *a, const char *name)
{
	int used = place_of(&a->listed, name) < a->listed.n;

	for (uint32_t i = 0; !used && i < a->engine_count; i++)
		used = gw_adapter_engine_uses(a->engines[i], name);
	if (!used)
		submit(a, name);
}

static void sweep(struct gw_adapters *a)
{
	struct listing l = {.fs = a->env->fs};

	memcpy(l.dir, a->dir, sizeof l.dir);
	(void)gw_bounded_call(list_names, &l, sizeof l, NULL);
	for (size_t at = 0; at < l.n && !a->busy; at += strlen(l.names + at) + 1)
		remove_unused(a, l.names + at);
}

/* --- following the head --- */

static const struct gw_head *head_of(const struct gw_env *env)
{
	return gw_board_head(gw_node_board(env->node), env->cfg->serve_policy);
}

static void list_anew(struct listed *l, const struct gw_head_adapters *now)
{
	const struct listed old = *l;

	*l = (struct listed){.n = now->count};
	for (uint32_t i = 0, k; i < l->n; i++) {
		char id[9];

		l->is[i].version = now->v[i].version;
		(void)snprintf(l->is[i].label, sizeof l->is[i].label, "%.32s@%llu.%s", now->v[i].name,
			       (unsigned long long)now->v[i].version, gw_hex(id, now->v[i].manifest.b, 4));
		if ((k = place_of(&old, l->is[i].label)) < old.n) {
			l->is[i] = old.is[k];
			l->retry_ns[i] = old.retry_ns[k];
		}
	}
}

static void tick(void *ctx)
{
	struct gw_adapters *a = ctx;
	const struct gw_head *h = head_of(a->env);
	uint64_t now = gw_loop_now_ns(a->env->loop);

	a->ticks = !gw_timer_set(a->env->loop, &a->timer, now + TICK_NS);
	if (!h || !gw_slots_heads_durable(a->slots))
		return;
	list_anew(&a->listed, &h->adapters);
	for (uint32_t i = 0; i < a->engine_count; i++)
		gw_adapter_engine_offer(a->engines[i], a->listed.is, a->listed.n);
	if (!a->busy && a->turn++ % SWEEP_TICKS == 0)
		sweep(a);
	/* A trainer that names each step anew needs the last one first. */
	for (uint32_t i = a->listed.n; !a->busy && i--;)
		if (!a->listed.is[i].ready && now >= a->listed.retry_ns[i])
			unpack(a, h, i);
}

static int is_any_awaited(const struct gw_adapters *a)
{
	for (uint32_t i = 0; i < a->engine_count; i++)
		if (gw_adapter_engine_is_awaited(a->engines[i]))
			return 1;
	return 0;
}

void gw_adapters_look(struct gw_adapters *a)
{
	const struct gw_head *h = a ? head_of(a->env) : NULL;

	if (!h || (a->ticks && h->sequence == a->sequence))
		return;
	a->sequence = h->sequence;
	if (a->ticks || a->had_some || h->adapters.count || is_any_awaited(a))
		a->ticks = !gw_timer_set(a->env->loop, &a->timer, gw_loop_now_ns(a->env->loop));
}

/* --- for health --- */

/* The least that an engine has made of it. Each engine that has left its base will be followed by the others. */
static enum gw_adapter_state state_of(const struct gw_adapters *a, const struct listed *l, uint32_t i,
				      char refusal[GW_RECORD_ERROR_MAX])
{
	enum gw_adapter_state least = a->engine_count ? GW_ADAPTER_LOADED : GW_ADAPTER_VERIFIED;

	if (!l->is[i].ready && !l->retry_ns[i])
		return GW_ADAPTER_FETCHING;
	if (!l->is[i].ready) {
		memcpy(refusal, a->refusal, sizeof a->refusal);
		return GW_ADAPTER_REFUSED;
	}
	for (uint32_t k = 0; k < a->engine_count; k++) {
		enum gw_adapter_state s = gw_adapter_engine_state(a->engines[k], l->is[i].label, refusal);

		if (s == GW_ADAPTER_OUTDATED)
			return s;
		least = s < least ? s : least;
	}
	return least;
}

/* It goes by the newest head, so that `godwit wait` never takes an abandoned version for the one that has its number. */
int gw_adapters_pack(const struct gw_adapters *a, struct gw_wr *w, char refusal[GW_RECORD_ERROR_MAX])
{
	const struct gw_head *h = a ? head_of(a->env) : NULL;
	struct listed now;
	int refused = 0;

	refusal[0] = 0;
	if (!h)
		return 0;
	now = a->listed;
	list_anew(&now, &h->adapters);
	for (uint32_t i = 0; i < now.n; i++) {
		const struct gw_adapter *it = &now.is[i];
		enum gw_adapter_state state = state_of(a, &now, i, refusal);

		gw_text_pack(w, (struct gw_text){it->label, strcspn(it->label, "@")});
		gw_wr_varint(w, it->version);
		gw_wr_varint(w, state);
		refused |= state == GW_ADAPTER_REFUSED;
	}
	return refused;
}

int gw_adapters_have_engines(const struct gw_adapters *a)
{
	return a && a->engine_count;
}

/* --- life --- */

/* Engines have another working directory. */
static int find_dir(struct gw_adapters *a)
{
	const char *state = a->env->cfg->host_state;
	char here[DIR_MAX] = "";
	struct gw_stat st;

	if (state[0] != '/' && !getcwd(here, sizeof here))
		return GW_ELIMIT;
	if (snprintf(a->dir, sizeof a->dir, "%s%s%s/adapters", here, here[0] ? "/" : "", state) >= DIR_MAX)
		return GW_ELIMIT;
	a->had_some = !gw_fs_stat(a->env->fs, a->dir, &st);
	return 0;
}

int gw_adapters_new(struct gw_adapters **out, const struct gw_env *env, struct gw_objects *objects,
		    const struct gw_slots *slots, struct gw_gates *gates)
{
	struct gw_adapters *a = calloc(1, sizeof *a);
	struct gw_gate *gate;
	int err;

	if (!a)
		return GW_ENOMEM;
	a->env = env;
	a->objects = objects;
	a->slots = slots;
	a->timer = (struct gw_timer){.fire = tick, .ctx = a};
	err = find_dir(a);
	while (!err && strcmp(env->cfg->gate_kind, "generic") && (gate = gw_gates_at(gates, a->engine_count)))
		err = gw_adapter_engine_new(&a->engines[a->engine_count++], env->loop, gate, a->dir);
	if (err)
		gw_adapters_free(a);
	else
		*out = a;
	return err;
}

void gw_adapters_free(struct gw_adapters *a)
{
	if (!a)
		return;
	gw_timer_stop(a->env->loop, &a->timer);
	for (uint32_t i = 0; i < a->engine_count; i++)
		gw_adapter_engine_free(a->engines[i]);
	free(a);
}
