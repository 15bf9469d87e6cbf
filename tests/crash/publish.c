/*
 * The publisher under every cut. A trainer publishes three versions; the process dies, or the power fails, or one operation
 * of the disk is refused, in every single operation of the second publication in turn. In the lives that follow nothing is
 * announced twice with different content, heads only rise, the store holds what was announced and nothing else, the mirror
 * folder has all that its head reaches at every moment, and publishing goes on. The same where a rank puts the versions, where
 * the publication begins a new run with a bridge, whose anchor follows, and where it makes an anchor beside the patch.
 * A power failure may lose a patch that was announced but not acknowledged, which is then restored or left with its run.
 */
#include <sched.h>
#include <string.h>

#include "tests/unit/layers/daemon/daemon_world.h"
#include "tests/unit/support/unit.h"
#include "base/publish.h"
#include "crash_fs.h"
#include "daemon/state/identity.h"
#include "daemon/publish/publish_base.h"
#include "daemon/publish/publish_inside.h"
#include "io/os/clock.h"
#include "io/os/files/fs_os.h"
#include "mirror_check.h"
#include "patch/assemble/assembly.h"
#include "patch/assemble/batch.h"
#include "weights/checkpoint.h"

enum { VERSIONS = 4 };

static enum door { FOLDER, PUT, NEW_RUN, ANCHOR } door;

/* --- what the mesh has heard --- */

struct mesh {
	struct gw_digest manifest[2][VERSIONS]; /* patches and anchors, by version; zero: never announced */
	uint64_t sequence, newest;
	int any;
	int has_two_runs; /* whose numbers may be the same */
};

static void hear_version(struct mesh *m, int anchor, uint64_t version, const struct gw_digest *id)
{
	ck_assert_uint_lt(version, VERSIONS);
	if (gw_digest_is_zero(&m->manifest[anchor][version]) || m->has_two_runs)
		m->manifest[anchor][version] = *id;
	ck_assert_msg(gw_digest_equal(&m->manifest[anchor][version], id), "version %llu was announced with other content",
		      (unsigned long long)version);
}

static void hear(struct mesh *m, const struct daemon_world *w, size_t *heard)
{
	for (; *heard < w->seen_n; (*heard)++) {
		const struct seen *s = &w->seen[*heard];
		int is_anchor = 0;

		if (s->kind == GW_EV_DISK_FULL || (s->kind == GW_EV_MANIFEST && s->manifest.kind == GW_KIND_BRIDGE))
			continue;
		if (s->kind == GW_EV_MANIFEST) {
			hear_version(m, s->manifest.kind == GW_KIND_ANCHOR, s->manifest.to, &s->manifest.id);
			continue;
		}
		ck_assert_int_eq(s->kind, GW_EV_HEAD);
		ck_assert_uint_gt(s->head.sequence, m->sequence);
		ck_assert_uint_ge(s->head.newest, m->newest);
		m->sequence = s->head.sequence;
		m->newest = s->head.newest;
		m->any = 1;
		for (uint32_t i = 0; i < s->head.anchor_count; i++) {
			if (gw_head_is_bridge(&s->head, i))
				continue;
			hear_version(m, 1, s->head.anchors[i].to, &s->head.anchors[i].manifest);
			is_anchor |= gw_digest_equal(&s->head.manifest, &s->head.anchors[i].manifest);
		}
		hear_version(m, is_anchor, s->head.newest, &s->head.manifest);
	}
}

/* --- a life of the trainer host --- */

struct life {
	struct crash_fs *disk;
	struct daemon_world w;
	struct gw_publisher *pub;
	size_t heard;
};

static struct model models[VERSIONS];
static struct gw_root root; /* the same in all lives */

/* Lets the work in the background end too. */
static void rest(struct life *l)
{
	while (gw_deriver_current(l->pub->deriver))
		ck_assert_int_eq(gw_loop_turn(l->w.loop, 100), 0);
	world_rest(&l->w);
}

static int born(struct life *l, struct crash_fs *disk, struct mesh *m)
{
	struct gw_publisher_config cfg;
	int err;

	memset(l, 0, sizeof *l);
	l->disk = disk;
	world_init(&l->w, crash_fs_table(disk), 1);
	cfg = (struct gw_publisher_config){.policy = "demo", .fs = l->w.fs, .state = l->w.dir, .loop = l->w.loop,
					   .workers = l->w.workers, .pool = &l->w.pool, .store = l->w.store, .root = &l->w.root,
					   .release = gw_signer_of(l->w.release.sk), .head_expiry_ns = 180000000000,
					   .head_renew_ns = 20000000000, .mirror = "/mirror", .sink = world_sink(&l->w)};
	root = l->w.root;
	err = gw_publisher_new(&l->pub, &cfg, NULL);
	if (err)
		return err;
	gw_publisher_start(l->pub);
	if (gw_publisher_lacks_anchor(l->pub))
		rest(l);
	hear(m, &l->w, &l->heard);
	return 0;
}

/* What a dead process would still have announced, nobody hears. */
static void end(struct life *l, struct mesh *m)
{
	gw_workers_free(l->w.workers);
	if (!crash_fs_dead(l->disk))
		hear(m, &l->w, &l->heard);
	gw_publisher_free(l->pub);
	ck_assert_int_eq(gw_workers_new(&l->w.workers, l->w.loop, 1, 8, NULL), 0);
	world_free(&l->w);
}

static void keep(void *ctx, const struct gw_publish_result *r)
{
	*(struct gw_publish_result *)ctx = *r;
}

static struct gw_publish_result ask(struct life *l, const struct gw_publish_request *req)
{
	struct gw_publish_result res = {.err = 1};

	ck_assert_int_eq(gw_publisher_publish(l->pub, req, keep, &res), 0);
	while (res.err > 0)
		ck_assert_int_eq(gw_loop_turn(l->w.loop, 100), 0);
	rest(l);
	return res;
}

static int take(void *assembly, struct gw_batch_writer *w)
{
	return gw_assembly_take(assembly, 0, w->p, w->n, NULL);
}

static int put_tensors(struct gw_assembly *a, const struct gw_image *im, const struct model *m)
{
	static uint8_t room[GW_BATCH_MAX];
	struct gw_batch_writer w = {.p = room, .send = take, .ctx = a};
	struct gw_box box;
	int err = 0;

	for (uint32_t i = 0; i < m->n; i++) {
		gw_box_whole(&box, gw_image_tensor(im, i));
		for (const struct model_tensor *t = m->t; !err && t < m->t + m->n; t++)
			if (!strcmp(t->name, gw_image_tensor(im, i)->name) && !(err = gw_batch_part(&w, i, &box, NULL)))
				err = gw_batch_bits(&w, box.elements, 2, t->p);
	}
	if (!err)
		err = gw_batch_flush(&w);
	return err ? err : gw_assembly_check(a, 0, NULL);
}

/* As the first round after a start. */
static struct gw_publish_result put(struct life *l, int model)
{
	struct gw_publish_request req = {.has_version = 1, .version = (uint64_t)model};
	struct gw_publish_result res;
	struct gw_publish_job j = {.resident = &l->pub->base};

	gw_publisher_equip(l->pub, &j);
	res.err = gw_publish_job_load_base(&j);
	if (!res.err)
		res.err = gw_base_assemble(j.resident, &j, 1, NULL, &req.assembly);
	if (!res.err)
		res.err = put_tensors(req.assembly, j.resident->image, &models[model]);
	if (!res.err)
		res = ask(l, &req);
	gw_assembly_free(req.assembly);
	return res;
}

static struct gw_publish_result publish(struct life *l, struct mesh *m, int model)
{
	char path[16];
	struct gw_publish_request req = {.path = path};
	struct gw_publish_result res;

	(void)snprintf(path, sizeof path, "/v%d", model);
	if (door == NEW_RUN && model >= 2)
		req = (struct gw_publish_request){.path = path, .run_name = "new", .has_version = 1, .version = (uint64_t)model};
	if (door == ANCHOR && model == 1)
		req = (struct gw_publish_request){.path = path, .anchor = 1, .has_version = 1, .version = 1};
	res = door == PUT && model ? put(l, model) : ask(l, &req);
	if (!crash_fs_dead(l->disk))
		hear(m, &l->w, &l->heard);
	return res;
}

/* --- what must hold --- */

struct count {
	struct life *l;
	const struct mesh *m;
	size_t n;
};

static int check_object(void *ctx, const struct gw_digest *id)
{
	struct count *c = ctx;
	struct gw_manifest m;
	struct gw_object *o;
	uint8_t *p;
	size_t n;

	ck_assert_int_eq(gw_store_manifest(c->l->w.store, id, &p, &n), 0);
	ck_assert_int_eq(gw_root_open_manifest(&c->l->w.root, p, n, &m, NULL), 0);
	ck_assert_uint_lt(m.to, VERSIONS);
	if (m.kind != GW_KIND_BRIDGE) /* nothing that was not announced; a bridge may be made again */
		ck_assert(gw_digest_equal(&c->m->manifest[m.kind == GW_KIND_ANCHOR][m.to], id));
	ck_assert_int_eq(gw_object_open(&o, c->l->w.store, &m, p, n, NULL), 0);
	for (uint32_t i = 0; i < gw_object_pieces(o); i++)
		ck_assert_int_eq(gw_object_check(o, i, 1), 0);
	ck_assert(gw_object_complete(o));
	gw_object_close(o);
	free(p);
	c->n += (size_t)gw_digest_equal(&c->m->manifest[m.kind == GW_KIND_ANCHOR][m.to], id);
	return 0;
}

/* The store is what was announced; the base is the newest version. */
static void check(struct life *l, const struct mesh *m)
{
	struct count c = {l, m, 0};
	size_t announced = 0;
	const struct gw_workspace ws = gw_publisher_workspace(l->pub);
	const struct gw_chain chain = gw_publisher_chain(l->pub);
	char source[16];

	ck_assert_int_eq(gw_store_list(l->w.store, check_object, &c), 0);
	for (int v = 0; v < VERSIONS; v++)
		announced += (size_t)(!gw_digest_is_zero(&m->manifest[0][v]) + !gw_digest_is_zero(&m->manifest[1][v]));
	ck_assert_uint_eq(c.n, announced);
	if (!m->any)
		return;
	ck_assert_uint_eq(gw_publisher_newest(l->pub), m->newest);
	ck_assert(!gw_publisher_lacks_anchor(l->pub));
	(void)snprintf(source, sizeof source, "/v%llu", (unsigned long long)m->newest);
	ck_assert(world_chain_equals(&chain, &ws, source));
}

/* --- the stories --- */

enum harm {
	KILL,
	POWER_CUT,
	REFUSE,           /* one operation, and the process lives on */
	REFUSE_AND_KILL,  /* … it is killed at once */
	FULL,             /* as REFUSE, by a full disk */
	REFUSE_AND_FULL,  /* one operation, and all writes after it for a while */
	REFUSE_FULL_KILL, /* … and it is killed before the disk has room again */
};

static struct crash_fs *make_disk(uint64_t seed)
{
	struct crash_fs *disk = crash_fs_new(seed);
	char path[16];

	for (int i = 0; i < VERSIONS; i++) {
		(void)snprintf(path, sizeof path, "/v%d", i);
		model_write(&models[i], crash_fs_table(disk), path);
	}
	ck_assert_int_eq(gw_fs_sync_dir(crash_fs_table(disk), "/"), 0);
	return disk;
}

static void harm_at(struct crash_fs *disk, enum harm harm, uint64_t op)
{
	crash_fs_full_after(disk, harm == REFUSE_AND_FULL || harm == REFUSE_FULL_KILL ? GW_ENOSPACE : 0);
	if (harm == KILL || harm == POWER_CUT)
		crash_fs_die_at(disk, op);
	else
		crash_fs_fail_at(disk, op, harm == FULL ? GW_ENOSPACE : GW_EIO);
}

static void no_more_harm(struct crash_fs *disk)
{
	crash_fs_full_after(disk, 0);
	crash_fs_fail_at(disk, 0, 0);
	crash_fs_full(disk, 0);
}

static int lives_on(enum harm harm)
{
	return harm == REFUSE || harm == FULL || harm == REFUSE_AND_FULL;
}

/* Publishes up to version `last`; harm comes at operation `op` of its publication. 0 when that was too late to matter. */
static int story(enum harm harm, int last, uint64_t op, uint64_t seed)
{
	struct crash_fs *disk = make_disk(seed);
	struct mesh m = {.sequence = 0};
	struct gw_publish_result res;
	struct life l;
	int met;

	ck_assert_int_eq(born(&l, disk, &m), 0);
	for (int v = 0; v < last; v++)
		ck_assert_int_eq(publish(&l, &m, v).err, 0);
	harm_at(disk, harm, op);
	op += crash_fs_ops(disk);
	res = publish(&l, &m, last);
	met = crash_fs_ops(disk) >= op;
	ck_assert(res.err || res.version == (uint64_t)last);
	if (lives_on(harm)) {
		no_more_harm(disk);
		ck_assert_int_eq(publish(&l, &m, last).err, 0); /* it takes the same again */
		check(&l, &m);
	}
	end(&l, &m);
	no_more_harm(disk);
	crash_fs_reboot(disk, harm == POWER_CUT || lives_on(harm));
	(void)mirror_check(disk, &root);
	ck_assert_int_eq(born(&l, disk, &m), 0);
	if (l.pub->unsynced.is_lost)
		ck_assert(harm == POWER_CUT && res.err && m.newest == (uint64_t)last);
	else
		check(&l, &m);
	/* Whether it came through or not, asking again settles it. */
	ck_assert_int_eq(publish(&l, &m, last).err, 0);
	ck_assert_uint_eq(m.newest, (uint64_t)last);
	check(&l, &m);
	ck_assert_int_eq(publish(&l, &m, last + 1).err, 0);
	ck_assert_uint_eq(m.newest, (uint64_t)last + 1);
	ck_assert_uint_eq(mirror_check(disk, &root), m.newest);
	check(&l, &m);
	end(&l, &m);
	crash_fs_free(disk);
	return met;
}

static void every_operation(enum harm harm)
{
	static const struct {
		enum door door;
		int last;
	} cases[] = {{FOLDER, 0}, {FOLDER, 1}, {PUT, 2}, {NEW_RUN, 2}, {ANCHOR, 1}};

	for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
		/* Of the longer stories one operation in some, unless all are asked for. */
		uint64_t stride = cases[i].door == FOLDER || getenv("CRASH_STATES") ? 1 : 5, op = 1 + (unit_seed() + harm) % stride;

		door = cases[i].door;
		while (story(harm, cases[i].last, op, unit_seed() + op))
			op += stride;
		ck_assert_uint_gt(op, 20);
	}
}

START_TEST(killed_in_every_operation)
{
	every_operation(KILL);
}
END_TEST

START_TEST(without_power_in_every_operation)
{
	every_operation(POWER_CUT);
}
END_TEST

START_TEST(every_operation_refused)
{
	every_operation(REFUSE);
	every_operation(REFUSE_AND_KILL);
}
END_TEST

START_TEST(the_disk_full_at_every_operation)
{
	every_operation(FULL);
}
END_TEST

/* The record that was refused may be on the disk, and the old one cannot be written again. */
START_TEST(refused_and_full_at_every_operation)
{
	every_operation(REFUSE_AND_FULL);
	every_operation(REFUSE_FULL_KILL);
}
END_TEST

START_TEST(full_for_a_while)
{
	struct crash_fs *disk = make_disk(unit_seed());
	struct mesh m = {.sequence = 0};
	struct life l;

	ck_assert_int_eq(born(&l, disk, &m), 0);
	ck_assert_int_eq(publish(&l, &m, 0).err, 0);
	crash_fs_full(disk, GW_ENOSPACE);
	for (int i = 0; i < 3; i++)
		ck_assert_int_eq(publish(&l, &m, 1).err, GW_ENOSPACE);
	ck_assert_uint_eq(m.newest, 0);
	crash_fs_full(disk, 0);
	ck_assert_int_eq(publish(&l, &m, 1).err, 0);
	check(&l, &m);
	end(&l, &m);
	crash_fs_free(disk);
}
END_TEST

/* --- a version that was announced and then lost --- */

enum sequel { REPEATED, SENT_BY_PEER, IN_MIRROR, OTHER_WEIGHTS, NEXT_NUMBER, REWOUND, WITH_ANCHOR, SEQUELS };

enum { PATCH_BYTES_MAX = 1 << 16 };

struct loss {
	struct life l;
	struct mesh m;
	uint8_t run[GW_RUN_BYTES];
	struct gw_digest id;
	uint8_t patch[PATCH_BYTES_MAX]; /* as a peer would have fetched it */
};

static struct gw_object *open_unsynced(const struct life *l)
{
	const struct gw_unsynced *u = &l->pub->unsynced;
	struct gw_object *o;

	ck_assert_int_eq(gw_object_open(&o, l->w.store, &u->manifest, u->signed_manifest, u->signed_bytes, NULL), 0);
	ck_assert(gw_object_pieces(o) == 1 && u->manifest.object_bytes <= PATCH_BYTES_MAX);
	return o;
}

static int hold_worker(struct gw_job *job, unsigned worker)
{
	(void)worker;
	while (!atomic_load((atomic_int *)(void *)(job + 1)))
		sched_yield();
	return 0;
}

static void ignore(struct gw_job *job, int err)
{
	(void)job, (void)err;
}

/* Publishes version 2 until its head has left. The only worker is held meanwhile, so the sync cannot have begun. */
static void announce_and_fail(struct loss *s, int in_mirror)
{
	struct {
		struct gw_job job;
		atomic_int is_released;
	} hold = {{.work = hold_worker, .done = ignore}, 0};
	struct gw_publish_result res = {.err = 1};
	struct life *l = &s->l;
	struct gw_object *o;

	ck_assert_int_eq(gw_publisher_publish(l->pub, &(struct gw_publish_request){.path = "/v2"}, keep, &res), 0);
	ck_assert_int_eq(gw_workers_submit(l->w.workers, &hold.job), 0);
	while (s->m.newest < 2) {
		ck_assert_int_eq(gw_loop_turn(l->w.loop, 100), 0);
		hear(&s->m, &l->w, &l->heard);
	}
	ck_assert(res.err > 0 && gw_publisher_newest(l->pub) == 1);
	s->id = l->pub->unsynced.manifest.id;
	o = open_unsynced(l);
	ck_assert_int_eq(gw_object_read(o, 0, 0, s->patch, gw_object_manifest(o)->object_bytes), 0);
	gw_object_close(o);
	if (in_mirror) {
		struct gw_mirror_folder mirror;
		struct gw_workers *unused;

		ck_assert_int_eq(gw_publisher_open_mirror(l->pub, "/mirror", &mirror, &unused, NULL), 0);
		ck_assert_int_eq(gw_mirror_folder_write(&mirror, l->pub->head, l->pub->head_n, NULL), 0);
	}
	crash_fs_die_at(l->disk, 1);
	hold.is_released = 1;
	while (res.err > 0)
		ck_assert_int_eq(gw_loop_turn(l->w.loop, 100), 0);
	ck_assert(res.err && res.in_doubt);
}

/* Chance decides what a power failure leaves, so this returns 0 if the patch has survived. */
static int lose_version(struct loss *s, struct crash_fs *disk, int in_mirror)
{
	s->m = (struct mesh){.sequence = 0};
	ck_assert_int_eq(born(&s->l, disk, &s->m), 0);
	for (int v = 0; v < 2; v++)
		ck_assert_int_eq(publish(&s->l, &s->m, v).err, 0);
	memcpy(s->run, gw_publisher_run(s->l.pub), sizeof s->run);
	announce_and_fail(s, in_mirror);
	end(&s->l, &s->m);
	crash_fs_reboot(disk, 1);
	ck_assert_int_eq(born(&s->l, disk, &s->m), 0);
	ck_assert_uint_eq(s->m.newest, 2);
	ck_assert_uint_eq(gw_publisher_newest(s->l.pub), s->l.pub->unsynced.is_lost ? 1 : 2);
	return s->l.pub->unsynced.is_lost;
}

static void restore_version(struct loss *s, enum sequel sequel)
{
	struct life *l = &s->l;

	if (sequel == REPEATED)
		ck_assert_int_eq(put(l, 2).err, 0);
	if (sequel == SENT_BY_PEER) {
		struct gw_object *o = open_unsynced(l);

		ck_assert_int_eq(gw_object_put(o, 0, s->patch, gw_object_manifest(o)->object_bytes, 1), 0);
		gw_object_close(o);
	}
	while (l->pub->unsynced.is_lost)
		ck_assert_int_eq(gw_loop_turn(l->w.loop, 100), 0);
	ck_assert(gw_digest_equal(&l->pub->rec.manifest, &s->id) && !l->pub->lost_version.text[0]);
	ck_assert_int_eq(publish(l, &s->m, 3).err, 0);
	ck_assert_mem_eq(gw_publisher_run(l->pub), s->run, sizeof s->run);
	check(l, &s->m);
}

/* Hosts may have the lost version, so nothing else may follow version 1 in its run. */
static void replace_version(struct loss *s, enum sequel sequel)
{
	const struct gw_publish_request request = {.path = sequel == REWOUND ? "/v1" : "/v3",
						   .has_version = 1,
						   .version = sequel == REWOUND ? 1 : sequel == NEXT_NUMBER ? 3 : 2,
						   .rewind = sequel == REWOUND,
						   .anchor = sequel == WITH_ANCHOR};
	struct life *l = &s->l;
	const struct gw_publish_result res = ask(l, &request);

	ck_assert(!res.err && !res.already && res.version == request.version);
	ck_assert(memcmp(res.run, s->run, sizeof s->run) > 0);
	for (; l->heard < l->w.seen_n; l->heard++) {
		const struct seen *seen = &l->w.seen[l->heard];

		ck_assert_mem_eq(seen->kind == GW_EV_HEAD ? seen->head.run : seen->manifest.run, res.run, sizeof res.run);
	}
	for (int restarts = 0; restarts < 2; restarts++) {
		const struct gw_workspace ws = gw_publisher_workspace(l->pub);
		const struct gw_chain chain = gw_publisher_chain(l->pub);
		struct crash_fs *disk = l->disk;

		ck_assert(!l->pub->unsynced.is_lost && chain.version == request.version);
		ck_assert(world_chain_equals(&chain, &ws, request.path));
		s->m = (struct mesh){.has_two_runs = 1};
		end(l, &s->m);
		crash_fs_reboot(disk, 1);
		ck_assert_int_eq(born(l, disk, &s->m), 0);
	}
}

START_TEST(a_lost_version_is_restored_or_ends_its_run)
{
	static struct loss s;
	const enum sequel sequel = (enum sequel)_i;
	int losses = 0;

	door = FOLDER;
	for (uint64_t seed = unit_seed(); losses < 3; seed++) {
		struct crash_fs *disk = make_disk(seed);

		if (lose_version(&s, disk, sequel == IN_MIRROR)) {
			losses++;
			(sequel < OTHER_WEIGHTS ? restore_version : replace_version)(&s, sequel);
		}
		end(&s.l, &s.m);
		crash_fs_free(disk);
	}
}
END_TEST

/* --- */

static void setup(void)
{
	struct gw_rng rng;

	gw_rng_init(&rng, unit_seed());
	world_model(&models[0], &rng);
	for (int i = 1; i < VERSIONS; i++) {
		model_copy(&models[i], &models[i - 1]);
		world_step(&models[i], &rng);
	}
	/* With NaN or infinity, a new run would begin with its anchor. */
	for (const struct model *m = models; m < models + VERSIONS; m++)
		for (const struct model_tensor *t = m->t; t < m->t + m->n; t++)
			for (size_t k = 1; k < t->bytes; k += 2)
				t->p[k] &= 0xbf;
}

static void teardown(void)
{
	for (int i = 0; i < VERSIONS; i++)
		model_free(&models[i]);
}

static Suite *suite(void)
{
	Suite *s = suite_create("crash/publish");
	TCase *t = tcase_create("publish");

	tcase_add_checked_fixture(t, setup, teardown);
	tcase_set_timeout(t, 600);
	tcase_add_test(t, killed_in_every_operation);
	tcase_add_test(t, without_power_in_every_operation);
	tcase_add_test(t, every_operation_refused);
	tcase_add_test(t, the_disk_full_at_every_operation);
	tcase_add_test(t, refused_and_full_at_every_operation);
	tcase_add_test(t, full_for_a_while);
	tcase_add_loop_test(t, a_lost_version_is_restored_or_ends_its_run, 0, SEQUELS);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
