/* Anti-entropy: two tables compared by digest, then buckets, then lines; each side then tells what the other lacks. */
#include <string.h>

#include "base/err.h"
#include "base/num.h"
#include "mesh/inner.h"

enum {
	ANY_STRANGER = 30, /* rounds */
	UNDER_WAY = 8,	   /* a comparison across a border may find so many that are only on their way here */
};

static uint32_t count(const struct gw_mesh *m)
{
	return (uint32_t)(gw_roster_count(&m->roster) - m->roster.expired);
}

/* NULL where there is none to be compared. */
static struct gw_roster_entry *line_at(const struct gw_mesh *m, gw_host host)
{
	struct gw_roster_entry *e = gw_roster_at(&m->roster, host);

	return e && !e->expired ? e : NULL;
}

void gw_mesh_compare(struct gw_mesh *m, gw_host with, struct gw_actions *out)
{
	struct gw_m_table_digest *d;

	gw_mesh_flush_to(m, with, out); /* or what is merely under way would be found as a difference */
	d = &gw_actions_send(out, with, GW_MSG_table_digest)->u.table_digest;
	d->count = count(m);
	d->digest = m->roster.digest;
	d->notices = gw_mesh_notices_digest(m);
}

void gw_mesh_sync_digest(struct gw_mesh *m, gw_host from, const struct gw_m_table_digest *d, struct gw_actions *out)
{
	struct gw_m_table_buckets *b;
	uint8_t *v;

	if (d->notices != gw_mesh_notices_digest(m))
		gw_mesh_list_notices(m, from, 0, out);
	if (d->count == count(m) && d->digest == m->roster.digest)
		return;
	gw_mesh_flush_to(m, from, out);
	v = gw_arena_alloc(&out->arena, GW_ROSTER_BUCKETS * 8);
	if (!v) {
		out->err = GW_ENOMEM;
		return;
	}
	b = &gw_actions_send(out, from, GW_MSG_table_buckets)->u.table_buckets;
	for (size_t i = 0; i < GW_ROSTER_BUCKETS; i++)
		gw_put_le64(v + 8 * i, m->roster.buckets[i]);
	b->digests = (struct gw_bytes){v, GW_ROSTER_BUCKETS * 8};
}

static void put_line(const struct gw_roster_entry *e, struct gw_r_member_line *to)
{
	memcpy(to->identity, e->record->identity, GW_IDENTITY_BYTES);
	to->incarnation = e->incarnation;
	to->state = (uint8_t)e->state;
	to->stamp = e->record->stamp_ns;
	to->follows = e->follows;
}

void gw_mesh_sync_buckets(struct gw_mesh *m, gw_host from, const struct gw_m_table_buckets *b, struct gw_actions *out)
{
	const uint32_t *counts = m->roster.lines;
	size_t total = 0, start = gw_rng_below(&m->rng, GW_ROSTER_BUCKETS);
	struct gw_m_table_lines *l;
	uint64_t mask = 0;

	if (b->digests.n != GW_ROSTER_BUCKETS * 8)
		return;
	/* As many differing buckets as one message holds whole, from a random one on: the rest comes next time. */
	for (size_t k = 0; k < GW_ROSTER_BUCKETS; k++) {
		size_t i = (start + k) % GW_ROSTER_BUCKETS;

		if (gw_le64(b->digests.p + 8 * i) == m->roster.buckets[i] || total + counts[i] > LINES_BATCH)
			continue;
		mask |= UINT64_C(1) << i;
		total += counts[i];
	}
	if (!mask)
		return;
	l = &gw_actions_send(out, from, GW_MSG_table_lines)->u.table_lines;
	l->buckets = mask;
	l->lines.v = gw_arena_array(&out->arena, total, sizeof *l->lines.v);
	if (!l->lines.v) {
		out->err = GW_ENOMEM;
		return;
	}
	for (gw_host h = 0; h < m->roster.n; h++) {
		const struct gw_roster_entry *e = line_at(m, h);

		if (e && mask >> e->bucket & 1)
			put_line(e, &l->lines.v[l->lines.n++]);
	}
}

static int our_state_is_newer(const struct gw_roster_entry *e, const struct gw_r_member_line *l)
{
	return e->incarnation != l->incarnation ? e->incarnation > l->incarnation : e->state > l->state;
}

struct found {
	const struct gw_roster_entry *next_to_go;
	struct gw_roster_entry *tell[SYNC_NEWS_MAX], *correct[LINES_BATCH]; /* with their records, and without */
	size_t tells, corrects;
	uint8_t ask[NEWS_BATCH][GW_IDENTITY_BYTES];
	size_t asks;
};

static void compare_line(struct gw_mesh *m, gw_host from, const struct gw_r_member_line *l, uint64_t now,
			 struct found *f, struct gw_actions *out)
{
	const uint8_t *by = gw_roster_at(&m->roster, from)->record->identity;
	struct gw_roster_entry *e = gw_roster_find(&m->roster, l->identity);
	struct gw_statement s = {(enum gw_member_state)l->state, l->incarnation, by, 1, l->follows};

	if (l->state >= GW_MEMBER_STATES)
		return;
	if (e) {
		e->listed = !e->expired;
		gw_mesh_apply(m, e, &s, from, 1, now, out);
		if (e->record->stamp_ns > l->stamp && f->tells < SYNC_NEWS_MAX)
			f->tell[f->tells++] = e;
		else if (our_state_is_newer(e, l) && f->corrects < LINES_BATCH)
			f->correct[f->corrects++] = e;
	}
	if ((e ? l->stamp > e->record->stamp_ns : gw_mesh_is_worth_a_place(m, f->next_to_go, l, now)) &&
	    f->asks < NEWS_BATCH)
		memcpy(f->ask[f->asks++], l->identity, GW_IDENTITY_BYTES);
}

/* Members that the other has not listed: those that are in, or those that are gone. */
static void find_unlisted(struct gw_mesh *m, uint64_t buckets, int in, struct found *f)
{
	for (gw_host h = 0; h < m->roster.n; h++) {
		struct gw_roster_entry *e = line_at(m, h);

		if (!e || (!e->listed && !(buckets >> e->bucket & 1)) || gw_roster_is_in(e) != in)
			continue;
		if (e->listed)
			e->listed = 0;
		else if (f->tells < SYNC_NEWS_MAX)
			f->tell[f->tells++] = e;
	}
}

void gw_mesh_sync_lines(struct gw_mesh *m, gw_host from, const struct gw_m_table_lines *l, uint64_t now,
			struct gw_actions *out)
{
	struct found f = {.next_to_go = gw_mesh_next_to_go(m, now)};

	for (size_t i = 0; i < l->lines.n; i++)
		compare_line(m, from, &l->lines.v[i], now, &f, out);
	find_unlisted(m, l->buckets, 1, &f);
	find_unlisted(m, l->buckets, 0, &f);
	gw_mesh_send_news(from, f.tell, f.tells, AS_ANSWER | WITH_RECORDS, out);
	gw_mesh_send_news(from, f.correct, f.corrects, AS_ANSWER, out);
	gw_mesh_ask_for(out, from, (const uint8_t(*)[GW_IDENTITY_BYTES])f.ask, f.asks);
}

static int is_stranger(const struct gw_mesh *m, const struct gw_roster_entry *e)
{
	return e && e->host != GW_HOST_SELF && gw_roster_is_in(e) && e->link < 0 && gw_roster_dialable(&m->roster, e);
}

/* A random member that is in, not one of our neighbours; NULL where there is none. Among many a few draws find one. */
static struct gw_roster_entry *stranger(struct gw_mesh *m)
{
	struct gw_roster_entry *chosen = NULL;
	uint64_t seen = 0;

	for (size_t draws = m->roster.n / GW_MESH_LINKS_MAX; draws; draws--) {
		struct gw_roster_entry *e = gw_roster_at(&m->roster, (gw_host)gw_rng_below(&m->rng, m->roster.n));

		if (is_stranger(m, e))
			return e;
	}
	for (gw_host h = 1; h < m->roster.n; h++) {
		struct gw_roster_entry *e = gw_roster_at(&m->roster, h);

		if (is_stranger(m, e) && !gw_rng_below(&m->rng, ++seen))
			chosen = e;
	}
	return chosen;
}

int gw_mesh_is_catching_up(const struct gw_mesh *m, uint64_t now)
{
	return now < m->young_ns && gw_roster_count(&m->roster) > GW_MESH_MANY;
}

void gw_mesh_sync_gained(struct gw_mesh *m, const struct gw_roster_entry *e, gw_host from)
{
	if (!gw_roster_is_in(e) && gw_mesh_is_full(m)) /* there the gone only take each other's places */
		return;
	m->sync_again = from;
	m->gained++;
}

/* A random one, of the region if `near`; GW_HOST_NONE where there is none. */
static gw_host neighbour(struct gw_mesh *m, int near, uint64_t now)
{
	gw_host v[GW_MESH_LINKS_MAX];
	size_t n = gw_mesh_neighbours(m, v, GW_MESH_LINKS_MAX), kept = 0;

	for (size_t i = 0; i < n; i++)
		if (near ? gw_roster_at(&m->roster, v[i])->region == 0 : !gw_mesh_can_spare(m, v[i], now))
			v[kept++] = v[i];
	return kept ? v[gw_rng_below(&m->rng, kept)] : GW_HOST_NONE;
}

/* A table of ten thousand has megabytes: who is catching up takes it in its own region as soon as it has a link there. */
void gw_mesh_sync_go_on(struct gw_mesh *m, uint64_t now, struct gw_actions *out)
{
	const struct gw_roster_entry *e = gw_roster_at(&m->roster, m->sync_again);
	unsigned gained = m->gained;
	gw_host near;

	if (m->pending_count || m->leaving)
		return;
	m->sync_again = GW_HOST_NONE;
	m->gained = 0;
	if (!e || (e->region != 0 && gained <= UNDER_WAY && gw_mesh_is_sheltered(m, now)))
		return;
	near = e->region != 0 && gw_mesh_is_catching_up(m, now) ? neighbour(m, 1, now) : GW_HOST_NONE;
	if (near != GW_HOST_NONE)
		m->sync_afar = e->host;
	gw_mesh_compare(m, near != GW_HOST_NONE ? near : e->host, out);
}

/* Within the region it does not wait for the tick: a newcomer refuses those that it does not know yet, and they accuse it. */
void gw_mesh_sync_verified(struct gw_mesh *m, uint64_t now, struct gw_actions *out)
{
	const struct gw_roster_entry *e = gw_roster_at(&m->roster, m->sync_again);

	if (e && e->region == 0)
		gw_mesh_timer(out, now + SYNC_PAUSE, SYNC_KEY);
}

void gw_mesh_sync_tick(struct gw_mesh *m, uint64_t now, struct gw_actions *out)
{
	struct gw_roster_entry *e;
	gw_host with;

	if (m->sync_again == GW_HOST_NONE && !m->pending_count) { /* the near one may have known no more than this host */
		if (gw_roster_at(&m->roster, m->sync_afar))
			gw_mesh_compare(m, m->sync_afar, out);
		m->sync_afar = GW_HOST_NONE;
	}
	gw_mesh_sync_go_on(m, now, out);
	if (now < m->sync_ns)
		return;
	m->sync_ns = now + GW_MESH_SYNC * 3 / 4 + gw_rng_below(&m->rng, GW_MESH_SYNC / 2);
	/* Strangers too: flooding and neighbours alone could leave two halves that do not know of each other. The
	 * comparison starts when the link is up. Now and then it is any of them, in case the lot has left a gap. */
	if (++m->sync_round % 3 == 0 && (e = stranger(m)) &&
	    (m->sync_round % ANY_STRANGER == 0 || !gw_mesh_can_spare(m, e->host, now))) {
		gw_mesh_link_visit(m, e->host, now, out);
		return;
	}
	with = neighbour(m, 0, now);
	if (with != GW_HOST_NONE)
		gw_mesh_compare(m, with, out);
}
