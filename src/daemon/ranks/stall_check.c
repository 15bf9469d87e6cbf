/* Finds a publication that has begun and makes no progress, and says what it is waiting for. */
#include <stdio.h>

#include "base/map.h"
#include "daemon/ranks/server.h"

enum { CHECK_MS = 1000 };

static const struct gw_rank *waiting_rank(const struct gw_publisher *p)
{
	const struct gw_rank *rank = p->machine->lanes[p->lane].ranks;

	while (rank && rank->phase != GW_RANK_WAITING)
		rank = rank->next;
	return rank;
}

/* Returns a number that changes whenever the ranks or the daemon advance. */
static uint64_t progress_of(const struct gw_version_driver *driver)
{
	const struct gw_publisher *p = driver->publisher;
	const struct gw_rank_version *v = driver->version;
	const uint64_t counts[] = {
		v->phase,      v->progress_ns,	  v->waiting,	  p->rec.newest,
		p->meter.done, p->meter.began_ns, p->meter.tasks, (uintptr_t)gw_publish_travelling(p->machine)};

	return gw_siphash13(0, 0, counts, sizeof counts);
}

enum delay { BY_RANKS, BY_RANK_0, BY_DAEMON };

static enum delay find_delay(const struct gw_version_driver *driver)
{
	const struct gw_publisher *p = driver->publisher;
	const struct gw_rank_version *v = driver->version;

	if (v->phase == GW_VERSION_OPEN && v->waiting < v->ranks && !v->intakes && !v->work.kind)
		return BY_RANKS;
	return !gw_publisher_is_busy(p) && !gw_repair_has_base(p->repair) && waiting_rank(p) ? BY_RANK_0 : BY_DAEMON;
}

static const char *daemons_activity(const struct gw_publisher *p)
{
	const unsigned activity = p->meter.activity;

	return activity ? gw_activity_label(activity) : "reading or writing files";
}

static void describe(const struct gw_version_driver *driver, uint64_t stalled_ns, struct gw_diag *out)
{
	const struct gw_publisher *p = driver->publisher;
	const enum delay delay = find_delay(driver);
	char cause[GW_LATE_RANKS_BYTES];

	if (delay == BY_RANKS)
		gw_version_list_late(driver->version, cause);
	else if (delay == BY_RANK_0)
		(void)snprintf(cause, sizeof cause, " rank %u is waiting for rank 0", waiting_rank(p)->index);
	else
		(void)snprintf(cause, sizeof cause, " the daemon is %s", daemons_activity(p));
	(void)gw_diag_set(out, GW_ETIMEOUT, "the next version of %s has not advanced for %llu s:%s", p->policy,
			  (unsigned long long)(stalled_ns / 1000000000), cause);
}

static bool waits_for_daemon(const struct gw_rank_connection *c)
{
	const enum gw_rank_phase phase = c->rank.phase;

	if (phase == GW_RANK_PUTTING)
		return c->is_held;
	return phase != GW_RANK_IDLE && phase != GW_RANK_FETCHING && phase != GW_RANK_REFUSED;
}

/* The rank that it names may only be slower, since no stall has been found yet. */
void gw_connection_explain_wait(const struct gw_rank_connection *c, char text[GW_RANK_REASON_BYTES])
{
	const struct gw_rank_version *v = c->driver->version;
	const bool is_queued = c->rank.phase == GW_RANK_WAITING && gw_publisher_is_busy(c->driver->publisher);
	const char *other = is_queued ? "another publication comes first, in which " : "";
	const enum delay delay = find_delay(c->driver);
	uint32_t late = 0;

	text[0] = 0;
	if (!waits_for_daemon(c))
		return;
	if (delay == BY_DAEMON) {
		(void)snprintf(text, GW_RANK_REASON_BYTES,
			       "%sthe daemon is %s; no action is needed, and `godwit seed status` shows the progress",
			       other, daemons_activity(c->driver->publisher));
		return;
	}
	while (delay == BY_RANKS && late + 1 < v->ranks && v->places[late].is_waiting)
		late++;
	(void)snprintf(text, GW_RANK_REASON_BYTES,
		       "%srank %u has not %s; if this lasts, check whether it is frozen or stuck in a collective",
		       other, late, delay == BY_RANKS && v->places[late].is_taken ? "finished" : "begun");
}

void gw_trainers_check_stalls(void *ctx)
{
	struct gw_trainers *server = ctx;
	struct gw_version_driver *const end = server->drivers + server->publishers->count;
	const uint64_t limit_ns = server->env->cfg->limits_stall;
	struct gw_diag text = {""};
	uint64_t shared = 0; /* The precisions of a policy wait for each other. */

	for (const struct gw_version_driver *driver = server->drivers; driver < end; driver++)
		if (driver->publisher->machine->precisions > 1)
			shared += progress_of(driver);
	for (struct gw_version_driver *driver = server->drivers; driver < end; driver++) {
		const int has_work = gw_publisher_is_busy(driver->publisher) || waiting_rank(driver->publisher);
		const uint64_t ns = gw_stall_observe(&driver->stall, has_work, progress_of(driver) + shared,
						     gw_trainers_in(server, 0));

		if (limit_ns && ns >= limit_ns)
			describe(driver, ns, &text);
	}
	gw_node_report_trouble(server->env->node, GW_TROUBLE_NOT_PUBLISHED, text.text);
	(void)gw_timer_set(server->env->loop, &server->stall_check, gw_trainers_in(server, CHECK_MS));
}
