/* Starting and stopping a host: the state folder read, the parts made, in the order in which they need each other. */
#include <sodium.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "base/log.h"
#include "base/num.h"
#include "base/publish.h"
#include "config/budgets.h"
#include "config/keys.h"
#include "config/precisions.h"
#include "daemon/attach/engines.h"
#include "daemon/core_inside.h"
#include "daemon/pool/island_pool.h"
#include "daemon/gate/gates.h"
#include "daemon/rollout/local.h"
#include "daemon/state/kept.h"
#include "io/os/clock.h"
#include "io/os/process/resources.h"
#include "io/os/threads/pool.h"
#include "io/os/threads/thread.h"
#include "io/zmq/peers.h"
#include "trust/role.h"

enum { JOBS_MAX = 8192, WORKERS_MAX = 256 };

_Static_assert(GW_NODE_POLICIES_MAX >= GW_CONFIG_PUBLISHED_MAX + 2, "a host must be able to report all its policies");
_Static_assert((int)GW_ENGINES_MAX >= (int)GW_CONFIG_GATES_MAX, "every gate needs an engine");

#define EXPIRE_NS 30000000000ull

static unsigned worker_count(const struct gw_config *c)
{
	return (unsigned)(c->limits_workers ? c->limits_workers : gw_min_u64(gw_thread_cpus(), WORKERS_MAX));
}

static int make_folders(const struct gw_config *c, struct gw_fs *fs, struct gw_diag *why)
{
	int err = gw_fs_mkdir(fs, c->host_run);

	if (err && err != GW_EEXIST)
		return gw_diag_set(why, err, "cannot create %s: %s", c->host_run, gw_err_text(err));
	(void)gw_publish_sweep(fs, c->host_state);
	return 0;
}

/* --- the pool and its tunnels --- */

enum { POLICIES_BYTES = GW_PRECISIONS_MAX * GW_CONFIG_TEXT_MAX + 1 };

/* `out` must be empty. */
static const char *pool_policies(char out[POLICIES_BYTES], const struct gw_config *cfg)
{
	struct gw_precision all[GW_PRECISIONS_MAX];
	const unsigned n = cfg->pool_listen[0] ? gw_config_precisions(all, cfg, gw_config_pool_policy(cfg)) : 0;

	for (unsigned i = 0; i < n; i++)
		(void)snprintf(out + strlen(out), POLICIES_BYTES - strlen(out), "%s,", all[i].policy);
	return out;
}

static const char *gate_policy(const struct gw_config *cfg)
{
	return cfg->gate_listen[0] ? cfg->serve_policy : "";
}

static const char *bulk_address(void *ctx, const uint8_t identity[GW_IDENTITY_BYTES])
{
	return gw_links_bulk_address(((struct gw_core *)ctx)->links, identity);
}

static void to_pool(void *ctx, const struct gw_tunnel_end *end)
{
	gw_island_pool_take_tunnel(((struct gw_core *)ctx)->island_pool, end);
}

static void to_gate(void *ctx, unsigned gate, const struct gw_tunnel_end *end)
{
	gw_gate_take_tunnel(gw_gates_at(gw_rollout_gates(((struct gw_core *)ctx)->rollout), gate), end);
}

static void expelled(void *ctx, const uint8_t key[32])
{
	gw_tunnels_expel(((struct gw_core *)ctx)->tunnels, key);
}

static void unreached(void *ctx, const char *text)
{
	gw_node_report_trouble(((struct gw_core *)ctx)->env.node, GW_TROUBLE_ISLAND_UNUSED, text);
}

static int make_tunnels(struct gw_core *c)
{
	struct gw_tunnels_config cfg = {
		.loop = c->env.loop,
		.peers = gw_links_peers(c->links),
		.roster = gw_mesh_roster(gw_node_mesh(c->env.node)),
		.self = &c->identity.member,
		.pool_policy = pool_policies((char[POLICIES_BYTES]){""}, c->env.cfg),
		.gate_policy = gate_policy(c->env.cfg),
		.ctx = c,
		.address = bulk_address,
		.to_pool = to_pool,
		.to_gate = to_gate,
		.stall_ns = &c->env.cfg->limits_stall,
		.unreached = unreached,
	};

	while (gw_gates_at(gw_rollout_gates(c->rollout), cfg.gates))
		cfg.gates++;
	gw_links_on_expel(c->links, expelled, c);
	return gw_tunnels_new(&c->tunnels, &cfg);
}

/* --- the node --- */

struct boot {
	struct gw_core *core;
	struct gw_member_record *v[GW_MEMBERS_KEPT];
	size_t n, of[GW_IDENTITY_STATES]; /* in all; of those in, dead, left */
	unsigned state;
	int verified;
};

static int add_bootstrap(void *ctx, const void *bytes, size_t n)
{
	struct boot *b = ctx;
	struct gw_standing s;
	struct gw_member m;
	int err;

	if (!n) {
		b->state += b->state + 1 < GW_IDENTITY_STATES;
		return 0;
	}
	if (b->n == GW_MEMBERS_KEPT)
		return 0;
	err = (b->verified ? gw_member_reopen : gw_member_open)(gw_notices_root(b->core->identity.notices),
								gw_clock_wall_ns(), bytes, n, &m, NULL);
	if (err && err != GW_EEXPIRED) /* damaged, or of another mesh */
		GW_LOG(member_not_believed, "error", gw_err_text(err), NULL);
	if (err)
		return 0;
	s = gw_standing_of(&m);
	if (gw_notices_allow(b->core->identity.notices, &s, NULL))
		return 0;
	if (gw_verify_record(&m, (struct gw_bytes){bytes, n}, &b->v[b->n]))
		return GW_ENOMEM;
	b->n++;
	b->of[b->state]++;
	gw_links_admit(b->core->links, &m);
	return 0;
}

static int slot(struct gw_core *c, const char *name, uint8_t **p, struct gw_bytes *out, struct gw_diag *why)
{
	size_t n = 0;
	int err = gw_store_get(c->env.store, name, p, &n, why);

	out->p = *p;
	out->n = n;
	return err == GW_ENOENT ? 0 : err;
}

/* The names lie behind the list. */
static int costs(const struct gw_config *c, struct gw_region_cost **out, size_t *n)
{
	struct gw_region_cost *v = calloc(c->cost_count + 1, sizeof *v + sizeof *c->costs);
	struct gw_config_cost *copy;

	if (!v)
		return GW_ENOMEM;
	copy = memcpy(v + c->cost_count, c->costs, c->cost_count * sizeof *copy);
	for (uint32_t i = 0; i < c->cost_count; i++) {
		char *second = copy[i].region, *first = strsep(&second, "/");

		v[i] = (struct gw_region_cost){first, second ? second : "", copy[i].cost};
	}
	*out = v;
	*n = c->cost_count;
	return 0;
}

static int is_pinned(void *core, const struct gw_digest *object)
{
	return gw_objects_is_pinned(((struct gw_core *)core)->objects, object);
}

static int is_preserved(void *core, const struct gw_digest *object)
{
	return gw_kept_has(((struct gw_core *)core)->env.kept, object);
}

static int make_node(struct gw_core *c, struct gw_diag *why)
{
	struct gw_node_config cfg = {0};
	struct gw_member_record *self = NULL;
	struct gw_region_cost *cost = NULL;
	struct boot *b = calloc(1, sizeof *b);
	uint8_t *mesh = NULL, *board = NULL;
	char follows[GW_FOLLOWS_MAX + 1], publishes[GW_PUBLISHED_BYTES];
	int err = b ? 0 : GW_ENOMEM;

	randombytes_buf(&cfg.seed, sizeof cfg.seed);
	if (!err) {
		b->core = c;
		b->verified = gw_members_are_verified(&c->members);
		err = gw_identity_members(c->env.fs, c->env.cfg, add_bootstrap, b, why);
	}
	if (!err)
		err = gw_verify_record(&c->identity.member,
				       (struct gw_bytes){c->identity.member_bytes, c->identity.member_n}, &self);
	if (!err)
		err = slot(c, "mesh", &mesh, &cfg.mesh.stored, why);
	if (!err)
		err = slot(c, "board", &board, &cfg.board.persisted, why);
	if (!err)
		err = costs(c->env.cfg, &cost, &cfg.swarm.cost_count);
	if (!err) {
		cfg.mesh.self = self;
		cfg.mesh.follows = gw_tunnels_follows(pool_policies((char[POLICIES_BYTES]){""}, c->env.cfg),
						      gate_policy(c->env.cfg));
		cfg.mesh.notices = c->identity.notices;
		cfg.mesh.bootstrap = b->v;
		cfg.mesh.bootstrap_count = b->of[0];
		cfg.mesh.bootstrap_dead = b->of[1];
		cfg.mesh.bootstrap_left = b->of[2];
		cfg.board.freshness_floor_ns = c->env.cfg->trust_freshness_floor;
		(void)gw_config_published(publishes, c->env.cfg);
		(void)snprintf(follows, sizeof follows, "%.64s %s %.160s", c->env.cfg->serve_policy, publishes, c->env.cfg->serve_relay);
		cfg.board.follows = follows;
		c->looks_for_base = gw_local_is_possible(c->env.cfg);
		cfg.board.expects_held = c->looks_for_base;
		cfg.board.serves = c->env.cfg->serve_policy;
		cfg.board.is_pinned = is_pinned;
		cfg.board.is_preserved = is_preserved;
		cfg.board.ctx = c;
		cfg.limits = gw_core_limits(c->env.cfg);
		cfg.publishes = publishes;
		cfg.swarm.costs = cost;
		cfg.swarm.mirror_cost = (uint32_t)c->env.cfg->network_mirror_cost;
		cfg.swarm.budget_bytes = c->transit_bytes / 2;
		cfg.swarm.window_max_bytes = gw_max_u64(c->transit_bytes / 8 * 3, 16 << 20);
		cfg.swarm.eager_max_bytes = c->env.cfg->limits_eager_max;
		err = gw_node_new(&cfg, &c->env.node, why);
	}
	for (size_t i = 0; b && i < b->n; i++)
		gw_member_record_unref(b->v[i]);
	gw_member_record_unref(self);
	free(b);
	free(cost);
	free(mesh);
	free(board);
	return err;
}

/* --- from time to time --- */

static void expire(void *ctx)
{
	struct gw_core *c = ctx;

	gw_links_expire(c->links);
	(void)gw_timer_set(c->env.loop, &c->expire_timer, gw_loop_now_ns(c->env.loop) + EXPIRE_NS);
}

/* --- life --- */

static int admit(void *ctx, const struct gw_member *m, struct gw_diag *why)
{
	struct gw_core *c = ctx;
	struct gw_standing s = gw_standing_of(m);
	int err = gw_notices_allow(c->identity.notices, &s, why);

	if (!err)
		gw_links_admit(c->links, m);
	return err;
}

static int told(void *ctx, const struct gw_notice *n, struct gw_bytes signed_bytes, struct gw_diag *why)
{
	return gw_told(&((struct gw_core *)ctx)->told, n, signed_bytes, why);
}

static void root_changed(void *ctx, const struct gw_root *root)
{
	struct gw_core *c = ctx;

	c->verify.root = root;
	gw_objects_trust(c->objects, root);
	gw_publishers_trust(&c->publishers, root);
}

static const uint8_t *release_key(void *ctx)
{
	const struct gw_release *release = ((struct gw_core *)ctx)->publishers.release;

	return release ? release->signer.pk : NULL;
}

static int publishes(void *ctx, const char *policy)
{
	return gw_publishers_find(ctx, policy) != NULL;
}

static int give_block(void *ctx, gw_host host, uint8_t *frame, size_t n)
{
	return gw_links_give_block(((struct gw_core *)ctx)->links, host, frame, n);
}

static int post_block(void *ctx, gw_host host, struct gw_parcel *parcel)
{
	return gw_links_post_block(((struct gw_core *)ctx)->links, host, parcel);
}

static void pause_blocks(void *ctx, int is_paused)
{
	gw_peers_pause(gw_links_peers(((struct gw_core *)ctx)->links), is_paused);
}

static int request(void *ctx, uint64_t who, const struct gw_msg *m)
{
	struct gw_core *c = ctx;
	int err = gw_requests_handle(c->requests, who, m);

	if (m->type == GW_MSG_ctl_apply_file) {
		gw_control_reply(c->control, who, GW_ESTATE,
				 "cannot apply a local patch on a host that follows a published policy: the next "
				 "version would not apply, and the other hosts of the island would not have the patch");
		return 0;
	}
	return err == GW_EUNKNOWN ? gw_engine_requests_handle(c->engine_requests, who, m) : err;
}

static int make_control(struct gw_core *c, struct gw_diag *why)
{
	const struct gw_requests_targets targets = {
		&c->env, &c->identity, c->links, &c->publishers, c->surveys, &c->told, c->rollout, &c->members, c->island_pool,
		&c->inventory,
	};
	int err = gw_requests_new(&c->requests, &targets);
	char *path;

	if (err)
		return err;
	path = gw_path_join(c->env.cfg->host_run, "control.sock");
	err = path ? gw_control_new(&c->control, c->env.loop, path, (int)c->env.cfg->serve_group, request, c, why) : GW_ENOMEM;
	free(path);
	if (err)
		return err;
	gw_requests_join(c->requests, c->control);
	gw_engine_requests_join(c->engine_requests, gw_rollout_engines(c->rollout), c->control);
	return 0;
}

/* What the configuration asks of this host must be in its certificate. */
static int check_roles(const struct gw_core *c, struct gw_diag *why)
{
	const struct {
		const char *key, *value;
		enum gw_right right;
	} asked[] = {{"serve.policy", c->env.cfg->serve_policy, GW_RIGHT_SERVE},
		     {"publish.policy", c->env.cfg->publish_policy, GW_RIGHT_PUBLISH},
		     {"pool.listen", c->env.cfg->pool_listen, GW_RIGHT_POOL},
		     {"network.join", c->env.cfg->network_join, GW_RIGHT_ANSWER}};
	char roles[32];

	for (size_t i = 0; i < sizeof asked / sizeof asked[0]; i++)
		if (asked[i].value[0] && !gw_role_may(c->identity.member.roles, asked[i].right))
			return gw_diag_set(why, GW_ECONFIG,
					   "%s is set, but this host may not %s without the role %s; join again "
					   "(--join) with a token that grants the role",
					   asked[i].key, gw_right_does(asked[i].right),
					   gw_roles_format(roles, gw_right_roles(asked[i].right)));
	return 0;
}

static void scrubbed(void *ctx, uint32_t engine, int err, const char *text)
{
	gw_engine_requests_scrubbed(ctx, engine, err, text);
}

static int make_rollout(struct gw_core *c, struct gw_diag *why)
{
	const struct gw_rollout_config cfg = {
		.env = &c->env,
		.identity = c->identity.member.identity,
		.objects = c->objects,
		.slots = &c->slots,
		.history = c->history,
		.links = c->links,
		.island_pool = c->island_pool,
		.looks_for_base = c->looks_for_base,
		.scrubbed = scrubbed,
		.ctx = c->engine_requests,
	};

	return gw_rollout_new(&c->rollout, &cfg, why);
}

static int make_parts(struct gw_core *c, struct gw_diag *why)
{
	struct gw_objects_config objects = {
		.loop = c->env.loop, .root = gw_notices_root(c->identity.notices), .gather_max_bytes = c->transit_bytes / 2,
		.sink = gw_core_sink(c), .fs = c->env.fs, .give = give_block, .post = post_block, .pause = pause_blocks, .links_ctx = c};
	int err = gw_workers_new(&c->env.workers, c->env.loop, worker_count(c->env.cfg), JOBS_MAX, why);

	if (!err) {
		gw_workers_replace_stalled(c->env.workers);
		err = gw_pool_threads_init(&c->pool, worker_count(c->env.cfg), why);
	}
	if (!err)
		err = gw_store_open(&c->env.store, c->env.fs, c->env.cfg->host_state, 0, why); /* the planner sees to limits.disk */
	if (c->env.store)
		gw_slots_init(&c->slots, c->env.store, c->env.loop, gw_core_sink(c));
	if (!err)
		err = gw_kept_open(&c->env.kept, &c->slots, why);
	if (!err)
		err = gw_links_new(&c->links, &c->env, &c->identity, &c->members, why);
	c->told = (struct gw_told){
		.env = &c->env, .identity = &c->identity, .links = c->links, .hooks = {c, root_changed, release_key}};
	if (!err)
		err = make_node(c, why);
	if (!err && c->env.cfg->network_mirror[0])
		err = gw_mirror_new(&c->mirror, &c->env, publishes, &c->publishers, why);
	c->verify = (struct gw_verify){.workers = c->env.workers,
				       .root = gw_notices_root(c->identity.notices),
				       .sink = gw_core_sink(c),
				       .member = admit,
				       .notice = told,
				       .ctx = c};
	objects.workers = c->env.workers;
	objects.store = c->env.store;
	if (!err)
		err = gw_objects_new(&c->objects, &objects);
	if (!err)
		gw_links_set_objects(c->links, c->objects);
	if (!err)
		err = gw_rebuilder_new(&c->rebuilder, &c->env);
	if (!err)
		err = gw_engine_requests_new(&c->engine_requests, c->env.fs);
	if (!err)
		err = gw_history_new(&c->history, &c->env);
	if (!err)
		err = gw_surveys_new(&c->surveys, &c->env);
	if (!err)
		err = gw_island_pool_open(&c->island_pool, &c->env, &c->publishers, why);
	c->env.job_events = gw_island_pool_job_events(c->island_pool);
	if (!err)
		err = make_rollout(c, why);
	if (!err)
		err = make_tunnels(c);
	if (!err)
		err = gw_publishers_open(&c->publishers, &c->env, gw_notices_root(c->identity.notices), why);
	if (!err)
		gw_island_pool_share_load(c->island_pool);
	if (!err)
		err = gw_recorders_new(&c->recorders, &(struct gw_recorder_sources){&c->env, &c->publishers, c->history, c->surveys,
										    c->island_pool});
	if (!err && c->publishers.count)
		err = gw_trainers_new(&c->trainers, &c->env, &c->publishers, why);
	if (!err)
		gw_trim_begin(&c->trim, c->env.loop, c->env.workers);
	return err ? err : make_control(c, why);
}

/* What `godwit mesh invite --bootstrap` wants to be told. */
static void say_join_address(const struct gw_core *c)
{
	char key[GW_Z85_CHARS];

	if (c->env.cfg->network_join[0])
		GW_LOG(join_open, "address", c->env.cfg->network_join, "key", gw_z85_encode(key, c->identity.key->curve_pk),
		       NULL);
}

static int begin(struct gw_core *c, struct gw_diag *why)
{
	struct gw_event start = {.kind = GW_EV_START};
	int err;

	gw_members_begin(&c->members);
	err = gw_rollout_begin(c->rollout);
	if (err)
		return err;
	gw_core_put(c, &start);
	if (c->mirror)
		gw_mirror_begin(c->mirror);
	gw_rollout_report(c->rollout);
	say_join_address(c);
	err = gw_inventory_begin(&c->inventory, why);
	if (err)
		return err;
	gw_publishers_start(&c->publishers);
	err = gw_told_begin(&c->told, why);
	if (err)
		return err;
	err = gw_rejoin_new(&c->rejoin, &c->env, &c->identity, c->links);
	if (!err)
		err = gw_relay_health_new(&c->relay_health, &c->env, c->links);
	if (err)
		return err;
	c->expire_timer.fire = expire;
	c->expire_timer.ctx = c;
	return gw_timer_set(c->env.loop, &c->expire_timer, gw_loop_now_ns(c->env.loop) + EXPIRE_NS);
}

/* What has ended by a clock that is wrong has not. */
static void name_clock(struct gw_diag *why)
{
	time_t now = (time_t)(gw_clock_wall_ns() / 1000000000);
	char text[40] = "?";
	struct tm tm;

	if (gmtime_r(&now, &tm))
		(void)strftime(text, sizeof text, "%Y-%m-%d %H:%M", &tm);
	(void)gw_diag_wrap(why, GW_EEXPIRED, "assuming that this host's clock is right (%s UTC)", text);
}

int gw_core_start(struct gw_core **out, struct gw_loop *loop, struct gw_fs *fs, struct gw_config *cfg, struct gw_diag *why)
{
	struct gw_core *c = calloc(1, sizeof *c);
	int err;

	if (!c)
		return GW_ENOMEM;
	c->env = (struct gw_env){.cfg = cfg, .fs = fs, .loop = loop, .pool = &c->pool, .sink = gw_core_sink(c)};
	c->members.env = c->inventory.env = &c->env;
	c->inventory.identity = &c->identity;
	c->last = &c->first;
	c->transit_bytes = gw_config_budgets(cfg, gw_resources_read("").memory).transit;
	gw_actions_init(&c->actions);
	err = make_folders(cfg, fs, why);
	if (!err)
		err = gw_identity_load(&c->identity, fs, cfg, why);
	if (!err)
		err = check_roles(c, why);
	if (!err)
		err = make_parts(c, why);
	if (!err)
		err = begin(c, why);
	if (err) {
		if (err == GW_EEXPIRED)
			name_clock(why);
		gw_core_stop(c);
		return err;
	}
	*out = c;
	return 0;
}

void gw_core_stop(struct gw_core *c)
{
	if (!c)
		return;
	c->env.stopping = 1;
	gw_recorders_free(c->recorders);
	c->recorders = NULL;
	gw_tunnels_free(c->tunnels);
	c->tunnels = NULL;
	gw_rejoin_free(c->rejoin);
	gw_relay_health_free(c->relay_health);
	gw_members_end(&c->members);
	gw_told_end(&c->told);
	gw_inventory_end(&c->inventory);
	gw_timer_stop(c->env.loop, &c->expire_timer);
	gw_trim_end(&c->trim);
	gw_rollout_stop(c->rollout);
	gw_mirror_free(c->mirror);
	gw_links_stop(c->links);
	gw_trainers_stop(c->trainers);
	gw_rebuilder_free(c->rebuilder);
	gw_publishers_stop(&c->publishers);
	if (c->env.workers)
		gw_workers_free(c->env.workers);
	gw_trainers_free(c->trainers);
	gw_requests_free(c->requests);
	gw_control_free(c->control);
	gw_publishers_close(&c->publishers);
	gw_rollout_free(c->rollout);
	gw_island_pool_free(c->island_pool);
	gw_engine_requests_free(c->engine_requests);
	gw_objects_free(c->objects);
	gw_surveys_free(c->surveys);
	gw_history_free(c->history);
	gw_node_free(c->env.node);
	gw_links_free(c->links);
	gw_kept_free(c->env.kept);
	gw_slots_end(&c->slots);
	if (c->env.store)
		gw_store_free(c->env.store);
	gw_pool_threads_free(&c->pool);
	gw_identity_free(&c->identity);
	gw_core_drop_pending(c);
	gw_actions_free(&c->actions);
	free(c);
}
