#include <stdlib.h>
#include <string.h>

#include "base/array.h"
#include "base/err.h"
#include "island/flip_inside.h"
#include "engine/table.h"

#define SECOND UINT64_C(1000000000)
#define TICK_BUSY (SECOND / 4)
#define TICK_IDLE (2 * SECOND)

enum { SLOT_FORM = 1 };

static struct gw_flip_action scratch; /* handed out when memory is gone; the actions are then dropped */

static const uint8_t nobody[16];

/* --- life --- */

static int read_slot(struct gw_flip *f, struct gw_bytes b, struct gw_diag *why)
{
	struct gw_rd r;

	gw_rd_init(&r, b.p, b.n);
	if (gw_rd_u32(&r) != SLOT_FORM)
		gw_rd_fail(&r, GW_EVERSION);
	f->next = gw_rd_u64(&r);
	f->below = gw_rd_u64(&r);
	f->record_n = gw_rd_u32(&r);
	if (f->record_n > GW_FLIP_RECORDS_MAX) {
		gw_rd_fail(&r, GW_ELIMIT);
		f->record_n = 0;
	}
	for (uint32_t i = 0; i < f->record_n; i++) {
		f->records[i] = gw_rd_u64(&r);
		if (f->records[i] < f->below || f->records[i] >= f->next || (i && f->records[i] <= f->records[i - 1]))
			gw_rd_fail(&r, GW_EMALFORMED);
	}
	return gw_rd_end(&r) ? gw_diag_set(why, GW_EMALFORMED,
					   "the stored record of this island's commit decisions is damaged") : 0;
}

int gw_flip_new(struct gw_flip **out, const struct gw_flip_config *cfg, struct gw_diag *why)
{
	struct gw_flip *f = calloc(1, sizeof *f);
	int err = 0;

	if (!f)
		return GW_ENOMEM;
	memcpy(f->self, cfg->self, sizeof f->self);
	f->report_max_ns = cfg->report_max_ns ? cfg->report_max_ns : 10 * SECOND;
	f->doubt_max_ns = cfg->doubt_max_ns ? cfg->doubt_max_ns : 60 * SECOND;
	f->local.served = f->local.staged = GW_VERSION_NONE;
	f->next = f->below = f->asks = f->order = cfg->first;
	if (cfg->stored.n)
		err = read_slot(f, cfg->stored, why);
	if (err) {
		free(f);
		return err;
	}
	*out = f;
	return 0;
}

void gw_flip_free(struct gw_flip *f)
{
	free(f);
}

/* --- telling --- */

struct gw_flip_action *gw_flip_act(struct gw_flip *f, enum gw_flip_action_kind kind)
{
	struct gw_flip_actions *a = f->out;

	if (GW_ARRAY_ROOM(a->v, a->n, a->cap, 16)) {
		a->err = GW_ENOMEM;
		return memset(&scratch, 0, sizeof scratch);
	}
	memset(&a->v[a->n], 0, sizeof a->v[0]);
	a->v[a->n].kind = kind;
	return &a->v[a->n++];
}

struct gw_msg *gw_flip_send(struct gw_flip *f, const uint8_t host[32], enum gw_msg_type type)
{
	struct gw_flip_action *a = gw_flip_act(f, GW_FA_SEND);

	memcpy(a->host, host, sizeof a->host);
	a->msg.type = type;
	return &a->msg;
}

static void put_u64(uint8_t **p, uint64_t v)
{
	for (unsigned i = 0; i < 8; i++)
		*(*p)++ = (uint8_t)(v >> 8 * i);
}

void gw_flip_persist(struct gw_flip *f)
{
	struct gw_flip_action *a = gw_flip_act(f, GW_FA_PERSIST);
	uint8_t *p = f->slot;

	put_u64(&p, SLOT_FORM);
	p -= 4;
	put_u64(&p, f->next);
	put_u64(&p, f->below);
	put_u64(&p, f->record_n);
	p -= 4;
	for (uint32_t i = 0; i < f->record_n; i++)
		put_u64(&p, f->records[i]);
	a->data = (struct gw_bytes){f->slot, (size_t)(p - f->slot)};
}

int gw_flip_is_self(const struct gw_flip *f, const uint8_t host[32])
{
	return !memcmp(f->self, host, sizeof f->self);
}

struct host *gw_flip_find(struct gw_flip *f, const uint8_t id[32])
{
	for (size_t i = 0; i < GW_FLIP_HOSTS_MAX; i++)
		if (f->hosts[i].used && !memcmp(f->hosts[i].id, id, sizeof f->hosts[i].id))
			return &f->hosts[i];
	return NULL;
}

int gw_flip_attached(const struct gw_flip *f)
{
	return memcmp(f->local.instance, nobody, sizeof nobody) != 0;
}

/* --- what was decided, as far as this host knows --- */

struct outcome *gw_flip_outcome_of(struct gw_flip *f, const struct gw_attempt *id)
{
	for (size_t i = 0; i < GW_FLIP_OUTCOMES_MAX; i++)
		if (f->outcomes[i].decision && gw_attempt_equal(&f->outcomes[i].id, id))
			return &f->outcomes[i];
	return NULL;
}

struct outcome *gw_flip_remember(struct gw_flip *f, const struct gw_attempt *id, enum gw_decision d)
{
	struct outcome *o = gw_flip_outcome_of(f, id);

	if (o)
		return o;
	o = &f->outcomes[f->outcome_at++ % GW_FLIP_OUTCOMES_MAX];
	*o = (struct outcome){.id = *id, .decision = (uint8_t)d};
	return o;
}

/* An attempt of this host's own: new is on record, old is presumed where it never can be. */
enum gw_decision gw_flip_own(const struct gw_flip *f, uint64_t number)
{
	if (f->lead.open && f->lead.number == number)
		return GW_DECISION_OPEN;
	for (uint32_t i = 0; i < f->record_n; i++)
		if (f->records[i] == number)
			return GW_DECISION_NEW;
	return number >= f->below && number < f->next ? GW_DECISION_OLD : GW_DECISION_OPEN;
}

enum gw_decision gw_flip_known(struct gw_flip *f, const struct gw_attempt *id)
{
	const struct outcome *o;

	if (gw_flip_is_self(f, id->coordinator))
		return gw_flip_own(f, id->number);
	o = gw_flip_outcome_of(f, id);
	return o ? (enum gw_decision)o->decision : GW_DECISION_OPEN;
}

void gw_flip_tell(struct gw_flip *f, const uint8_t host[32], const struct gw_attempt *id, enum gw_decision d)
{
	const struct outcome *o = gw_flip_outcome_of(f, id);
	struct gw_m_island_tell *m = &gw_flip_send(f, host, GW_MSG_island_tell)->u.island_tell;

	memcpy(m->coordinator, id->coordinator, sizeof m->coordinator);
	m->number = id->number;
	m->decision = (uint8_t)d;
	m->adopted = o && o->adopted;
}

void gw_flip_ask(struct gw_flip *f, const uint8_t host[32])
{
	struct gw_m_island_ask *m = &gw_flip_send(f, host, GW_MSG_island_ask)->u.island_ask;

	memcpy(m->coordinator, f->part.id.coordinator, sizeof m->coordinator);
	m->number = f->part.id.number;
}

/* --- what this host says about itself --- */

static enum said said(const struct gw_flip *f)
{
	switch (f->part.phase) {
	case GW_FLIP_SOLO:
	case GW_FLIP_BEGUN:
	case GW_FLIP_GOING_BACK: return SAID_BEGUN;
	case GW_FLIP_REPORTED: return SAID_REPORTED;
	case GW_FLIP_ADOPTING:
	case GW_FLIP_ADOPTED:
	case GW_FLIP_GOING: return SAID_ADOPTED;
	case GW_FLIP_NONE: break;
	}
	if (f->lead.open || f->local.unsure)
		return SAID_BEGUN;
	return f->local.poisoned ? SAID_POISONED : f->local.waits ? SAID_WAITS : SAID_OVER;
}

void gw_flip_say_to(struct gw_flip *f, const struct host *h)
{
	struct gw_m_island_state *m = &gw_flip_send(f, h->id, GW_MSG_island_state)->u.island_state;
	const struct gw_flip_local *l = &f->local;

	memcpy(m->instance, l->instance, sizeof m->instance);
	m->phase = (uint8_t)said(f);
	memcpy(m->run, l->run, sizeof m->run);
	m->served = l->served;
	memcpy(m->staged_run, l->staged_run, sizeof m->staged_run);
	m->staged = l->staged;
	memcpy(m->coordinator, f->part.id.coordinator, sizeof m->coordinator);
	m->number = f->part.id.number;
	m->stages = l->stages || l->unready;
	m->asks = m->phase == SAID_WAITS ? f->asks : 0;
	m->answers = h->asks;
	m->order = ++f->order;
}

void gw_flip_say(struct gw_flip *f)
{
	for (size_t i = 0; i < GW_FLIP_HOSTS_MAX; i++)
		if (f->hosts[i].used)
			gw_flip_say_to(f, &f->hosts[i]);
}

static void set_timer(struct gw_flip *f)
{
	int busy = f->part.phase != GW_FLIP_NONE || f->lead.open || f->local.waits;
	uint64_t at = f->now_ns + (busy ? TICK_BUSY : TICK_IDLE);

	if (!busy && !gw_flip_others(f))
		return;
	if (f->due_ns && f->due_ns <= at)
		return;
	f->due_ns = at;
	gw_flip_act(f, GW_FA_TIMER)->at_ns = at;
}

/* --- messages --- */

static void on_state(struct gw_flip *f, struct host *h, const struct gw_m_island_state *m)
{
	int asks = m->asks && m->asks != h->asks;

	if (m->order < h->order)
		return;
	h->order = m->order;
	h->heard = 1;
	h->phase = m->phase;
	memcpy(h->instance, m->instance, sizeof h->instance);
	memcpy(h->run, m->run, sizeof h->run);
	h->served = m->served;
	memcpy(h->staged_run, m->staged_run, sizeof h->staged_run);
	h->staged = m->staged;
	memcpy(h->attempt.coordinator, m->coordinator, sizeof h->attempt.coordinator);
	h->attempt.number = m->number;
	h->stages = m->stages;
	h->unready = m->stages && m->staged != GW_VERSION_NONE;
	h->asks = m->asks;
	h->answers = m->answers;
	if (asks)
		gw_flip_say_to(f, h);
}

static void on_ask(struct gw_flip *f, const uint8_t from[32], const struct gw_m_island_ask *m)
{
	struct gw_attempt id = {.number = m->number};
	enum gw_decision d;

	memcpy(id.coordinator, m->coordinator, sizeof id.coordinator);
	/* A member whose report has not come and who asks for the decision: its daemon started again, and does not know whether all of its
	 * engines had reported. */
	if (f->lead.open && gw_flip_is_self(f, id.coordinator) && f->lead.number == id.number)
		gw_flip_doubted_by(f, from);
	d = gw_flip_known(f, &id);
	if (d != GW_DECISION_OPEN)
		gw_flip_tell(f, from, &id, d);
}

static void on_tell(struct gw_flip *f, const uint8_t from[32], const struct gw_m_island_tell *m)
{
	struct gw_attempt id = {.number = m->number};

	memcpy(id.coordinator, m->coordinator, sizeof id.coordinator);
	if (m->decision != GW_DECISION_NEW && m->decision != GW_DECISION_OLD)
		return;
	/* Of its own attempts this host need not be told, but for those that it has forgotten. */
	if (!gw_flip_is_self(f, id.coordinator) || id.number < f->below)
		gw_flip_follow(f, &id, (enum gw_decision)m->decision, 0);
	if (m->adopted && m->decision == GW_DECISION_NEW && gw_attempt_equal(&f->part.id, &id))
		gw_flip_adopted_by(f, from);
}

static void on_msg(struct gw_flip *f, const struct gw_flip_event *ev)
{
	struct host *h = gw_flip_find(f, ev->host);

	if (!h)
		return;
	switch (ev->msg->type) {
	case GW_MSG_island_state:
		on_state(f, h, &ev->msg->u.island_state);
		gw_flip_go_where_all_adopted(f);
		break;
	case GW_MSG_island_propose: gw_flip_on_propose(f, h, &ev->msg->u.island_propose); break;
	case GW_MSG_island_report: gw_flip_on_report(f, ev->host, &ev->msg->u.island_report); break;
	case GW_MSG_island_ask: on_ask(f, ev->host, &ev->msg->u.island_ask); break;
	case GW_MSG_island_tell: on_tell(f, ev->host, &ev->msg->u.island_tell); break;
	default: break;
	}
}

/* --- hosts --- */

static void on_host_up(struct gw_flip *f, const uint8_t id[32])
{
	struct host *h = gw_flip_find(f, id);

	for (size_t i = 0; i < GW_FLIP_HOSTS_MAX && !h; i++)
		if (!f->hosts[i].used)
			h = &f->hosts[i];
	if (!h) {
		f->too_many = 1;
		return;
	}
	if (!h->used) {
		memset(h, 0, sizeof *h);
		h->used = 1;
		memcpy(h->id, id, sizeof h->id);
		h->served = h->staged = GW_VERSION_NONE;
	}
	gw_flip_say_to(f, h);
	if (f->part.phase == GW_FLIP_REPORTED)
		gw_flip_insist(f);
}

static void on_host_down(struct gw_flip *f, const uint8_t id[32])
{
	struct host *h = gw_flip_find(f, id);

	if (!h)
		return;
	memset(h, 0, sizeof *h);
	gw_flip_ask_anew(f, 0); /* what it had begun is now seen by the others alone */
	for (uint32_t i = 0; f->lead.open && i < f->lead.n; i++)
		if (!memcmp(f->lead.members[i].host, id, 32) && !f->lead.reported[i])
			gw_flip_close_attempt(f, GW_DECISION_OLD, GW_EUNREACH);
	gw_flip_go_where_all_adopted(f);
}

/* --- time --- */

static void on_timer(struct gw_flip *f)
{
	if (!f->due_ns || f->now_ns < f->due_ns)
		return;
	f->due_ns = 0;
	f->lead.rests = f->stopped = 0;
	if (f->lead.open && f->now_ns >= f->lead.until_ns)
		gw_flip_close_attempt(f, GW_DECISION_OLD, GW_ETIMEOUT);
	if (f->lead.open)
		gw_flip_propose(f);
	gw_flip_tick_part(f);
	gw_flip_say(f);
}

int gw_flip_step(struct gw_flip *f, const struct gw_flip_event *ev, struct gw_flip_actions *out)
{
	f->now_ns = ev->now_ns;
	f->out = out;
	switch (ev->kind) {
	case GW_FE_HOST_UP: on_host_up(f, ev->host); break;
	case GW_FE_HOST_DOWN: on_host_down(f, ev->host); break;
	case GW_FE_MSG: on_msg(f, ev); break;
	case GW_FE_LOCAL: gw_flip_on_local(f, &ev->local); break;
	case GW_FE_REPORTED: gw_flip_on_reported(f); break;
	case GW_FE_ADOPTED: gw_flip_on_adopted(f); break;
	case GW_FE_OVER: gw_flip_on_over(f, ev->err); break;
	case GW_FE_DOUBT: gw_flip_on_doubt(f, ev); break;
	case GW_FE_TIMER: on_timer(f); break;
	}
	gw_flip_wait(f);
	gw_flip_consider(f);
	set_timer(f);
	f->out = NULL;
	return out->err;
}

size_t gw_flip_others(const struct gw_flip *f)
{
	size_t n = 0;

	for (size_t i = 0; i < GW_FLIP_HOSTS_MAX; i++)
		n += f->hosts[i].used;
	return n;
}
