/*
 * What stays in this host's store: proto/STORE.md, "What stays".
 */
#include <stdlib.h>
#include <string.h>

#include "base/err.h"
#include "base/num.h"
#include "node/inner.h"
#include "trust/manifest.h"
#include "trust/name.h"

enum { OBJECTS_HIGH = 1024, LOW_EIGHTHS = 7 }; /* each takes two descriptors */
_Static_assert((int)GW_SWARM_OBJECTS_MAX >= (int)GW_BOARD_MANIFESTS_MAX, "what the board knows the swarm can follow");
#define BUSY_NS (60 * GW_MESH_SECOND) /* since somebody asked for a piece of it */
#define NOWHERE_NS (60 * GW_MESH_SECOND)
#define DISOWNED_NS (4 * GW_MESH_SECOND)

/* One that may go. */
struct spare {
	struct gw_digest id;
	uint64_t bytes, created_ns;
	int whole, is_superseded;
};

struct stock {
	struct spare *v;
	size_t n, cap, count; /* count: of all */
	uint64_t bytes;	      /* of all */
};

/* As it lies on the disk: proto/STORE.md. */
static uint64_t room_of(const struct gw_manifest *m)
{
	return m->object_bytes + (m->table_pieces ? (uint64_t)m->object_pieces * 32 : 0);
}

/* Superseded anchors go first, then half of an object that nobody fetches any more, and then the oldest. */
static int goes_first(const void *a, const void *b)
{
	const struct spare *x = a, *y = b;

	if (x->is_superseded != y->is_superseded)
		return y->is_superseded - x->is_superseded;
	if (x->whole != y->whole)
		return x->whole - y->whole;
	if (x->created_ns != y->created_ns)
		return x->created_ns < y->created_ns ? -1 : 1;
	return memcmp(&x->id, &y->id, sizeof x->id);
}

static int note(struct stock *s, const struct gw_board_stored *o, int is_superseded)
{
	if (s->n == s->cap) {
		size_t cap = s->cap ? s->cap * 2 : 64;
		struct spare *v = reallocarray(s->v, cap, sizeof *v);

		if (!v)
			return GW_ENOMEM;
		s->v = v;
		s->cap = cap;
	}
	s->v[s->n++] = (struct spare){o->manifest->id, room_of(o->manifest), o->manifest->created_ns, o->whole, is_superseded};
	return 0;
}

/* Nobody sends any of what this host waits for, though it waits for nothing else: the board may know another way. */
static int is_nowhere(const struct gw_swarm_object *o, uint64_t now)
{
	return o->wanted && o->is_open && !o->whole && now >= o->here_ns + NOWHERE_NS;
}

static int is_wanted_of_earlier_run(const struct gw_node *n, const struct gw_manifest *m, const struct gw_swarm_object *o)
{
	const struct gw_head *h = o->wanted && !o->whole ? gw_board_head(n->board, m->policy) : NULL;

	return h && memcmp(h->run, m->run, sizeof h->run) != 0;
}

/* From the newest anchor, over its skip, to the newest version. */
static int is_on_newest_way(const struct gw_head *h, const struct gw_manifest *m)
{
	const struct gw_head_entry *anchor = NULL;
	uint64_t start;

	for (uint32_t i = 0; i < h->anchor_count; i++) {
		if (!gw_head_is_bridge(h, i))
			anchor = &h->anchors[i];
		else if (gw_digest_equal(&m->id, &h->anchors[i].manifest))
			return 1; /* Nobody else may have it, and it cannot be rebuilt. */
	}
	if (!anchor || memcmp(m->run, h->run, sizeof m->run))
		return 0;
	start = anchor->to;
	for (const struct gw_head_entry *skip = h->skips; skip < h->skips + h->skip_count; skip++) {
		if (skip->from == anchor->to && gw_digest_equal(&m->id, &skip->manifest))
			return 1;
		if (skip->from == anchor->to)
			start = skip->to;
	}
	return gw_digest_equal(&m->id, &anchor->manifest) || (m->kind == GW_KIND_TRANSITION && m->from >= start);
}

/* Published here, and the head's own or newer: on a full disk none may be signed. Perhaps nobody else has it, and those who are
 * a step behind would have to take an anchor. The way to it stays too, even where this host's own engine could not take it,
 * because the publisher loads its base from there. */
static int is_newest_here(const struct gw_node *n, const struct gw_manifest *m)
{
	const struct gw_head *h = gw_board_head(n->board, m->policy);

	return gw_name_listed(n->publishes, m->policy) &&
	       (!h || m->created_ns > h->created_ns || gw_digest_equal(&m->id, &h->manifest) || is_on_newest_way(h, m) ||
		gw_board_leads_to_first_anchor(n->board, m));
}

/* Whether it is an anchor of this host's own from before the oldest one that the head lists. No host would start from it.
 * That the head does not list it is not enough, because an anchor is stored some time before a head names it. */
static int is_superseded(const struct gw_node *n, const struct gw_manifest *m)
{
	const struct gw_head *h = gw_board_head(n->board, m->policy);
	int order;

	if (!h || !h->anchor_count || m->kind != GW_KIND_ANCHOR || !gw_name_listed(n->publishes, m->policy))
		return 0;
	order = memcmp(m->run, h->run, sizeof m->run); /* Later runs have greater IDs. */
	return order ? order < 0 : m->to < h->anchors[0].to;
}

/* An object that another host has asked for stays for `busy_ns`. */
static int take_stock(struct gw_node *n, uint64_t now, uint64_t busy_ns, struct stock *s)
{
	const int believes_publisher = gw_stall_observe(&n->disowned, n->disowned.has_work, 0, now) >= DISOWNED_NS;
	struct gw_swarm_totals all;
	struct gw_board_stored o;
	size_t at = 0;
	int err = 0, any_disowned = 0;

	gw_swarm_totals(n->swarm, &all);
	while (!err && gw_board_stored(n->board, &at, &o)) {
		struct gw_event nowhere = {.kind = GW_EV_NOWHERE, .object = o.manifest->id};
		struct gw_swarm_object w = {0};

		s->count++;
		s->bytes += room_of(o.manifest);
		(void)gw_swarm_object(n->swarm, &o.manifest->id, &w);
		/* Nobody has to keep the objects of an earlier run, so the publisher's answer is believed soon. */
		if (is_wanted_of_earlier_run(n, o.manifest, &w)) {
			n->keep_ns = gw_min_u64(n->keep_ns, now + DISOWNED_NS / 2);
			any_disowned |= w.is_disowned;
			if (w.is_disowned && believes_publisher && now >= w.here_ns + DISOWNED_NS)
				err = gw_node_tell(n, &nowhere, GW_KEY_NODE);
		}
		if (!err && !all.in_flight_bytes && !gw_progress_disk(n) && is_nowhere(&w, now))
			err = gw_node_tell(n, &nowhere, GW_KEY_NODE);
		if (!err && !o.needed && !is_newest_here(n, o.manifest) && (!w.asked_ns || now >= w.asked_ns + busy_ns))
			err = note(s, &o, is_superseded(n, o.manifest));
	}
	(void)gw_stall_observe(&n->disowned, any_disowned, 0, now);
	return err;
}

static int collect(struct gw_node *n, struct stock *s, uint64_t low)
{
	int err = 0;

	if (s->n)
		qsort(s->v, s->n, sizeof *s->v, goes_first);
	for (size_t i = 0; !err && i < s->n && (s->v[i].is_superseded || s->bytes > low || s->count > OBJECTS_HIGH); i++) {
		struct gw_event ev = {.kind = GW_EV_COLLECT, .object = s->v[i].id};

		s->bytes -= s->v[i].bytes;
		s->count--;
		err = gw_node_tell(n, &ev, GW_KEY_NODE);
	}
	return err;
}

/* The later objects of the chain have filled the disk, and none is of use until the first is stored and served. */
static int collect_ahead(struct gw_node *n)
{
	struct gw_board_stored o;
	int err = 0;

	for (size_t at = 0; !err && gw_board_stored(n->board, &at, &o);)
		if (o.is_ahead && !is_newest_here(n, o.manifest))
			err = gw_node_tell(n, &(struct gw_event){.kind = GW_EV_COLLECT, .object = o.manifest->id}, GW_KEY_NODE);
	return err;
}

/* Of what the region follows, the first in hash order among its live members; and who publishes it, since nobody else has the
 * newest at first. */
static int is_custodian(const struct gw_node *n, const struct gw_board_policy *p)
{
	return gw_name_listed(n->publishes, p->policy) ||
	       (p->followed && !n->is_small &&
		gw_swarm_rank(n->swarm, p->run, GW_SWARM_STRIPES, GW_HOST_SELF) < GW_NODE_CUSTODIANS);
}

/* In the publisher's region, fetching crosses no border and is cheaper than rebuilding. */
static int rebuilds(const struct gw_node *n, const struct gw_board_policy *p)
{
	return n->rebuilds && !n->is_small && !gw_name_listed(n->publishes, p->policy) && !gw_swarm_has_publisher(n->swarm, p->policy);
}

/* DISK_FULL may come at a start, before the board knows what is needed. It comes again. */
static int is_full(const struct gw_node *n, const struct gw_event *ev)
{
	if (ev->kind == GW_EV_DISK_FULL)
		return ev->now_ns >= n->told_ns && !gw_board_is_starting(n->board);
	return ev->kind == GW_EV_OBJECT_FAILED && ev->err == GW_ENOSPACE;
}

static int is_due(const struct gw_node *n, const struct gw_event *ev)
{
	return ev->now_ns >= n->keep_ns || is_full(n, ev);
}

void gw_node_keep_later(struct gw_node *n, uint64_t now_ns)
{
	n->told_ns = now_ns + GW_MESH_SECOND;
	n->keep_ns = gw_max_u64(n->keep_ns, n->told_ns);
}

int gw_node_keep_choose(struct gw_node *n, const struct gw_event *ev)
{
	struct gw_board_policy p;
	int err = 0;

	for (size_t i = 0; !err && is_due(n, ev) && i < gw_board_policy_count(n->board); i++) {
		struct gw_event keep = {.kind = GW_EV_KEEP};

		gw_board_policy(n->board, i, ev->wall_ns, &p);
		keep.run = p.run;
		keep.key = (is_custodian(n, &p) ? GW_KEEP_FOR_NEWCOMERS : 0) | (rebuilds(n, &p) ? GW_KEEP_BY_REBUILDING : 0);
		err = gw_node_tell(n, &keep, GW_KEY_NODE);
	}
	return err;
}

static uint64_t store_limit(const struct gw_node *n)
{
	return gw_min_u64(n->disk_bytes ? n->disk_bytes : UINT64_MAX, n->space_bytes ? n->space_bytes : UINT64_MAX);
}

void gw_node_share_disk(struct gw_node *n, uint64_t room_bytes)
{
	n->room_bytes = room_bytes;
}

/* What must stay does not count, or a large anchor would push out the patches that hosts a few steps behind need. */
static int leave_room(struct gw_node *n, struct stock *s)
{
	uint64_t kept = s->bytes, share;

	for (size_t i = 0; i < s->n; i++)
		kept -= s->v[i].bytes;
	share = (gw_max_u64(n->room_bytes, kept) - kept) / 3;
	return collect(n, s, s->bytes - kept > share ? kept + share / 8 * LOW_EIGHTHS : s->bytes);
}

int gw_node_keep_room(struct gw_node *n, const struct gw_event *ev)
{
	const int is_small_and_full = n->is_small && is_full(n, ev);
	struct stock s = {0};
	int err;

	if (!is_due(n, ev))
		return 0;
	n->keep_ns = ev->now_ns + GW_NODE_KEEP_EVERY;
	err = take_stock(n, ev->now_ns, is_small_and_full ? 0 : BUSY_NS, &s);
	if (!err && is_small_and_full && !s.n)
		err = collect_ahead(n);
	else if (!err && is_full(n, ev))
		err = collect(n, &s, s.bytes / 8 * LOW_EIGHTHS);
	else if (!err && s.bytes > store_limit(n))
		err = collect(n, &s, store_limit(n) / 8 * LOW_EIGHTHS);
	else if (!err && n->room_bytes && !n->disk_bytes)
		err = leave_room(n, &s);
	else if (!err)
		err = collect(n, &s, s.bytes);
	free(s.v);
	return err;
}
