#include <string.h>

#include "base/err.h"
#include "island/flip_inside.h"
#include "engine/table.h"

/* --- the member --- */

void gw_flip_enter(struct gw_flip *f, enum gw_flip_phase phase)
{
	/* What is staged is being committed; the engine's own news may come later. */
	if (phase != GW_FLIP_NONE)
		f->local.staged = GW_VERSION_NONE;
	f->part.phase = phase;
	f->since_ns = f->now_ns;
	gw_flip_say(f);
}

/* What the phase waits for the engine to do: told once when it begins, and again on every tick, in case it was dropped. */
static void tell_engine(struct gw_flip *f)
{
	struct gw_flip_action *a;

	switch (f->part.phase) {
	case GW_FLIP_ADOPTING:
		gw_flip_act(f, GW_FA_DECIDE)->decision = GW_DECISION_NEW;
		break;
	case GW_FLIP_GOING_BACK:
		a = gw_flip_act(f, GW_FA_DECIDE);
		a->decision = GW_DECISION_OLD;
		a->err = f->part.err;
		break;
	case GW_FLIP_GOING:
		if (!f->part.again)
			gw_flip_act(f, GW_FA_GO);
		break;
	default: break;
	}
}

static void report(struct gw_flip *f, const struct gw_attempt *id, int err)
{
	struct gw_m_island_report *m = &gw_flip_send(f, id->coordinator, GW_MSG_island_report)->u.island_report;

	m->number = id->number;
	m->err = err;
}

void gw_flip_begin(struct gw_flip *f, const struct gw_attempt *id, const struct gw_r_island_member *members, uint32_t n)
{
	struct gw_flip_action *a;

	memset(&f->part, 0, sizeof f->part);
	f->part.id = *id;
	memcpy(f->part.run, f->local.staged_run, sizeof f->part.run);
	f->part.to = f->local.staged;
	f->part.n = n;
	memcpy(f->part.members, members, n * sizeof *members);
	gw_flip_enter(f, GW_FLIP_BEGUN);
	a = gw_flip_act(f, GW_FA_COMMIT);
	a->held = 1;
	a->attempt = *id;
}

int gw_flip_is_over_it(struct gw_flip *f, const struct gw_r_island_member *m)
{
	const struct host *h = gw_flip_find(f, m->host);

	if (gw_flip_is_self(f, m->host) || !h)
		return 1;
	if (!h->heard)
		return 0;
	if (memcmp(h->instance, m->instance, sizeof m->instance) != 0 || h->phase == SAID_POISONED)
		return 1;
	/* Of a host whose daemon started again meanwhile only what it serves can be said. */
	return (h->phase == SAID_OVER || h->phase == SAID_WAITS) &&
	       (gw_attempt_equal(&h->attempt, &f->part.id) ||
		(h->served != GW_VERSION_NONE && h->served >= f->part.to && !memcmp(h->run, f->part.run, 16)));
}

void gw_flip_go_where_all_adopted(struct gw_flip *f)
{
	struct part *p = &f->part;

	if (p->phase != GW_FLIP_ADOPTED)
		return;
	for (uint32_t i = 0; i < p->n; i++)
		if (!p->adopted[i] && !gw_flip_is_over_it(f, &p->members[i]))
			return;
	gw_flip_enter(f, GW_FLIP_GOING);
	tell_engine(f);
}

void gw_flip_follow(struct gw_flip *f, const struct gw_attempt *id, enum gw_decision d, int err)
{
	struct part *p = &f->part;
	struct outcome *o = gw_flip_remember(f, id, d);

	if (!gw_attempt_equal(&p->id, id))
		return;
	if (d == GW_DECISION_NEW && p->phase == GW_FLIP_REPORTED) {
		/* The engine sides of an attempt before this daemon resume by themselves. */
		if (p->again)
			o->adopted = 1;
		gw_flip_enter(f, GW_FLIP_ADOPTING);
		tell_engine(f);
	} else if (d == GW_DECISION_OLD && (p->phase == GW_FLIP_REPORTED || p->phase == GW_FLIP_BEGUN)) {
		p->err = err ? err : GW_EDOUBT;
		gw_flip_enter(f, GW_FLIP_GOING_BACK);
		tell_engine(f);
	}
}

void gw_flip_adopted_by(struct gw_flip *f, const uint8_t host[32])
{
	for (uint32_t i = 0; i < f->part.n; i++)
		if (!memcmp(f->part.members[i].host, host, 32))
			f->part.adopted[i] = 1;
	gw_flip_go_where_all_adopted(f);
}

static void ask_all(struct gw_flip *f)
{
	for (size_t i = 0; i < GW_FLIP_HOSTS_MAX; i++)
		if (f->hosts[i].used)
			gw_flip_ask(f, f->hosts[i].id);
}

/* In doubt: this host may know, else the others are asked. */
static void find_out(struct gw_flip *f)
{
	enum gw_decision d = gw_flip_known(f, &f->part.id);

	if (d != GW_DECISION_OPEN)
		gw_flip_follow(f, &f->part.id, d, 0);
	else if (!f->lead.open || !gw_flip_is_self(f, f->part.id.coordinator))
		ask_all(f);
}

/* What it reported, and then the question: only a daemon that does not know what was reported asks alone. */
void gw_flip_insist(struct gw_flip *f)
{
	if (!f->part.again && !gw_flip_is_self(f, f->part.id.coordinator))
		report(f, &f->part.id, 0);
	find_out(f);
}

static int can_follow(const struct gw_flip *f, const struct gw_m_island_propose *m)
{
	const struct gw_flip_local *l = &f->local;

	if (f->part.phase != GW_FLIP_NONE || f->lead.open || l->waits || l->unsure || l->unready || l->staged != m->to || l->staged == GW_VERSION_NONE ||
	    memcmp(l->staged_run, m->run, sizeof m->run) != 0 || m->members.n > GW_FLIP_HOSTS_MAX + 1)
		return 0;
	for (size_t i = 0; i < m->members.n; i++)
		if (gw_flip_is_self(f, m->members.v[i].host) && !memcmp(m->members.v[i].instance, l->instance, sizeof l->instance))
			return gw_flip_attached(f);
	return 0;
}

void gw_flip_on_propose(struct gw_flip *f, struct host *h, const struct gw_m_island_propose *m)
{
	struct gw_attempt id = {.number = m->number};
	int in_it, old = m->number <= h->seen;

	memcpy(id.coordinator, h->id, sizeof id.coordinator);
	in_it = f->part.phase != GW_FLIP_NONE && gw_attempt_equal(&f->part.id, &id);
	if (!old)
		h->seen = m->number;
	if (in_it && f->part.phase == GW_FLIP_REPORTED)
		gw_flip_insist(f);
	else if (in_it || gw_flip_outcome_of(f, &id))
		return; /* under way, or settled */
	else if (old || !can_follow(f, m))
		report(f, &id, GW_EAGAIN);
	else
		gw_flip_begin(f, &id, m->members.v, (uint32_t)m->members.n);
}

/* --- the engine of this host --- */

void gw_flip_on_local(struct gw_flip *f, const struct gw_flip_local *l)
{
	if (!memcmp(&f->local, l, sizeof *l))
		return;
	f->local = *l;
	f->stopped = 0;
	f->since_ns = f->now_ns;
	if (l->waits)
		gw_flip_ask_anew(f, 0);
	else
		gw_flip_say(f);
}

void gw_flip_on_reported(struct gw_flip *f)
{
	struct part *p = &f->part;

	if (p->phase == GW_FLIP_GOING_BACK) {
		tell_engine(f); /* given up meanwhile */
		return;
	}
	if (p->phase != GW_FLIP_BEGUN)
		return;
	p->until_ns = f->now_ns + f->doubt_max_ns;
	gw_flip_enter(f, GW_FLIP_REPORTED);
	if (!gw_flip_is_self(f, p->id.coordinator))
		report(f, &p->id, 0);
	else if (f->lead.open && f->lead.number == p->id.number)
		gw_flip_reported_by(f, f->self, 0);
	else
		find_out(f);
}

void gw_flip_on_adopted(struct gw_flip *f)
{
	struct part *p = &f->part;

	if (p->phase != GW_FLIP_ADOPTING)
		return;
	gw_flip_remember(f, &p->id, GW_DECISION_NEW)->adopted = 1;
	gw_flip_enter(f, GW_FLIP_ADOPTED);
	for (size_t i = 0; i < GW_FLIP_HOSTS_MAX; i++)
		if (f->hosts[i].used)
			gw_flip_tell(f, f->hosts[i].id, &p->id, GW_DECISION_NEW);
	gw_flip_go_where_all_adopted(f);
}

void gw_flip_on_over(struct gw_flip *f, int err)
{
	struct part *p = &f->part;
	enum gw_flip_phase was = p->phase;

	if (was == GW_FLIP_NONE)
		return;
	gw_flip_enter(f, GW_FLIP_NONE);
	if (was != GW_FLIP_BEGUN)
		return;
	if (!gw_flip_is_self(f, p->id.coordinator))
		report(f, &p->id, err ? err : GW_ESTATE);
	else if (f->lead.open && f->lead.number == p->id.number)
		gw_flip_reported_by(f, f->self, err ? err : GW_ESTATE);
}

void gw_flip_on_doubt(struct gw_flip *f, const struct gw_flip_event *ev)
{
	struct part *p = &f->part;

	memset(p, 0, sizeof *p);
	p->id = ev->attempt;
	p->again = 1;
	p->until_ns = f->now_ns + f->doubt_max_ns;
	gw_flip_enter(f, GW_FLIP_REPORTED);
	find_out(f);
}

void gw_flip_tick_part(struct gw_flip *f)
{
	struct part *p = &f->part;

	if (p->phase == GW_FLIP_REPORTED && f->now_ns >= p->until_ns) {
		gw_flip_act(f, GW_FA_POISON);
		gw_flip_enter(f, GW_FLIP_NONE);
	} else if (p->phase == GW_FLIP_REPORTED) {
		gw_flip_insist(f);
	} else if (p->phase == GW_FLIP_ADOPTED) {
		for (uint32_t i = 0; i < p->n; i++)
			if (!p->adopted[i] && gw_flip_find(f, p->members[i].host)) {
				gw_flip_tell(f, p->members[i].host, &p->id, GW_DECISION_NEW);
				gw_flip_ask(f, p->members[i].host);
			}
	}
	tell_engine(f);
}
