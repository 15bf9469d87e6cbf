/* Signed records of members: sent to be verified, then taken into the table. */
#include <string.h>

#include "base/err.h"
#include "base/log.h"
#include "mesh/inner.h"

static struct gw_mesh_pending *pending_of(struct gw_mesh *m, const uint8_t identity[GW_IDENTITY_BYTES])
{
	struct gw_mesh_pending *free = NULL;
	unsigned left = m->pending_count;

	for (size_t i = 0; i < GW_MESH_PENDING_MAX && (left || !free); i++) {
		struct gw_mesh_pending *p = &m->pending[i];

		if (p->used && !memcmp(p->identity, identity, GW_IDENTITY_BYTES))
			return p;
		if (!p->used && !free)
			free = p;
		left -= p->used;
	}
	return free;
}

/* Sends a record to be verified; a second one of the same host waits for anti-entropy. */
void gw_mesh_verify(struct gw_mesh *m, gw_host from, const struct gw_m_member_news *in, const struct gw_r_member_news *n,
		    uint64_t now, struct gw_actions *out)
{
	struct gw_mesh_pending *p = pending_of(m, n->identity);
	const struct gw_roster_entry *sender = gw_roster_at(&m->roster, from);
	struct gw_action *a;
	uint8_t *copy;

	if (p && p->used)
		p->answer &= in->answer; /* a flood shall not end here */
	if (!p || p->used || (sender && gw_roster_notes(sender)->deaf_ns > now))
		return;
	copy = gw_arena_copy(&out->arena, n->record.p, n->record.n);
	if (!copy) {
		out->err = GW_ENOMEM;
		return;
	}
	memcpy(p->identity, n->identity, GW_IDENTITY_BYTES);
	p->used = 1;
	p->answer = in->answer;
	p->generation++;
	p->state = n->state < GW_MEMBER_STATES ? (enum gw_member_state)n->state : GW_MEMBER_ALIVE;
	p->incarnation = n->incarnation;
	p->follows = n->follows;
	p->from = from;
	p->deadline_ns = now + PENDING_WAIT;
	m->pending_count++;
	a = gw_actions_add(out, GW_ACT_VERIFY_MEMBER);
	a->host = from;
	a->data = (struct gw_bytes){copy, n->record.n};
	a->key = GW_KEY(GW_KEY_MESH, (uint64_t)(p->generation & 0xffffff) << 24 | (uint64_t)(p - m->pending));
}

static struct gw_mesh_pending *pending_by_key(struct gw_mesh *m, uint64_t key)
{
	size_t i = key & 0xffffff;
	struct gw_mesh_pending *p = &m->pending[i < GW_MESH_PENDING_MAX ? i : 0];

	if (GW_KEY_MACHINE(key) != GW_KEY_MESH || i >= GW_MESH_PENDING_MAX || !p->used ||
	    (p->generation & 0xffffff) != (key >> 24 & 0xffffff))
		return NULL;
	return p;
}

static void pending_free(struct gw_mesh *m, struct gw_mesh_pending *p)
{
	p->used = 0;
	m->pending_count--;
}

void gw_mesh_verify_tick(struct gw_mesh *m, uint64_t now)
{
	for (size_t i = 0; m->pending_count && i < GW_MESH_PENDING_MAX; i++)
		if (m->pending[i].used && now >= m->pending[i].deadline_ns)
			pending_free(m, &m->pending[i]); /* the answer got lost: ask anew when it comes up again */
}

/* 0 where the table is full and this host not worth a place in it. */
static int make_room(struct gw_mesh *m, const struct gw_member_record *record, enum gw_member_state state, uint64_t now,
		     struct gw_actions *out)
{
	struct gw_r_member_line l = {.state = (uint8_t)state, .stamp = record->stamp_ns};
	struct gw_roster_entry *goes = gw_mesh_next_to_go(m, now);

	memcpy(l.identity, record->identity, sizeof l.identity);
	if (!gw_mesh_is_worth_a_place(m, goes, &l, now))
		return 0;
	if (goes)
		gw_mesh_forget(m, goes, out);
	return 1;
}

/* `p`: NULL where the record has come by no link. */
static void pass_on(struct gw_mesh *m, struct gw_roster_entry *e, const struct gw_mesh_pending *p, uint64_t now)
{
	if (p && p->answer)
		gw_mesh_sync_gained(m, e, p->from);
	if (p && p->answer && gw_mesh_is_catching_up(m, now))
		e->unsaid = 1;
	else
		gw_roster_record_news(&m->roster, e, p ? p->from : GW_HOST_NONE);
}

static void newcomer(struct gw_mesh *m, struct gw_member_record *record, const struct gw_mesh_pending *p, gw_host from,
		     uint64_t now, struct gw_actions *out)
{
	enum gw_member_state state = p ? p->state : GW_MEMBER_ALIVE;
	uint64_t incarnation = p ? p->incarnation : 0;
	struct gw_roster_entry *e;
	int err;

	/* A suspicion that is this old news begins anew, with those who have links to the host. */
	if (state == GW_MEMBER_SUSPECT)
		state = GW_MEMBER_ALIVE;
	/* Out of reach for the host itself: that is somebody's lie, and not worth more than none. */
	if (incarnation > GW_MESH_INCARNATION_JUMP) {
		incarnation = 0;
		state = GW_MEMBER_ALIVE;
	}
	if (!make_room(m, record, state, now, out))
		return;
	err = gw_roster_add(&m->roster, record, state, incarnation, &e);
	if (err) {
		gw_mesh_note(out, err == GW_EDUPLICATE ? GW_LOGGED(member_key_taken) : GW_LOGGED(member_not_listed),
			     from);
		return;
	}
	e->score = gw_mesh_score(m, record->identity);
	e->follows = p ? p->follows : 0;
	pass_on(m, e, p, now);
	if (!gw_roster_is_in(e))
		return;
	gw_mesh_consider(m, e);
	gw_mesh_tell(m, out, GW_EV_MEMBER_UP, e);
	gw_mesh_note(out, GW_LOGGED(member_new), e->host);
}

static void newer_record(struct gw_mesh *m, struct gw_roster_entry *e, struct gw_member_record *record,
			 const struct gw_mesh_pending *p, uint64_t now, struct gw_actions *out)
{
	const unsigned region = e->region;
	int err;

	if (record->stamp_ns <= e->record->stamp_ns)
		return;
	if (e->host == GW_HOST_SELF && p && record->stamp_ns > m->rival_stamp) {
		m->rival_stamp = record->stamp_ns;
		m->rival_ns = now;
	}
	err = gw_roster_set_record(&m->roster, e, record);
	if (err) {
		gw_mesh_note(out, GW_LOGGED(member_not_updated), e->host);
		return;
	}
	pass_on(m, e, p, now);
	if (e->notes)
		e->notes->retry_ns = 0;
	gw_mesh_consider(m, e);
	if (e->host != GW_HOST_SELF && gw_roster_is_in(e))
		gw_mesh_tell(m, out, GW_EV_MEMBER_UP, e);
	if (e->region != region && e->linked)
		gw_mesh_clone_suspect(m, e->host, now);
	/* The record came through a join socket. The member may be back at a new address, and no link would tell. */
	if (!p && !gw_roster_is_in(e))
		gw_mesh_link_visit(m, e->host, now, out);
}

void gw_mesh_record(struct gw_mesh *m, const struct gw_event *ev, struct gw_actions *out)
{
	struct gw_mesh_pending *p = pending_by_key(m, ev->key);
	struct gw_member_record *r = ev->record;
	struct gw_roster_entry *e = gw_roster_find(&m->roster, r->identity);
	gw_host from = p ? p->from : GW_HOST_NONE;
	struct gw_statement s = {.state = GW_MEMBER_ALIVE};

	if (p && memcmp(p->identity, r->identity, GW_IDENTITY_BYTES)) {
		gw_mesh_note(out, GW_LOGGED(member_impersonates), from);
		pending_free(m, p);
		return;
	}
	if ((m->wall_ns && r->expires_ns <= m->wall_ns) || (e && e->out)) {
		if (p)
			pending_free(m, p);
		return;
	}
	if (!e) {
		newcomer(m, r, p, from, ev->now_ns, out);
	} else {
		newer_record(m, e, r, p, ev->now_ns, out);
		if (p) {
			s.state = p->state;
			s.incarnation = p->incarnation;
			s.answer = p->answer;
			s.follows = p->follows;
			gw_mesh_apply(m, e, &s, from, 1, ev->now_ns, out);
		}
	}
	if (p)
		pending_free(m, p);
	if (p && !m->pending_count)
		gw_mesh_sync_verified(m, ev->now_ns, out);
	gw_mesh_flush_soon(m, ev->now_ns, out);
}

/* Only what is the sender's fault: records expire on their way, members are revoked, roots follow each other, and this host
 * has troubles of its own. */
static int is_fault(int err)
{
	return gw_err_whose(err) == GW_WHOSE_PEER && !gw_err_retryable(err) && err != GW_EREVOKED && err != GW_EROLLBACK;
}

void gw_mesh_refused(struct gw_mesh *m, const struct gw_event *ev, struct gw_actions *out)
{
	int notice = ev->key == GW_KEY(GW_KEY_MESH, NOTICE_KEY);
	struct gw_mesh_pending *p = notice ? NULL : pending_by_key(m, ev->key);
	struct gw_roster_notes *notes;
	struct gw_roster_entry *e;

	if (!p && !notice)
		return;
	e = gw_roster_at(&m->roster, notice ? ev->host : p->from);
	if (p)
		pending_free(m, p);
	if (!e || e->host == GW_HOST_SELF || !is_fault(ev->err) || ++gw_roster_note(&m->roster, e)->refusals < REFUSALS_MAX)
		return;
	gw_mesh_note(out, GW_LOGGED(member_forges), e->host);
	notes = gw_roster_note(&m->roster, e);
	notes->refusals = 0;
	notes->deaf_ns = ev->now_ns + DEAF_FOR;
	gw_mesh_answer(m, e->host, 0, ev->now_ns, out);
	notes->retry_ns = ev->now_ns + 600 * GW_MESH_SECOND;
}
