#include <string.h>

#include "base/err.h"
#include "island/flip_inside.h"
#include "engine/table.h"

/* --- the coordinator --- */

static void record(struct gw_flip *f, uint64_t number)
{
	if (f->record_n == GW_FLIP_RECORDS_MAX) {
		f->below = f->records[0] + 1;
		memmove(f->records, f->records + 1, --f->record_n * sizeof *f->records);
	}
	f->records[f->record_n++] = number;
}

void gw_flip_close_attempt(struct gw_flip *f, enum gw_decision d, int err)
{
	struct gw_attempt id = {.number = f->lead.number};

	memcpy(id.coordinator, f->self, sizeof id.coordinator);
	f->lead.open = 0;
	f->lead.rests = d == GW_DECISION_OLD;
	if (d == GW_DECISION_NEW) {
		record(f, id.number);
		gw_flip_persist(f);
	}
	gw_flip_remember(f, &id, d);
	for (uint32_t i = 0; i < f->lead.n; i++)
		if (!gw_flip_is_self(f, f->lead.members[i].host))
			gw_flip_tell(f, f->lead.members[i].host, &id, d);
	gw_flip_follow(f, &id, d, err);
}

static void close_where_all_reported(struct gw_flip *f)
{
	for (uint32_t i = 0; i < f->lead.n; i++)
		if (!f->lead.reported[i])
			return;
	gw_flip_close_attempt(f, GW_DECISION_NEW, 0);
}

void gw_flip_reported_by(struct gw_flip *f, const uint8_t host[32], int err)
{
	for (uint32_t i = 0; i < f->lead.n; i++) {
		if (memcmp(f->lead.members[i].host, host, 32) != 0)
			continue;
		if (err) {
			gw_flip_close_attempt(f, GW_DECISION_OLD, err);
			return;
		}
		f->lead.reported[i] = 1;
		close_where_all_reported(f);
		return;
	}
}

void gw_flip_doubted_by(struct gw_flip *f, const uint8_t host[32])
{
	for (uint32_t i = 0; i < f->lead.n; i++)
		if (!memcmp(f->lead.members[i].host, host, 32) && !f->lead.reported[i]) {
			gw_flip_close_attempt(f, GW_DECISION_OLD, GW_EDOUBT);
			return;
		}
}

static void propose_to(struct gw_flip *f, const uint8_t host[32])
{
	struct gw_m_island_propose *m = &gw_flip_send(f, host, GW_MSG_island_propose)->u.island_propose;

	m->number = f->lead.number;
	memcpy(m->run, f->lead.run, sizeof m->run);
	m->to = f->lead.to;
	m->members.v = f->lead.members;
	m->members.n = f->lead.n;
}

void gw_flip_propose(struct gw_flip *f)
{
	for (uint32_t i = 0; i < f->lead.n; i++)
		if (!gw_flip_is_self(f, f->lead.members[i].host) && !f->lead.reported[i])
			propose_to(f, f->lead.members[i].host);
}

/* What stands in for a host whose engine computes, where all are looked at, this one included. staged: and ready to be committed. */
struct view {
	const uint8_t *id, *instance, *run, *staged_run;
	uint64_t served, staged;
};

static int view_at(const struct gw_flip *f, size_t i, struct view *v)
{
	const struct host *h = &f->hosts[i];
	const struct gw_flip_local *l = &f->local;

	if (i == GW_FLIP_HOSTS_MAX) {
		*v = (struct view){f->self, l->instance, l->run, l->staged_run, l->served, l->unready ? GW_VERSION_NONE : l->staged};
		return l->served != GW_VERSION_NONE && !l->waits;
	}
	*v = (struct view){h->id, h->instance, h->run, h->staged_run, h->served, h->unready ? GW_VERSION_NONE : h->staged};
	return h->used && h->served != GW_VERSION_NONE && h->phase != SAID_WAITS;
}

static int has_staged(const struct view *v, const uint8_t run[16], uint64_t to)
{
	return v->staged == to && !memcmp(v->staged_run, run, 16);
}

static int serves_it(const struct view *v, const uint8_t run[16], uint64_t to)
{
	return v->served != GW_VERSION_NONE && v->served >= to && !memcmp(v->run, run, 16);
}

/* How many would take part in a flip to that version; 0 where some could not follow. */
static uint32_t followers(const struct gw_flip *f, const uint8_t run[16], uint64_t to)
{
	uint32_t n = 0;
	struct view v;

	for (size_t i = 0; i <= GW_FLIP_HOSTS_MAX; i++) {
		if (!view_at(f, i, &v))
			continue;
		if (has_staged(&v, run, to))
			n++;
		else if (!serves_it(&v, run, to))
			return 0;
	}
	return n;
}

int gw_flip_lacks(const struct host *h, const uint8_t run[16], uint64_t to)
{
	struct view v = {h->id, h->instance, h->run, h->staged_run, h->served, h->staged};

	return h->phase != SAID_WAITS && h->served != GW_VERSION_NONE && !has_staged(&v, run, to) && !serves_it(&v, run, to);
}

static void start_attempt(struct gw_flip *f, const uint8_t run[16], uint64_t to)
{
	struct lead *l = &f->lead;
	struct gw_attempt id;
	struct view v;

	memset(l, 0, sizeof *l);
	l->open = 1;
	l->number = f->next++;
	l->to = to;
	memcpy(l->run, run, sizeof l->run);
	l->until_ns = f->now_ns + f->report_max_ns;
	for (size_t i = 0; i <= GW_FLIP_HOSTS_MAX; i++) {
		if (!view_at(f, i, &v) || !has_staged(&v, run, to))
			continue;
		memcpy(l->members[l->n].host, v.id, 32);
		memcpy(l->members[l->n++].instance, v.instance, 16);
	}
	gw_flip_persist(f);
	gw_flip_propose(f);
	id.number = l->number;
	memcpy(id.coordinator, f->self, sizeof id.coordinator);
	if (has_staged(&(struct view){.staged = f->local.staged, .staged_run = f->local.staged_run}, run, to))
		gw_flip_begin(f, &id, l->members, l->n);
}

/* Whether all that are alive have said where they are, and none is in an attempt. */
static int all_rest(const struct gw_flip *f)
{
	if (f->too_many)
		return 0;
	for (size_t i = 0; i < GW_FLIP_HOSTS_MAX; i++) {
		const struct host *h = &f->hosts[i];

		if (h->used && (!h->heard || (h->phase != SAID_OVER && h->phase != SAID_POISONED && h->phase != SAID_WAITS)))
			return 0;
	}
	return 1;
}

static int coordinates(const struct gw_flip *f)
{
	for (size_t i = 0; i < GW_FLIP_HOSTS_MAX; i++) {
		const struct host *h = &f->hosts[i];

		if (h->used && h->served != GW_VERSION_NONE && h->phase != SAID_WAITS && memcmp(h->id, f->self, sizeof h->id) < 0)
			return 0;
	}
	return f->local.served != GW_VERSION_NONE;
}

void gw_flip_consider(struct gw_flip *f)
{
	const struct gw_flip_local *l = &f->local;
	struct view v, best = {.staged = GW_VERSION_NONE};
	uint32_t n = 0;

	if (f->part.phase != GW_FLIP_NONE || f->lead.open || l->served == GW_VERSION_NONE || l->waits || l->unsure || l->stages || !all_rest(f) ||
	    gw_flip_is_behind(f) || gw_flip_is_asked(f))
		return;
	if (l->staged != GW_VERSION_NONE && !l->several && followers(f, l->staged_run, l->staged) == 1) {
		f->part.id = (struct gw_attempt){.number = 0};
		gw_flip_enter(f, GW_FLIP_SOLO);
		gw_flip_act(f, GW_FA_COMMIT);
		return;
	}
	if (f->lead.rests || !coordinates(f))
		return;
	for (size_t i = 0; i <= GW_FLIP_HOSTS_MAX; i++) {
		if (!view_at(f, i, &v) || v.staged == GW_VERSION_NONE || (best.staged != GW_VERSION_NONE && v.staged <= best.staged))
			continue;
		n = followers(f, v.staged_run, v.staged);
		if (n > 1 || (n == 1 && i == GW_FLIP_HOSTS_MAX)) /* one alone does it alone */
			best = v;
	}
	if (best.staged != GW_VERSION_NONE)
		start_attempt(f, best.staged_run, best.staged);
}

void gw_flip_on_report(struct gw_flip *f, const uint8_t from[32], const struct gw_m_island_report *m)
{
	struct gw_attempt id = {.number = m->number};
	enum gw_decision d = gw_flip_own(f, m->number);

	memcpy(id.coordinator, f->self, sizeof id.coordinator);
	if (f->lead.open && f->lead.number == m->number)
		gw_flip_reported_by(f, from, m->err < 0 && m->err > -1000 ? (int)m->err : m->err ? GW_EINVAL : 0);
	else if (d != GW_DECISION_OPEN)
		gw_flip_tell(f, from, &id, d);
}

int gw_flip_may_stage(const struct gw_flip *f)
{
	const struct gw_flip_local *l = &f->local;
	int missing = 0;
	struct view v;

	for (size_t i = 0; i < GW_FLIP_HOSTS_MAX; i++) {
		if (!view_at(f, i, &v) || serves_it(&v, l->staged_run, l->staged))
			continue;
		if (f->hosts[i].staged != GW_VERSION_NONE && f->hosts[i].staged > l->staged && !memcmp(v.staged_run, l->staged_run, 16))
			return 1;
		missing |= f->hosts[i].staged == GW_VERSION_NONE && !f->hosts[i].stages;
	}
	return missing;
}

int gw_flip_all_have(const struct gw_flip *f, const uint8_t run[16], uint64_t version)
{
	for (size_t i = 0; i < GW_FLIP_HOSTS_MAX; i++)
		if (f->hosts[i].used && gw_flip_lacks(&f->hosts[i], run, version))
			return 0;
	return 1;
}
