#include "daemon/stream/streams.h"

#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/publish.h"
#include "base/slist.h"
#include "daemon/common/server.h"
#include "daemon/stream/stream.h"
#include "report/record.h"
#include "wire/stream_wish.h"

#define LOOK_NS 100000000ull
/* The node steps for every piece, and a look takes longer than that should. */
#define SOON_NS 2000000ull
/* A host that is cut off, or has just joined, starts from its directory if it finds no chain within this time. */
#define PLAN_NS 3000000000ull
/* `godwit serve` is expected back within this time after it, or the daemon, was restarted. */
#define RETURN_NS 10000000000ull
/* This is well below the shortest time after which `godwit serve` takes an engine to hang. */
#define SUPPLY_NOTICE_NS 250000000ull
/* Each open patch takes about four times the size of its tensor table. The engine gets the remaining ones as updates.
 */
#define TABLE_BYTES_MAX (1ull << 30)

/* So few and so small patches cost less as an update than a stream's copy of the model does. */
enum { FEW_PATCHES = 2, FEW_PATCHES_SHARE = 100 };
enum { CLIENTS_MAX = 1024, BACKLOG_BYTES = 1 << 20 };

enum role {
	ROLE_NONE,
	/* These are `godwit serve`. */
	ROLE_ASKING,
	ROLE_LOADING, /* Its engine has been given the stream's directory. */
	ROLE_IDLE,
	ROLE_AWAITING_DIRECTORY,
	/* This is a worker that waits for a shard. */
	ROLE_READING,
};

struct client {
	struct client *next;
	struct gw_streams *all;
	struct gw_peer *peer;
	enum role role;
	int prefers_directory;
	int needs_directory; /* It has asked for one, or its model cannot be streamed. */
	uint64_t asked_ns;
	uint32_t shard;
};

struct gw_streams {
	struct gw_streams_config cfg;
	struct gw_server *server;
	struct gw_timer timer;
	struct client *clients;
	struct gw_weight_stream *stream;
	int is_origin_presumed; /* The stream reads a base that is still being checked. */
	size_t gate_count;	/* A host without a gate counts as having one. */
	int has_request;	/* A worker has asked for a shard since the last notice of that. */
	uint64_t expected_until_ns, look_ns, supply_notice_ns;
};

static uint64_t now_ns(const struct gw_streams *all)
{
	return gw_loop_now_ns(all->cfg.env->loop);
}

static const struct gw_board *board_of(const struct gw_streams *all)
{
	return gw_node_board(all->cfg.env->node);
}

static int has_client(const struct gw_streams *all, enum role role)
{
	const struct client *c = all->clients;

	while (c && c->role != role)
		c = c->next;
	return c != NULL;
}

static void answer(struct client *c, enum role role, const char *directory, const char *error)
{
	const struct gw_msg m = {.type = GW_MSG_stream_offer,
				 .u.stream_offer = {gw_text_of(directory), gw_text_of(error)}};

	c->role = role;
	(void)gw_peer_send(c->peer, &m, NULL, 0);
}

/* `fd` is negative if there is no such shard. */
static void answer_reader(struct client *c, int fd)
{
	const struct gw_msg m = {.type = GW_MSG_stream_shard, .u.stream_shard.shard = c->shard};

	c->role = ROLE_NONE;
	(void)gw_peer_send(c->peer, &m, &fd, fd >= 0);
}

/* --- Ending the stream --- */

static void close_stream(struct gw_streams *all)
{
	gw_weight_stream_close(all->stream);
	all->stream = NULL;
	for (struct client *c = all->clients; c; c = c->next)
		if (c->role == ROLE_READING)
			answer_reader(c, -1);
}

/* The next engine gets a new stream, because the version of this one may be old by then. */
static void close_if_unwanted(struct gw_streams *all)
{
	if (!has_client(all, ROLE_ASKING) && !has_client(all, ROLE_LOADING))
		close_stream(all);
}

static void fail_stream(struct gw_streams *all, int err, const char *text)
{
	const struct gw_stream_order *order = gw_weight_stream_order_of(all->stream);

	GW_LOG(stream_failed, GW_LOG_VERSION(order->env->cfg->serve_policy, order->version.run, order->version.number),
	       "error", text, NULL);
	for (size_t i = 0; gw_err_whose(err) == GW_WHOSE_PEER && i < order->chain.count; i++)
		gw_objects_doubt(all->cfg.objects, &order->chain.objects[i]); /* The disk may have changed them. */
	for (struct client *c = all->clients; c; c = c->next) {
		if (c->role != ROLE_ASKING && c->role != ROLE_LOADING)
			continue;
		c->needs_directory |= err == GW_EOPAQUE;
		answer(c, ROLE_IDLE, "", err == GW_EOPAQUE ? "" : text);
	}
	close_stream(all);
}

static int is_same_version(struct gw_run_version a, struct gw_run_version b)
{
	return gw_run_version_is(a, b.run, b.number);
}

/* An object that the head has dropped leaves the plan without a word. */
static int lacks_object(const struct gw_streams *all, const struct gw_board_stream *chain)
{
	for (size_t i = 0; i < chain->count; i++) {
		struct gw_swarm_object o = {0};

		if (!gw_weight_stream_lacks(all->stream, i) || gw_board_is_on_way(board_of(all), &chain->objects[i]))
			continue;
		if (gw_swarm_object(gw_node_swarm(all->cfg.env->node), &chain->objects[i], &o) || !o.whole)
			return 1;
	}
	return 0;
}

/* --- Opening a stream --- */

static int is_short(const struct gw_streams *all, const struct gw_stream_order *order)
{
	uint64_t bytes = 0;

	for (size_t i = 0; i < order->chain.count; i++)
		bytes += gw_board_manifest(board_of(all), &order->chain.objects[i], NULL)->object_bytes;
	return order->chain.count <= FEW_PATCHES &&
	       bytes <= gw_board_disk_plan(board_of(all))->model_bytes / FEW_PATCHES_SHARE;
}

/* Takes the planner's offer, and returns whether it begins at an anchor or at the origin. The chain may be empty. */
static int take_offer(const struct gw_streams *all, const struct gw_stream_origin *origin,
		      struct gw_stream_order *order)
{
	const struct gw_board_disk_plan *plan = gw_board_disk_plan(board_of(all));
	const struct gw_manifest *first = NULL;
	uint64_t table_bytes = 0;

	*order = (struct gw_stream_order){
		.env = all->cfg.env, .objects = all->cfg.objects, .versions = all->cfg.versions};
	for (size_t i = 0; i < plan->offer.count && table_bytes < TABLE_BYTES_MAX; i++) {
		const struct gw_manifest *m = gw_board_manifest(board_of(all), &plan->offer.objects[i], NULL);

		if (!m || !gw_board_from_run(board_of(all), m))
			return 0;
		first = first ? first : m;
		table_bytes += m->tensor_table_bytes;
		order->chain.objects[order->chain.count++] = m->id;
		order->version = gw_run_version_of(m->run, m->to);
	}
	if (!first || first->kind == GW_KIND_ANCHOR)
		return plan->offers_stream;
	memcpy(order->origin, origin->path, sizeof order->origin);
	order->origin_version = origin->version;
	return origin->path[0] &&
	       gw_run_version_is(origin->version, gw_board_from_run(board_of(all), first), first->from);
}

static void look_again(void *ctx);

static void decide(struct client *c, const struct gw_stream_origin *origin)
{
	struct gw_streams *all = c->all;
	struct gw_stream_order order;
	const int has_offer = !all->stream && take_offer(all, origin, &order);
	const int is_origin_near = has_offer && (!order.chain.count || (order.origin[0] && is_short(all, &order)));
	const int is_plan_late = !has_offer && !all->stream && now_ns(all) >= c->asked_ns + PLAN_NS;

	if (c->needs_directory)
		answer(c, ROLE_AWAITING_DIRECTORY, "", "");
	else if (origin->path[0] && (c->prefers_directory || is_origin_near || is_plan_late))
		answer(c, ROLE_IDLE, "", "");
	else if (all->stream && gw_weight_stream_directory(all->stream))
		answer(c, ROLE_LOADING, gw_weight_stream_directory(all->stream), "");
	else if (has_offer && order.chain.count && !gw_weight_stream_new(&all->stream, &order, look_again, all))
		all->is_origin_presumed = order.origin[0] && !origin->is_verified;
}

/* --- Following --- */

static void send_shards(struct gw_streams *all)
{
	for (struct client *c = all->clients; c; c = c->next) {
		const int fd = c->role == ROLE_READING ? gw_weight_stream_get(all->stream, c->shard) : GW_EAGAIN;

		if (fd != GW_EAGAIN)
			answer_reader(c, fd);
	}
}

/* An engine that waits for shards is idle and reads no files, so it looks exactly like one that hangs. */
static void announce_supply(struct gw_streams *all)
{
	const struct gw_msg m = {.type = GW_MSG_stream_offer, .u.stream_offer.is_supplying = 1};

	if (now_ns(all) < all->supply_notice_ns || !(all->has_request || has_client(all, ROLE_READING)))
		return;
	all->has_request = 0;
	all->supply_notice_ns = now_ns(all) + SUPPLY_NOTICE_NS;
	for (const struct client *c = all->clients; c; c = c->next)
		if (c->role == ROLE_LOADING)
			(void)gw_peer_send(c->peer, &m, NULL, 0);
}

static void check_stream(struct gw_streams *all, const struct gw_stream_origin *origin)
{
	const struct gw_stream_order *order = gw_weight_stream_order_of(all->stream);
	const char *text;
	const int err = gw_weight_stream_error(all->stream, &text);

	if (err)
		fail_stream(all, err, text);
	else if (gw_board_disk_plan(board_of(all))->is_stream_stranded || lacks_object(all, &order->chain))
		fail_stream(all, GW_ENOTREADY, "its version has been replaced, or no host sends it");
	else if (all->is_origin_presumed && !is_same_version(order->origin_version, origin->version))
		fail_stream(all, GW_ENOTREADY, "the directory that it began with is not the base");
}

static int has_work(const struct gw_streams *all)
{
	return all->server && (all->stream || has_client(all, ROLE_ASKING));
}

static void look_at(struct gw_streams *all, uint64_t at_ns)
{
	all->look_ns = at_ns;
	(void)gw_timer_set(all->cfg.env->loop, &all->timer, at_ns);
}

static void look(struct gw_streams *all)
{
	struct gw_stream_origin origin;

	all->cfg.find_origin(all->cfg.ctx, &origin);
	if (all->stream)
		check_stream(all, &origin);
	all->is_origin_presumed &= !origin.is_verified;
	for (struct client *c = all->clients; c; c = c->next)
		if (c->role == ROLE_ASKING)
			decide(c, &origin);
	close_if_unwanted(all);
	if (all->stream) {
		announce_supply(all);
		send_shards(all);
		gw_weight_stream_advance(all->stream, !all->is_origin_presumed);
	}
	look_at(all, now_ns(all) + LOOK_NS);
}

/* The plan is brought up to date before the look, and told of its result afterwards. */
static void look_again(void *ctx)
{
	struct gw_streams *all = ctx;

	all->cfg.changed(all->cfg.ctx);
	all->look_ns = 0;
	if (!has_work(all))
		return;
	look(all);
	all->cfg.changed(all->cfg.ctx);
}

void gw_streams_follow_plan(struct gw_streams *all)
{
	if (all && has_work(all) && (!all->look_ns || all->look_ns > now_ns(all) + SOON_NS))
		look_at(all, now_ns(all) + SOON_NS);
}

/* `godwit serve` restarts an outdated engine when CURRENT has the new files. And the engine of a gate for which no
 * `godwit serve` has come may be started by a program that waits for CURRENT, which serve.streams rules out. */
static int all_engines_stream(const struct gw_streams *all)
{
	size_t count = 0;

	if (has_client(all, ROLE_AWAITING_DIRECTORY) || all->cfg.has_outdated_engine(all->cfg.ctx))
		return 0;
	for (const struct client *c = all->clients; c; c = c->next)
		count += c->role == ROLE_ASKING || c->role == ROLE_LOADING || c->role == ROLE_IDLE;
	return all->cfg.env->cfg->serve_streams || count >= all->gate_count || now_ns(all) < all->expected_until_ns;
}

void gw_streams_describe(const struct gw_streams *all, struct gw_board_disk *facts)
{
	const struct gw_stream_order *order = all && all->stream ? gw_weight_stream_order_of(all->stream) : NULL;
	struct gw_disk_state *state = &facts->state;

	if (!all)
		return;
	state->streams = all_engines_stream(all) != 0;
	state->is_start_awaited = has_client(all, ROLE_ASKING) || has_client(all, ROLE_AWAITING_DIRECTORY);
	state->has_stream_files = order && gw_weight_stream_directory(all->stream);
	state->is_engine_loading |= order && order->origin[0];
	facts->stream.count = order ? order->chain.count : 0;
	if (order) {
		memcpy(facts->stream.objects, order->chain.objects, order->chain.count * sizeof *order->chain.objects);
		facts->stream_version = order->version;
	}
}

/* --- The socket --- */

static int take_wish(struct client *c, uint8_t wish)
{
	if (wish > GW_STREAM_WISH_DIRECTORY)
		return GW_EMALFORMED;
	c->asked_ns = now_ns(c->all);
	c->prefers_directory = wish == GW_STREAM_WISH_DIRECTORY_IF_ANY;
	if (wish == GW_STREAM_WISH_DIRECTORY)
		answer(c, ROLE_AWAITING_DIRECTORY, "", "");
	else
		c->role = wish == GW_STREAM_WISH_NOTHING ? ROLE_IDLE : ROLE_ASKING;
	return 0;
}

static void take_request(struct client *c, const struct gw_m_stream_get *request)
{
	const char *directory = c->all->stream ? gw_weight_stream_directory(c->all->stream) : NULL;
	const char *name = directory ? gw_path_base(directory) : NULL;

	c->shard = request->shard;
	c->role = ROLE_READING;
	if (!name || request->directory.n != strlen(name) || memcmp(request->directory.p, name, strlen(name)) != 0)
		answer_reader(c, -1);
	else
		c->all->has_request = 1;
}

static int on_message(void *ctx, const struct gw_msg *m, const int *fds, size_t nfds)
{
	struct client *c = ctx;
	int err = 0;

	(void)fds;
	(void)nfds;
	if (m->type == GW_MSG_stream_want && c->role != ROLE_READING)
		err = take_wish(c, m->u.stream_want.wish);
	else if (m->type == GW_MSG_stream_get && c->role == ROLE_NONE)
		take_request(c, &m->u.stream_get);
	else
		err = GW_EMALFORMED;
	look_again(c->all);
	return err;
}

static int on_opened(void *arg, struct gw_peer *peer, const struct gw_seq_peer *who, void **ctx)
{
	struct gw_streams *all = arg;
	struct client *c = calloc(1, sizeof *c);

	(void)who;
	if (!c)
		return GW_ENOMEM;
	*c = (struct client){.next = all->clients, .all = all, .peer = peer};
	*ctx = all->clients = c;
	return 0;
}

static void on_closed(void *ctx)
{
	struct client *c = ctx;
	struct gw_streams *all = c->all;

	GW_SLIST_REMOVE(c->all->clients, c);
	if (c->role == ROLE_ASKING || c->role == ROLE_LOADING || c->role == ROLE_IDLE)
		all->expected_until_ns = now_ns(all) + RETURN_NS;
	free(c);
	if (all->stream) {
		close_if_unwanted(all);
		look_at(all, now_ns(all) + SOON_NS);
	}
}

int gw_streams_new(struct gw_streams **out, const struct gw_streams_config *cfg, struct gw_diag *why)
{
	const struct gw_config *settings = cfg->env->cfg;
	struct gw_streams *all = calloc(1, sizeof *all);
	char *path = gw_path_join(settings->host_run, "stream.sock");
	char *directories = gw_path_join(settings->host_state, GW_STREAM_DIRECTORIES);
	const struct gw_server_config server = {.path = path,
						.group = (int)settings->serve_group,
						.peers_max = CLIENTS_MAX,
						.backlog_bytes = BACKLOG_BYTES,
						.opened = on_opened,
						.message = on_message,
						.closed = on_closed,
						.arg = all};
	const int err =
		all && path && directories ? gw_server_new(&all->server, cfg->env->loop, &server, why) : GW_ENOMEM;

	if (!err) {
		struct gw_config_gates gates;

		all->cfg = *cfg;
		all->gate_count = gw_config_gates(&gates, settings, NULL) || !gates.n ? 1 : gates.n;
		all->timer = (struct gw_timer){.fire = look_again, .ctx = all};
		if (!gw_fs_stat(cfg->env->fs, directories, &(struct gw_stat){0})) /* Its last engine was streamed. */
			all->expected_until_ns = now_ns(all) + RETURN_NS;
		*out = all;
	} else {
		free(all);
	}
	free(directories);
	free(path);
	return err;
}

void gw_streams_stop(struct gw_streams *all)
{
	if (!all)
		return;
	close_stream(all);
	gw_server_free(all->server);
	all->server = NULL;
	gw_timer_stop(all->cfg.env->loop, &all->timer);
}

void gw_streams_free(struct gw_streams *all)
{
	gw_streams_stop(all);
	free(all);
}
