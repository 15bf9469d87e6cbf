#include "report/ledger.h"

#include <stdlib.h>
#include <string.h>

#include "base/array.h"
#include "base/utf8.h"

void gw_ledger_free(struct gw_ledger *l)
{
	gw_step_logs_free(&l->steps);
	gw_step_logs_free(&l->earlier_steps);
	gw_runs_free(&l->runs);
	gw_runs_free(&l->stored_runs);
	free(l->v);
	memset(l, 0, sizeof *l);
}

struct gw_ledger_entry *gw_ledger_find(const struct gw_ledger *l, const uint8_t run[GW_RUN_BYTES], uint64_t version)
{
	for (size_t i = l->n; i-- > 0;)
		if (l->v[i].is.version == version && !memcmp(l->v[i].is.run, run, GW_RUN_BYTES))
			return &l->v[i];
	return NULL;
}

/* The entry that has to go for one more of that policy; l->n where there is room. */
static size_t one_to_go(const struct gw_ledger *l, const char *policy)
{
	size_t oldest = l->n, count = 0;

	for (size_t i = l->n; i-- > 0;)
		if (!strcmp(l->v[i].policy, policy)) {
			oldest = i;
			count++;
		}
	return count >= GW_LEDGER_POLICY_MAX ? oldest : l->n == GW_LEDGER_MAX ? 0 : l->n;
}

/* Before all later versions of its run, whatever the publisher's clock did; else by that clock. */
static size_t place_of(const struct gw_ledger *l, const struct gw_ledger_facts *f)
{
	size_t first = 0, at = 0;

	for (; at < l->n; at++) {
		if (memcmp(l->v[at].is.run, f->run, sizeof f->run))
			continue;
		if (l->v[at].is.version > f->version)
			break;
		first = at + 1;
	}
	while (at > first && l->v[at - 1].is.published_ns > f->published_ns)
		at--;
	return at;
}

struct gw_ledger_entry *gw_ledger_add(struct gw_ledger *l, const struct gw_ledger_entry *e)
{
	size_t go = one_to_go(l, e->policy), at = place_of(l, &e->is);

	if (go < l->n) {
		if (at-- <= go)
			return NULL;
		memmove(l->v + go, l->v + go + 1, (--l->n - go) * sizeof *l->v);
	}
	if (GW_ARRAY_ROOM(l->v, l->n, l->cap, 4))
		return NULL;
	memmove(l->v + at + 1, l->v + at, (l->n++ - at) * sizeof *l->v);
	l->v[at] = *e;
	return &l->v[at];
}

static void published_by(struct gw_ledger_facts *f, const struct gw_manifest *m)
{
	f->published_ns = m->created_ns;
	f->patch_bytes = m->object_bytes;
	f->anchor = m->kind == GW_KIND_ANCHOR;
	f->catch_up_bytes += f->border_bytes;
	f->border_bytes = 0;
}

struct gw_ledger_entry *gw_ledger_open(struct gw_ledger *l, const struct gw_manifest *m)
{
	struct gw_ledger_entry fresh = {.is.version = m->to}, *e = gw_ledger_find(l, m->run, m->to);

	if (m->kind != GW_KIND_TRANSITION && m->kind != GW_KIND_ANCHOR && m->kind != GW_KIND_BRIDGE)
		return NULL;
	if (e && m->created_ns < e->is.published_ns) { /* a skip or a later anchor was heard of first */
		published_by(&e->is, m);
		l->changed = 1;
	}
	if (e)
		return e;
	memcpy(fresh.is.run, m->run, sizeof m->run);
	memcpy(fresh.policy, m->policy, sizeof m->policy);
	published_by(&fresh.is, m);
	e = gw_ledger_add(l, &fresh);
	l->changed |= e != NULL;
	return e;
}

void gw_ledger_reach(struct gw_ledger *l, struct gw_ledger_entry *e, enum gw_ledger_step step, uint64_t wall_ns)
{
	if (!e || e->is.at_ns[step])
		return;
	e->is.at_ns[step] = wall_ns;
	e->news |= (uint8_t)(1u << step);
	l->changed = 1;
}

int gw_ledger_fail(struct gw_ledger *l, struct gw_ledger_entry *e, const char *error)
{
	char clean[sizeof e->error] = "";

	(void)gw_utf8_clean(clean, sizeof clean, error);
	if (!e || !strcmp(e->error, clean))
		return 0;
	memcpy(e->error, clean, sizeof clean);
	return l->changed = 1;
}
