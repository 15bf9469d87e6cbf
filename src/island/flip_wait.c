#include <string.h>

#include "island/flip_inside.h"
#include "engine/table.h"

/* Which of two versions goes on where engines hold both: above 0 the first. */
static int compare(const uint8_t run[16], uint64_t version, const uint8_t other_run[16], uint64_t other)
{
	int c = memcmp(run, other_run, 16);

	return c ? c : version > other ? 1 : version < other ? -1 : 0;
}

/* Against what this host's engine holds. */
static int against(const struct gw_flip *f, const struct host *h)
{
	return compare(h->run, h->served, f->local.run, f->local.served);
}

int gw_flip_is_at_rest(const struct host *h)
{
	return h->heard && (h->phase == SAID_OVER || h->phase == SAID_POISONED || h->phase == SAID_WAITS);
}

/* The i-th host, where it is at rest and its engine computes, or waits, as `phase` says. */
static const struct host *engine_at(const struct gw_flip *f, size_t i, enum said phase)
{
	const struct host *h = &f->hosts[i];

	return h->used && h->heard && h->phase == phase && h->served != GW_VERSION_NONE ? h : NULL;
}

/* Those that wait count only while none computes: it is they who follow. */
int gw_flip_is_behind(const struct gw_flip *f)
{
	const struct host *h;
	int computes = !f->local.waits;

	if (f->part.phase != GW_FLIP_NONE || f->local.served == GW_VERSION_NONE)
		return 0;
	for (size_t i = 0; i < GW_FLIP_HOSTS_MAX; i++)
		if ((h = engine_at(f, i, SAID_OVER)) != NULL) {
			if (against(f, h) > 0)
				return 1;
			computes = 1;
		}
	for (size_t i = 0; i < GW_FLIP_HOSTS_MAX && !computes; i++)
		if ((h = engine_at(f, i, SAID_WAITS)) != NULL && against(f, h) > 0)
			return 1;
	return 0;
}

int gw_flip_has_reached(const struct gw_flip *f, const uint8_t run[16], uint64_t version)
{
	const struct host *h;

	for (size_t i = 0; i < GW_FLIP_HOSTS_MAX; i++)
		if ((h = engine_at(f, i, SAID_OVER)) != NULL && h->served >= version && !memcmp(h->run, run, 16))
			return 1;
	return 0;
}

/* Its engine has left to load a version, and is expected back. */
static int is_reloading(const struct host *h)
{
	return h->used && h->stages && h->served == GW_VERSION_NONE;
}

int gw_flip_may_leave(const struct gw_flip *f, const uint8_t run[16], uint64_t version)
{
	const struct host *h;
	int any = 0;

	for (size_t i = 0; i < GW_FLIP_HOSTS_MAX; i++)
		if (f->hosts[i].used && !gw_flip_is_at_rest(&f->hosts[i]))
			return 0;
	for (size_t i = 0; i < GW_FLIP_HOSTS_MAX; i++) {
		if ((h = engine_at(f, i, SAID_WAITS)) != NULL && against(f, h) > 0)
			return 1; /* it computes as soon as nobody does with an earlier one */
		any |= h != NULL || is_reloading(&f->hosts[i]);
		if ((h = engine_at(f, i, SAID_OVER)) == NULL)
			continue;
		if ((h->staged != GW_VERSION_NONE && compare(h->staged_run, h->staged, run, version) >= 0) ||
		    memcmp(h->id, f->self, sizeof h->id) < 0)
			return 1;
		any = 1;
	}
	return !any;
}

int gw_flip_is_asked(const struct gw_flip *f)
{
	const struct host *h;

	for (size_t i = 0; i < GW_FLIP_HOSTS_MAX; i++)
		if ((h = engine_at(f, i, SAID_WAITS)) != NULL && !against(f, h))
			return 1;
	return 0;
}

void gw_flip_ask_anew(struct gw_flip *f, int answered)
{
	f->asks++;
	f->answered = (uint8_t)answered;
	if (f->local.waits)
		gw_flip_say(f);
}

/* 1 where all are at rest and none computes with another version, 2 where all have answered so. */
static int answers(const struct gw_flip *f)
{
	int all = 2;

	for (size_t i = 0; i < GW_FLIP_HOSTS_MAX; i++) {
		const struct host *h = &f->hosts[i];

		if (!h->used)
			continue;
		if (!gw_flip_is_at_rest(h) || (engine_at(f, i, SAID_OVER) && against(f, h)))
			return 0;
		if (h->answers != f->asks)
			all = 1;
	}
	return all;
}

void gw_flip_wait(struct gw_flip *f)
{
	int agreed;

	if (f->part.phase != GW_FLIP_NONE || f->local.served == GW_VERSION_NONE)
		return;
	if (gw_flip_is_behind(f)) {
		if (!f->stopped)
			gw_flip_act(f, GW_FA_WAIT);
		f->stopped = 1;
		return;
	}
	if (!f->local.waits || f->local.unsure)
		return;
	agreed = answers(f);
	if (agreed == 2 && (f->answered || !gw_flip_others(f))) {
		f->local.waits = 0;
		gw_flip_act(f, GW_FA_GO);
		gw_flip_say(f);
	} else if (agreed == 2 || (!agreed && f->answered)) {
		gw_flip_ask_anew(f, agreed == 2);
	}
}

/* --- for people --- */

void gw_flip_view(const struct gw_flip *f, struct gw_flip_view *v)
{
	*v = (struct gw_flip_view){.phase = f->part.phase, .since_ns = f->since_ns, .to = f->part.to, .staged = f->local.staged,
				   .behind = gw_flip_is_behind(f), .waits = f->local.waits};
}

static int is_missing(struct gw_flip *f, const uint8_t host[32])
{
	for (uint32_t i = 0; i < f->part.n; i++)
		if (!memcmp(f->part.members[i].host, host, 32))
			return !f->part.adopted[i] && !gw_flip_is_over_it(f, &f->part.members[i]);
	return 0;
}

int gw_flip_waits_for(struct gw_flip *f, const uint8_t host[32])
{
	const struct host *h = gw_flip_find(f, host);
	const struct gw_flip_local *l = &f->local;

	if (f->part.phase == GW_FLIP_REPORTED)
		return !memcmp(f->part.id.coordinator, host, 32);
	if (f->part.phase == GW_FLIP_ADOPTED)
		return is_missing(f, host);
	if (!h || !gw_flip_is_at_rest(h))
		return h != NULL;
	if (l->waits)
		return h->answers != f->asks || (h->phase == SAID_OVER && h->served != GW_VERSION_NONE && against(f, h));
	return l->staged != GW_VERSION_NONE && gw_flip_lacks(h, l->staged_run, l->staged);
}
