#include "host.h"

#include <netinet/in.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#include "tests/unit/support/os.h"
#include "tests/unit/support/trust_fixture.h"
#include "tests/unit/support/unit.h"
#include "board/board.h"
#include "clock.h"
#include "daemon/publish/publish_inside.h"
#include "daemon/rollout/island_inside.h"
#include "daemon/net/links.h"
#include "io/os/clock.h"
#include "mirror_check.h"

enum { PLACES = 4 };

static struct daemon_world world; /* keys and root alone */
static char sockets[64];
static unsigned ports[PLACES][3]; /* control, bulk, join */
static int port_holders[3 * PLACES];
static struct model models[HOST_VERSIONS];

/* The sockets stay bound, so that the kernel gives their ports to nobody else while the host is stopped. They never listen,
 * which lets the host bind the same ports. */
static void find_ports(void)
{
	struct sockaddr_in a = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
	socklen_t n = sizeof a;

	for (int i = 0; i < 3 * PLACES; i++) {
		const int fd = port_holders[i] = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);

		a.sin_port = 0;
		ck_assert(!setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int)));
		ck_assert(!bind(fd, (struct sockaddr *)&a, sizeof a) && !getsockname(fd, (struct sockaddr *)&a, &n));
		ports[i / 3][i % 3] = ntohs(a.sin_port);
	}
}

/* --- what lies on the disk --- */

void host_setup(void)
{
	char path[128];
	struct gw_rng rng;

	memset(&world, 0, sizeof world);
	world_keys(&world);
	(void)strcpy(world.dir, "/state");
	ck_assert_ptr_nonnull(temp_dir(sockets));
	for (int i = 0; i < PLACES; i++) {
		(void)snprintf(path, sizeof path, "%s/%d", sockets, i);
		ck_assert_int_eq(mkdir(path, 0700), 0);
	}
	find_ports();
	gw_rng_init(&rng, unit_seed());
	world_model(&models[0], &rng);
	for (int i = 1; i < HOST_VERSIONS; i++) {
		model_copy(&models[i], &models[i - 1]);
		world_step(&models[i], &rng);
	}
}

void host_teardown(void)
{
	for (int i = 0; i < 3 * PLACES; i++)
		(void)close(port_holders[i]);
	for (int i = 0; i < HOST_VERSIONS; i++)
		model_free(&models[i]);
	world_keys_free(&world);
	temp_dir_remove(sockets);
}

static void make_folders(struct gw_fs *fs, const char *path)
{
	char part[128];

	for (const char *slash = strchr(path + 1, '/'); slash; slash = strchr(slash + 1, '/')) {
		(void)snprintf(part, sizeof part, "%.*s", (int)(slash - path), path);
		(void)gw_fs_mkdir(fs, part);
	}
	ck_assert_int_eq(gw_fs_mkdir(fs, path), 0);
}

struct crash_fs *host_disk(uint64_t seed)
{
	struct crash_fs *disk = crash_fs_new(seed);
	struct gw_fs *fs = crash_fs_table(disk);
	char text[GW_KEY_FILE_MAX], path[16];

	for (int i = 0; i < HOST_VERSIONS; i++) {
		(void)snprintf(path, sizeof path, "/v%d", i);
		model_write(&models[i], fs, path);
	}
	make_folders(fs, sockets);
	ck_assert_int_eq(gw_fs_mkdir(fs, "/state"), 0);
	write_whole(fs, "/state/root", world.root_bytes.p, world.root_bytes.n);
	ck_assert_int_eq(gw_key_format(&world.release, 1, text), 0);
	write_whole(fs, "/release.key", text, strlen(text));
	ck_assert_int_eq(gw_fs_chmod(fs, "/release.key", 0600), 0);
	crash_fs_settle(disk);
	return disk;
}

/* --- life --- */

static void configure(struct host *h, struct crash_fs *disk, unsigned place)
{
	struct gw_config *c = &h->cfg;

	memset(h, 0, sizeof *h);
	h->disk = disk;
	h->fs = crash_fs_table(disk);
	gw_config_defaults(c);
	(void)strcpy(c->host_name, "a");
	(void)strcpy(c->host_region, "eu");
	(void)strcpy(c->host_state, "/state");
	(void)snprintf(c->host_run, sizeof c->host_run, "%s/%u", sockets, place);
	(void)snprintf(c->network_control, sizeof c->network_control, "127.0.0.1:%u", ports[place][0]);
	(void)snprintf(c->network_bulk, sizeof c->network_bulk, "127.0.0.1:%u", ports[place][1]);
	c->limits_workers = 1;
	if (place != HOST_FOLLOWS)
		(void)strcpy(c->serve_policy, "demo");
	if (place >= HOST_FOLLOWS)
		return;
	(void)snprintf(c->network_join, sizeof c->network_join, "127.0.0.1:%u", ports[place][2]);
	(void)strcpy(c->publish_policy, "demo");
	(void)strcpy(c->publish_release_key, "/release.key");
	(void)strcpy(c->publish_mirror, "/mirror");
	(void)strcpy(c->publish_non_finite, "warn"); /* The weights are random bits. */
}

int host_join(struct host *h, struct crash_fs *disk, unsigned place)
{
	char token[GW_TOKEN_TEXT_MAX];

	configure(h, disk, place);
	world_token(&world, "eu", token);
	return gw_identity_join(h->fs, &h->cfg, token, strlen(token), &h->why);
}

int host_join_by(struct host *h, struct crash_fs *disk, unsigned place, const struct host *asked)
{
	char text[GW_TOKEN_TEXT_MAX];
	struct gw_token token;

	configure(h, disk, place);
	(void)gw_fs_unlink(h->fs, "/state/root");
	world_token(&world, "eu", text);
	ck_assert_int_eq(gw_token_parse(&token, text, strlen(text), NULL), 0);
	token.bootstrap_count = 1;
	(void)snprintf(token.bootstraps[0].address, sizeof token.bootstraps[0].address, "%.*s", GW_ADDRESS_MAX,
		       asked->cfg.network_join);
	memcpy(token.bootstraps[0].curve, asked->core->identity.key->curve_pk, sizeof token.bootstraps[0].curve);
	ck_assert_int_eq(gw_token_format(&token, text, NULL), 0);
	return gw_identity_join(h->fs, &h->cfg, text, strlen(text), &h->why);
}

int host_start(struct host *h, struct crash_fs *disk, unsigned place)
{
	int err;

	configure(h, disk, place);
	ck_assert_int_eq(gw_loop_new(&h->loop, NULL), 0);
	err = gw_core_start(&h->core, h->loop, h->fs, &h->cfg, &h->why);
	if (err) {
		gw_loop_free(h->loop);
		h->loop = NULL;
	}
	return err;
}

void host_stop(struct host *h)
{
	if (!h->loop)
		return;
	gw_core_stop(h->core);
	gw_loop_free(h->loop);
	h->loop = NULL;
}

/* --- what it does --- */

static const struct gw_head *head_of(const struct host *h)
{
	const struct gw_board *b = gw_node_board(h->core->env.node);
	struct gw_board_policy p = {0};

	if (gw_board_policy_count(b))
		gw_board_policy(b, 0, 0, &p);
	return p.head;
}

int host_announces(const struct host *h)
{
	return head_of(h) && gw_board_manifest(gw_node_board(h->core->env.node), &head_of(h)->manifest, NULL);
}

static void turn(struct host *h, struct host_told *told)
{
	const struct gw_head *head;

	ck_assert_int_eq(gw_loop_turn(h->loop, 20), 0);
	head = head_of(h);
	if (told && head)
		atomic_store(&told->sequence, head->sequence);
}

static void keep(void *ctx, const struct gw_publish_result *r)
{
	*(struct gw_publish_result *)ctx = *r;
}

int host_publish(struct host *h, unsigned n, int anchor, struct host_told *told)
{
	char path[16];
	struct gw_publish_request req = {.path = path, .anchor = anchor};
	struct gw_publish_result res = {.err = 1};

	(void)snprintf(path, sizeof path, "/v%u", n);
	ck_assert_int_eq(gw_publisher_publish(h->core->publishers.v[0], &req, keep, &res), 0);
	while (res.err > 0)
		turn(h, told);
	h->why = res.why;
	ck_assert(res.err || res.version == n);
	if (told && !res.err)
		atomic_store(&told->published, n + 1);
	return res.err;
}

void host_pass(struct host *h)
{
	clock_pass(31 * SECOND_NS);
	for (int i = 0; i < 10; i++)
		turn(h, NULL);
}

void host_settle(struct host *h, struct host_told *told)
{
	struct gw_stat st;

	do
		turn(h, told);
	while (gw_workers_pending(h->core->env.workers) || gw_disk_driver_running_job(h->core->rollout->disk) ||
	       gw_fs_stat(h->fs, "/state/checkpoints/demo/CURRENT", &st));
	if (told)
		atomic_store(&told->folder, 1);
}

int host_revoke(struct host *h, struct host_told *told)
{
	uint64_t now = gw_clock_wall_ns();
	struct gw_revocation v = {.what = GW_REVOKED_HOST, .created_ns = now, .expires_ns = now + 300 * DAY_NS};
	struct gw_wr w;
	int err;

	memset(v.key, 7, sizeof v.key);
	gw_wr_init(&w, GW_REVOCATION_BYTES);
	ck_assert_int_eq(gw_revocation_sign(&v, world.admission.sk, &w, NULL), 0);
	err = gw_tell(&h->core->told, (struct gw_bytes){w.p, w.n}, &h->why);
	gw_wr_free(&w);
	if (told && !err)
		atomic_store(&told->revoked, 1);
	return err;
}

static void come_in(struct host *h, const struct gw_member *m, const void *bytes, size_t n)
{
	struct gw_event ev = {.kind = GW_EV_MEMBER_RECORD, .host = GW_HOST_NONE};

	gw_links_admit(h->core->links, m);
	ck_assert_int_eq(gw_verify_record(m, (struct gw_bytes){bytes, n}, &ev.record), 0);
	ev.raw = ev.record->raw;
	gw_core_put(h->core, &ev);
	gw_member_record_unref(ev.record);
}

void host_introduce(struct host *h, const struct host *other)
{
	const struct gw_identity *id = &other->core->identity;

	come_in(h, &id->member, id->member_bytes, id->member_n);
}

static void other_host(struct gw_key *k)
{
	fixture_key(k, GW_KEY_HOST, 0x50);
}

int host_meet(struct host *h, struct host_told *told)
{
	struct gw_member m = {.name = "b", .region = "eu"};
	char text[GW_TOKEN_TEXT_MAX];
	struct gw_token token;
	struct gw_key key;
	struct gw_wr w;
	int err;

	other_host(&key);
	world_token(&world, "eu", text);
	ck_assert_int_eq(gw_token_parse(&token, text, strlen(text), NULL), 0);
	gw_wr_init(&w, GW_MEMBER_MAX);
	ck_assert_int_eq(gw_token_join(&token, &world.root, &key, gw_clock_wall_ns(), &m, &w, NULL), 0);
	come_in(h, &m, w.p, w.n);
	gw_wr_free(&w);
	err = gw_members_keep(&h->core->members, &h->why); /* as before a newcomer is told that it is in */
	if (told && !err)
		atomic_store(&told->met, 1);
	return err;
}

/* --- what must hold --- */

static void check_known(struct host *h, const struct host_told *told)
{
	struct gw_standing gone = {.issued_ns = gw_clock_wall_ns(), .delegated_ns = gw_clock_wall_ns()};
	struct gw_key key;

	memset(gone.identity, 7, sizeof gone.identity);
	memcpy(gone.signer, world.admission.pk, sizeof gone.signer);
	if (atomic_load(&told->revoked))
		ck_assert_int_eq(gw_notices_allow(h->core->identity.notices, &gone, NULL), GW_EREVOKED);
	other_host(&key);
	if (atomic_load(&told->met))
		ck_assert_ptr_nonnull(gw_roster_find(gw_mesh_roster(gw_node_mesh(h->core->env.node)), key.pk));
}

/* A piece that is claimed, as it would be sent: 0, or what it is refused with. */
static int read_piece(struct gw_object *o, uint32_t piece)
{
	size_t n = (size_t)gw_manifest_piece_size(gw_object_manifest(o), piece);
	struct gw_digest want, got;
	uint8_t *p = malloc(n);
	int err;

	ck_assert_ptr_nonnull(p);
	ck_assert_uint_eq(gw_object_manifest(o)->table_pieces, 0);
	ck_assert_int_eq(gw_manifest_piece_digest(gw_object_manifest(o), piece, NULL, &want), 0);
	err = gw_object_read(o, piece, 0, p, n);
	gw_digest_of(p, n, &got);
	ck_assert_msg(err || gw_digest_equal(&got, &want), "wrong bytes would be served");
	free(p);
	return err;
}

struct look {
	struct host *h;
	int may_refuse;
};

static int check_object(void *ctx, const struct gw_digest *id)
{
	const struct look *l = ctx;
	struct host *h = l->h;
	struct gw_manifest m;
	struct gw_object *o;
	uint8_t *p, *have;
	size_t n;

	ck_assert_int_eq(gw_store_manifest(h->core->env.store, id, &p, &n), 0);
	ck_assert_int_eq(gw_root_open_manifest(&world.root, p, n, &m, NULL), 0);
	ck_assert_int_eq(gw_object_open(&o, h->core->env.store, &m, p, n, NULL), 0);
	have = calloc(1, gw_object_pieces(o) / 8 + 1);
	ck_assert_ptr_nonnull(have);
	gw_object_have(o, have);
	for (uint32_t i = 0; i < gw_object_pieces(o); i++)
		if (have[i / 8] >> (i % 8) & 1)
			ck_assert(!read_piece(o, i) || l->may_refuse);
	gw_object_close(o);
	free(have);
	free(p);
	return 0;
}

static void check_published(struct host *h, const struct host_told *told)
{
	uint64_t newest = gw_publisher_newest(h->core->publishers.v[0]), published = atomic_load(&told->published);
	struct gw_publish_job j;
	char source[24];

	if (published)
		ck_assert_msg(newest + 1 >= published && newest != UINT64_MAX, "%llu were published, the newest is %llu",
			      (unsigned long long)published, (unsigned long long)newest);
	if (newest == UINT64_MAX)
		return;
	ck_assert_uint_le(newest, published);
	(void)snprintf(source, sizeof source, "/v%llu", (unsigned long long)newest);
	gw_publisher_equip(h->core->publishers.v[0], &j);
	ck_assert(world_chain_equals(&j.chain, &j.ws, source));
	ck_assert(host_announces(h));
	ck_assert_uint_gt(head_of(h)->sequence, atomic_load(&told->sequence));
	/* A version that was announced and then lost is never one that the trainer was told of. */
	ck_assert_uint_eq(head_of(h)->newest, newest + (uint64_t)h->core->publishers.v[0]->unsynced.is_lost);
}

/* An engine may start from it at any moment, and is then held against the table of its version. */
static void check_folder(struct host *h, const struct host_told *told)
{
	const struct gw_folders *f = h->core->rollout->folders;
	struct gw_table *t;
	uint64_t version;
	uint8_t run[16];
	char source[24];
	struct gw_stat st;

	if (gw_fs_stat(h->fs, "/state/checkpoints/demo/CURRENT", &st)) {
		ck_assert(!atomic_load(&told->folder));
		return;
	}
	ck_assert_msg(gw_folders_current(f, run, &version), "CURRENT leads nowhere");
	(void)snprintf(source, sizeof source, "/v%llu", (unsigned long long)version);
	ck_assert(same_tree(h->fs, "/state/checkpoints/demo/CURRENT/.", source));
	t = gw_versions_find(h->core->rollout->versions, run, version);
	ck_assert(t || h->lacks_tables);
	gw_table_free(t);
}

uint64_t host_mirrored(struct host *h)
{
	return mirror_check(h->disk, &world.root);
}

void host_check(struct host *h, const struct host_told *told)
{
	const struct gw_publisher *p = h->core->publishers.v[0];
	uint64_t mirrored = host_mirrored(h);

	ck_assert(mirrored == UINT64_MAX || mirrored <= gw_unsynced_record(p, &p->rec).newest);
	check_known(h, told);
	check_published(h, told);
	ck_assert_int_eq(gw_store_list(h->core->env.store, check_object, &(struct look){h, 0}), 0);
	check_folder(h, told);
}

void host_check_served(struct host *h)
{
	ck_assert_int_eq(gw_store_list(h->core->env.store, check_object, &(struct look){h, 1}), 0);
}

uint64_t host_stride(uint64_t usual)
{
	static struct gw_rng rng;
	static int seeded;

	if (!seeded++)
		gw_rng_init(&rng, unit_seed());
	return getenv("CRASH_STATES") ? 1 : 1 + gw_rng_below(&rng, 2 * usual - 1);
}
