/* What is wrong with this host and a policy: of several things, the one that is likeliest to cause the others. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/utf8.h"
#include "node/inner.h"
#include "report/exits.h"
#include "trust/role.h"

enum { WORDS = 2 * GW_RECORD_ERROR_MAX, LAG_GROWTH = 3 };

static int lasts(const struct gw_node *n, uint64_t waited_ns)
{
	return n->stall_ns && waited_ns >= n->stall_ns;
}

static int island_waits(const struct gw_node *n, char words[WORDS])
{
	return snprintf(words, WORDS, "%s", n->island.wait) > 0;
}

static enum gw_trouble stall(const struct gw_node *n, size_t i, const struct gw_board_policy *p, char words[WORDS])
{
	struct gw_waits w = gw_progress_waits(n, i, p);

	if (lasts(n, w.apply_ns)) {
		(void)island_waits(n, words);
		return GW_TROUBLE_NOT_APPLIED;
	}
	if (!lasts(n, w.fetch_ns))
		return GW_TROUBLE_NONE;
	return p->no_path ? GW_TROUBLE_NO_PATH : GW_TROUBLE_NOT_FETCHED;
}

static int falls_behind(const struct gw_node *n, size_t i, const struct gw_board_policy *p, char words[WORDS])
{
	const struct gw_waits w = gw_progress_waits(n, i, p);

	if (!lasts(n, 2 * w.behind_ns) || w.high_lag < w.low_lag + LAG_GROWTH)
		return 0;
	return snprintf(words, WORDS, "the host's lag has grown from %llu to %llu versions in %llu s, because %s",
			(unsigned long long)w.low_lag, (unsigned long long)(p->head->newest - p->served),
			(unsigned long long)(w.behind_ns / GW_MESH_SECOND),
			p->fetched == GW_VERSION_NONE || p->fetched < p->served + (p->head->newest - p->served) / 2 ? "patches arrive too slowly"
									      : "its island applies them too slowly") > 0;
}

static struct gw_publisher_trouble *publisher_of(const struct gw_node *n, const char *policy)
{
	for (size_t i = 0; i < n->publisher_count; i++)
		if (!strcmp(n->publishers[i].policy, policy))
			return &n->publishers[i];
	return NULL;
}

static enum gw_trouble quote(const struct gw_publisher_trouble *own, char words[WORDS])
{
	(void)snprintf(words, WORDS, "%s", own->text);
	return own->trouble;
}

/* Where words stay empty, those of the report do. */
static enum gw_trouble find(const struct gw_node *n, size_t i, const struct gw_board_policy *p,
			    const struct gw_r_host_status *r, char words[WORDS])
{
	enum gw_trouble said = (enum gw_trouble)r->trouble, stalled;
	const struct gw_publisher_trouble *own = publisher_of(n, p->policy);
	int disk_err = n->state_err ? n->state_err : gw_progress_disk(n);

	if (said == GW_TROUBLE_POISONED || gw_trouble_is_engine_down(said)) /* `wait` goes by these */
		return said;
	if (said == GW_TROUBLE_DISK || said == GW_TROUBLE_ENGINE_FAILED)
		return said;
	if (disk_err) {
		(void)snprintf(words, WORDS, "cannot write to disk: %s", gw_err_text(disk_err));
		return GW_TROUBLE_DISK;
	}
	if (gw_node_policy_words(p, words, WORDS))
		return GW_TROUBLE_CONTRADICTED;
	if (own && gw_trouble_is_unhealthy(own->trouble))
		return quote(own, words);
	for (enum gw_trouble t = GW_TROUBLE_NONE; t < GW_TROUBLES; t++)
		if (n->troubles[t][0] && snprintf(words, WORDS, "%s", n->troubles[t]) > 0)
			return t;
	if ((stalled = stall(n, i, p, words)))
		return stalled;
	if (gw_trouble_is_unhealthy(said))
		return said;
	if (p->stale)
		return GW_TROUBLE_STALE;
	if (said != GW_TROUBLE_RELOADS && falls_behind(n, i, p, words)) /* `serve` goes by that note */
		return GW_TROUBLE_FALLING_BEHIND;
	/* `serve` goes by the note about a reload while its engine is detached. Otherwise that must not hide a stuck trainer. */
	if (r->has_pool && n->pool->r.trouble && (said != GW_TROUBLE_RELOADS || (r->ranks && n->pool->r.trouble == GW_TROUBLE_NO_ISLAND))) {
		(void)snprintf(words, WORDS, "%.*s", (int)n->pool->r.last_error.n, n->pool->r.last_error.p);
		return (enum gw_trouble)n->pool->r.trouble;
	}
	if (own && own->trouble && !r->last_error.n)
		return quote(own, words);
	if (p->build_ns && !r->last_error.n &&
	    snprintf(words, WORDS, "the host is waiting for a host of its region to build an anchor") > 0)
		return said ? said : GW_TROUBLE_WAITS;
	return r->ranks && !r->last_error.n && island_waits(n, words) ? GW_TROUBLE_WAITS : said;
}

/* A starting engine is only a note, which would hide the host's other troubles. With their words it is a trouble again.
 * It may not take versions yet, and askers find the pool's stuck waits themselves. */
static void look_behind_start(const struct gw_node *n, size_t i, const struct gw_board_policy *p,
			      const struct gw_r_host_status *r, char words[WORDS])
{
	struct gw_r_host_status rest = *r;
	char more[WORDS] = "";
	enum gw_trouble t;

	rest.trouble = GW_TROUBLE_NONE;
	t = find(n, i, p, &rest, more);
	if (t == GW_TROUBLE_NOT_APPLIED || t == GW_TROUBLE_FALLING_BEHIND || t == GW_TROUBLE_NO_ISLAND)
		return;
	if (gw_trouble_is_unhealthy(t))
		(void)snprintf(words, WORDS, "the engine is starting, and %s%s%.*s", gw_trouble_what(t), more[0] ? ": " : "",
			       GW_RECORD_ERROR_MAX, more);
}

void gw_trouble_find(const struct gw_node *n, size_t i, const struct gw_board_policy *p, struct gw_r_host_status *r,
		     char room[GW_RECORD_ERROR_MAX + 1])
{
	char words[WORDS] = "";

	r->trouble = (uint8_t)find(n, i, p, r, words);
	if (r->trouble == GW_TROUBLE_ENGINE_SILENT && gw_record_trouble(r) == GW_TROUBLE_NO_ENGINE)
		look_behind_start(n, i, p, r, words);
	/* What is wrong now comes first, and `serve` goes by the note about a reload. */
	if (r->crashes && r->crash_age_s < GW_CRASH_UNHEALTHY_S && !gw_trouble_is_unhealthy(r->trouble) &&
	    r->trouble != GW_TROUBLE_RELOADS && (r->trouble || !r->last_error.n)) {
		r->trouble = GW_TROUBLE_CRASHED;
		(void)snprintf(words, WORDS, "the daemon crashed: %.*s", (int)r->crash_cause.n, r->crash_cause.p);
	}
	if (words[0])
		r->last_error = (struct gw_text){room, gw_utf8_clean(room, GW_RECORD_ERROR_MAX + 1, words)};
	gw_trouble_mark_clone(n, GW_HOST_SELF, r, room);
}

void gw_trouble_mark_clone(const struct gw_node *n, gw_host host, struct gw_r_host_status *r,
			   char room[GW_RECORD_ERROR_MAX + 1])
{
	const struct gw_clone *clone = gw_mesh_clone(n->mesh, host);

	if (!clone)
		return;
	(void)snprintf(room, GW_RECORD_ERROR_MAX + 1, "one identity is in use at %s and at %s", clone->address[0],
		       clone->address[1]);
	r->trouble = GW_TROUBLE_CLONED;
	r->last_error = gw_text_of(room);
	/* `wait` does not count a host in this state. */
	if (r->ranks && r->state != GW_HOST_POISONED)
		r->state = GW_HOST_WAITING;
	/* Clones take each other's connections, so an answer may get lost. `wait` must not overlook the host then. */
	if (!gw_record_answered(r))
		r->for_engines = gw_role_may(gw_roster_at(gw_mesh_roster(n->mesh), host)->record->roles, GW_RIGHT_SERVE) != 0;
}

void gw_node_report_publisher(struct gw_node *n, const char *policy, const char *run_name, uint64_t abandoned,
			      enum gw_trouble trouble, const char *text)
{
	struct gw_publisher_trouble *own = publisher_of(n, policy);

	if (!own) {
		own = reallocarray(n->publishers, n->publisher_count + 1, sizeof *own);
		if (!own)
			return; /* It is reported again with the next head. */
		n->publishers = own;
		own += n->publisher_count++;
		(void)snprintf(own->policy, sizeof own->policy, "%s", policy);
	}
	(void)gw_utf8_clean(own->run_name, sizeof own->run_name, run_name);
	own->abandoned = abandoned;
	own->trouble = trouble;
	(void)gw_utf8_clean(own->text, sizeof own->text, text);
}

void gw_node_report_trouble(struct gw_node *n, enum gw_trouble trouble, const char *text)
{
	(void)gw_utf8_clean(n->troubles[trouble], sizeof n->troubles[trouble], text);
}

void gw_node_report_wait(struct gw_node *n, const char *text)
{
	(void)snprintf(n->island.wait, sizeof n->island.wait, "%s", text);
}
