/*
 * Objects from WANT to FORGET.
 */
#include "base/array.h"
#include "base/log.h"
#include "swarm/inner.h"

enum { RETRY_DOUBLINGS = 4, DELAY_SHARE = 100, DELAY_MOST = 20, LAST_SHARE = 16 };
#define RETRY_NS (5 * SECOND)
#define DAMAGE_RETRY_NS (SECOND / 4) /* The disk takes writes, and others may be waiting for the object. */

static void bitmaps_free(struct object *o)
{
	free(o->own);
	free(o->busy);
	free(o->covered);
	free(o->multi);
	free(o->news);
	free(o->far_news);
	free(o->avail);
	o->own = o->busy = o->covered = o->multi = o->news = o->far_news = NULL;
	o->avail = NULL;
}

static void holders_free(struct object *o)
{
	size_t i;

	for (i = 0; i < o->holder_count; i++) {
		free(o->holders[i]->bits);
		free(o->holders[i]);
	}
	o->holder_count = 0;
}

static void tables_free(struct object *o)
{
	free(o->holders);
	free(o->stripes);
	free(o->absent);
	free(o->no_part);
	o->holders = NULL;
	o->stripes = NULL;
	o->absent = o->no_part = NULL;
	o->no_part_words = 0;
	o->ranks_view = UINT64_MAX;
}

static int tables_make(struct object *o)
{
	o->holders = calloc(GW_SWARM_PEERS_MAX, sizeof(struct holder *));
	o->stripes = calloc(GW_SWARM_STRIPES, sizeof *o->stripes);
	if (o->holders && o->stripes)
		return 0;
	tables_free(o);
	return GW_ENOMEM;
}

void gw_swarm_object_free(void *v)
{
	struct object *o = v;

	while (o->flights) {
		struct flight *f = o->flights;

		o->flights = f->next;
		free(f);
	}
	holders_free(o);
	bitmaps_free(o);
	tables_free(o);
	gw_swarm_feeds_free(o);
	free(o->exported);
	free((void *)o->raw.p);
	free(o);
}

static int bitmaps_make(struct object *o)
{
	o->own = calloc(o->words, sizeof *o->own);
	o->busy = calloc(o->words, sizeof *o->busy);
	o->covered = calloc(o->words, sizeof *o->covered);
	o->multi = calloc(o->words, sizeof *o->multi);
	o->news = calloc(o->words, sizeof *o->news);
	o->far_news = calloc(o->words, sizeof *o->far_news);
	o->avail = calloc(o->n, 1);
	return o->own && o->busy && o->covered && o->multi && o->news && o->far_news && o->avail ? 0 : GW_ENOMEM;
}

/* By key, largest first; equal ones in order of arrival. */
static void order_put(struct gw_swarm *s, struct object *o)
{
	size_t i = 0, at;

	for (at = 0; at < s->object_count && s->order[at] != o; at++)
		;
	if (at < s->object_count)
		memmove(&s->order[at], &s->order[at + 1], (--s->object_count - at) * sizeof *s->order);
	while (i < s->object_count && s->order[i]->key >= o->key)
		i++;
	memmove(&s->order[i + 1], &s->order[i], (s->object_count - i) * sizeof *s->order);
	s->order[i] = o;
	s->object_count++;
}

static int order_room(struct gw_swarm *s)
{
	return GW_ARRAY_ROOM(s->order, s->object_count, s->order_cap, 16);
}

static struct object *object_new(struct gw_swarm *s, const struct gw_event *ev)
{
	struct object *o = calloc(1, sizeof *o);
	uint8_t *raw = malloc(ev->raw.n ? ev->raw.n : 1);

	if (!o || !raw || order_room(s) != 0 || gw_map_put(&s->objects, ev->object.b, 32, o, NULL) != 0) {
		free(o);
		free(raw);
		s->err = GW_ENOMEM;
		return NULL;
	}
	if (ev->raw.n)
		memcpy(raw, ev->raw.p, ev->raw.n);
	o->raw.p = raw;
	o->raw.n = ev->raw.n;
	o->id = ev->object;
	o->m = *ev->manifest;
	o->swarm = s;
	o->policy_filter = gw_follows_filter(o->m.policy);
	gw_swarm_find_custodians(s, o);
	o->m.digests = NULL;
	o->n = gw_manifest_pieces(&o->m);
	o->leaves = o->m.table_pieces;
	o->words = (o->n + 63) / 64;
	o->change = 1;
	o->flights_end = &o->flights;
	o->ranks_view = UINT64_MAX;
	o->count.pieces = o->n;
	return o;
}

static void ask_store(struct gw_swarm *s, struct object *o)
{
	struct gw_action *a;

	if (!o->stripes && tables_make(o) != 0) {
		s->err = GW_ENOMEM;
		return;
	}
	a = gw_actions_add(s->out, GW_ACT_OBJECT_OPEN);
	a->object = o->id;
	a->data = o->raw;
	o->opening = 1;
	o->retry_ns = 0;
}

/* The manifest was verified, so these can only be a publisher's mistake. */
static int sizes_ok(const struct gw_manifest *m)
{
	uint64_t pieces = (uint64_t)m->object_pieces + m->table_pieces;

	return m->object_bytes > 0 && pieces > 0 && pieces <= GW_OBJECT_PIECES_MAX && m->piece_bytes >= 1 &&
	       m->piece_bytes <= GW_PIECE_MAX;
}

/* Nobody was asked meanwhile. */
static void waits_anew(const struct gw_swarm *s, struct object *o)
{
	o->here_ns = s->now;
	o->orphaned = 0;
	for (size_t i = 0; o->stripes && i < GW_SWARM_STRIPES; i++)
		o->stripes[i].news_ns = s->now;
}

static void begin_fetching(struct gw_swarm *s, struct object *o)
{
	if (gw_swarm_subscriptions_adopt(s, o))
		gw_swarm_sources_find(s, o);
	gw_swarm_look_around(s, o);
}

void gw_swarm_object_want(struct gw_swarm *s, const struct gw_event *ev)
{
	struct object *o = gw_swarm_object_get(s, ev->object.b);

	if (!o) {
		if (!ev->manifest || !sizes_ok(ev->manifest) || s->object_count >= GW_SWARM_OBJECTS_MAX) {
			gw_swarm_log_host(s, GW_HOST_NONE, GW_LOGGED(too_many_objects));
			return;
		}
		o = object_new(s, ev);
		if (!o)
			return;
		if (ev->piece_count) /* A parent pushes each piece only once, so an evicted object is requested. */
			o->subscribed = ~0ull;
		gw_swarm_feeds_begin(s, o);
	}
	if (!o->key)
		waits_anew(s, o);
	o->key = ev->key;
	o->supplier = ev->supplier;
	o->later_count = ev->later_count;
	order_put(s, o);
	o->change++;
	o->reconsider = 1;
	if (!o->opened && !o->opening)
		ask_store(s, o);
	else if (gw_swarm_object_fetching(o))
		begin_fetching(s, o);
}

void gw_swarm_object_unwant(struct gw_swarm *s, struct object *o)
{
	o->key = 0;
	order_put(s, o);
	gw_swarm_unsubscribe_all(s, o);
	gw_swarm_flights_drop_object(s, o, 1);
	if (o->claimed) {
		size_t i;

		o->claimed = 0;
		for (i = 0; i < s->regions[0].n; i++)
			if (s->regions[0].members[i]->linked)
				gw_swarm_claims_tell(s, o, s->regions[0].members[i]);
	}
}

void gw_swarm_object_forget(struct gw_swarm *s, struct object *o)
{
	size_t i;

	gw_swarm_object_unwant(s, o);
	gw_swarm_serve_drop_object(s, o);
	for (i = 0; i < s->object_count && s->order[i] != o; i++)
		;
	memmove(&s->order[i], &s->order[i + 1], (--s->object_count - i) * sizeof *s->order);
	gw_map_del(&s->objects, o->id.b, 32);
	gw_swarm_object_free(o);
}

static void tell_whole(struct gw_swarm *s, struct object *o)
{
	struct gw_action *a = gw_actions_add(s->out, GW_ACT_TELL);

	a->event.kind = GW_EV_OBJECT_WHOLE;
	a->event.now_ns = s->now;
	a->event.wall_ns = s->wall;
	a->event.object = o->id;
}

static void become_whole(struct gw_swarm *s, struct object *o)
{
	gw_swarm_bystanders_remember(s, o);
	o->whole = 1;
	o->count.whole_ns = s->wall;
	o->failures = 0;
	gw_swarm_news_whole(s, o);
	o->claimed = o->pushed = 0; /* the news says so */
	holders_free(o);
	if (o->ranks_view == s->view) /* it was fetched */
		gw_swarm_sources_ready(s, o);
	tables_free(o);
	free(o->own);
	free(o->busy);
	free(o->covered);
	free(o->multi);
	free(o->news);
	free(o->far_news);
	free(o->avail);
	o->own = o->busy = o->covered = o->multi = o->news = o->far_news = NULL;
	o->avail = NULL;
	tell_whole(s, o);
}

static uint32_t count_have(struct object *o, const uint8_t *have)
{
	uint32_t i, n = 0;

	o->leaves_left = o->leaves;
	for (i = 0; i < o->n; i++) {
		if (!have || !(have[i / 8] >> (i % 8) & 1))
			continue;
		bit_set(o->own, i);
		bit_set(o->busy, i);
		n++;
		o->leaves_left -= i < o->leaves;
	}
	return n;
}

void gw_swarm_object_open(struct gw_swarm *s, const struct gw_event *ev)
{
	struct object *o = gw_swarm_object_get(s, ev->object.b);
	size_t i;

	if (!o || !o->opening)
		return;
	o->opening = 0;
	if (ev->piece_count != o->n) {
		gw_swarm_log_host(s, GW_HOST_SELF, GW_LOGGED(store_miscounts));
		return;
	}
	if (bitmaps_make(o) != 0) {
		bitmaps_free(o);
		s->err = GW_ENOMEM;
		return;
	}
	o->opened = 1;
	o->opened_ns = o->progress_ns = s->now;
	o->have = o->had = o->told_all_at = count_have(o, ev->have);
	for (i = 0; i < GW_SWARM_STRIPES; i++)
		o->stripes[i].news_ns = s->now;
	o->reconsider = 1;
	gw_swarm_feeds_wake(s, o, ~0ull);
	if (o->have == o->n) {
		gw_swarm_sources_herald(s, o);
		become_whole(s, o);
		return;
	}
	if (o->have && o->holder_count) { /* who asked too early */
		memcpy(o->news, o->own, o->words * sizeof *o->news);
		memcpy(o->far_news, o->own, o->words * sizeof *o->far_news);
		o->has_news = o->far_due = 1;
		gw_swarm_news_flush(s);
	}
	if (gw_swarm_object_fetching(o))
		begin_fetching(s, o);
}

/* The disk refused. What was in flight is lost; after a while the store is asked again what it holds: 5 to 80 s, since
 * what comes over a border for a full disk is wasted. */
void gw_swarm_object_failed(struct gw_swarm *s, const struct gw_event *ev)
{
	struct object *o = gw_swarm_object_get(s, ev->object.b);

	if (!o || (!o->opened && !o->opening)) /* several pieces fail at once */
		return;
	if (ev->err != GW_EDIGEST)
		gw_swarm_log_host(s, GW_HOST_SELF, GW_LOGGED(store_refuses));
	gw_swarm_unsubscribe_all(s, o);
	gw_swarm_flights_drop_object(s, o, 1);
	gw_swarm_serve_drop_object(s, o);
	holders_free(o);
	bitmaps_free(o);
	o->opened = o->opening = o->whole = o->has_news = 0;
	o->count.whole_ns = 0;
	o->have = o->had = o->came = 0;
	o->claimed = o->orphaned = 0;
	o->retry_ns = s->now + ((ev->err == GW_EDIGEST ? DAMAGE_RETRY_NS : RETRY_NS) << o->failures);
	if (o->failures < RETRY_DOUBLINGS)
		o->failures++;
}

void gw_swarm_object_retry(struct gw_swarm *s, struct object *o)
{
	if (o->retry_ns && o->retry_ns <= s->now)
		ask_store(s, o);
}

/* The longer it takes, the less a moment matters, and the more pieces go into one message. For the last ones everybody waits. */
static uint64_t news_delay(const struct gw_swarm *s, const struct object *o)
{
	uint64_t share = (s->now - o->opened_ns) / DELAY_SHARE;

	if (o->m.object_bytes <= s->cfg.eager_max_bytes || o->n - o->have <= o->n / LAST_SHARE)
		return MS;
	return gw_min_u64(gw_max_u64(share, s->cfg.have_delay_ns), DELAY_MOST * s->cfg.have_delay_ns);
}

/* Other regions look to this host for that stripe. The first in rank may be the publisher, which is spared. */
static int is_source(const struct object *o, uint32_t stripe)
{
	return o->claimed >> stripe & 1 || o->stripes[stripe].rank <= 1;
}

void gw_swarm_piece_here(struct gw_swarm *s, struct object *o, uint32_t i)
{
	if (!o->opened || o->whole || bit_get(o->own, i))
		return;
	bit_set(o->own, i);
	bit_set(o->busy, i);
	bit_set(o->news, i);
	bit_set(o->far_news, i);
	if (is_source(o, i % GW_SWARM_STRIPES))
		o->far_due = 1;
	o->have++;
	if (i < o->leaves && --o->leaves_left == 0)
		o->change++;
	o->has_news = 1;
	o->came += !bit_get(o->covered, i);
	o->progress_ns = o->here_ns = o->stripes[i % GW_SWARM_STRIPES].news_ns = s->now;
	claim_may_end(o, i);
	gw_swarm_feeds_wake(s, o, 1ull << i % GW_SWARM_STRIPES);
	if (o->have == o->n)
		become_whole(s, o);
	else if (!s->news_at)
		gw_swarm_timer_set(s, TIMER_NEWS, &s->news_at, s->now + news_delay(s, o));
}
