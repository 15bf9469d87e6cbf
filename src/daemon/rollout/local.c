#include "daemon/rollout/local.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/num.h"
#include "board/board.h"
#include "config/precisions.h"
#include "daemon/attach/table_files.h"
#include "daemon/common/sink.h"
#include "trust/anchor_lifetime.h"
#include "daemon/common/checkpoint_stamp.h"
#include "daemon/rollout/conversion.h"
#include "io/os/files/fs_waits.h"
#include "io/os/threads/background.h"
#include "patch/fingerprint.h"

#define SLOT "base"
/* A head arrives before the manifests that it leads to. */
#define MANIFESTS_NS 10000000000ull
#define RECHECK_NS 5000000000ull
#define RETRY_NS 1000000000ull
/* Nobody has asked for the cache to be used, so the host goes on without one that does not answer. */
#define CACHE_PATIENCE_NS 10000000000ull

enum { SLOT_BYTES = 40 };

enum stage {
	LISTING,    /* A job describes serve.checkpoint, or searches the cache. */
	WAITING,    /* The search of the cache needs the manifests. */
	CHOOSING,   /* The candidate is unquantised, and the manifests must tell whether to convert it. */
	CONVERTING, /* A job does that. */
	DISCARDING, /* A job removes the converted copy. */
	READING,    /* A job fingerprints the candidate. */
	COMPARING,  /* No manifest has its fingerprint yet. */
	KEEPING,    /* A job stores its table. */
	KNOWN,
	NOTHING,
};

struct gw_local {
	struct gw_job job;
	const struct gw_env *env;
	struct gw_versions *versions;
	const struct gw_folders *folders;
	struct gw_slots *slots;
	void (*changed)(void *ctx);
	void *ctx;
	enum stage stage;
	int is_busy; /* A job runs. It may use `found`, `wanted`, `table`, `conversion`, `why`, and what ends in _now. */

	uint8_t head_run[GW_RUN_BYTES];
	int head_lacks_anchor;
	uint64_t head_ns; /* since when the head has been of that run; 0 without a head */
	uint64_t recheck_ns, retry_ns, given_stamp, stamp_now;

	struct gw_wanted_models wanted;
	struct gw_candidates found;
	size_t next;
	size_t anchors_at_rejection; /* how many were known when this search first rejected a candidate, or 0 */
	int has_searched_cache;
	int is_cache_late; /* The job that searches it still runs. */

	struct gw_candidate candidate; /* Its path is empty if there is none. */
	int has_version;
	uint8_t run[GW_RUN_BYTES];
	uint64_t version;
	struct gw_table *table; /* of the directory that was read last */
	uint64_t table_stamp, table_tag_ns;
	struct gw_diag why, rejection;

	struct gw_conversion conversion;
	uint64_t copy_bytes, copy_bytes_now; /* of the converted copy, also while it is written; 0 if there is none */
	int is_copy_rejected;		     /* by its fingerprint, for conversion.run */
	int has_given_up_copy;		     /* for its room; until the next run */
	uint64_t awaited_room_bytes;	     /* With this allowance a refused conversion would fit; or 0. */
};

static void advance(struct gw_local *l);

static const struct gw_board *board_of(const struct gw_local *l)
{
	return gw_node_board(l->env->node);
}

static void submit(struct gw_local *l, enum stage stage, int (*work)(struct gw_job *job, unsigned worker),
		   void (*done)(struct gw_job *job, int err))
{
	assert(!l->is_busy);
	l->job = (struct gw_job){.work = work, .done = done};
	l->why.text[0] = 0;
	l->stage = stage;
	l->is_busy = !gw_workers_submit(l->env->workers, &l->job); /* Otherwise gw_local_look tries again. */
}

/* Returns NULL if the process is ending. */
static struct gw_local *job_ended(struct gw_job *job, int err)
{
	struct gw_local *l = (struct gw_local *)(void *)job;

	l->is_busy = err == GW_EINTR;
	l->job.work = NULL;
	return l->is_busy ? NULL : l;
}

static void reject(struct gw_local *l, const char *path)
{
	GW_LOG(checkpoint_unknown, "folder", path, "error", l->why.text, NULL);
	(void)gw_diag_set(&l->rejection, GW_EBASE, "%s", l->why.text);
}

/* --- What the manifests say --- */

static const struct gw_manifest *next_version(const struct gw_local *l, size_t *at)
{
	const struct gw_manifest *m;

	while ((m = gw_board_next(board_of(l), at, NULL)))
		if ((m->kind == GW_KIND_ANCHOR || m->kind == GW_KIND_TRANSITION ||
		     (m->kind == GW_KIND_BRIDGE && l->head_lacks_anchor)) &&
		    !strcmp(m->policy, l->env->cfg->serve_policy))
			break;
	return m;
}

static struct gw_model_outline outline_of(const struct gw_manifest *anchor)
{
	return (struct gw_model_outline){anchor->elements, gw_anchor_files_tag(anchor)};
}

static int is_of_head(const struct gw_local *l, const uint8_t run[GW_RUN_BYTES])
{
	return !memcmp(run, l->head_run, GW_RUN_BYTES);
}

static size_t count_anchors(const struct gw_local *l)
{
	const struct gw_manifest *m;
	size_t at = 0, n = 0;

	while ((m = next_version(l, &at)))
		n += m->kind == GW_KIND_ANCHOR;
	return n;
}

/* A daemon that starts while it is cut off has its stored head but no manifest, and must not give its base up. */
static int are_manifests_here(const struct gw_local *l)
{
	return l->head_ns && count_anchors(l) &&
	       (!gw_board_awaits_manifests(board_of(l)) || gw_loop_now_ns(l->env->loop) >= l->head_ns + MANIFESTS_NS);
}

/* The weights do not tell a model from its sibling. The version's own files do, or else the tag of the anchor before
 * it. Returns 1 if the files agree, 0 if they differ, and -1 if no anchor is known yet. */
static int has_files_of(struct gw_local *l, const struct gw_manifest *version)
{
	struct gw_table *known = gw_versions_find(l->versions, version->run, version->to);
	const struct gw_manifest *anchor = NULL, *m;
	struct gw_startup files, theirs;
	size_t at = 0;
	int agree = -1;

	(void)gw_table_files(l->table, &files);
	if (known && gw_table_files(known, &theirs))
		agree = !gw_table_files_differ(known, &files);
	gw_table_free(known);
	/* The distance to a later anchor wraps around, so those come last. */
	while (agree < 0 && (m = next_version(l, &at)))
		if (m->kind == GW_KIND_ANCHOR && !memcmp(m->run, version->run, sizeof m->run) &&
		    (!anchor || version->to - m->to < version->to - anchor->to))
			anchor = m;
	/* A run that begins with a bridge has the files of the run before it. */
	if (agree < 0 && !anchor && l->head_lacks_anchor && is_of_head(l, version->run) && are_manifests_here(l))
		for (at = 0; (m = next_version(l, &at));)
			if (m->kind == GW_KIND_ANCHOR && (!anchor || m->created_ns > anchor->created_ns))
				anchor = m;
	if (anchor)
		agree = !outline_of(anchor).tag_ns || outline_of(anchor).tag_ns == l->candidate.model.tag_ns;
	if (!agree)
		(void)gw_diag_set(&l->why, GW_EBASE,
				  "%s has the weights of version %llu, but another configuration, tokenizer, chat "
				  "template or model code",
				  l->candidate.path, (unsigned long long)version->to);
	return agree;
}

/* A manifest of the head's run is preferred. */
static const struct gw_manifest *find_manifest(struct gw_local *l)
{
	const struct gw_manifest *m, *best = NULL;
	uint64_t print[2];
	size_t at = 0;

	gw_table_model(l->table, print);
	while (!(best && is_of_head(l, best->run)) && (m = next_version(l, &at)))
		if (!memcmp(m->after.lane, print, sizeof print) && has_files_of(l, m) > 0)
			best = m;
	return best;
}

/* The manifest of a run's first anchor may come last, as the source of a bridge. */
static int are_anchors_known(const struct gw_local *l)
{
	const struct gw_head *head = gw_board_head(board_of(l), l->env->cfg->serve_policy);
	int is_known = head && head->anchor_count;

	for (uint32_t i = 0; is_known && i < head->anchor_count; i++) {
		const struct gw_manifest *m = gw_board_manifest(board_of(l), &head->anchors[i].manifest, NULL);

		is_known = m && (m->kind != GW_KIND_BRIDGE || gw_board_manifest(board_of(l), &m->previous, NULL));
	}
	return is_known || are_manifests_here(l);
}

/* A base is nearly always what the run began with, and that is the oldest anchor. */
static void presume_version(struct gw_local *l)
{
	const struct gw_manifest *m, *oldest = NULL;
	size_t at = 0;

	while ((m = next_version(l, &at))) {
		const struct gw_model_outline model = outline_of(m);

		if (m->kind == GW_KIND_ANCHOR && gw_outline_fits(l->stage == CONVERTING ? &l->candidate.converted : &l->candidate.model, &model) &&
		    (!oldest || m->created_ns < oldest->created_ns))
			oldest = m;
	}
	if (!oldest || !are_anchors_known(l))
		return;
	l->has_version = 1;
	memcpy(l->run, oldest->run, sizeof l->run);
	l->version = oldest->to;
	l->changed(l->ctx);
}

static void list_wanted(struct gw_local *l)
{
	const struct gw_manifest *m;
	size_t at = 0;

	l->wanted.n = 0;
	while (l->wanted.n < GW_OUTLINES_MAX && (m = next_version(l, &at)))
		if (m->kind == GW_KIND_ANCHOR)
			l->wanted.v[l->wanted.n++] = outline_of(m);
}

/* --- The converted copy --- */

static int has_own_directory(const struct gw_local *l)
{
	return gw_folders_current(l->folders, (uint8_t[GW_RUN_BYTES]){0}, &(uint64_t){0}) &&
	       !gw_folders_current_is_base(l->folders);
}

/* Patches need room beside the copy. */
static uint64_t needed_to_convert(const struct gw_candidate *source)
{
	return source->converted_bytes + gw_planner_least_bytes(source->converted_bytes, 1);
}

static uint64_t allowance_without_copy(const struct gw_local *l)
{
	return gw_board_disk_plan(board_of(l))->allowance_bytes + l->copy_bytes;
}

static int discard_work(struct gw_job *job, unsigned worker)
{
	struct gw_local *l = (struct gw_local *)(void *)job;

	(void)worker;
	gw_conversion_discard(l->env, l->is_copy_rejected ? l->conversion.run : NULL);
	return 0;
}

static void discard_done(struct gw_job *job, int err)
{
	struct gw_local *l = job_ended(job, err);

	if (!l)
		return;
	l->copy_bytes = 0;
	if (l->stage == DISCARDING)
		advance(l);
	else
		l->changed(l->ctx);
}

/* The search goes on only afterwards, because the planner may need the room for an anchor. */
static void discard_copy(struct gw_local *l, int is_rejected)
{
	assert(l->copy_bytes);
	l->is_copy_rejected = is_rejected;
	memcpy(l->conversion.run, l->head_run, GW_RUN_BYTES);
	l->has_version = 0;
	l->candidate = (struct gw_candidate){0};
	submit(l, DISCARDING, discard_work, discard_done);
	l->changed(l->ctx);
}

/* Whether the engines are stuck for room which they would have had without the conversion. */
static int is_copy_in_the_way(const struct gw_local *l)
{
	const struct gw_board_disk_plan *disk = gw_board_disk_plan(board_of(l));

	if (disk->plan.wait != GW_DISK_LACKS_ROOM_TO_FETCH && disk->plan.wait != GW_DISK_LACKS_ROOM_TO_RELOAD)
		return 0;
	return has_own_directory(l) || allowance_without_copy(l) >= gw_planner_least_bytes(disk->model_bytes, 0);
}

static int convert_work(struct gw_job *job, unsigned worker)
{
	struct gw_local *l = (struct gw_local *)(void *)job;

	(void)worker;
	return gw_conversion_run(l->env, &l->conversion, &l->found.v[l->next - 1], &l->why);
}

/* The copy has taken the place of its source among the candidates. */
static void convert_done(struct gw_job *job, int err)
{
	struct gw_local *l = job_ended(job, err);

	if (!l)
		return;
	l->copy_bytes = err ? 0 : l->found.v[--l->next].bytes;
	if (err)
		reject(l, l->candidate.path);
	advance(l);
}

/* Returns 0 if the candidate is worth converting, and otherwise says why it is not. */
static int refuse_conversion(struct gw_local *l)
{
	const char *path = l->candidate.path, *format = l->wanted.format->name;

	if (!gw_outline_is_wanted(&l->candidate.converted, &l->wanted))
		return gw_diag_set(&l->why, GW_EBASE,
				   "%s, converted to %s, would have other tensors or start-up files than the published "
				   "versions; if their precision is NAME=CHECKPOINT, give that checkpoint as the base",
				   path, format);
	if (has_own_directory(l))
		return gw_diag_set(&l->why, GW_EBASE, "%s is not converted, since this host has the model in %s already",
				   path, format);
	if (l->has_given_up_copy)
		return gw_diag_set(&l->why, GW_EBASE, "the disk has no room for a copy of %s in %s beside an anchor", path,
				   format);
	if (allowance_without_copy(l) < needed_to_convert(&l->candidate)) {
		l->awaited_room_bytes = needed_to_convert(&l->candidate);
		return gw_diag_set(&l->why, GW_ENOSPACE,
				   "converting %s to %s needs %llu MB for %s; make room, or raise limits.space", path,
				   format, (unsigned long long)gw_div_up(l->awaited_room_bytes, 1000000),
				   l->env->cfg->host_state);
	}
	return 0;
}

static void choose(struct gw_local *l)
{
	assert(l->candidate.is_unquantised && l->next);
	list_wanted(l);
	/* A policy may merely be named like a precision. */
	if (gw_outline_is_wanted(&l->candidate.model, &l->wanted)) {
		l->found.v[--l->next].is_unquantised = 0;
		advance(l);
		return;
	}
	if (refuse_conversion(l)) {
		reject(l, l->candidate.path);
		advance(l);
		return;
	}
	l->conversion.source = l->candidate;
	l->conversion.format = l->wanted.format;
	memcpy(l->conversion.run, l->head_run, GW_RUN_BYTES);
	l->copy_bytes = l->candidate.converted_bytes;
	submit(l, CONVERTING, convert_work, convert_done);
	presume_version(l);
	l->changed(l->ctx);
}

/* --- The base is found --- */

static int keep_work(struct gw_job *job, unsigned worker)
{
	struct gw_local *l = (struct gw_local *)(void *)job;

	(void)worker;
	return gw_versions_keep(l->versions, l->table, NULL, &l->why);
}

static void save_slot(const struct gw_local *l)
{
	uint8_t value[SLOT_BYTES];

	gw_put_le64(value, l->table_stamp);
	gw_put_le64(value + 8, l->table_tag_ns);
	memcpy(value + 16, l->run, GW_RUN_BYTES);
	gw_put_le64(value + 32, l->version);
	(void)gw_slots_put(l->slots, SLOT, (struct gw_bytes){value, sizeof value});
}

/* The slot only saves time, so it is ignored if it cannot be read. */
static void load_slot(struct gw_local *l)
{
	uint8_t *value;
	size_t n;

	if (gw_store_get(l->env->store, SLOT, &value, &n, NULL))
		return;
	if (n == SLOT_BYTES) {
		l->table_stamp = gw_le64(value);
		l->table_tag_ns = gw_le64(value + 8);
		l->table = gw_versions_find(l->versions, value + 16, gw_le64(value + 32));
	}
	free(value);
}

static void keep_done(struct gw_job *job, int err)
{
	struct gw_local *l = job_ended(job, err);

	if (!l)
		return;
	if (err) { /* The state directory is full or failing, which says nothing about the base. */
		l->job.work = keep_work;
		l->retry_ns = gw_loop_now_ns(l->env->loop) + RETRY_NS;
		gw_sink_written(l->env->sink, err);
		return;
	}
	l->stage = KNOWN;
	l->rejection.text[0] = 0;
	save_slot(l);
	GW_LOG(checkpoint_known, GW_LOG_VERSION(l->env->cfg->serve_policy, l->run, l->version), "folder",
	       l->candidate.path, NULL);
	l->changed(l->ctx);
}

/* Engines that start from the base are verified against its table, however many versions later. */
static void take(struct gw_local *l, const uint8_t run[GW_RUN_BYTES], uint64_t version)
{
	struct gw_table *named = NULL;
	struct gw_startup files;

	if (gw_table_named(l->table, run, version, &named) ||
	    (gw_table_files(l->table, &files) && gw_table_files_set(named, &files))) {
		gw_table_free(named);
		return;
	}
	l->has_version = 1;
	memcpy(l->run, run, sizeof l->run);
	l->version = version;
	gw_table_free(l->table);
	l->table = named;
	gw_versions_pin(l->versions, l->run, version);
	submit(l, KEEPING, keep_work, keep_done);
}

static void compare(struct gw_local *l)
{
	const struct gw_manifest *m;
	char text[GW_PRINT_TEXT];
	uint64_t print[2];

	/* It was identified before the daemon restarted, and its manifest may be gone by now. */
	if (l->head_ns && is_of_head(l, gw_table_run(l->table))) {
		take(l, l->head_run, gw_table_version(l->table));
		return;
	}
	m = l->head_ns ? find_manifest(l) : NULL;
	if (m && (is_of_head(l, m->run) || are_manifests_here(l))) {
		take(l, m->run, m->to);
	} else if (are_manifests_here(l)) {
		if (!l->anchors_at_rejection)
			l->anchors_at_rejection = count_anchors(l);
		gw_table_model(l->table, print);
		gw_print_text(text, print);
		(void)gw_diag_set(&l->why, GW_EBASE,
				  "%s has other weights than the published versions that are still known; its "
				  "fingerprint is %s",
				  l->candidate.is_converted ? "the converted base" : l->candidate.path, text);
		reject(l, l->candidate.path);
		if (l->candidate.is_converted)
			discard_copy(l, 1);
		else
			advance(l);
	}
}

/* --- One candidate after the other --- */

static int read_work(struct gw_job *job, unsigned worker)
{
	struct gw_local *l = (struct gw_local *)(void *)job;

	(void)worker;
	return gw_versions_scan(l->env->fs, l->candidate.path, NULL, 0, l->env->pool, &l->table, &l->why);
}

static void read_done(struct gw_job *job, int err)
{
	struct gw_local *l = job_ended(job, err);

	if (!l)
		return;
	if (err) {
		reject(l, l->candidate.path);
		advance(l);
		return;
	}
	l->table_stamp = l->candidate.stamp;
	l->table_tag_ns = l->candidate.model.tag_ns;
	l->stage = COMPARING;
	compare(l);
}

static int is_fingerprinted(const struct gw_local *l)
{
	return l->table && l->table_stamp == l->candidate.stamp && l->table_tag_ns == l->candidate.model.tag_ns;
}

static void advance(struct gw_local *l)
{
	l->has_version = 0;
	l->candidate = (struct gw_candidate){0};
	l->why.text[0] = 0;
	l->stage = l->has_searched_cache ? NOTHING : WAITING;
	if (l->next < l->found.n) {
		l->candidate = l->found.v[l->next++];
		l->candidate.is_unquantised &= !is_fingerprinted(l); /* It has been chosen as it is before. */
		l->stage = l->candidate.is_unquantised ? CHOOSING : COMPARING;
	}
	if (l->stage == NOTHING && l->copy_bytes) {
		discard_copy(l, 0);
		return;
	}
	if (l->stage == COMPARING && !is_fingerprinted(l)) {
		gw_table_free(l->table);
		l->table = NULL;
		submit(l, READING, read_work, read_done);
	}
	if (gw_local_path(l)[0])
		presume_version(l);
	l->changed(l->ctx);
	gw_local_look(l);
}

/* A copy of the given directory comes before it, and any other copy before the cache, so that none is made twice. */
static int list_work(struct gw_job *job, unsigned worker)
{
	struct gw_local *l = (struct gw_local *)(void *)job;
	const char *path = l->env->cfg->serve_checkpoint;
	struct gw_candidate copy, given;

	(void)worker;
	gw_conversion_find_copy(l->env, &copy);
	l->copy_bytes_now = copy.bytes;
	l->found.n = 0;
	if (l->has_searched_cache) {
		if (gw_outline_is_wanted(&copy.model, &l->wanted))
			l->found.v[l->found.n++] = copy;
		gw_hub_search(&l->found, l->env->fs, &l->wanted, &l->why);
	} else if (path[0]) {
		const int err = gw_candidate_describe(&given, l->env->fs, path, l->wanted.format, &l->why);

		if (!err && given.is_unquantised && copy.path[0] && gw_conversion_is_copy_of(&copy, &given))
			l->found.v[l->found.n++] = copy;
		if (!err)
			l->found.v[l->found.n++] = given;
		l->stamp_now = given.stamp;
	}
	return 0;
}

static void list_done(struct gw_job *job, int err)
{
	struct gw_local *l = job_ended(job, err);

	if (!l)
		return;
	l->is_cache_late = 0;
	l->copy_bytes = l->copy_bytes_now;
	if (!l->has_searched_cache)
		l->given_stamp = l->stamp_now;
	if (!l->found.n && l->why.text[0])
		reject(l, l->has_searched_cache ? "the Hugging Face cache" : l->env->cfg->serve_checkpoint);
	l->next = 0;
	advance(l);
}

static void search_cache(struct gw_local *l)
{
	list_wanted(l);
	l->has_searched_cache = 1;
	submit(l, LISTING, list_work, list_done);
}

static void begin_search(struct gw_local *l)
{
	l->has_searched_cache = 0;
	l->anchors_at_rejection = 0;
	l->awaited_room_bytes = 0;
	l->rejection.text[0] = 0;
	submit(l, LISTING, list_work, list_done);
}

/* --- After the search --- */

static const char *watched_path(const struct gw_local *l)
{
	return l->stage == KNOWN ? l->candidate.path : l->env->cfg->serve_checkpoint;
}

static int recheck_work(struct gw_job *job, unsigned worker)
{
	struct gw_local *l = (struct gw_local *)(void *)job;

	(void)worker;
	l->stamp_now = gw_checkpoint_stamp(l->env->fs, watched_path(l));
	return 0;
}

static void recheck_done(struct gw_job *job, int err)
{
	struct gw_local *l = job_ended(job, err);

	if (!l || l->stamp_now == (l->stage == KNOWN ? l->candidate.stamp : l->given_stamp))
		return;
	begin_search(l);
	l->changed(l->ctx);
}

/* No head names the anchors of the earlier run, and the first neighbour may not have had all of their manifests. */
static int rejected_too_early(const struct gw_local *l)
{
	return l->stage == NOTHING && l->head_lacks_anchor && l->anchors_at_rejection &&
	       count_anchors(l) > l->anchors_at_rejection;
}

/* Converting and reading take minutes, and are of use to any run. */
static int is_in_long_job(const struct gw_local *l)
{
	return l->stage == CONVERTING || l->stage == READING;
}

static void look_after_search(struct gw_local *l, uint64_t now_ns)
{
	if (l->copy_bytes && !l->candidate.is_converted) {
		l->is_copy_rejected = 0;
		submit(l, l->stage, discard_work, discard_done);
	} else if (l->copy_bytes && is_copy_in_the_way(l)) {
		l->has_given_up_copy = 1;
		discard_copy(l, 0);
	} else if (l->stage == NOTHING && l->awaited_room_bytes && allowance_without_copy(l) >= l->awaited_room_bytes) {
		begin_search(l);
		l->changed(l->ctx);
	} else if (watched_path(l)[0] && now_ns >= l->recheck_ns) {
		l->recheck_ns = now_ns + RECHECK_NS;
		submit(l, l->stage, recheck_work, recheck_done);
	}
}

void gw_local_look(struct gw_local *l)
{
	const struct gw_head *head = l ? gw_board_head(board_of(l), l->env->cfg->serve_policy) : NULL;
	const uint64_t now_ns = l ? gw_loop_now_ns(l->env->loop) : 0;

	if (l && l->is_busy && l->stage == LISTING && l->has_searched_cache && !l->is_cache_late && gw_fs_waits_stalled() &&
	    gw_fs_waits_longest_ns(NULL) >= CACHE_PATIENCE_NS) {
		l->is_cache_late = 1;
		(void)gw_diag_set(&l->rejection, GW_EBASE, "the Hugging Face cache does not answer");
		l->changed(l->ctx);
	}
	if (!l || (l->is_busy && !is_in_long_job(l)) || now_ns < l->retry_ns)
		return;
	/* A run's first anchor may show that a base fits after all. */
	if (head && (!l->head_ns || !is_of_head(l, head->run) || (l->head_lacks_anchor && head->anchor_count))) {
		const int keeps_base = l->head_ns && is_of_head(l, head->run) && l->candidate.path[0];

		l->has_given_up_copy &= is_of_head(l, head->run);
		l->head_lacks_anchor = !head->anchor_count;
		memcpy(l->head_run, head->run, sizeof l->head_run);
		l->head_ns = now_ns;
		if (!keeps_base && !is_in_long_job(l) && (l->stage >= KEEPING || l->has_searched_cache)) {
			begin_search(l);
			l->changed(l->ctx);
			return;
		}
	}
	if (rejected_too_early(l)) {
		begin_search(l);
		l->changed(l->ctx);
		return;
	}
	if (!l->is_busy && l->job.work)
		submit(l, l->stage, l->job.work, l->job.done);
	else if (is_in_long_job(l) && !l->has_version)
		presume_version(l);
	else if (l->stage == WAITING && are_manifests_here(l))
		search_cache(l);
	else if (l->stage == CHOOSING && are_manifests_here(l))
		choose(l);
	else if (l->stage == COMPARING)
		compare(l);
	else if (l->stage >= KNOWN)
		look_after_search(l, now_ns);
}

int gw_local_is_open(const struct gw_local *l)
{
	return l && l->stage < KNOWN && !l->is_cache_late;
}

int gw_local_version(const struct gw_local *l, uint8_t run[16], uint64_t *version)
{
	if (!l || !l->has_version)
		return 0;
	memcpy(run, l->run, sizeof l->run);
	*version = l->version;
	return 1;
}

const char *gw_local_path(const struct gw_local *l)
{
	return l && !l->candidate.is_unquantised ? l->candidate.path : "";
}

const char *gw_local_converting(const struct gw_local *l)
{
	return l && l->stage == CONVERTING ? l->candidate.path : "";
}

const struct gw_meter *gw_local_meter(const struct gw_local *l)
{
	return &l->conversion.meter;
}

uint64_t gw_local_copy_bytes(const struct gw_local *l)
{
	return l ? l->copy_bytes : 0;
}

int gw_local_fingerprint(const struct gw_local *l, uint64_t out[2])
{
	if (!l || l->stage != KNOWN)
		return 0;
	gw_table_model(l->table, out);
	return 1;
}

const char *gw_local_rejection(const struct gw_local *l)
{
	return l ? l->rejection.text : "";
}

static int has_cache(void *path)
{
	return gw_hub_cache(path);
}

/* A cache that is slow to answer may still have the base. */
int gw_local_is_possible(const struct gw_config *cfg)
{
	char cache[PATH_MAX] = "";

	return cfg->serve_policy[0] && (cfg->serve_checkpoint[0] || gw_conversion_has_traces(cfg) ||
					gw_call_briefly(has_cache, cache, sizeof cache));
}

int gw_local_new(struct gw_local **out, const struct gw_env *env, struct gw_versions *versions,
		 const struct gw_folders *folders, struct gw_slots *slots, void (*changed)(void *ctx), void *ctx)
{
	const char *format = gw_precision_format_of(env->cfg->serve_policy);
	struct gw_local *l = calloc(1, sizeof *l);

	if (!l)
		return GW_ENOMEM;
	l->env = env;
	l->versions = versions;
	l->folders = folders;
	l->slots = slots;
	l->changed = changed;
	l->ctx = ctx;
	if (format)
		(void)gw_format_find(&l->wanted.format, format, NULL);
	load_slot(l);
	*out = l;
	return 0;
}

void gw_local_begin(struct gw_local *l)
{
	if (l)
		begin_search(l);
}

void gw_local_free(struct gw_local *l)
{
	if (!l)
		return;
	gw_table_free(l->table);
	free(l);
}
