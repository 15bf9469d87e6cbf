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
#include "patch/codec/patch.h"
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

/* Has the newest version's folder made from the store. */
static const char *newest_folder(void)
{
	struct gw_publish_job j;
	char name[64];

	ck_assert_int_eq(gw_publisher_hold(pub, &j), 0);
	ck_assert_int_eq(gw_chain_restore(&j.chain, &j.ws, &j.result.why), 0);
	gw_publisher_let_go(pub);
	(void)snprintf(name, sizeof name, "publish/demo/base-%d", (int)j.chain.version);
	return world_path(&w, name);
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
	ck_assert(!is_there("publish/demo/base-0"));
	ck_assert(same_tree(w.fs, world_path(&w, "v0"), newest_folder()));
	ck_assert(!is_there("publish/demo/patch"));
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
	ck_assert(!is_there("publish/demo/base-0") && !is_there("publish/demo/base-1"));
	ck_assert(same_tree(w.fs, world_path(&w, "v1"), newest_folder()));
	ck_assert_int_eq(step_and_publish("v2"), 0);
	ck_assert(!is_there("publish/demo/base-1"));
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
	int done = 0, never = 0;

	model_write(&model, w.fs, world_path(&w, "v0"));
	ck_assert_int_eq(gw_publisher_publish(pub, &req, keep, &done), 0);
	ck_assert_int_eq(gw_publisher_publish(pub, &req, keep, &never), GW_EAGAIN);
	while (!done)
		ck_assert_int_eq(gw_loop_turn(w.loop, 100), 0);
	ck_assert_int_eq(res.err, 0);
	ck_assert(!never);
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
	(void)newest_folder();
	ck_assert_int_eq(step_and_publish("v1"), 0);
	(void)newest_folder();
	/* As if it had died before the record of version 1: the object and the new base are there. */
	write_whole(w.fs, world_path(&w, "slots/publish-demo"), record, n);
	free(record);
	write_whole(w.fs, world_path(&w, "publish/demo/patch"), "x", 1);
	restart();
	ck_assert_uint_eq(gw_publisher_newest(pub), 0);
	ck_assert_uint_eq(gw_store_count(w.store), 1);
	ck_assert(!is_there("publish/demo/base-1"));
	ck_assert(!is_there("publish/demo/patch"));
	ck_assert(is_there("publish/demo/base-0"));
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
	const char *shard = world_path(&w, "publish/demo/base-0/model-1.safetensors");
	struct gw_digest anchor;
	uint8_t *p;
	size_t n;

	ck_assert_int_eq(publish("v0"), 0);
	anchor = res.manifest;
	(void)newest_folder();
	p = read_whole(w.fs, shard, &n);
	p[n - 5] ^= 0x40;
	write_whole(w.fs, shard, p, n);
	free(p);
	restart();
	ck_assert_int_eq(step_and_publish("v1"), 0);
	ck_assert(!is_there("publish/demo/base-0"));
	pub->base.memory.p[5] ^= 0x40;
	ck_assert_int_eq(step_and_publish("v2"), 0);
	ck_assert(same_tree(w.fs, world_path(&w, "v2"), newest_folder()));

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
	ck_assert(is_there("publish/demo/base-0"));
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
	ck_assert(!is_there("publish/demo/base-0"));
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
	ck_assert_int_eq(gw_publisher_publish(pub, &req, keep, &done), GW_EAGAIN);
	while (gw_publisher_publish(pub, &req, keep, &done) == GW_EAGAIN)
		ck_assert_int_eq(gw_loop_turn(w.loop, 100), 0);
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

START_TEST(no_anchor_is_signed_of_a_damaged_folder)
{
	struct gw_manifest newest;
	char name[64];

	publish_until_an_anchor_is_begun();
	newest = world_last(&w, GW_EV_MANIFEST)->manifest;
	(void)snprintf(name, sizeof name, "publish/demo/base-%d", (int)gw_publisher_newest(pub));
	for (size_t i = 0; i < w.seen_n; i++)
		if (w.seen[i].kind == GW_EV_MANIFEST && w.seen[i].manifest.to > newest.to)
			newest = w.seen[i].manifest; /* a skip came after it */
	gw_publisher_free(pub);
	pub = NULL;
	(void)gw_publish_remove(w.fs, world_path(&w, name));
	world_step(&model, &rng);
	model_write(&model, w.fs, world_path(&w, name));
	restart();
	while (!world_last(&w, GW_EV_MANIFEST) || world_last(&w, GW_EV_MANIFEST)->manifest.from != newest.to)
		ck_assert_int_eq(gw_loop_turn(w.loop, 100), 0);
	ck_assert_mem_eq(&world_last(&w, GW_EV_MANIFEST)->manifest.after, &newest.after, sizeof newest.after);
}
END_TEST

static struct gw_fs_ops narrow_ops;
static int (*wide_pwrite)(struct gw_fs *fs, struct gw_file *f, const void *p, size_t n, uint64_t at);

/* A disk with no room beside the anchor's folder. */
static int narrow_pwrite(struct gw_fs *fs, struct gw_file *f, const void *p, size_t n, uint64_t at)
{
	return is_there("publish/demo/base-0") ? GW_ENOSPACE : wide_pwrite(fs, f, p, n, at);
}

START_TEST(versions_come_before_skips_when_the_disk_is_full)
{
	const struct gw_fs_ops *wide = w.fs->ops;

	ck_assert_int_eq(publish("v0"), 0);
	(void)newest_folder();
	ck_assert_int_eq(step_and_publish("v1"), 0);
	world_step(&model, &rng);
	model_write(&model, w.fs, world_path(&w, "v2"));
	narrow_ops = *wide;
	wide_pwrite = wide->pwrite;
	narrow_ops.pwrite = narrow_pwrite;
	w.fs->ops = &narrow_ops;
	ck_assert_int_eq(publish_as("v2", 0, 0, 0), 0);
	w.fs->ops = wide;
	ck_assert_uint_eq(world_last(&w, GW_EV_HEAD)->head.newest, 2);
	ck_assert(!is_there("publish/demo/base-0"));
	ck_assert(same_tree(w.fs, world_path(&w, "v2"), newest_folder()));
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
	ck_assert(same_tree(w.fs, world_path(&w, "v1"), newest_folder()));
	/* Only a file changes, and the next version follows after a restart. */
	(void)strcpy(model.other[0].text, "{ }\n");
	ck_assert_int_eq(step_and_publish("v2"), 0);
	restart();
	ck_assert_int_eq(step_and_publish("v3"), 0);
	ck_assert(same_tree(w.fs, world_path(&w, "v3"), newest_folder()));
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
	tcase_add_test(t, no_anchor_is_signed_of_a_damaged_folder);
	tcase_add_test(t, the_anchor_before_is_listed_until_the_newest_is_spread);
	tcase_add_test(t, versions_come_before_skips_when_the_disk_is_full);
	tcase_add_test(t, objects_hold_what_their_manifests_say);
	tcase_add_test(t, large_objects_have_a_piece_table);
	return t;
}
