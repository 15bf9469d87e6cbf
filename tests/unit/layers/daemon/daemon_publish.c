/* The publisher: what it announces, what lies in the store and beside it, and what it refuses. */
#include <string.h>
#include <unistd.h>

#include "base/hex.h"
#include "base/publish.h"
#include "daemon.h"
#include "daemon/publish/publish_inside.h"
#include "daemon/derive/chain.h"
#include "daemon_world.h"
#include "io/os/clock.h"
#include "patch/disk/disk.h"
#include "patch/codec/inside.h"
#include "trust/freshness.h"
#include "trust/tensor_table.h"
#include "tests/unit/support/unit.h"

static struct daemon_world w;
static struct gw_publisher *pub;
static struct gw_rng rng;
static struct model model;
static struct gw_publish_result res;
static uint64_t least_bytes; /* of ways that skips are made for */
static char mirror[512];     /* a directory, or empty */
static atomic_int workers_are_held;
static int (*given)(void *ctx, const struct gw_digest *object), has_left;

/* --- the stage --- */

static int start_publisher(const char *policy, const struct gw_key *key, struct gw_diag *why)
{
	struct gw_publisher_config cfg = {
		.policy = policy,
		.fs = w.fs,
		.state = w.dir,
		.loop = w.loop,
		.workers = w.workers,
		.pool = &w.pool,
		.store = w.store,
		.root = &w.root,
		.release = gw_signer_of(key->sk),
		.head_expiry_ns = 180000000000,
		.head_renew_ns = 20000000000,
		.shortcut_least_bytes = least_bytes,
		.mirror = mirror,
		.given = given,
		.mesh_ctx = &has_left,
		.spread_ns = 1,
		.sink = world_sink(&w),
	};
	int err = gw_publisher_new(&pub, &cfg, why);

	if (!err)
		gw_publisher_start(pub);
	return err;
}

static void open_stage(void)
{
	world_init(&w, NULL, 2);
	gw_rng_init(&rng, unit_seed());
	world_model(&model, &rng);
	pub = NULL;
	least_bytes = 0;
	mirror[0] = 0;
	given = NULL;
	has_left = 0;
}

static void setup(void)
{
	open_stage();
	ck_assert_int_eq(start_publisher("demo", &w.release, NULL), 0);
}

static void teardown(void)
{
	world_rest(&w);
	gw_publisher_free(pub);
	model_free(&model);
	world_free(&w);
}

/* The host stops and starts again. */
static void restart(void)
{
	world_rest(&w);
	gw_publisher_free(pub);
	world_reopen(&w);
	ck_assert_int_eq(start_publisher("demo", &w.release, NULL), 0);
}

static void keep(void *ctx, const struct gw_publish_result *r)
{
	res = *r;
	*(int *)ctx = 1;
}

static int publish_as(const char *path, int has_version, uint64_t version, int anchor)
{
	struct gw_publish_request req = {.path = world_path(&w, path), .has_version = has_version, .version = version,
					 .anchor = anchor};
	int done = 0;

	memset(&res, 0, sizeof res);
	ck_assert_int_eq(gw_publisher_publish(pub, &req, keep, &done), 0);
	while (!done)
		ck_assert_int_eq(gw_loop_turn(w.loop, 100), 0);
	world_rest(&w);
	return res.err;
}

/* The model as it is now, as the next version. */
static int publish(const char *path)
{
	model_write(&model, w.fs, world_path(&w, path));
	return publish_as(path, 0, 0, 0);
}

static int step_and_publish(const char *path)
{
	world_step(&model, &rng);
	return publish(path);
}

static struct gw_object *open_object(const struct gw_digest *id)
{
	struct gw_manifest m;
	struct gw_object *o;
	uint8_t *p;
	size_t n;

	ck_assert_int_eq(gw_store_manifest(w.store, id, &p, &n), 0);
	ck_assert_int_eq(gw_root_open_manifest(&w.root, p, n, &m, NULL), 0);
	ck_assert_int_eq(gw_object_open(&o, w.store, &m, p, n, NULL), 0);
	free(p);
	return o;
}

static int is_there(const char *name)
{
	struct gw_stat st;

	return !gw_fs_stat(w.fs, world_path(&w, name), &st);
}

static int newest_equals(const char *path)
{
	const struct gw_workspace ws = gw_publisher_workspace(pub);
	const struct gw_chain chain = gw_publisher_chain(pub);

	return world_chain_equals(&chain, &ws, world_path(&w, path));
}

static int count_entry(void *count, const char *name)
{
	*(int *)count += strcmp(name, "non-finite") != 0 && strcmp(name, "unsynced") != 0;
	return 0;
}

/* The files and directories that the publisher keeps beside the store. */
static int workspace_entries(void)
{
	int count = 0;

	ck_assert_int_eq(gw_fs_list(w.fs, pub->dir, count_entry, &count), 0);
	return count;
}

static void await_deriver(void)
{
	while (gw_deriver_current(pub->deriver))
		ck_assert_int_eq(gw_loop_turn(w.loop, 10), 0);
	world_rest(&w);
}

/* --- stories --- */

START_TEST(the_first_version_is_an_anchor)
{
	const struct seen *head, *m;
	struct gw_object *o;

	ck_assert_uint_eq(gw_publisher_newest(pub), UINT64_MAX);
	ck_assert_uint_eq(w.seen_n, 0);
	ck_assert_int_eq(publish("v0"), 0);
	ck_assert(res.anchor && !res.already);
	ck_assert_uint_eq(res.version, 0);
	m = &w.seen[0];
	head = &w.seen[1];
	ck_assert_uint_eq(w.seen_n, 2);
	ck_assert_int_eq(m->kind, GW_EV_MANIFEST);
	ck_assert_uint_eq(m->host, GW_HOST_SELF);
	ck_assert_uint_eq(m->manifest.kind, GW_KIND_ANCHOR);
	ck_assert_uint_eq(m->manifest.from + m->manifest.to, 0);
	ck_assert(gw_digest_is_zero(&m->manifest.previous));
	ck_assert(gw_digest_equal(&m->manifest.id, &res.manifest));
	ck_assert_int_eq(head->kind, GW_EV_HEAD);
	ck_assert_int_eq(gw_head_names(&head->head, &m->manifest, NULL), 0);
	ck_assert_uint_eq(head->head.anchor_count, 1);
	ck_assert(gw_digest_equal(&head->head.anchors[0].manifest, &res.manifest));
	ck_assert(gw_head_is_fresh(&head->head, gw_clock_wall_ns()));
	ck_assert_uint_eq(head->head.root_epoch, 1);
	o = open_object(&res.manifest);
	ck_assert(gw_object_complete(o));
	gw_object_close(o);
	ck_assert(newest_equals("v0"));
	ck_assert_int_eq(workspace_entries(), 0);
}
END_TEST

START_TEST(versions_follow_each_other)
{
	struct gw_manifest before;
	const struct seen *m;
	uint64_t sequence;

	ck_assert_int_eq(publish("v0"), 0);
	before = world_last(&w, GW_EV_MANIFEST)->manifest;
	sequence = world_last(&w, GW_EV_HEAD)->head.sequence;
	ck_assert_int_eq(step_and_publish("v1"), 0);
	m = world_last(&w, GW_EV_MANIFEST);
	ck_assert(!res.anchor);
	ck_assert_uint_eq(m->manifest.kind, GW_KIND_TRANSITION);
	ck_assert_uint_eq(m->manifest.from, 0);
	ck_assert_uint_eq(m->manifest.to, 1);
	ck_assert(gw_digest_equal(&m->manifest.previous, &before.id));
	ck_assert_mem_eq(&m->manifest.before, &before.after, sizeof before.after);
	ck_assert_mem_eq(m->manifest.run, before.run, GW_RUN_BYTES);
	ck_assert_uint_gt(world_last(&w, GW_EV_HEAD)->head.sequence, sequence);
	ck_assert_uint_eq(world_last(&w, GW_EV_HEAD)->head.newest, 1);
	ck_assert_uint_eq(m->manifest.changed, res.changed);
	ck_assert(newest_equals("v1"));
	ck_assert_int_eq(step_and_publish("v2"), 0);
	ck_assert_int_eq(workspace_entries(), 0);
	ck_assert_uint_eq(gw_store_count(w.store), 3);
}
END_TEST

START_TEST(numbers_only_rise)
{
	ck_assert_int_eq(publish("v0"), 0);
	world_step(&model, &rng);
	model_write(&model, w.fs, world_path(&w, "later"));
	ck_assert_int_eq(publish_as("later", 1, 7, 0), 0);
	ck_assert_uint_eq(res.from, 0);
	ck_assert_uint_eq(world_last(&w, GW_EV_HEAD)->head.newest, 7);
	ck_assert_int_eq(publish_as("v0", 1, 3, 0), GW_EINVAL);
	ck_assert_ptr_nonnull(strstr(res.why.text, "version 3 is not higher than 7"));
	ck_assert_int_eq(publish_as("v0", 1, UINT64_MAX, 0), GW_EINVAL);
	ck_assert_int_eq(publish_as("v0", 0, 0, 0), 0); /* an older state, as a new version */
	ck_assert_uint_eq(res.version, 8);
}
END_TEST

START_TEST(the_same_content_is_published_once)
{
	ck_assert_int_eq(publish("v0"), 0);
	ck_assert_int_eq(publish_as("v0", 0, 0, 0), 0);
	ck_assert(res.already);
	ck_assert_uint_eq(res.version, 0);
	/* Whoever missed the answer asks again, by number. */
	ck_assert_int_eq(publish_as("v0", 1, 0, 0), 0);
	ck_assert(res.already);
	world_step(&model, &rng);
	model_write(&model, w.fs, world_path(&w, "v1"));
	ck_assert_int_eq(publish_as("v1", 1, 0, 0), GW_EINVAL);
	ck_assert_ptr_nonnull(strstr(res.why.text, "version 0 is already published with different content"));
	ck_assert_uint_eq(world_count(&w, GW_EV_MANIFEST), 1);
	ck_assert_uint_eq(gw_store_count(w.store), 1);
}
END_TEST

START_TEST(two_anchors_are_listed)
{
	const struct gw_head *h;

	ck_assert_int_eq(publish("v0"), 0);
	for (int i = 1; i <= 3; i++) {
		const char *name = i == 1 ? "v1" : i == 2 ? "v2" : "v3";

		world_step(&model, &rng);
		model_write(&model, w.fs, world_path(&w, name));
		ck_assert_int_eq(publish_as(name, 0, 0, 1), 0);
		ck_assert(res.anchor);
		ck_assert_uint_eq(world_last(&w, GW_EV_MANIFEST)->manifest.from, (uint64_t)i);
	}
	h = &world_last(&w, GW_EV_HEAD)->head;
	ck_assert_uint_eq(h->anchor_count, 2);
	ck_assert_uint_eq(h->anchors[0].to, 2);
	ck_assert_uint_eq(h->anchors[1].to, 3);
	ck_assert(gw_digest_equal(&h->anchors[1].manifest, &h->manifest));
}
END_TEST

START_TEST(one_at_a_time)
{
	struct gw_publish_request req = {.path = world_path(&w, "v0")};
	int done = 0, turned_away = 0;

	model_write(&model, w.fs, world_path(&w, "v0"));
	ck_assert_int_eq(gw_publisher_publish(pub, &req, keep, &done), 0);
	ck_assert_int_eq(gw_publisher_publish(pub, &req, keep, &turned_away), 0);
	ck_assert(turned_away && !done);
	ck_assert_int_eq(res.err, GW_EAGAIN);
	while (!done)
		ck_assert_int_eq(gw_loop_turn(w.loop, 100), 0);
	ck_assert_int_eq(res.err, 0);
}
END_TEST

START_TEST(a_restart_goes_on)
{
	uint8_t run[GW_RUN_BYTES];
	const struct gw_head *h;
	uint64_t sequence;

	ck_assert_int_eq(publish("v0"), 0);
	ck_assert_int_eq(step_and_publish("v1"), 0);
	memcpy(run, gw_publisher_run(pub), sizeof run);
	sequence = world_last(&w, GW_EV_HEAD)->head.sequence;
	for (int i = 0; i < 3; i++) {
		restart();
		h = &world_last(&w, GW_EV_HEAD)->head;
		ck_assert_uint_gt(h->sequence, sequence);
		sequence = h->sequence;
		ck_assert_uint_eq(h->newest, 1);
		ck_assert_mem_eq(h->run, run, sizeof run);
	}
	ck_assert_int_eq(step_and_publish("v2"), 0);
	ck_assert_uint_eq(res.from, 1);
	ck_assert_uint_eq(world_last(&w, GW_EV_HEAD)->head.newest, 2);
}
END_TEST

START_TEST(a_later_run_is_no_rollback)
{
	struct gw_counters c = {0};
	enum gw_freshness fresh;
	const struct gw_head *h;

	ck_assert_int_eq(publish("v0"), 0);
	for (int i = 0; i < 5; i++)
		restart();
	gw_counters_advance(&c, &world_last(&w, GW_EV_HEAD)->head);
	ck_assert_int_eq(gw_fs_unlink(w.fs, world_path(&w, "slots/publish-demo")), 0);
	while (gw_clock_wall_ns() / 1000 <= c.sequence)
		; /* five restarts in a moment ran ahead of the clock, by some milliseconds */
	restart();
	ck_assert_int_eq(publish_as("v0", 0, 0, 0), 0);
	h = &world_last(&w, GW_EV_HEAD)->head;
	ck_assert_mem_ne(h->run, c.run, GW_RUN_BYTES);
	ck_assert_int_eq(gw_head_judge(&c, h, gw_clock_wall_ns(), 0, &fresh, NULL), 0);
	ck_assert_int_eq(fresh, GW_HEAD_FRESH);
}
END_TEST

START_TEST(leftovers_of_a_kill_are_swept)
{
	size_t n;
	uint8_t *record;

	ck_assert_int_eq(publish("v0"), 0);
	record = read_whole(w.fs, world_path(&w, "slots/publish-demo"), &n);
	ck_assert_int_eq(step_and_publish("v1"), 0);
	/* Released daemons kept these directories. */
	model_write(&model, w.fs, world_path(&w, "publish/demo/base-0"));
	model_write(&model, w.fs, world_path(&w, "publish/demo/origin"));
	/* As if it had died before the record of version 1: the object is there. */
	write_whole(w.fs, world_path(&w, "slots/publish-demo"), record, n);
	free(record);
	write_whole(w.fs, world_path(&w, "publish/demo/patch"), "x", 1);
	restart();
	ck_assert_uint_eq(gw_publisher_newest(pub), 0);
	ck_assert_uint_eq(gw_store_count(w.store), 1);
	ck_assert_int_eq(workspace_entries(), 0);
}
END_TEST

START_TEST(heads_are_renewed)
{
	size_t first;

	ck_assert_int_eq(publish("v0"), 0);
	gw_publisher_pace(pub, 2000000000, 1000000);
	gw_publisher_start(pub); /* the timer that is set has the old pace */
	first = w.seen_n;
	for (size_t i = first; i < first + 3; i++) {
		const struct seen *s = world_wait(&w, i);

		ck_assert_int_eq(s->kind, GW_EV_HEAD);
		ck_assert_uint_eq(s->head.sequence, s[-1].head.sequence + 1);
		ck_assert_uint_eq(s->head.newest, 0);
		ck_assert_uint_eq(s->head.expires_ns - s->head.created_ns, 2000000000);
		ck_assert_uint_ge(s->head.created_ns, s[-1].head.created_ns);
	}
}
END_TEST

START_TEST(a_damaged_base_is_not_built_upon)
{
	struct gw_digest anchor;

	ck_assert_int_eq(publish("v0"), 0);
	anchor = res.manifest;
	restart();
	ck_assert_int_eq(step_and_publish("v1"), 0);
	pub->base.memory.p[5] ^= 0x40;
	ck_assert_int_eq(step_and_publish("v2"), 0);
	ck_assert(newest_equals("v2"));

	/* Without the store, only a full version helps. */
	ck_assert_int_eq(gw_store_drop(w.store, &anchor, NULL), 0);
	restart();
	ck_assert_int_ne(step_and_publish("v3"), 0);
	ck_assert_ptr_nonnull(strstr(res.why.text, "host's copy of version 2"));
	ck_assert_ptr_nonnull(strstr(res.why.text, "--anchor"));
	ck_assert_int_eq(publish_as("v3", 0, 0, 1), 0);
	ck_assert_uint_eq(res.version, 3);
	ck_assert_int_eq(step_and_publish("v4"), 0);
	ck_assert(!res.anchor);
}
END_TEST

START_TEST(what_cannot_be_read_changes_nothing)
{
	ck_assert_int_eq(publish("v0"), 0);
	ck_assert_int_ne(publish_as("nowhere", 0, 0, 0), 0);
	ck_assert_ptr_nonnull(strstr(res.why.text, "nowhere"));
	ck_assert_uint_eq(gw_publisher_newest(pub), 0);
	ck_assert_int_eq(step_and_publish("v1"), 0);
	ck_assert_uint_eq(res.version, 1);
}
END_TEST

START_TEST(keys_and_names_are_checked_first)
{
	struct gw_diag why = {""};
	char name[GW_POLICY_NAME_MAX + 2];

	gw_publisher_free(pub);
	ck_assert_int_eq(start_publisher("demo", &w.stranger, &why), GW_EUNTRUSTED);
	why.text[0] = 0;
	ck_assert_int_eq(start_publisher("unknown", &w.release, &why), GW_EUNTRUSTED);
	ck_assert_ptr_nonnull(strstr(why.text, "unknown"));
	memset(name, 'p', sizeof name - 1);
	name[sizeof name - 1] = 0;
	why.text[0] = 0;
	ck_assert_int_eq(start_publisher(name, &w.release, &why), GW_ECONFIG);
	ck_assert_int_eq(start_publisher("a/b", &w.release, NULL), GW_ECONFIG);
	ck_assert_int_eq(start_publisher("demo", &w.release, NULL), 0);
	/* A key that ends while the process lives signs nothing more. */
	ck_assert_int_eq(publish("v0"), 0);
	w.root.releases[0].until_ns = gw_clock_wall_ns() - 1;
	ck_assert_int_eq(step_and_publish("v1"), GW_EEXPIRED);
	ck_assert_uint_eq(world_count(&w, GW_EV_HEAD), 1);
	w.root.releases[0].until_ns = UINT64_MAX;
	ck_assert_int_eq(publish_as("v1", 0, 0, 0), 0);
}
END_TEST

START_TEST(a_damaged_record_is_named)
{
	struct gw_diag why = {""};
	uint8_t *p;
	size_t n;

	ck_assert_int_eq(publish("v0"), 0);
	gw_publisher_free(pub);
	p = read_whole(w.fs, world_path(&w, "slots/publish-demo"), &n);
	p[n - 1] ^= 1;
	write_whole(w.fs, world_path(&w, "slots/publish-demo"), p, n);
	free(p);
	ck_assert_int_eq(start_publisher("demo", &w.release, &why), GW_EDIGEST);
	ck_assert_ptr_nonnull(strstr(why.text, "publish-demo"));
	pub = NULL;
}
END_TEST

/* --- skips and anchors --- */

/* Enough of it that a step is small beside it, and small ways count. */
static void grow_and_restart(void)
{
	(void)model_add(&model, &rng, 1, "model.large.weight", GW_DT_BF16, 2, (const uint64_t[]){256, 512});
	least_bytes = 1;
	restart();
}

/* Publishes until a head lists what `there` looks for, in at most so many versions of so many steps. It waits for
 * background work after each, so that the result does not depend on how fast that is. */
static const struct gw_head *publish_until(int (*there)(const struct gw_head *h), int versions, int steps)
{
	char name[24];

	for (int i = 0; i < versions; i++) {
		(void)snprintf(name, sizeof name, "after-%d", (int)gw_publisher_newest(pub));
		for (int k = 1; k < steps; k++)
			world_step(&model, &rng);
		ck_assert_int_eq(step_and_publish(name), 0);
		while (gw_deriver_current(pub->deriver))
			ck_assert_int_eq(gw_loop_turn(w.loop, 10), 0);
		if (there(&world_last(&w, GW_EV_HEAD)->head))
			return &world_last(&w, GW_EV_HEAD)->head;
	}
	ck_abort_msg("not after %d versions", versions);
}

static int lists_a_skip(const struct gw_head *h)
{
	return h->skip_count != 0;
}

static int lists_a_later_anchor(const struct gw_head *h)
{
	return h->anchor_count && h->anchors[h->anchor_count - 1].to > 0;
}

/* What an object makes of a folder. */
static void apply(const struct gw_digest *id, const char *base, const char *out)
{
	struct gw_object *o = open_object(id);
	struct gw_checkpoint *c = NULL;
	struct gw_object_view v;
	struct gw_patch *pt;

	ck_assert_int_eq(gw_object_map(o, &v), 0);
	ck_assert_int_eq(gw_patch_open(&pt, v.payload, v.payload_bytes, NULL), 0);
	if (base)
		ck_assert_int_eq(gw_checkpoint_open(&c, w.fs, world_path(&w, base), NULL), 0);
	ck_assert_int_eq(gw_disk_apply(pt, c, w.fs, &w.pool, NULL, world_path(&w, out), NULL, NULL), 0);
	gw_checkpoint_close(c);
	gw_patch_close(pt);
	ck_assert_int_eq(gw_object_unmap(&v), 0);
	gw_object_close(o);
}

START_TEST(newcomers_get_a_skip_over_many_steps)
{
	const struct gw_head *h;
	struct gw_head_entry skip;

	grow_and_restart();
	ck_assert_int_eq(publish("v0"), 0);
	h = publish_until(lists_a_skip, 60, 1);
	skip = h->skips[0];
	ck_assert_uint_eq(skip.from, 0);
	ck_assert_uint_gt(skip.to, 1);
	ck_assert_uint_eq(h->anchor_count, 1);
	if (skip.to == h->newest) {
		apply(&skip.manifest, "v0", "skipped");
		model_write(&model, w.fs, world_path(&w, "expected"));
		ck_assert(same_tree(w.fs, world_path(&w, "skipped"), world_path(&w, "expected")));
	}
	/* The next one begins with it, takes its place, and is listed after a restart. */
	for (int i = 0; i < 60 && gw_digest_equal(&world_last(&w, GW_EV_HEAD)->head.skips[0].manifest, &skip.manifest); i++)
		(void)publish_until(lists_a_skip, 1, 1);
	h = &world_last(&w, GW_EV_HEAD)->head;
	ck_assert_uint_eq(h->skip_count, 1);
	ck_assert_uint_gt(h->skips[0].to, skip.to);
	skip = h->skips[0];
	restart();
	h = &world_last(&w, GW_EV_HEAD)->head;
	ck_assert_uint_eq(h->skip_count, 1);
	ck_assert(gw_digest_equal(&h->skips[0].manifest, &skip.manifest));
	await_deriver();
	ck_assert_int_eq(workspace_entries(), 0);
}
END_TEST

/* Made beside the versions: these follow each other as if it were not there. */
START_TEST(newcomers_get_an_anchor_when_the_way_is_long)
{
	struct gw_head_entry anchor;
	const struct gw_head *h;
	char version[64];

	least_bytes = 1;
	restart();
	ck_assert_int_eq(publish("v0"), 0);
	h = publish_until(lists_a_later_anchor, 60, 20);
	anchor = h->anchors[1];
	ck_assert_uint_eq(h->anchor_count, 3); /* The last is the bridge from the base. */
	(void)snprintf(version, sizeof version, "after-%d", (int)anchor.to - 1);
	apply(&anchor.manifest, NULL, "anchored");
	ck_assert(same_tree(w.fs, world_path(&w, "anchored"), world_path(&w, version)));
	ck_assert_int_eq(step_and_publish("after"), 0);
	ck_assert(!res.anchor);
	ck_assert_uint_eq(world_last(&w, GW_EV_MANIFEST)->manifest.kind, GW_KIND_TRANSITION);
}
END_TEST

/* Returns before the loop could hear that the anchor is done. */
static void publish_until_an_anchor_is_begun(void)
{
	least_bytes = 1;
	restart();
	for (int i = 0; !gw_deriver_current(pub->deriver) || gw_deriver_current(pub->deriver)->kind != GW_KIND_ANCHOR; i++) {
		char name[24];
		int done = 0;

		ck_assert_int_lt(i, 100);
		(void)snprintf(name, sizeof name, "v%d", i);
		for (int k = 0; k < 20; k++)
			world_step(&model, &rng);
		model_write(&model, w.fs, world_path(&w, name));
		ck_assert_int_eq(
			gw_publisher_publish(pub, &(struct gw_publish_request){.path = world_path(&w, name)}, keep, &done), 0);
		while (!done)
			ck_assert_int_eq(gw_loop_turn(w.loop, 100), 0);
	}
}

START_TEST(a_new_run_waits_for_an_anchor_and_the_loop_does_not)
{
	struct gw_publish_request req = {.run_name = "another"};
	int done = 0;

	publish_until_an_anchor_is_begun();
	req.path = world_path(&w, "v0");
	ck_assert_int_eq(gw_publisher_publish(pub, &req, keep, &done), 0);
	ck_assert(!done && gw_deriver_current(pub->deriver) && !gw_publish_travelling(pub->machine));
	while (!done)
		ck_assert_int_eq(gw_loop_turn(w.loop, 100), 0);
	ck_assert_int_eq(res.err, 0);
	ck_assert_uint_eq(world_last(&w, GW_EV_HEAD)->head.newest, 0);
	while (gw_deriver_current(pub->deriver))
		ck_assert_int_eq(gw_loop_turn(w.loop, 100), 0);
	ck_assert_uint_eq(world_last(&w, GW_EV_HEAD)->head.anchor_count, 2); /* with the bridge from the last run */
}
END_TEST

/* The mirror's updates run on the workers, which this keeps busy. */
static int occupy_worker(struct gw_job *job, unsigned worker)
{
	(void)job, (void)worker;
	while (workers_are_held)
		(void)usleep(1000);
	return 0;
}

static void forget_job(struct gw_job *job, int err)
{
	(void)job, (void)err;
}

START_TEST(an_anchor_is_in_the_mirror_before_a_head_names_it)
{
	struct gw_job jobs[2];
	char id[65], name[128];

	(void)snprintf(mirror, sizeof mirror, "%s", world_path(&w, "mirror"));
	publish_until_an_anchor_is_begun();
	workers_are_held = 1;
	for (size_t i = 0; i < sizeof jobs / sizeof *jobs; i++) {
		jobs[i] = (struct gw_job){.work = occupy_worker, .done = forget_job};
		ck_assert_int_eq(gw_workers_submit(w.workers, &jobs[i]), 0);
	}
	while (!lists_a_later_anchor(&world_last(&w, GW_EV_HEAD)->head))
		ck_assert_int_eq(gw_loop_turn(w.loop, 10), 0);
	(void)snprintf(name, sizeof name, "mirror/objects/%s", gw_hex(id, world_last(&w, GW_EV_HEAD)->head.anchors[1].manifest.b, 32));
	ck_assert(is_there(name));
	workers_are_held = 0;
	world_rest(&w);
	ck_assert(is_there(name));
}
END_TEST

static void count_call(void *ctx)
{
	++*(int *)ctx;
}

/* A rewind drops the object that is being copied. The end of that copy must not pass for the end of the next one. */
START_TEST(an_abandoned_copy_stays_out_of_the_mirror)
{
	struct gw_job job = {.work = occupy_worker, .done = forget_job};
	struct gw_mirror_folder folder;
	struct gw_mirror_keeper *keeper;
	struct gw_workers *thread;
	struct gw_digest ids[2];
	char id[65], name[128];
	int ends = 0;

	restart();
	for (int i = 0; i < 2; i++) {
		ck_assert_int_eq(step_and_publish(i ? "v1" : "v0"), 0);
		ids[i] = res.manifest;
	}
	(void)snprintf(mirror, sizeof mirror, "%s", world_path(&w, "mirror"));
	ck_assert_int_eq(gw_publisher_open_mirror(pub, mirror, &folder, &thread, NULL), 0);
	ck_assert_int_eq(gw_workers_new(&thread, w.loop, 1, 2, NULL), 0);
	folder.is_background = 1;
	ck_assert_int_eq(gw_mirror_keeper_new(&keeper, &folder, thread, count_call, &ends, NULL), 0);
	workers_are_held = 1;
	ck_assert_int_eq(gw_workers_submit(thread, &job), 0);
	gw_mirror_keeper_head(keeper, folder.root, &ids[0], sizeof *ids);
	gw_mirror_keeper_abandon(keeper);
	ck_assert_uint_eq(pub->mirror_spared, 0);
	gw_mirror_keeper_head(keeper, folder.root, &ids[1], sizeof *ids);
	workers_are_held = 0;
	while (!ends)
		ck_assert_int_eq(gw_loop_turn(w.loop, 10), 0);
	for (int i = 0; i < 2; i++) {
		(void)snprintf(name, sizeof name, "mirror/objects/%s", gw_hex(id, ids[i].b, sizeof ids[i].b));
		ck_assert_int_eq(is_there(name), i);
	}
	gw_workers_free(thread);
	gw_mirror_keeper_free(keeper);
	ck_assert_int_eq(ends, 1);
}
END_TEST

/* As `godwit seed publish DIR --anchor` does, with the next step. */
static void publish_anchor(const char *path)
{
	struct gw_publish_request req = {.anchor = 1, .folder = GW_FOLDER_CHECKED};
	int done = 0;

	world_step(&model, &rng);
	req.path = world_path(&w, path);
	model_write(&model, w.fs, req.path);
	ck_assert_int_eq(gw_publisher_publish(pub, &req, keep, &done), 0);
	while (!done)
		ck_assert_int_eq(gw_loop_turn(w.loop, 100), 0);
	world_rest(&w);
	ck_assert_msg(!res.err, "%s", res.why.text);
}

START_TEST(bridges_from_the_base_need_neither_its_anchor_nor_a_directory)
{
	struct gw_digest base;

	grow_and_restart();
	ck_assert_int_eq(publish("v0"), 0);
	base = res.manifest;
	publish_anchor("v1");
	ck_assert_int_eq(gw_store_drop(w.store, &base, NULL), 0);
	publish_anchor("v2");
	restart();
	publish_anchor("v3");
	apply(&pub->bridges.from_base.manifest, "v0", "bridged");
	ck_assert(same_tree(w.fs, world_path(&w, "bridged"), world_path(&w, "v3")));
	ck_assert_int_eq(workspace_entries(), 1);
}
END_TEST

/* In the second round, the directory has been changed. */
START_TEST(the_origin_of_a_released_daemon_serves_for_the_next_bridge)
{
	const struct gw_workspace ws = {.fs = w.fs, .dir = strdup(world_path(&w, "publish/demo"))};

	grow_and_restart();
	ck_assert_int_eq(publish("v0"), 0);
	model.t[0].p[0] ^= (uint8_t)_i;
	model_write(&model, w.fs, world_path(&w, "publish/demo/origin"));
	publish_anchor("v1");
	ck_assert_int_eq(gw_reverse_bridge_remove(&ws, &res.manifest), 0);
	free((void *)ws.dir);
	restart();
	restart();
	publish_anchor("v2");
	ck_assert_int_eq(workspace_entries(), !_i);
	ck_assert_int_eq(gw_digest_equal(&pub->bridges.from_base.anchor, &res.manifest), !_i);
	if (_i)
		return;
	publish_anchor("v3");
	apply(&pub->bridges.from_base.manifest, "v0", "bridged");
	ck_assert(same_tree(w.fs, world_path(&w, "bridged"), world_path(&w, "v3")));
}
END_TEST

/* --- the proof of the chain --- */

static void write_diff(const char *from, const char *to, const char *path)
{
	struct gw_checkpoint *a, *b;

	ck_assert_int_eq(gw_checkpoint_open(&a, w.fs, world_path(&w, from), NULL), 0);
	ck_assert_int_eq(gw_checkpoint_open(&b, w.fs, world_path(&w, to), NULL), 0);
	ck_assert_int_eq(gw_diff(a, b, w.fs, &w.pool, NULL, world_path(&w, path), NULL, NULL), 0);
	gw_checkpoint_close(a);
	gw_checkpoint_close(b);
}

/* Writes a patch from v0 that declares all the fingerprints of v1, but sets one bit differently. */
static void write_wrong_patch(void)
{
	struct gw_mapped_patch right, wrong;
	struct gw_hash hash;
	uint8_t *p, *print;
	size_t n, tables;

	model.t[0].p[0] ^= 1;
	model_write(&model, w.fs, world_path(&w, "almost"));
	model.t[0].p[0] ^= 1;
	write_diff("v0", "v1", "right");
	write_diff("v0", "almost", "wrong");
	ck_assert_int_eq(gw_mapped_patch_open(&right, w.fs, world_path(&w, "right"), NULL), 0);
	ck_assert_int_eq(gw_mapped_patch_open(&wrong, w.fs, world_path(&w, "wrong"), NULL), 0);
	p = read_whole(w.fs, world_path(&w, "wrong"), &n);
	tables = gw_le64(p + 32);
	print = memmem(p + tables, n - tables, gw_patch_find(wrong.patch, model.t[0].name)->print_new, 16);
	ck_assert_ptr_nonnull(print);
	memcpy(print, gw_patch_find(right.patch, model.t[0].name)->print_new, 16);
	memcpy(p + 56, right.bytes.p + 56, 16);
	gw_hash_begin(&hash);
	gw_hash_add(&hash, p, GW_PATCH_DIGESTED);
	gw_hash_add(&hash, p + tables, n - tables);
	gw_hash_end(&hash, p + GW_PATCH_DIGESTED);
	write_whole(w.fs, world_path(&w, "planted"), p, n);
	free(p);
	gw_mapped_patch_close(&right, w.fs);
	gw_mapped_patch_close(&wrong, w.fs);
}

/* Version 1 is signed with the right fingerprint and the wrong patch. The weights in memory are right. */
static void plant_wrong_patch(void)
{
	struct gw_derivation d;

	ck_assert_int_eq(publish("v0"), 0);
	ck_assert_int_eq(step_and_publish("v1"), 0);
	write_wrong_patch();
	d = gw_publisher_derivation(pub, GW_KIND_TRANSITION);
	d.object.spec.previous = d.chain.anchor.manifest;
	ck_assert_int_eq(gw_new_object_finish(&d.object, &d.ws, world_path(&w, "planted"), NULL), 0);
	free(d.object.manifest);
	pub->base.manifest = pub->rec.manifest = d.object.id;
	ck_assert_int_eq(gw_publish_record_put(&pub->rec, w.store, pub->slot, NULL), 0);
}

static void derive_in_vain(enum gw_manifest_kind kind)
{
	const struct gw_derivation d = gw_publisher_derivation(pub, kind);
	const size_t objects = gw_store_count(w.store);

	ck_assert_int_eq(gw_deriver_start(pub->deriver, &d), 0);
	await_deriver();
	ck_assert_uint_eq(gw_store_count(w.store), objects);
}

static void await_no_trouble(void)
{
	while (gw_repair_trouble(pub->repair)[0])
		ck_assert_int_eq(gw_loop_turn(w.loop, 100), 0);
	ck_assert(!gw_repair_is_refuted(pub->repair));
}

START_TEST(a_wrong_patch_raises_the_alarm_until_an_anchor_is_published)
{
	plant_wrong_patch();
	restart();
	derive_in_vain(_i ? GW_KIND_ANCHOR : GW_KIND_TRANSITION);
	ck_assert(gw_repair_is_refuted(pub->repair));
	ck_assert_ptr_nonnull(strstr(gw_repair_trouble(pub->repair), "version 1 does not have its signed fingerprint"));
	pub->way.steps = GW_SHORTCUT_STEPS_MAX;
	gw_publisher_shorten(pub);
	ck_assert_ptr_null(gw_deriver_current(pub->deriver));
	publish_anchor("v2");
	await_no_trouble();
	ck_assert_int_eq(step_and_publish("v3"), 0);
	ck_assert(newest_equals("v3"));
}
END_TEST

START_TEST(a_wrong_chain_is_replaced_from_the_weights_in_memory)
{
	plant_wrong_patch();
	derive_in_vain(GW_KIND_TRANSITION);
	ck_assert(gw_repair_is_refuted(pub->repair));
	await_no_trouble();
	ck_assert_uint_eq(pub->rec.anchor_count, 1);
	ck_assert_uint_eq(pub->rec.anchors[0].to, 1);
	ck_assert(newest_equals("v1"));
}
END_TEST

START_TEST(a_damaged_patch_is_not_taken_for_a_wrong_one)
{
	char id[65], name[128];
	struct gw_manifest m;
	uint8_t *p;
	size_t n;

	ck_assert_int_eq(publish("v0"), 0);
	ck_assert_int_eq(step_and_publish("v1"), 0);
	ck_assert_int_eq(gw_stored_manifest(w.store, &res.manifest, &m), 0);
	(void)snprintf(name, sizeof name, "objects/%s/data", gw_hex(id, m.id.b, sizeof m.id.b));
	p = read_whole(w.fs, world_path(&w, name), &n);
	p[m.tensor_table_bytes + GW_PATCH_HEADER + 5] ^= 1;
	write_whole(w.fs, world_path(&w, name), p, n);
	free(p);
	derive_in_vain(GW_KIND_ANCHOR);
	ck_assert(!gw_repair_is_refuted(pub->repair));
	ck_assert_uint_gt(gw_store_damage(w.store), 0);
}
END_TEST

/* --- a full disk --- */

static struct gw_fs_ops narrow_ops;
static int (*wide_pwrite)(struct gw_fs *fs, struct gw_file *f, const void *p, size_t n, uint64_t at);
static char *reverse_bridge;

/* A disk with no room beside the reverse bridge. */
static int narrow_pwrite(struct gw_fs *fs, struct gw_file *f, const void *p, size_t n, uint64_t at)
{
	return access(reverse_bridge, F_OK) ? wide_pwrite(fs, f, p, n, at) : GW_ENOSPACE;
}

START_TEST(versions_come_before_bridges_when_the_disk_is_full)
{
	const struct gw_fs_ops *wide = w.fs->ops;

	(void)model_add(&model, &rng, 1, "model.large.weight", GW_DT_BF16, 2, (const uint64_t[]){256, 512});
	ck_assert_int_eq(publish("v0"), 0);
	publish_anchor("v1");
	ck_assert_int_eq(workspace_entries(), 1);
	reverse_bridge = gw_reverse_bridge_path(pub->dir, &res.manifest);
	world_step(&model, &rng);
	model_write(&model, w.fs, world_path(&w, "v2"));
	narrow_ops = *wide;
	wide_pwrite = wide->pwrite;
	narrow_ops.pwrite = narrow_pwrite;
	w.fs->ops = &narrow_ops;
	ck_assert_int_eq(publish_as("v2", 0, 0, 0), 0);
	w.fs->ops = wide;
	free(reverse_bridge);
	ck_assert_uint_eq(world_last(&w, GW_EV_HEAD)->head.newest, 2);
	ck_assert_int_eq(workspace_entries(), 0);
	ck_assert(newest_equals("v2"));
}
END_TEST

static int all_given(void *ctx, const struct gw_digest *object)
{
	(void)object;
	return *(int *)ctx;
}

START_TEST(the_anchor_before_is_listed_until_the_newest_is_spread)
{
	given = all_given;
	restart();
	ck_assert_int_eq(publish("v0"), 0);
	ck_assert_int_eq(step_and_publish("v1"), 0);
	ck_assert_int_eq(publish_as("v0", 0, 0, 1), 0);
	gw_publisher_start(pub);
	ck_assert_int_eq(gw_loop_turn(w.loop, 5), 0);
	gw_publisher_start(pub);
	ck_assert_uint_eq(world_last(&w, GW_EV_HEAD)->head.anchor_count, 2);
	has_left = 1;
	gw_publisher_start(pub); /* seen just now: it took until now */
	ck_assert_uint_eq(world_last(&w, GW_EV_HEAD)->head.anchor_count, 2);
	for (int i = 0; i < 200 && world_last(&w, GW_EV_HEAD)->head.anchor_count == 2; i++) {
		ck_assert_int_eq(gw_loop_turn(w.loop, 5), 0);
		gw_publisher_start(pub);
	}
	ck_assert_uint_eq(world_last(&w, GW_EV_HEAD)->head.anchor_count, 1);
	ck_assert_uint_eq(world_last(&w, GW_EV_HEAD)->head.anchors[0].to, 2);
	restart();
	ck_assert_uint_eq(world_last(&w, GW_EV_HEAD)->head.anchor_count, 1);
}
END_TEST

/* --- the object --- */

static void compare_tables(const struct gw_object_view *v)
{
	struct gw_patch_info info;
	struct gw_tensor_table t;
	struct gw_patch *pt;

	ck_assert_int_eq(gw_patch_open(&pt, v->payload, v->payload_bytes, NULL), 0);
	gw_patch_info(pt, &info);
	ck_assert_int_eq(gw_tensor_table_open(&t, v->tensor_table, v->tensor_table_bytes, NULL), 0);
	for (uint32_t i = 0; i < info.tensors; i++) {
		const struct gw_patch_tensor *a = gw_patch_tensor(pt, i);
		struct gw_tensor_row b;

		if (a->kind == GW_TENSOR_REMOVED)
			continue;
		ck_assert_int_eq(gw_tensor_table_next(&t, &b), 1);
		ck_assert_uint_eq(b.name_bytes, strlen(a->name));
		ck_assert_mem_eq(b.name, a->name, b.name_bytes);
		ck_assert_uint_eq(b.dtype, a->dtype);
		ck_assert_uint_eq(b.rank, a->rank);
		ck_assert_uint_eq(b.axis, a->axis);
		ck_assert_mem_eq(b.shape, a->shape, a->rank * sizeof a->shape[0]);
		ck_assert_mem_eq(b.print, a->print_new, sizeof b.print);
	}
	ck_assert_uint_eq(t.left, 0);
	gw_patch_close(pt);
}

/* Every piece as its digest says, whoever asks; the tables of object and patch agree. */
static void check_object(const struct gw_digest *id, uint32_t leaves)
{
	struct gw_object *o = open_object(id);
	const struct gw_manifest *m = gw_object_manifest(o);
	struct gw_object_view v;
	struct gw_digest d;

	ck_assert_uint_eq(m->table_pieces, leaves);
	ck_assert_uint_eq(gw_object_pieces(o), m->object_pieces + leaves);
	for (uint32_t i = 0; i < gw_object_pieces(o); i++)
		ck_assert_int_eq(gw_object_check(o, i, 1), 0);
	ck_assert_int_eq(gw_object_map(o, &v), 0);
	gw_digest_of(v.tensor_table, v.tensor_table_bytes, &d);
	ck_assert(gw_digest_equal(&d, &m->tensor_table));
	compare_tables(&v);
	ck_assert_int_eq(gw_object_unmap(&v), 0);
	gw_object_close(o);
}

START_TEST(objects_hold_what_their_manifests_say)
{
	ck_assert_int_eq(publish("v0"), 0);
	check_object(&res.manifest, 0);
	/* A tensor goes, another comes, a file changes. */
	free(model.t[3].p);
	model.n--;
	(void)model_add(&model, &rng, 1, "model.other.weight", GW_DT_F32, 1, (const uint64_t[]){77});
	(void)strcpy(model.other[0].text, "{}\n");
	ck_assert_int_eq(step_and_publish("v1"), 0);
	check_object(&res.manifest, 0);
	ck_assert(newest_equals("v1"));
	/* Only a file changes, and the next version follows after a restart. */
	(void)strcpy(model.other[0].text, "{ }\n");
	ck_assert_int_eq(step_and_publish("v2"), 0);
	restart();
	ck_assert_int_eq(step_and_publish("v3"), 0);
	ck_assert(newest_equals("v3"));
}
END_TEST

START_TEST(large_objects_have_a_piece_table)
{
	(void)model_add(&model, &rng, 1, "model.large.weight", GW_DT_F32, 2, (const uint64_t[]){2200, 4096});
	ck_assert_int_eq(publish("v0"), 0);
	ck_assert_uint_gt(res.pieces, GW_INLINE_DIGESTS);
	check_object(&res.manifest, 1);
}
END_TEST

TCase *daemon_publish_tests(void)
{
	TCase *t = tcase_create("publish");

	tcase_add_checked_fixture(t, setup, teardown);
	tcase_set_timeout(t, 60);
	tcase_add_test(t, the_first_version_is_an_anchor);
	tcase_add_test(t, versions_follow_each_other);
	tcase_add_test(t, numbers_only_rise);
	tcase_add_test(t, the_same_content_is_published_once);
	tcase_add_test(t, two_anchors_are_listed);
	tcase_add_test(t, one_at_a_time);
	tcase_add_test(t, a_restart_goes_on);
	tcase_add_test(t, a_later_run_is_no_rollback);
	tcase_add_test(t, leftovers_of_a_kill_are_swept);
	tcase_add_test(t, heads_are_renewed);
	tcase_add_test(t, a_damaged_base_is_not_built_upon);
	tcase_add_test(t, what_cannot_be_read_changes_nothing);
	tcase_add_test(t, keys_and_names_are_checked_first);
	tcase_add_test(t, a_damaged_record_is_named);
	tcase_add_test(t, newcomers_get_a_skip_over_many_steps);
	tcase_add_test(t, newcomers_get_an_anchor_when_the_way_is_long);
	tcase_add_test(t, a_new_run_waits_for_an_anchor_and_the_loop_does_not);
	tcase_add_test(t, an_anchor_is_in_the_mirror_before_a_head_names_it);
	tcase_add_test(t, an_abandoned_copy_stays_out_of_the_mirror);
	tcase_add_test(t, bridges_from_the_base_need_neither_its_anchor_nor_a_directory);
	tcase_add_loop_test(t, the_origin_of_a_released_daemon_serves_for_the_next_bridge, 0, 2);
	tcase_add_loop_test(t, a_wrong_patch_raises_the_alarm_until_an_anchor_is_published, 0, 2);
	tcase_add_test(t, a_wrong_chain_is_replaced_from_the_weights_in_memory);
	tcase_add_test(t, a_damaged_patch_is_not_taken_for_a_wrong_one);
	tcase_add_test(t, the_anchor_before_is_listed_until_the_newest_is_spread);
	tcase_add_test(t, versions_come_before_bridges_when_the_disk_is_full);
	tcase_add_test(t, objects_hold_what_their_manifests_say);
	tcase_add_test(t, large_objects_have_a_piece_table);
	return t;
}
