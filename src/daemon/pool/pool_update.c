/* Update calls: publish a directory, and wait until enough islands serve it (proto/POOL.md, "Updates"). */
#include <inttypes.h>
#include <limits.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/hex.h"
#include "base/log.h"
#include "base/num.h"
#include "base/utf8.h"
#include "daemon/pool/pool_update.h"
#include "gate/pick.h"
#include "io/os/clock.h"
#include "io/os/files/fs_os.h"
#include "io/os/files/fs_waits.h"
#include "trust/rollback_run.h"
#include "weights/json.h"

#define AGAIN_NS 200000000ull
#define ASK_AGAIN_NS 10000000ull /* A trainer waits meanwhile, and a question costs only a post to another thread. */

enum { DIRECTORY_BYTES = GW_POOL_DIRECTORY_BYTES };

/* Finds the directory that a call names, on another thread. */
struct gw_update_lookup {
	struct gw_job job;
	struct gw_update *update; /* NULL once the call has ended */
	const char *given_root;
	char named[DIRECTORY_BYTES + 32], root[PATH_MAX], directory[PATH_MAX];
	char outside[NAME_MAX + 1]; /* an entry of the directory that leads out of the root */
};

void gw_update_fail(struct gw_pool_call *call, unsigned status, const char *fmt, ...)
{
	char text[2048], clean[sizeof text];
	va_list ap;

	va_start(ap, fmt);
	(void)vsnprintf(text, sizeof text, fmt, ap);
	va_end(ap);
	(void)gw_utf8_clean(clean, sizeof clean, text);
	GW_LOG(pool_update_failed, "error", clean, NULL);
	gw_call_fail(call, status, clean);
}

/* --- asking the publisher --- */

static void on_answer(void *ctx, const struct gw_pool_question *q)
{
	const struct gw_publish_result *r = &q->result;
	struct gw_update *u = ctx;
	struct gw_island_pool *pool = gw_island_pool_of(u->call->client);
	const int has_come =
		r->version != GW_VERSION_NONE && gw_trainers_newest(r->version, q->abandoned) >= u->version;

	u->question = NULL;
	u->call->again_ns = gw_loop_now_ns(pool->front.loop) + ASK_AGAIN_NS;
	if (r->err == GW_EAGAIN || (!r->err && !q->path[0] && !has_come && q->is_publishing))
		return;
	pool->islands_changed = 1; /* so that a call whose version is published looks at them at once */
	if (r->err) {
		gw_update_fail(u->call, 400, "%s", r->why.text[0] ? r->why.text : gw_err_text(r->err));
	} else if (u->withdraws) {
		u->is_published = 1;
	} else if (u->has_run && !gw_is_same_job(u->run, r->run) && !gw_run_is_rollback_of(r->run, u->run)) {
		gw_update_fail(u->call, 400,
			       "the trainer's run is not the pool's; it has been replaced, or the trainer publishes to "
			       "another "
			       "daemon or policy");
	} else if (!q->path[0] && !has_come) {
		gw_update_fail(u->call, 400, "version %" PRIu64 " has not been published", u->version);
	} else if (!q->path[0] && u->must_be_newest && r->version != u->version &&
		   gw_trainers_newest(r->version, q->abandoned) != u->version) {
		gw_update_fail(u->call, 400,
			       "the trainer begins at version %" PRIu64 ", but the run has reached %" PRIu64
			       "; before it starts, run `godwit seed publish BASE --version %" PRIu64 " --rewind`",
			       u->version, r->version, u->version);
	} else {
		memcpy(u->run, r->run, sizeof u->run);
		(void)snprintf(u->note, sizeof u->note, "%s", r->note);
		u->version = q->path[0] ? r->version : u->version;
		u->is_abandoned = u->version > r->version;
		u->is_published = 1;
	}
}

static int ask_publisher(struct gw_update *u, struct gw_island_pool *pool)
{
	struct gw_pool_question q = {.has_version = u->has_version,
				     .rewinds = u->rewinds,
				     .withdraws = u->withdraws,
				     .version = u->version,
				     .base = u->base,
				     .answered = on_answer,
				     .ctx = u};

	memcpy(q.path, u->path, sizeof q.path);
	memcpy(q.job, u->job, sizeof q.job);
	memcpy(q.adapter, u->adapter, sizeof q.adapter);
	u->question = gw_pool_question_ask(&pool->publisher, &q);
	return u->question ? 0 : GW_ENOMEM;
}

/* --- waiting for the islands --- */

/* No island will come to serve a version that a rollback has abandoned, so the call waits for the rollback instead. */
static void follow_rollback(struct gw_update *u, const struct gw_routing_promises *promised)
{
	if (!promised->any_newest || !gw_run_is_rollback_of(promised->newest_run, u->run))
		return;
	memcpy(u->run, promised->newest_run, sizeof u->run);
	u->is_abandoned = 1;
}

static uint64_t awaited_version(const struct gw_update *u)
{
	return u->is_abandoned ? 0 : u->version;
}

/* Islands follow the newest run, so none will come to serve a version of one that it has replaced. */
static bool is_replaced(const struct gw_update *u, const struct gw_routing_promises *promised)
{
	return promised->any_newest && memcmp(promised->newest_run, u->run, GW_RUN_ORDER_BYTES) > 0;
}

void gw_update_time_out(struct gw_update *u)
{
	char sentence[GW_WAIT_SENTENCE_BYTES];

	gw_pool_explain_call(u->call, sentence);
	gw_update_fail(u->call, 504, "%spool.update_timeout has passed: %s",
		       u->is_published ? "the version is published, but " : "", sentence);
}

/* A trainer whose own timeout is shorter than pool.update_timeout never reads why it has waited. */
void gw_update_free(struct gw_update *u)
{
	char sentence[GW_WAIT_SENTENCE_BYTES], text[sizeof sentence + 64];

	if (u && u->awaits_islands) {
		gw_pool_explain_call(u->call, sentence);
		(void)snprintf(text, sizeof text, "the caller has stopped waiting: %s", sentence);
		GW_LOG(pool_update_failed, "error", text, NULL);
	}
	if (u && u->question)
		u->question->answered = NULL;
	if (u && u->lookup)
		u->lookup->update = NULL;
	free(u);
}

int gw_update_await_publisher(struct gw_pool_call *call)
{
	struct gw_island_pool *pool = gw_island_pool_of(call->client);
	const uint64_t now_ns = gw_call_now_ns(call);
	struct gw_update *u = call->update;
	int err = !u->question && !u->lookup && now_ns >= call->again_ns ? ask_publisher(u, pool) : 0;

	if (err)
		gw_update_fail(call, 500, "cannot ask the publisher: %s", gw_err_text(err));
	else if (now_ns >= call->until_ns && u->lookup)
		gw_update_fail(call, 504, "the file system of %s did not answer within pool.update_timeout",
			       u->lookup->named);
	else if (now_ns >= call->until_ns)
		gw_update_time_out(u);
	else
		return 0;
	return 1;
}

/* Trainers that log anything of the answer log its message, so the note goes there. */
static void succeed(struct gw_update *u, const struct gw_fleet_counts *n)
{
	char message[sizeof u->note + 120];
	struct gw_wr quoted;

	(void)snprintf(message, sizeof message, "%u of %u islands serve %sversion %" PRIu64 "%s%s", n->serving,
		       n->in_service, u->is_abandoned ? "the rollback that has replaced " : "", u->version,
		       u->note[0] ? "; " : "", u->note);
	gw_wr_init(&quoted, 6 * sizeof message);
	gw_json_write_string(&quoted, message, strlen(message));
	(void)snprintf(u->answer, sizeof u->answer,
		       "{\"success\": true, \"status\": \"ok\", \"message\": %.*s, \"weight_version\": \"%" PRIu64
		       "\", \"new_version\": \"%" PRIu64 "\", \"num_paused_requests\": 0}",
		       quoted.err ? 2 : (int)quoted.n, quoted.err ? "\"\"" : (const char *)quoted.p, u->version,
		       u->version);
	gw_wr_free(&quoted);
	u->call->change = gw_pool_promise(gw_island_pool_of(u->call->client));
	gw_call_answer_when_saved(u->call, u->answer);
}

int gw_update_is_due(struct gw_pool_call *call)
{
	const uint64_t now_ns = gw_call_now_ns(call);

	if (!gw_island_pool_of(call->client)->islands_changed && now_ns < call->again_ns && now_ns < call->until_ns)
		return 0;
	call->again_ns = now_ns + AGAIN_NS;
	return 1;
}

int gw_update_has_share(const struct gw_island_pool *pool, uint32_t islands, uint32_t in_service)
{
	return islands && 100ull * islands >= pool->settings.update_share * in_service;
}

static int is_served(struct gw_pool_call *call)
{
	struct gw_island_pool *pool = gw_island_pool_of(call->client);
	const uint64_t now_ns = gw_loop_now_ns(pool->front.loop);
	struct gw_update *u = call->update;
	struct gw_fleet_counts n;
	int is_behind;

	if (!u->is_published)
		return gw_update_await_publisher(call);
	if (!gw_update_is_due(call))
		return 0;
	follow_rollback(u, gw_routing_promises(pool->routing));
	n = gw_fleet_count(&pool->fleet, u->run, awaited_version(u));
	is_behind = !gw_update_has_share(pool, n.serving, n.in_service);
	u->awaits_islands = 0;
	if (is_behind && is_replaced(u, gw_routing_promises(pool->routing))) {
		gw_update_fail(call, 400,
			       "no island will serve version %" PRIu64
			       ", because its run has been replaced or rewound; "
			       "another job may have started",
			       u->version);
		return 1;
	}
	if (is_behind && now_ns >= call->until_ns) {
		gw_update_time_out(u);
		return 1;
	}
	u->awaits_islands = is_behind;
	if (is_behind)
		return 0;
	gw_routing_set_floor(pool->routing, u->run, awaited_version(u));
	pool->islands_changed = 1;
	if (u->pulled_to[0]) {
		memcpy(pool->pulled_to, u->pulled_to, sizeof pool->pulled_to);
		pool->pulled = u->version;
	}
	if (u->starts_job)
		gw_pool_note_job_start(pool, "a job has pulled version 0");
	succeed(u, &n);
	return 1;
}

/* --- reading the call --- */

static int is_below(const char *real, const char *root)
{
	const size_t n = strlen(root);

	return !strncmp(real, root, n) && (n == 1 || real[n] == '/');
}

static int resolve(const char *path, char real[PATH_MAX])
{
	GW_FS_WAIT(path);

	return realpath(path, real) != NULL;
}

static int check_entry(void *ctx, const char *name)
{
	struct gw_update_lookup *p = ctx;
	char path[2 * PATH_MAX], real[PATH_MAX];

	(void)snprintf(path, sizeof path, "%s/%s", p->directory, name);
	if (!resolve(path, real) || is_below(real, p->root))
		return 0;
	(void)snprintf(p->outside, sizeof p->outside, "%s", name);
	return GW_EACCESS;
}

/* Links are resolved first, so that none leads out of the root. A relative path begins at the root. */
static int look_up(struct gw_job *job, unsigned worker)
{
	struct gw_update_lookup *p = (struct gw_update_lookup *)(void *)job;
	const int is_absolute = p->named[0] == '/';
	char joined[2 * PATH_MAX] = "";

	(void)worker;
	(void)snprintf(joined, sizeof joined, "%s%s%s", is_absolute ? "" : p->given_root, is_absolute ? "" : "/",
		       p->named);
	if (!resolve(p->given_root, p->root) || !resolve(joined, p->directory) || !is_below(p->directory, p->root) ||
	    strlen(p->directory) >= DIRECTORY_BYTES)
		return GW_ENOENT;
	return gw_fs_list(gw_fs_os(), p->directory, check_entry, p) && p->outside[0] ? GW_EACCESS : 0;
}

static void looked_up(struct gw_job *job, int err)
{
	struct gw_update_lookup *p = (struct gw_update_lookup *)(void *)job;
	struct gw_update *u = p->update;

	if (u) {
		struct gw_front *front = u->call->client->front;

		u->lookup = NULL;
		/* The trainer means its own working directory, and a guess at that could find another job's weights. */
		if (err == GW_ENOENT && p->named[0] != '/')
			gw_update_fail(
				u->call, 403,
				"%s is a relative path, which begins at pool.root (%s) and leads to no directory below "
				"it; "
				"give the trainer an absolute output directory, so that its updates name an absolute "
				"path",
				p->named, p->given_root);
		else if (err == GW_ENOENT)
			gw_update_fail(
				u->call, 403,
				"%s does not exist on the pool's host, or is not below pool.root (%s) once links are "
				"resolved; that host must see it under the same name as the trainer",
				p->named, p->given_root);
		else if (err == GW_EACCESS)
			gw_update_fail(u->call, 403, "%s in %s is a link that leads out of pool.root (%s)", p->outside,
				       p->named, p->given_root);
		else if (err)
			gw_update_fail(u->call, 503, "cannot look for %s: %s", p->named, gw_err_text(err));
		else
			memcpy(u->path, p->directory, strlen(p->directory) + 1);
		gw_front_settle(front);
	}
	free(p);
}

int gw_update_find_directory(struct gw_update *u, const char *named)
{
	const struct gw_island_pool *pool = gw_island_pool_of(u->call->client);
	struct gw_update_lookup *p;
	int err = GW_ENOMEM;

	if (!pool->lookups) {
		gw_update_fail(u->call, 403, "the pool publishes no directories, because pool.root is not set");
		return GW_EACCESS;
	}
	p = malloc(sizeof *p);
	if (p) {
		*p = (struct gw_update_lookup){
			.job = {.work = look_up, .done = looked_up}, .update = u, .given_root = pool->settings.root};
		(void)snprintf(p->named, sizeof p->named, "%s", named);
		err = gw_workers_submit(pool->lookups, &p->job);
	}
	if (err) {
		free(p);
		gw_update_fail(u->call, 503, "cannot look for %s: %s", named, gw_err_text(err));
		return err;
	}
	u->lookup = p;
	return 0;
}

/* prime-rl and AReaL give the number only in the directory's name. */
int gw_update_number_in_name(const char *path, uint64_t *out)
{
	static const char *const prefixes[] = {"step_", "weight_update_v", "weight_v"};
	size_t end = strlen(path), from;

	while (end && path[end - 1] == '/')
		end--;
	for (from = end; from && path[from - 1] != '/'; from--)
		;
	for (size_t i = 0; i < sizeof prefixes / sizeof prefixes[0]; i++) {
		const size_t n = strlen(prefixes[i]);

		if (!strncmp(path + from, prefixes[i], n) &&
		    gw_pick_digits(path + from + n, end - from - n, INT64_MAX, out))
			return 1;
	}
	return 0;
}

static struct gw_bytes member(const struct gw_pool_call *call, const char *name)
{
	return gw_pick((struct gw_bytes){call->client->held.p, call->client->held.n}, name);
}

struct gw_update *gw_update_begin(struct gw_pool_call *call, const char *version_name, int needs_version)
{
	const struct gw_bytes info = member(call, "update_info");
	const struct gw_bytes given = info.n ? gw_pick(info, version_name) : member(call, version_name);
	struct gw_update *u = call->update = calloc(1, sizeof *u);

	if (!u) {
		gw_front_gone(call->client);
		return NULL;
	}
	u->call = call;
	u->began_ns = gw_clock_wall_ns();
	u->has_version = gw_pick_count(given, &u->version);
	u->rewinds = gw_pick_is_true(member(call, "rewind"));
	if (!u->has_version && (given.n || needs_version)) {
		gw_update_fail(call, 400, "the body must be a JSON object whose %s is a whole number", version_name);
		return NULL;
	}
	call->until_ns =
		gw_loop_now_ns(call->client->front->loop) + gw_island_pool_of(call->client)->settings.update_timeout_ns;
	return u;
}

void gw_update_from_disk(struct gw_pool_call *call)
{
	const struct gw_island_pool *pool = gw_island_pool_of(call->client);
	struct gw_update *u = gw_update_begin(call, "weight_version", 0);
	char named[DIRECTORY_BYTES];

	if (!u)
		return;
	if (!gw_pick_text(member(call, member(call, "weight_dir").n ? "weight_dir" : "model_path"), named,
			  sizeof named) ||
	    !named[0]) {
		gw_update_fail(call, 400,
			       "the body must name a directory as model_path or weight_dir; the pool takes no weights "
			       "over NCCL");
		return;
	}
	if (u->has_version && u->version == pool->pulled && !strcmp(named, pool->pulled_to))
		u->must_be_newest = 1;
	else if (gw_update_find_directory(u, named))
		return;
	if (!u->has_version)
		u->has_version = gw_update_number_in_name(named, &u->version);
	gw_call_wait(call, is_served);
}

void gw_update_by_pull(struct gw_pool_call *call)
{
	struct gw_update *u = gw_update_begin(call, "target_version", 1);
	char source[DIRECTORY_BYTES], named[DIRECTORY_BYTES + 32];

	if (!u)
		return;
	if (!gw_pick_text(member(call, "source_dir"), source, sizeof source) || !source[0]) {
		gw_update_fail(call, 400, "the body must name a directory as source_dir");
		return;
	}
	(void)gw_pick_text(member(call, "local_checkpoint_dir"), u->pulled_to, sizeof u->pulled_to);
	(void)snprintf(named, sizeof named, "%s/weight_v%06" PRIu64, source, u->version);
	/* Version 0 is the base, which has no directory there. */
	u->must_be_newest = 1;
	u->starts_job = !u->version;
	if (!u->version || !gw_update_find_directory(u, named))
		gw_call_wait(call, is_served);
}

void gw_update_to_version(struct gw_pool_call *call)
{
	if (gw_update_begin(call, "new_version", 1))
		gw_call_wait(call, is_served);
}

/* The backend godwit names a version that it has published from memory, and prime-rl names a directory. */
void gw_update_by_transfer(struct gw_pool_call *call)
{
	const struct gw_bytes info = member(call, "update_info");
	struct gw_update *u;
	char run[2 * sizeof u->run + 1];

	if (!gw_pick_text(gw_pick(info, "run"), run, sizeof run)) {
		gw_update_from_disk(call);
		return;
	}
	if (!(u = gw_update_begin(call, "version", 1)))
		return;
	u->has_run = 1;
	if (gw_unhex(u->run, sizeof u->run, run))
		gw_update_fail(call, 400, "the run in update_info must have 32 hexadecimal digits");
	else
		gw_call_wait(call, is_served);
}
