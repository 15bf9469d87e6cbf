/* What the node says to the mirror, the requests that come of it, and their answers. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/hex.h"
#include "base/log.h"
#include "base/num.h"
#include "daemon/net/mirror_inside.h"

enum { ERRANDS_MAX = GW_SWARM_FLIGHTS_MAX + 512, SMALL_AT_ONCE = 16, RANGES_AT_ONCE = 32 };
enum { RANGE_BYTES = 4 << 20, BYTES_IN_MEMORY = 64 << 20 };
#define ABSENT_NS 10000000000ull
#define BURST_NS 50000000ull

/* As on the wire: piece_refuse. */
enum { REFUSE_NOT_HERE = 1, REFUSE_BUSY = 2 };

static uint64_t now_of(const struct gw_mirror *m)
{
	return gw_loop_now_ns(m->env->loop);
}

/* An earlier time that is already set stays. */
static void work_at(struct gw_mirror *m, uint64_t when_ns)
{
	if (m->work_timer.node && m->work_ns <= when_ns)
		return;
	m->work_ns = when_ns;
	(void)gw_timer_set(m->env->loop, &m->work_timer, when_ns);
}

static const struct gw_manifest *manifest_of(const struct gw_mirror *m, const struct gw_digest *id)
{
	return gw_board_manifest(gw_node_board(m->env->node), id, NULL);
}

/* --- the file of an object --- */

static uint64_t place_of(const struct gw_manifest *m, uint32_t piece)
{
	uint64_t table = m->table_pieces ? 32ull * m->object_pieces : 0;

	return piece < m->table_pieces ? (uint64_t)piece * GW_TABLE_LEAF_BYTES
				       : table + (uint64_t)(piece - m->table_pieces) * m->piece_bytes;
}

static uint64_t file_bytes(const struct gw_manifest *m)
{
	return place_of(m, m->table_pieces) + m->object_bytes;
}

/* --- errands --- */

struct mirror_errand *gw_mirror_errand(struct gw_mirror *m, enum mirror_what what, const char *name)
{
	static const char *const folders[] = {[MIRROR_PIECE] = "objects", [MIRROR_MANIFEST] = "manifests",
					      [MIRROR_PRESENCE] = "objects", [MIRROR_HEAD] = "heads"};
	struct mirror_errand *e = m->errands < ERRANDS_MAX ? calloc(1, sizeof *e) : NULL;

	if (!e)
		return NULL; /* as if it had not been heard: it is asked again */
	e->mirror = m;
	e->what = what;
	(void)snprintf(e->path, sizeof e->path, "%s/%s", folders[what], name);
	e->get.path = e->path;
	*m->last = e;
	m->last = &e->next;
	m->errands++;
	work_at(m, now_of(m));
	return e;
}

static struct mirror_errand *errand_about(struct gw_mirror *m, enum mirror_what what, const struct gw_digest *id)
{
	char name[65];
	struct mirror_errand *e = gw_mirror_errand(m, what, gw_hex(name, id->b, sizeof id->b));

	if (e)
		e->id = *id;
	return e;
}

static struct mirror_errand *errand_find(const struct gw_mirror *m, enum mirror_what what, const struct gw_digest *id,
					 uint32_t piece)
{
	struct mirror_errand *e = m->first;

	while (e && (e->stage == MIRROR_OVER || e->what != what || e->piece != piece || !gw_digest_equal(&e->id, id)))
		e = e->next;
	return e;
}

/* --- what the node says --- */

static void on_have_ask(struct gw_mirror *m, const uint8_t object[32])
{
	struct gw_digest id;

	memcpy(id.b, object, sizeof id.b);
	if (!errand_find(m, MIRROR_PRESENCE, &id, 0))
		(void)errand_about(m, MIRROR_PRESENCE, &id);
}

static void on_piece_get(struct gw_mirror *m, const struct gw_m_piece_get *g)
{
	const struct gw_manifest *manifest;
	struct gw_digest id;
	struct mirror_errand *e;

	memcpy(id.b, g->object, sizeof id.b);
	e = errand_find(m, MIRROR_PIECE, &id, g->piece);
	if (e && g->offset == e->asked) {
		e->asked += g->bytes;
		work_at(m, now_of(m));
		return;
	}
	if (e)
		e->stage = MIRROR_OVER; /* it begins anew */
	e = errand_about(m, MIRROR_PIECE, &id);
	if (!e)
		return;
	manifest = manifest_of(m, &id);
	e->piece = g->piece;
	e->asked = g->bytes;
	if (!manifest || g->offset || g->piece >= gw_manifest_pieces(manifest)) {
		e->stage = MIRROR_DONE;
		e->err = GW_ENOENT;
		return;
	}
	e->size = (uint32_t)gw_manifest_piece_size(manifest, g->piece);
	e->get.from = place_of(manifest, g->piece);
}

static void on_piece_cancel(struct gw_mirror *m, const struct gw_m_piece_cancel *c)
{
	struct gw_digest id;
	struct mirror_errand *e;

	memcpy(id.b, c->object, sizeof id.b);
	e = errand_find(m, MIRROR_PIECE, &id, c->piece);
	if (!e)
		return;
	e->stage = MIRROR_OVER;
	work_at(m, now_of(m));
}

static void on_manifest_ask(struct gw_mirror *m, const struct gw_m_manifest_ask *a)
{
	for (size_t i = 0; i < a->ids.n; i++) {
		struct gw_digest id;

		memcpy(id.b, a->ids.v[i].object, sizeof id.b);
		if (!errand_find(m, MIRROR_MANIFEST, &id, 0))
			(void)errand_about(m, MIRROR_MANIFEST, &id);
	}
}

void gw_mirror_hear(struct gw_mirror *m, const struct gw_msg *msg)
{
	switch (msg->type) {
	case GW_MSG_have_ask:
		on_have_ask(m, msg->u.have_ask.object);
		break;
	case GW_MSG_piece_get:
		on_piece_get(m, &msg->u.piece_get);
		break;
	case GW_MSG_piece_cancel:
		on_piece_cancel(m, &msg->u.piece_cancel);
		break;
	case GW_MSG_manifest_ask:
		on_manifest_ask(m, &msg->u.manifest_ask);
		break;
	default:
		break;
	}
}

/* --- answers --- */

static void say(struct gw_mirror *m, const struct gw_msg *msg)
{
	struct gw_event ev = {.kind = GW_EV_MSG, .host = GW_HOST_MIRROR, .msg = msg};

	gw_env_post(m->env, &ev);
}

static struct mirror_absent *absent_find(struct gw_mirror *m, const struct gw_digest *id)
{
	for (size_t i = 0; i < MIRROR_ABSENT_MAX; i++)
		if (m->absent[i].until_ns > now_of(m) && gw_digest_equal(&m->absent[i].id, id))
			return &m->absent[i];
	return NULL;
}

static void tell_presence(struct mirror_errand *e)
{
	struct gw_mirror *m = e->mirror;
	const struct gw_manifest *manifest = manifest_of(m, &e->id);
	struct gw_msg msg = {.type = GW_MSG_have};

	memcpy(msg.u.have.object, e->id.b, sizeof msg.u.have.object);
	if (!e->err && manifest && e->get.size == file_bytes(manifest)) {
		msg.u.have.pieces = gw_manifest_pieces(manifest);
		msg.u.have.whole = 1;
	} else if (!e->get.throttled && !absent_find(m, &e->id)) {
		m->absent[m->absent_at++ % MIRROR_ABSENT_MAX] = (struct mirror_absent){e->id, now_of(m) + ABSENT_NS};
	}
	say(m, &msg);
}

static void refuse(struct mirror_errand *e)
{
	struct gw_msg msg = {.type = GW_MSG_piece_refuse};

	memcpy(msg.u.piece_refuse.object, e->id.b, sizeof msg.u.piece_refuse.object);
	msg.u.piece_refuse.piece = e->piece;
	msg.u.piece_refuse.reason = e->err == GW_ENOENT || e->get.hidden ? REFUSE_NOT_HERE : REFUSE_BUSY;
	say(e->mirror, &msg);
}

/* Whether so many bytes may go to the node now; else the work goes on when they may. */
static int in_pace(struct gw_mirror *m, uint32_t bytes)
{
	uint64_t rate = m->env->cfg->limits_mirror_rate, now = now_of(m);

	if (!rate)
		return 1;
	if (now < m->pace_ns) {
		work_at(m, m->pace_ns);
		return 0;
	}
	m->pace_ns = gw_max_u64(m->pace_ns, now - BURST_NS) + (uint64_t)((double)bytes * 1e9 / (double)rate);
	return 1;
}

static void give_blocks(struct mirror_errand *e)
{
	const struct gw_http_get *range = e->carrier ? &e->carrier->get : &e->get;
	size_t at = (size_t)(e->get.from - range->from);

	while (e->stage != MIRROR_OVER && e->given < e->asked) {
		uint32_t n = (uint32_t)gw_min_u64(GW_BLOCK_MAX, e->size - e->given);
		struct gw_msg msg = {.type = GW_MSG_block};

		if (range->n < at + e->given + n || !in_pace(e->mirror, n))
			return;
		memcpy(msg.u.block.object, e->id.b, sizeof msg.u.block.object);
		msg.u.block.piece = e->piece;
		msg.u.block.offset = e->given;
		msg.u.block.data = (struct gw_bytes){range->p + at + e->given, n};
		e->given += n;
		if (e->given == e->size)
			e->stage = MIRROR_OVER;
		say(e->mirror, &msg);
	}
}

static void tell_small(const struct mirror_errand *e)
{
	struct gw_msg msg = {.type = e->what == MIRROR_HEAD ? GW_MSG_head : GW_MSG_manifest};
	struct gw_bytes bytes = {e->get.p, e->get.n};

	if (e->err)
		return;
	if (e->what == MIRROR_HEAD) {
		memcpy(e->followed->tag, e->get.tag, sizeof e->followed->tag);
		gw_digest_of(bytes.p, bytes.n, &e->followed->id);
		msg.u.head.head = bytes;
	} else {
		msg.u.manifest.manifest = bytes;
	}
	say(e->mirror, &msg);
}

static void answer(struct mirror_errand *e)
{
	if (e->what == MIRROR_PIECE && !e->err) {
		give_blocks(e);
		return;
	}
	if (e->stage != MIRROR_DONE)
		return;
	e->stage = MIRROR_OVER;
	if (e->what == MIRROR_PIECE)
		refuse(e);
	else if (e->what == MIRROR_PRESENCE)
		tell_presence(e);
	else
		tell_small(e);
}

/* --- the work --- */

static void on_more(struct gw_http_get *g)
{
	gw_mirror_work(((struct mirror_errand *)(void *)g)->mirror);
}

/* Ends the request of an errand and of its riders, which come after it in the list. */
static void end_request(struct mirror_errand *e, int err)
{
	for (struct mirror_errand *r = e; r; r = r->next) {
		if (r != e && r->carrier != e)
			continue;
		r->err = err;
		r->get.hidden = e->get.hidden;
		if (r->stage != MIRROR_OVER)
			r->stage = MIRROR_DONE;
	}
	if (err && err != GW_ENOENT && err != GW_EEXIST)
		GW_LOG(mirror_unreadable, "file", e->path, "error", e->get.words[0] ? e->get.words : gw_err_text(err), NULL);
}

static void on_done(struct gw_http_get *g, int err)
{
	struct mirror_errand *e = (struct mirror_errand *)(void *)g;
	struct gw_mirror *m = e->mirror;

	end_request(e, err);
	if (g->throttled || !g->transient) /* The swarm has its own backoff for a server that does not answer. */
		gw_http_backoff_note(&m->backoff, g, now_of(m));
	gw_mirror_work(m);
}

/* Extends the range of a piece over the waiting pieces that follow it in the file, and returns the range's size. Pieces
 * wait while all connections are busy, so the ranges grow with the latency. */
static size_t take_riders(struct mirror_errand *e)
{
	size_t bytes = e->size;

	for (struct mirror_errand *r = e->next; r; r = r->next) {
		if (r->stage != MIRROR_WAITING || r->what != MIRROR_PIECE || r->get.from != e->get.from + bytes ||
		    bytes + r->size > RANGE_BYTES || !gw_digest_equal(&r->id, &e->id))
			continue;
		r->stage = MIRROR_RUNNING;
		r->carrier = e;
		e->riders++;
		bytes += r->size;
	}
	return bytes;
}

static void start(struct mirror_errand *e)
{
	static const size_t most[] = {[MIRROR_MANIFEST] = GW_MANIFEST_MAX, [MIRROR_HEAD] = GW_HEAD_MAX + GW_TRAILER_BYTES};
	struct gw_http_get *g = &e->get;

	g->cap = e->what == MIRROR_PIECE ? take_riders(e) : e->what == MIRROR_PRESENCE ? 0 : most[e->what];
	g->part = e->what == MIRROR_PIECE;
	g->more = e->what == MIRROR_PIECE ? on_more : NULL;
	g->done = on_done;
	g->uncached = e->what == MIRROR_HEAD;
	if (g->cap)
		g->p = malloc(g->cap);
	e->stage = MIRROR_RUNNING;
	e->err = g->cap && !g->p ? GW_ENOMEM : gw_http_get(e->mirror->http, g);
	if (!e->err)
		return;
	end_request(e, e->err);
	work_at(e->mirror, now_of(e->mirror));
}

static void free_over(struct gw_mirror *m)
{
	struct mirror_errand **at = &m->first;

	for (struct mirror_errand *e = m->first; e; e = e->next)
		if (e->stage == MIRROR_OVER && e->carrier)
			e->carrier->riders--;
	while (*at) {
		struct mirror_errand *e = *at;

		if (e->stage != MIRROR_OVER || e->riders) {
			at = &e->next;
			continue;
		}
		*at = e->next;
		gw_http_cancel(&e->get);
		free(e->get.p);
		free(e);
		m->errands--;
	}
	m->last = at;
}

static void start_waiting(struct gw_mirror *m)
{
	size_t ranges = 0, kept = 0, small = 0;

	if (now_of(m) < m->backoff.until_ns) {
		work_at(m, m->backoff.until_ns);
		return;
	}
	for (const struct mirror_errand *e = m->first; e; e = e->next) {
		ranges += e->get.http && e->what == MIRROR_PIECE;
		small += e->stage == MIRROR_RUNNING && e->what != MIRROR_PIECE;
		kept += e->what == MIRROR_PIECE ? e->get.cap : 0;
	}
	for (struct mirror_errand *e = m->first; e; e = e->next) {
		if (e->stage != MIRROR_WAITING)
			continue;
		if (e->what == MIRROR_PRESENCE && absent_find(m, &e->id)) {
			e->stage = MIRROR_DONE;
			e->err = GW_ENOENT;
			work_at(m, now_of(m));
		} else if (e->what != MIRROR_PIECE && small < SMALL_AT_ONCE) {
			start(e);
			small++;
		} else if (e->what == MIRROR_PIECE && ranges < RANGES_AT_ONCE && kept < BYTES_IN_MEMORY) {
			start(e);
			ranges++;
			kept += e->get.cap;
		}
	}
}

/* Never entered twice: what the node says meanwhile only leaves errands, and they are freed here alone. */
void gw_mirror_work(void *ctx)
{
	struct gw_mirror *m = ctx;

	for (struct mirror_errand *e = m->first; e; e = e->next)
		if (e->stage != MIRROR_WAITING && e->stage != MIRROR_OVER)
			answer(e);
	free_over(m);
	start_waiting(m);
}

void gw_mirror_drop(struct gw_mirror *m)
{
	for (struct mirror_errand *e = m->first; e; e = e->next)
		e->stage = MIRROR_OVER;
	free_over(m);
}
