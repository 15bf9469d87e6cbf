/* One host of the model: its engine, as far as its daemon's machine hears of it, and what the machine tells. */
#include <stdlib.h>
#include <string.h>

#include "island.h"

#include "island/flip.c"
#include "island/flip_lead.c"
#include "island/flip_member.c"
#include "island/flip_wait.c"

const char *island_bad;

void island_fails(const char *what)
{
	if (!island_bad)
		island_bad = what;
}

void island_id_of(unsigned host, uint8_t id[32])
{
	memset(id, 0, 32);
	id[0] = (uint8_t)(host + 1);
}

/* --- messages, short --- */

static uint8_t short_version(uint64_t v)
{
	return v == GW_VERSION_NONE ? NONE : (uint8_t)v;
}

static uint64_t long_version(uint8_t v)
{
	return v == NONE ? GW_VERSION_NONE : v;
}

static void net_put(struct world *w, const struct message *m)
{
	for (uint32_t i = 0; i < w->net_n; i++) {
		struct message *o = &w->net[i];

		if (!memcmp(o, m, sizeof *m))
			return; /* another copy: doubling is a fault of its own */
		/* Of what a host says about itself, only the last counts. */
		if (m->type == GW_MSG_island_state && o->type == m->type && o->from == m->from && o->to == m->to) {
			*o = *m;
			return;
		}
	}
	if (w->net_n == NET_MAX) {
		island_fails("the network of the model is too small");
		return;
	}
	w->net[w->net_n++] = *m;
}

static void shorten(const struct gw_msg *m, struct message *s)
{
	s->type = (uint8_t)m->type;
	switch (m->type) {
	case GW_MSG_island_state:
		s->v[0] = m->u.island_state.instance[0];
		s->v[1] = m->u.island_state.phase;
		s->v[2] = short_version(m->u.island_state.served);
		s->v[3] = short_version(m->u.island_state.staged);
		s->v[4] = m->u.island_state.coordinator[0];
		s->v[5] = (uint8_t)m->u.island_state.number;
		s->v[6] = (uint8_t)m->u.island_state.asks;
		s->v[7] = (uint8_t)m->u.island_state.answers;
		break;
	case GW_MSG_island_propose:
		s->v[0] = (uint8_t)m->u.island_propose.number;
		s->v[1] = (uint8_t)m->u.island_propose.to;
		for (size_t i = 0; i < m->u.island_propose.members.n; i++)
			s->v[1 + m->u.island_propose.members.v[i].host[0]] = m->u.island_propose.members.v[i].instance[0];
		break;
	case GW_MSG_island_report:
		s->v[0] = (uint8_t)m->u.island_report.number;
		s->v[1] = m->u.island_report.err != 0;
		break;
	case GW_MSG_island_ask:
		s->v[0] = m->u.island_ask.coordinator[0];
		s->v[1] = (uint8_t)m->u.island_ask.number;
		break;
	case GW_MSG_island_tell:
		s->v[0] = m->u.island_tell.coordinator[0];
		s->v[1] = (uint8_t)m->u.island_tell.number;
		s->v[2] = m->u.island_tell.decision;
		s->v[3] = m->u.island_tell.adopted;
		break;
	default: island_fails("an unknown message");
	}
}

void island_lengthen(const struct message *s, struct gw_msg *m, struct gw_r_island_member *members)
{
	memset(m, 0, sizeof *m);
	m->type = (enum gw_msg_type)s->type;
	switch (m->type) {
	case GW_MSG_island_state:
		m->u.island_state.instance[0] = s->v[0];
		m->u.island_state.phase = s->v[1];
		m->u.island_state.served = long_version(s->v[2]);
		m->u.island_state.staged = long_version(s->v[3]);
		m->u.island_state.coordinator[0] = s->v[4];
		m->u.island_state.number = s->v[5];
		m->u.island_state.asks = s->v[6];
		m->u.island_state.answers = s->v[7];
		break;
	case GW_MSG_island_propose:
		m->u.island_propose.number = s->v[0];
		m->u.island_propose.to = s->v[1];
		m->u.island_propose.members.v = members;
		for (unsigned i = 0; i < HOSTS; i++)
			if (s->v[2 + i]) {
				struct gw_r_island_member *r = &members[m->u.island_propose.members.n++];

				memset(r, 0, sizeof *r);
				r->host[0] = (uint8_t)(i + 1);
				r->instance[0] = s->v[2 + i];
			}
		break;
	case GW_MSG_island_report:
		m->u.island_report.number = s->v[0];
		m->u.island_report.err = s->v[1] ? GW_EAGAIN : 0;
		break;
	case GW_MSG_island_ask:
		m->u.island_ask.coordinator[0] = s->v[0];
		m->u.island_ask.number = s->v[1];
		break;
	case GW_MSG_island_tell:
		m->u.island_tell.coordinator[0] = s->v[0];
		m->u.island_tell.number = s->v[1];
		m->u.island_tell.decision = s->v[2];
		m->u.island_tell.adopted = s->v[3];
		break;
	default: break;
	}
}

/* --- engines --- */

struct result *island_result_of(struct world *w, const struct engine *e)
{
	for (unsigned i = 0; i < ATTEMPTS; i++) {
		struct result *r = &w->results[i];

		if (!r->number) {
			r->coordinator = e->coordinator;
			r->number = e->number;
		}
		if (r->coordinator == e->coordinator && r->number == e->number)
			return r;
	}
	island_fails("more attempts than the model has room for");
	return &w->results[0];
}

/* It computes again, out of an attempt or by itself. */
void island_computes(struct world *w, struct engine *e, uint8_t version, int attempt)
{
	uint8_t bit = (uint8_t)(1 << ((struct host_state *)((uint8_t *)e - offsetof(struct host_state, engine)) - w->h));

	e->computes = e->memory = version;
	if (attempt) {
		struct result *r = island_result_of(w, e);

		if (version == NEW)
			r->is_new |= bit;
		else
			r->is_old |= bit;
		if (r->is_new && r->is_old)
			island_fails("two members of one attempt resume with different versions");
	}
	e->number = e->coordinator = 0;
}

uint8_t island_several;

void island_tell_local(struct world *w, unsigned host, int err, int over)
{
	const struct engine *e = &w->h[host].engine;
	struct gw_flip_event ev = {.kind = GW_FE_LOCAL, .err = err};

	ev.local.served = ev.local.staged = GW_VERSION_NONE;
	if (e->at > FREE) {
		ev.local.instance[0] = e->instance;
		ev.local.poisoned = e->at == POISONED;
		ev.local.waits = e->at == WAITS;
		ev.local.several = island_several;
		if (e->at == REST || e->at == WAITS)
			ev.local.served = e->memory;
		else if (e->at == WRITES || e->at == WRITES_SOLO || e->at == HELD || e->at == ADOPTED)
			ev.local.served = OLD;
		if (e->at == REST && e->staged)
			ev.local.staged = NEW;
	} else {
		ev.local.unsure = w->h[host].unsure;
	}
	island_step(w, host, ev);
	ev.kind = GW_FE_OVER;
	if (over)
		island_step(w, host, ev);
}

void island_went_back(struct world *w, unsigned host)
{
	struct engine *e = &w->h[host].engine;

	island_computes(w, e, OLD, e->at != WRITES_SOLO);
	e->at = REST;
	e->staged = 0;
	island_tell_local(w, host, GW_EDOUBT, 1);
}

void island_went_on(struct world *w, unsigned host)
{
	struct engine *e = &w->h[host].engine;

	island_computes(w, e, NEW, e->at != WRITES_SOLO);
	e->at = REST;
	e->staged = 0;
	island_tell_local(w, host, 0, 1);
}

static void check_go(struct world *w, const struct engine *e)
{
	for (unsigned i = 0; i < w->n; i++) {
		const struct engine *o = &w->h[i].engine;

		if (!w->crashed && o->at == HELD && o->coordinator == e->coordinator && o->number == e->number)
			island_fails("a member goes on while another has not adopted");
	}
}

static void on_action(struct world *w, unsigned host, const struct gw_flip_action *a)
{
	struct engine *e = &w->h[host].engine;
	struct gw_flip_event ev = {0};
	struct message m = {.from = (uint8_t)host};

	switch (a->kind) {
	case GW_FA_SEND:
		m.to = (uint8_t)(a->host[0] - 1);
		shorten(&a->msg, &m);
		net_put(w, &m);
		break;
	case GW_FA_PERSIST:
		w->h[host].slot_n = (uint8_t)a->data.n;
		memset(w->h[host].slot, 0, sizeof w->h[host].slot);
		memcpy(w->h[host].slot, a->data.p, a->data.n);
		break;
	case GW_FA_COMMIT:
		if (e->at != REST || !e->staged) {
			island_fails("a commit of what is not staged");
			break;
		}
		e->at = a->held ? WRITES : WRITES_SOLO;
		e->computes = e->memory = 0;
		e->coordinator = a->attempt.coordinator[0];
		e->number = (uint8_t)a->attempt.number;
		/* One that gave up, and started again, may take part after all. */
		if (a->held)
			island_result_of(w, e)->is_old &= (uint8_t)~(1 << host);
		break;
	case GW_FA_DECIDE:
		if (a->decision == GW_DECISION_NEW && e->at == HELD) {
			e->at = ADOPTED;
			ev.kind = GW_FE_ADOPTED;
			island_step(w, host, ev);
		} else if (a->decision == GW_DECISION_NEW && e->at == DOUBTS) {
			island_went_on(w, host);
		} else if (a->decision == GW_DECISION_OLD && (e->at == WRITES || e->at == HELD || e->at == DOUBTS)) {
			island_went_back(w, host);
		}
		break;
	case GW_FA_GO:
		if (e->at == ADOPTED) {
			check_go(w, e);
			island_went_on(w, host);
		} else if (e->at == WAITS) {
			e->computes = e->memory;
			e->at = REST;
			island_tell_local(w, host, 0, 0);
		}
		break;
	case GW_FA_WAIT:
		if (e->at == REST) {
			e->at = WAITS;
			e->computes = e->staged = 0;
			island_tell_local(w, host, 0, 0);
		}
		break;
	case GW_FA_POISON:
		if (e->at == HELD || e->at == DOUBTS) {
			e->at = e->computes ? REST : POISONED; /* another engine of the host never took part */
			e->number = e->coordinator = e->staged = 0;
			island_tell_local(w, host, GW_EDOUBT, 1);
		}
		break;
	case GW_FA_TIMER: break;
	}
}

/* Times are two: that of all that happens, and later ones of LATE alone. */
static void same_time(struct gw_flip *f)
{
	f->due_ns = f->now_ns = f->order = 0; /* of what a host says only the last is on its way */
	f->lead.until_ns = f->lead.open ? REPORT_MAX : 0;
	f->part.until_ns = f->part.until_ns ? DOUBT_MAX : 0;
	f->outcome_at %= GW_FLIP_OUTCOMES_MAX;
}

void island_step(struct world *w, unsigned host, struct gw_flip_event ev)
{
	struct gw_flip_actions out = {0};

	if (!w->h[host].up)
		return;
	if (gw_flip_step(&w->h[host].flip, &ev, &out))
		abort();
	same_time(&w->h[host].flip);
	for (size_t i = 0; i < out.n; i++)
		on_action(w, host, &out.v[i]);
	free(out.v);
}
