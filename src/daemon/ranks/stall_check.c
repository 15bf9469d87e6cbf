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

/* `cause` begins with a space. Returns the remedy. */
static const char *find_cause(const struct gw_version_driver *driver, char cause[GW_LATE_RANKS_BYTES])
{
	static const char check_ranks[] =
		"if this lasts, check whether those processes are frozen or stuck in a collective";
	const struct gw_publisher *p = driver->publisher;
	const struct gw_rank_version *v = driver->version;
	const unsigned activity = p->meter.activity;

	if (v->phase == GW_VERSION_OPEN && v->waiting < v->ranks && !v->intakes) {
		gw_version_list_late(v, cause);
		return check_ranks;
	}
	if (!gw_publisher_is_busy(p) && !gw_repair_has_base(p->repair) && waiting_rank(p)) {
		(void)snprintf(cause, GW_LATE_RANKS_BYTES, " rank %u is waiting for rank 0", waiting_rank(p)->index);
		return check_ranks;
	}
	(void)snprintf(cause, GW_LATE_RANKS_BYTES, " the daemon is %s",
		       activity ? gw_activity_label(activity) : "reading or writing files");
	return "no action is needed, and `godwit seed status` shows the progress";
}

static void describe(const struct gw_version_driver *driver, uint64_t stalled_ns, struct gw_diag *out)
{
	char cause[GW_LATE_RANKS_BYTES];

	(void)find_cause(driver, cause);
	(void)gw_diag_set(out, GW_ETIMEOUT, "the next version of %s has not advanced for %llu s:%s",
			  driver->publisher->policy, (unsigned long long)(stalled_ns / 1000000000), cause);
}

void gw_connection_explain_wait(const struct gw_rank_connection *c, char text[GW_RANK_REASON_BYTES])
{
	const enum gw_rank_phase phase = c->rank.phase;
	const bool is_behind_another = phase == GW_RANK_WAITING && gw_publisher_is_busy(c->driver->publisher);
	char cause[GW_LATE_RANKS_BYTES];
	const char *remedy;

	text[0] = 0;
	if (phase == GW_RANK_IDLE || phase == GW_RANK_PUTTING || phase == GW_RANK_FETCHING || phase == GW_RANK_REFUSED)
		return;
	remedy = find_cause(c->driver, cause);
	(void)snprintf(text, GW_RANK_REASON_BYTES, "%s%s; %s",
		       is_behind_another ? "another publication comes first, in which " : "", cause + 1, remedy);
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
