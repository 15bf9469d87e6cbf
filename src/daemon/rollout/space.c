#include "daemon/rollout/space.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/statvfs.h>

#include "base/log.h"
#include "base/publish.h"
#include "board/board.h"
#include "daemon/common/anchor_lifetime.h"
#include "io/os/bar.h"

#define MEASURE_NS 2000000000ull
#define REVIEW_NS 50000000ull

/* Sizes in tenths of a model. */
enum {
	NEEDED_WITH_BASE = 3,
	NEEDED_WITHOUT_BASE = 20,
	/* From here on, a host also keeps and builds anchors for its region. */
	AMPLE_WITH_BASE = 13,
	AMPLE_WITHOUT_BASE = 44,
	/* A directory, and the merged patch that it is written from. */
	DIRECTORY = 11,
};

enum { CHECKPOINT_DEPTH = 2, DEPTH_MAX = 4, BLOCK_BYTES = 512 };

struct usage {
	uint64_t used, free;
	uint64_t largest_checkpoint; /* It may hold an earlier model of another size. */
};

struct gw_space {
	struct gw_job job;
	struct usage measured; /* by the job */
	int is_measuring;
	uint64_t measure_ns;

	const struct gw_env *env;
	struct gw_objects *objects;
	struct usage usage;
	uint64_t model_bytes;
	int uses_base;
	struct gw_digest *held; /* objects that the node waits to have opened */
	size_t held_count;
	uint64_t review_ns;
	char refusal[256];
};

/* --- Measuring --- */

struct walk {
	struct gw_fs *fs;
	const char *dir;
	unsigned depth;
	struct usage *usage;
};

/* It counts blocks, because an object that is still arriving has holes. It follows no link, so a base does not count.
 */
static int add_entry(void *ctx, const char *name)
{
	const struct walk *w = ctx;
	char *path = gw_path_join(w->dir, name);
	struct stat st;

	if (path && !lstat(path, &st)) {
		const uint64_t before = w->usage->used;

		w->usage->used += (uint64_t)st.st_blocks * BLOCK_BYTES;
		if (S_ISDIR(st.st_mode) && w->depth < DEPTH_MAX)
			(void)gw_fs_list(w->fs, path, add_entry, &((struct walk){w->fs, path, w->depth + 1, w->usage}));
		if (S_ISDIR(st.st_mode) && w->depth == CHECKPOINT_DEPTH)
			w->usage->largest_checkpoint =
				gw_max_u64(w->usage->largest_checkpoint, w->usage->used - before);
	}
	free(path);
	return 0;
}

/* Some network file systems report no size, and count as unlimited. */
static struct usage measure(const struct gw_env *env)
{
	const char *state = env->cfg->host_state;
	struct usage u = {.free = UINT64_MAX / 4};
	struct statvfs fs;

	(void)gw_fs_list(env->fs, state, add_entry, &((struct walk){env->fs, state, 0, &u}));
	if (!statvfs(state, &fs) && fs.f_blocks)
		u.free = gw_min_u64((uint64_t)fs.f_bavail * fs.f_frsize, u.free);
	return u;
}

static uint64_t allowance(const struct gw_space *s)
{
	const uint64_t limit = s->env->cfg->limits_space, there = s->usage.used + s->usage.free;

	return limit ? gw_min_u64(limit, there) : there;
}

static uint64_t minus(uint64_t a, uint64_t b)
{
	return a > b ? a - b : 0;
}

static uint64_t tenths(const struct gw_space *s, unsigned n)
{
	return s->model_bytes / 10 * n;
}

static void find_model_size(struct gw_space *s)
{
	const struct gw_board *board = gw_node_board(s->env->node);
	const struct gw_head *head = gw_board_head(board, s->env->cfg->serve_policy);

	for (uint32_t i = 0; head && i < head->anchor_count; i++) {
		const struct gw_manifest *m = gw_board_manifest(board, &head->anchors[i].manifest, NULL);

		if (m && m->kind == GW_KIND_ANCHOR)
			s->model_bytes = gw_anchor_model_bytes(m);
	}
}

static int is_small(const struct gw_space *s)
{
	return allowance(s) < tenths(s, s->uses_base ? AMPLE_WITH_BASE : AMPLE_WITHOUT_BASE);
}

/* The store may fill half of what the directories leave. The rest is for what arrives until the next eviction, and for
 * the files with which a directory is updated. */
static void limit_node(const struct gw_space *s)
{
	const uint64_t directories = s->uses_base ? 0 : s->model_bytes * (is_small(s) ? 1 : 3);

	gw_node_limit_space(s->env->node, minus(allowance(s), directories) / 2 + 1, is_small(s));
}

static int measure_work(struct gw_job *job, unsigned worker)
{
	struct gw_space *s = (struct gw_space *)(void *)job;

	(void)worker;
	s->measured = measure(s->env);
	return 0;
}

static void measure_done(struct gw_job *job, int err)
{
	struct gw_space *s = (struct gw_space *)(void *)job;

	s->is_measuring = 0;
	if (!err)
		s->usage = s->measured;
}

/* --- Admitting objects --- */

static void refuse(struct gw_space *s, uint64_t needed)
{
	char has[GW_BAR_TEXT], needs[GW_BAR_TEXT], model[GW_BAR_TEXT], with_base[GW_BAR_TEXT];
	const int is_new = !s->refusal[0];
	const int n = snprintf(s->refusal, sizeof s->refusal, "this host needs %s for a model of %s, but has only %s%s",
			       gw_bytes_text(needs, needed), gw_bytes_text(model, s->model_bytes),
			       gw_bytes_text(has, allowance(s)),
			       allowance(s) == s->env->cfg->limits_space ? " (limits.space)" : "");

	if (!s->uses_base)
		(void)snprintf(s->refusal + n, sizeof s->refusal - (size_t)n,
			       "; with the base model on another disk (`godwit up --base`), it would need %s",
			       gw_bytes_text(with_base, tenths(s, NEEDED_WITH_BASE)));
	if (is_new)
		GW_LOG(disk_too_small, "policy", s->env->cfg->serve_policy, "error", s->refusal, NULL);
}

static int is_same_object(void *wanted, const struct gw_digest *id)
{
	return gw_digest_equal(wanted, id) ? GW_EEXIST : 0;
}

static int is_stored(const struct gw_space *s, const struct gw_digest *object)
{
	struct gw_digest wanted = *object;

	return gw_store_list(s->env->store, is_same_object, &wanted) == GW_EEXIST;
}

static struct gw_board_policy served_policy(const struct gw_space *s)
{
	const struct gw_board *board = gw_node_board(s->env->node);
	struct gw_board_policy p = {.served = GW_VERSION_NONE};

	for (size_t i = 0; i < gw_board_policy_count(board); i++) {
		gw_board_policy(board, i, 0, &p);
		if (!strcmp(p.policy, s->env->cfg->serve_policy))
			break;
	}
	return p;
}

/* Sets or clears the refusal. A host that serves, or has begun to fetch, is never stopped by an estimate. */
static void judge(struct gw_space *s, const struct gw_manifest *next)
{
	uint64_t needed = 0;

	if (next && next->kind == GW_KIND_ANCHOR)
		needed = gw_max_u64(tenths(s, NEEDED_WITHOUT_BASE), s->model_bytes + next->object_bytes);
	else if (s->uses_base && served_policy(s).served == GW_VERSION_NONE)
		needed = gw_max_u64(tenths(s, NEEDED_WITH_BASE), next ? next->object_bytes : 0);
	if (needed > allowance(s) && !(next && is_stored(s, &next->id)))
		refuse(s, needed);
	else
		s->refusal[0] = 0;
}

/* The first incomplete object is closed for a while after a failed write, and later ones would then take its room. */
static int waits_for_front(const struct gw_space *s, const struct gw_manifest *m)
{
	const struct gw_digest *id = served_policy(s).front;
	struct gw_swarm_object front;

	return is_small(s) && id && !gw_digest_equal(id, &m->id) &&
	       !gw_swarm_object(gw_node_swarm(s->env->node), id, &front) && !front.is_open;
}

/* If the whole chain to the newest version does not fit, it is fetched one object at a time. */
static int has_room_for(const struct gw_space *s, const struct gw_manifest *m, const struct gw_manifest *next)
{
	if (strcmp(m->policy, s->env->cfg->serve_policy) != 0)
		return 1;
	if (m->kind == GW_KIND_ADAPTER)
		return !s->refusal[0];
	if (!next || !gw_board_is_on_way(gw_node_board(s->env->node), &m->id))
		return s->model_bytes && !is_small(s); /* It is for other hosts. */
	if (s->refusal[0] || m == next)
		return !s->refusal[0];
	if (waits_for_front(s, m))
		return 0;
	return served_policy(s).path_bytes + (next->kind == GW_KIND_ANCHOR ? s->model_bytes : 0) <=
	       minus(allowance(s), s->usage.used);
}

static const struct gw_manifest *next_step(const struct gw_space *s)
{
	return gw_board_next_step(gw_node_board(s->env->node), s->env->cfg->serve_policy);
}

int gw_space_holds_back(struct gw_space *s, const struct gw_digest *object)
{
	const struct gw_manifest *m = s ? gw_board_manifest(gw_node_board(s->env->node), object, NULL) : NULL;
	struct gw_digest *held;

	if (!m)
		return 0;
	find_model_size(s);
	judge(s, next_step(s));
	if (has_room_for(s, m, next_step(s)) || is_stored(s, object))
		return 0;
	held = reallocarray(s->held, s->held_count + 1, sizeof *held);
	if (!held)
		return 0;
	s->held = held;
	held[s->held_count++] = *object;
	return 1;
}

/* Opening an object may step the node, and so change the list and the board. */
static void review_held(struct gw_space *s)
{
	judge(s, next_step(s));
	for (size_t i = 0; i < s->held_count;) {
		struct gw_action open = {.kind = GW_ACT_OBJECT_OPEN, .object = s->held[i]};
		const struct gw_manifest *m = gw_board_manifest(gw_node_board(s->env->node), &open.object, &open.data);
		struct gw_swarm_object state;
		const int is_awaited = m && !gw_swarm_object(gw_node_swarm(s->env->node), &open.object, &state);

		if (is_awaited && !has_room_for(s, m, next_step(s))) {
			i++;
			continue;
		}
		s->held[i] = s->held[--s->held_count];
		if (is_awaited)
			gw_objects_act(s->objects, &open);
	}
}

void gw_space_look(struct gw_space *s, int uses_base)
{
	const uint64_t now_ns = s ? gw_loop_now_ns(s->env->loop) : 0;

	if (!s)
		return;
	s->uses_base = uses_base;
	find_model_size(s);
	limit_node(s);
	if (now_ns >= s->review_ns) {
		s->review_ns = now_ns + REVIEW_NS;
		review_held(s);
	}
	if (s->is_measuring || now_ns < s->measure_ns)
		return;
	s->measure_ns = now_ns + MEASURE_NS;
	s->job = (struct gw_job){.work = measure_work, .done = measure_done};
	s->is_measuring = !gw_workers_submit(s->env->workers, &s->job);
}

const char *gw_space_refusal(const struct gw_space *s)
{
	return s ? s->refusal : "";
}

struct gw_space_figures gw_space_figures(const struct gw_space *s)
{
	if (!s)
		return (struct gw_space_figures){0};
	return (struct gw_space_figures){.model = s->model_bytes,
					 .needed = tenths(s, s->uses_base ? NEEDED_WITH_BASE : NEEDED_WITHOUT_BASE),
					 .allowance = allowance(s),
					 .directory = gw_max_u64(s->model_bytes, s->usage.largest_checkpoint)};
}

int gw_space_fits_directory(const struct gw_space *s)
{
	return !s || minus(allowance(s), s->usage.used) >= tenths(s, DIRECTORY);
}

int gw_space_measure_room_for_directory(const struct gw_env *env, uint64_t model_bytes)
{
	const struct gw_space now = {.env = env, .usage = measure(env), .model_bytes = model_bytes};

	return gw_space_fits_directory(&now);
}

/* An update in place needs their merged patch and its redo log, which together are up to five times as large, and the
 * store leaves half of the room for that. A disk that something else has filled is no reason to write a model. */
int gw_space_fits_held_patches(const struct gw_space *s, uint64_t bytes)
{
	return !s || bytes <= minus(gw_max_u64(allowance(s), tenths(s, NEEDED_WITHOUT_BASE)), s->model_bytes) / 10;
}

int gw_space_fits_anchor(const struct gw_space *s)
{
	return !s || allowance(s) >= s->model_bytes + tenths(s, DIRECTORY);
}

int gw_space_fits_second_anchor(const struct gw_space *s, const struct gw_manifest *anchor)
{
	return !s || allowance(s) >= gw_space_figures(s).directory + tenths(s, DIRECTORY) + anchor->object_bytes;
}

int gw_space_new(struct gw_space **out, const struct gw_env *env, struct gw_objects *objects)
{
	struct gw_space *s = calloc(1, sizeof *s);

	if (!s)
		return GW_ENOMEM;
	s->env = env;
	s->objects = objects;
	s->usage = measure(env);
	*out = s;
	return 0;
}

void gw_space_free(struct gw_space *s)
{
	if (s)
		free(s->held);
	free(s);
}
