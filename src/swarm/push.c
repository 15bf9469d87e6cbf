/*
 * The stripes that this host pushes to subscribers in other regions: swarm.h, "Subscriptions".
 *
 * Invariants: a subscriber has at most one feed for an object. A feed sends each piece once, however often the
 * subscription is repeated. It has at most one piece in the subscriber's queue (serve.c), so its next piece is chosen
 * only when the link has taken the previous one, and TCP alone sets the pace.
 */
#include "swarm/inner.h"

struct feed {
	struct feed *next;
	struct peer *peer;
	uint64_t stripes, urgency;
	uint8_t is_awake; /* It may have a piece to push. */
	uint64_t sent[];  /* a bitmap of pieces */
};

static struct feed **find_feed(struct object *o, const struct peer *p)
{
	struct feed **at = &o->feeds;

	while (*at && (*at)->peer != p)
		at = &(*at)->next;
	return at;
}

static void end_feed(struct feed **at)
{
	struct feed *feed = *at;

	if (feed)
		*at = feed->next;
	free(feed);
}

void gw_swarm_feeds_free(struct object *o)
{
	while (o->feeds)
		end_feed(&o->feeds);
}

void gw_swarm_feeds_wake(struct gw_swarm *s, struct object *o, uint64_t stripes)
{
	for (struct feed *feed = o->feeds; feed; feed = feed->next)
		if (feed->stripes & stripes)
			s->feeds_awake = o->feeds_awake = feed->is_awake = 1;
}

static void set_feed(struct gw_swarm *s, struct object *o, struct peer *p, uint64_t stripes, uint64_t urgency)
{
	struct feed **at = find_feed(o, p);

	if (!*at && (!stripes || !p->far))
		return;
	if (!*at && !(*at = calloc(1, sizeof **at + o->words * sizeof(uint64_t)))) {
		s->err = GW_ENOMEM;
		return;
	}
	(*at)->peer = p;
	(*at)->stripes = stripes;
	(*at)->urgency = urgency;
	gw_swarm_link_use(s, p);
	gw_swarm_feeds_wake(s, o, stripes);
}

void gw_swarm_feed_set(struct gw_swarm *s, struct peer *p, const struct gw_m_have_ask *m)
{
	struct object *o = gw_swarm_object_get(s, m->object);
	struct standing **standing = o ? gw_swarm_standing_find(s, p, o->m.run, 0) : NULL;

	if (!o)
		return;
	if (*standing && gw_swarm_standing_covers(*standing, o))
		gw_swarm_standing_end(s, standing);
	set_feed(s, o, p, m->stripes, m->urgency);
}

void gw_swarm_on_subscribe(struct gw_swarm *s, struct peer *p, const struct gw_m_subscribe *m)
{
	struct standing st = {.peer = p, .from = m->from, .stripes = m->stripes};

	if (!p->far)
		return;
	memcpy(st.run, m->run, sizeof st.run);
	gw_swarm_standing_set(s, &st);
	gw_swarm_link_use(s, p);
	/* The subscriber discards what it has received, so it may subscribe to the same pieces again. */
	for (size_t i = 0; !m->stripes && i < s->object_count; i++)
		if (gw_swarm_standing_covers(&st, s->order[i]))
			end_feed(find_feed(s->order[i], p));
}

void gw_swarm_feeds_begin(struct gw_swarm *s, struct object *o)
{
	for (struct standing **at = &s->standing; *at;) {
		if ((*at)->is_ours || !gw_swarm_standing_covers(*at, o)) {
			at = &(*at)->next;
			continue;
		}
		if (!(*at)->peer->suspect)
			set_feed(s, o, (*at)->peer, (*at)->stripes, UINT64_MAX);
		gw_swarm_standing_end(s, at);
	}
}

void gw_swarm_feeds_drop_peer(struct gw_swarm *s, const struct peer *p)
{
	for (size_t i = 0; i < s->object_count; i++)
		end_feed(find_feed(s->order[i], p));
	for (struct standing **at = &s->standing; *at;) {
		if ((*at)->peer == p)
			gw_swarm_standing_end(s, at);
		else
			at = &(*at)->next;
	}
}

static uint64_t unsent_pieces(const void *ctx, const struct object *o, size_t w)
{
	const struct feed *feed = ctx;

	return (o->whole ? valid_word(o, w) : o->own[w]) & feed->stripes & ~feed->sent[w];
}

/* Returns whether a piece was queued. */
static int queue_next_piece(struct gw_swarm *s, struct object *o, struct feed *feed)
{
	uint32_t piece;

	if (gw_swarm_serve_has_queued(feed->peer, o) || gw_swarm_babbles(s, feed->peer))
		return 0;
	piece = o->opened ? gw_swarm_first_in_order(o, unsent_pieces, feed) : NO_PIECE;
	feed->is_awake = piece != NO_PIECE;
	if (!feed->is_awake || gw_swarm_serve_push(s, o, piece, feed->peer, feed->urgency) != 0)
		return 0;
	bit_set(feed->sent, piece);
	return 1;
}

static int queue_next_pieces(struct gw_swarm *s)
{
	int queued = 0;

	s->feeds_awake = 0;
	for (size_t i = 0; i < s->object_count; i++) {
		struct object *o = s->order[i];
		struct feed *feed = o->feeds_awake ? o->feeds : NULL;

		for (o->feeds_awake = 0; feed; feed = feed->next) {
			queued |= feed->is_awake && queue_next_piece(s, o, feed);
			o->feeds_awake |= feed->is_awake;
		}
		s->feeds_awake |= o->feeds_awake;
	}
	return queued;
}

/* The queues are filled before each round of sending, so that a step goes before the next piece of an anchor. */
void gw_swarm_push_pump(struct gw_swarm *s)
{
	if (s->feeds_awake)
		(void)queue_next_pieces(s);
	do
		gw_swarm_serve_pump(s);
	while (s->feeds_awake && queue_next_pieces(s));
}
