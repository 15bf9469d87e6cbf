#include "node/node.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/err.h"
#include "base/log.h"
#include "base/num.h"
#include "node/inner.h"
#include "trust/role.h"
#include "wire/follows.h"

enum { MAGIC = 0x6e6f6465, QUEUE_KEPT = 64 };

/* Bits by enum gw_machine. */
enum {
	TO_MESH = 1 << GW_KEY_MESH,
	TO_BOARD = 1 << GW_KEY_BOARD,
	TO_SWARM = 1 << GW_KEY_SWARM,
	TO_ISLAND = 1 << GW_KEY_ENGINE,
	TO_NODE = 1 << GW_KEY_NODE,
	TO_MACHINES = TO_MESH | TO_BOARD | TO_SWARM | TO_ISLAND,
};

static uint64_t announced_follows(void *ctx, gw_host host)
{
	const struct gw_roster_entry *e = gw_roster_at(gw_mesh_roster(((struct gw_node *)ctx)->mesh), host);

	return e ? e->follows : GW_FOLLOWS_UNKNOWN;
}

int gw_node_new(const struct gw_node_config *config, struct gw_node **out, struct gw_diag *why)
{
	struct gw_mesh_config mesh = config->mesh;
	struct gw_board_config board = config->board;
	struct gw_swarm_config swarm = config->swarm;
	struct gw_node *n = calloc(1, sizeof *n);
	int err;

	if (!n)
		return GW_ENOMEM;
	n->magic = MAGIC;
	gw_rng_init(&n->rng, config->seed);
	mesh.seed = gw_rng_u64(&n->rng);
	board.seed = gw_rng_u64(&n->rng);
	swarm.seed = gw_rng_u64(&n->rng);
	memcpy(swarm.identity, mesh.self->identity, sizeof swarm.identity);
	board.self = gw_le64(mesh.self->identity);
	board.publishes = n->publishes;
	swarm.region = mesh.self->region;
	swarm.publishes = config->publishes && config->publishes[0];
	swarm.follows = announced_follows;
	swarm.follows_ctx = n;
	mesh.follows |= gw_follows_filter(board.follows) | gw_follows_filter(GW_FOLLOWS_MARK);
	err = gw_mesh_new(&mesh, &n->mesh);
	if (!err)
		err = gw_board_new(&n->board, &board, why);
	if (!err)
		err = gw_swarm_new(&n->swarm, &swarm, why);
	if (err) {
		gw_node_free(n);
		return err;
	}
	if (config->publishes && strlen(config->publishes) < sizeof n->publishes)
		memcpy(n->publishes, config->publishes, strlen(config->publishes));
	gw_node_limit(n, &config->limits);
	*out = n;
	return 0;
}

void gw_node_limit(struct gw_node *n, const struct gw_node_limits *l)
{
	gw_swarm_cap(n->swarm, l->upload_bytes_per_s, l->border_bytes_per_s, l->fallback_bytes_per_s);
	gw_swarm_cap_region(n->swarm, l->region_bytes_per_s);
	n->stall_ns = l->stall_ns;
	n->disk_bytes = l->disk_bytes;
	n->rebuilds = l->rebuilds;
	n->keep_ns = 0;
}

void gw_node_free(struct gw_node *n)
{
	if (!n)
		return;
	gw_swarm_free(n->swarm);
	gw_board_free(n->board);
	gw_mesh_free(n->mesh);
	gw_status_free(n->pool);
	gw_health_free(n);
	gw_ledger_free(&n->ledger);
	for (size_t i = 0; i < n->report_count; i++)
		free(n->reports[i]);
	free(n->wishes.of);
	free(n->queue);
	free(n->queue_from);
	free(n->publishers);
	free(n);
}

const struct gw_mesh *gw_node_mesh(const struct gw_node *n)
{
	return n->mesh;
}

const struct gw_board *gw_node_board(const struct gw_node *n)
{
	return n->board;
}

const struct gw_swarm *gw_node_swarm(const struct gw_node *n)
{
	return n->swarm;
}

struct gw_ledger *gw_node_ledger(struct gw_node *n)
{
	return &n->ledger;
}

/* --- routing --- */

static unsigned message_goes_to(unsigned type)
{
	/* Mesh sees all: whatever arrives proves its sender alive. */
	if (type >= GW_MSG_status_request && type <= GW_MSG_status_gather)
		return TO_MESH | TO_NODE;
	if (type >= 96 && type < 128)
		return TO_MESH | TO_SWARM;
	if (type >= 64 && type < 96)
		return TO_MESH | TO_BOARD;
	if (type >= 32 && type < 64)
		return TO_MESH | TO_ISLAND;
	return TO_MESH;
}

static unsigned goes_by_kind(const struct gw_event *ev)
{
	switch (ev->kind) {
	case GW_EV_TIMER:
		if (GW_KEY_MACHINE(ev->key) == GW_KEY_MESH) /* its tick spares an idle host a second one */
			return TO_MESH | TO_NODE;
		/* fall through */
	case GW_EV_REFUSED:
		return GW_KEY_MACHINE(ev->key) < 8 ? 1u << GW_KEY_MACHINE(ev->key) : 0;
	case GW_EV_MSG:
		return message_goes_to(ev->msg->type);
	case GW_EV_MEMBER_RECORD:
	case GW_EV_MEMBER_OUT:
	case GW_EV_UNANSWERED:
	case GW_EV_NOTICE:
	case GW_EV_LEAVE:
		return TO_MESH;
	case GW_EV_HEALTH:
		return TO_NODE;
	case GW_EV_DISK_FULL: /* for review.c, which sees all */
		return 0;
	case GW_EV_HEAD:
	case GW_EV_MANIFEST:
	case GW_EV_SERVED:
	case GW_EV_HELD:
	case GW_EV_STAGED:
	case GW_EV_STAGE_FAILED:
	case GW_EV_BASE:
	case GW_EV_DISK:
	case GW_EV_TRIM:
	case GW_EV_SOUGHT:
	case GW_EV_STOP_AT:
	case GW_EV_KEEP:
	case GW_EV_REBUILT:
	case GW_EV_COLLECT:
	case GW_EV_NOWHERE:
		return TO_BOARD;
	case GW_EV_MEMBER_UP:
	case GW_EV_MEMBER_DOWN:
		return TO_BOARD | TO_SWARM | TO_ISLAND;
	case GW_EV_LINK_UP:
		return TO_MACHINES | TO_NODE;
	case GW_EV_START:
	case GW_EV_LINK_DOWN:
		return TO_MACHINES;
	default:
		return TO_BOARD | TO_SWARM;
	}
}

static unsigned goes_to(const struct gw_event *ev)
{
	return goes_by_kind(ev) & (ev->host == GW_HOST_MIRROR ? TO_BOARD | TO_SWARM : ~0u);
}

/* Keeps what a machine tells the others for them. */
int gw_node_tell(struct gw_node *n, const struct gw_event *ev, unsigned from)
{
	if (n->queue_n == n->queue_cap) {
		size_t cap = n->queue_cap ? n->queue_cap * 2 : 16;
		struct gw_event *q = reallocarray(n->queue, cap, sizeof *q);
		uint8_t *f = realloc(n->queue_from, cap);

		if (q)
			n->queue = q;
		if (f)
			n->queue_from = f;
		if (!q || !f)
			return GW_ENOMEM;
		n->queue_cap = cap;
	}
	n->queue[n->queue_n] = *ev;
	n->queue_from[n->queue_n++] = (uint8_t)from;
	return 0;
}

/* Looks at what a machine has just asked for, from action `first` on: takes out what stays inside. */
static void sift(struct gw_node *n, unsigned machine, size_t first, struct gw_actions *out)
{
	size_t kept = first;
	int err = 0;

	for (size_t i = first; i < out->n && !err; i++) {
		const struct gw_action *a = &out->v[i];
		int leaves = 1;

		if (a->kind == GW_ACT_MEMBER || a->kind == GW_ACT_TELL) {
			leaves = 0;
			err = gw_node_tell(n, &a->event, machine);
			if (a->event.kind == GW_EV_WANT)
				n->keep_ns = 0; /* it takes room */
			if (a->event.kind == GW_EV_MEMBER_FORGOTTEN)
				gw_wishes_end(&n->wishes, a->event.host);
		} else if (a->kind == GW_ACT_CONNECT || a->kind == GW_ACT_HOLD || a->kind == GW_ACT_DISCONNECT) {
			leaves = gw_wish(&n->wishes, a->host, machine, a->kind, &err);
		}
		if (leaves)
			out->v[kept++] = *a;
	}
	out->n = kept;
	if (err)
		out->err = err;
}

/* For swarm only those are there that may fetch: no others are counted on to carry a stripe into the region. */
static int feed_swarm(struct gw_node *n, const struct gw_event *ev, struct gw_actions *out)
{
	struct gw_event down = *ev;

	if (ev->kind != GW_EV_MEMBER_UP || gw_role_may(ev->roles, GW_RIGHT_FETCH))
		return gw_swarm_step(n->swarm, ev, out);
	down.kind = GW_EV_MEMBER_DOWN;
	return gw_swarm_step(n->swarm, &down, out);
}

static void feed(struct gw_node *n, const struct gw_event *ev, unsigned to, struct gw_actions *out)
{
	for (unsigned machine = GW_KEY_MESH; machine <= GW_KEY_NODE && !out->err; machine++) {
		size_t first = out->n;
		int err = 0;

		if (!(to >> machine & 1))
			continue;
		if (machine == GW_KEY_MESH)
			err = gw_mesh_step(n->mesh, ev, out);
		else if (machine == GW_KEY_BOARD)
			err = gw_board_step(n->board, ev, out);
		else if (machine == GW_KEY_SWARM)
			err = feed_swarm(n, ev, out);
		else if (machine == GW_KEY_ENGINE)
			gw_node_island_step(n, ev, out);
		else if (machine == GW_KEY_NODE)
			gw_health_step(n, ev, out);
		if (err)
			out->err = err;
		sift(n, machine, first, out);
	}
}

/* Thousands may come or go at once; that much is not needed again. */
static void queue_shrink(struct gw_node *n)
{
	if (n->queue_cap <= QUEUE_KEPT)
		return;
	free(n->queue);
	free(n->queue_from);
	n->queue = NULL;
	n->queue_from = NULL;
	n->queue_cap = 0;
}

/* The queue grows while it is read: a copy, since the array may move. Returns how far it has come. */
static size_t feed_told(struct gw_node *n, size_t from, const struct gw_event *ev, struct gw_actions *out)
{
	size_t i = from;

	for (; i < n->queue_n && !out->err; i++) {
		struct gw_event told = n->queue[i];

		told.now_ns = ev->now_ns;
		told.wall_ns = ev->wall_ns;
		gw_progress_note(n, &told);
		feed(n, &told, goes_to(&told) & ~(1u << n->queue_from[i]), out);
	}
	return i;
}

/* Whom this host knows from the first: one after the other, since a queue of all of them would be megabytes. */
static void feed_members(struct gw_node *n, struct gw_actions *out)
{
	const struct gw_roster *r = gw_mesh_roster(n->mesh);

	for (gw_host h = 1; h < r->n && !out->err; h++) {
		const struct gw_roster_entry *e = gw_roster_at(r, h);
		struct gw_event up;

		if (!e || !gw_roster_is_in(e))
			continue;
		up = gw_mesh_about(n->mesh, GW_EV_MEMBER_UP, e);
		feed(n, &up, goes_to(&up), out);
	}
}

/* Machines that know no members want to know from where a message comes, or where a link leads. */
static struct gw_event with_region(const struct gw_node *n, const struct gw_event *ev)
{
	const struct gw_roster_entry *e;
	struct gw_event with = *ev;

	if (ev->kind != GW_EV_MSG && ev->kind != GW_EV_LINK_UP)
		return with;
	e = gw_roster_at(gw_mesh_roster(n->mesh), ev->host);
	with.region = e ? e->region : GW_REGION_MIRROR;
	return with;
}

int gw_node_step(struct gw_node *n, const struct gw_event *given, struct gw_actions *out)
{
	const struct gw_event seen = with_region(n, given), *ev = &seen;
	size_t told;

	assert(n->magic == MAGIC);
	n->queue_n = 0;
	n->now_ns = ev->now_ns;
	if (ev->kind == GW_EV_LINK_DOWN)
		gw_wishes_end(&n->wishes, ev->host);
	gw_progress_note(n, ev);
	feed(n, ev, goes_to(ev), out);
	if (ev->kind == GW_EV_START)
		feed_members(n, out);
	told = feed_told(n, 0, ev, out);
	if (gw_node_review(n, ev))
		out->err = GW_ENOMEM;
	(void)feed_told(n, told, ev, out);
	queue_shrink(n);
	return out->err;
}
