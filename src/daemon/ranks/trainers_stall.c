/* Finds a publication that has begun and makes no progress, and says what it is waiting for. */
#include <stdio.h>

#include "base/map.h"
#include "daemon/publish/publish_inside.h"
#include "daemon/ranks/trainers_inside.h"

enum { CHECK_MS = 1000 };

static const struct gw_rank *waiting_rank(const struct gw_round *r)
{
	const struct gw_rank *k = r->all->ranks;

	while (k && (k->round != r || k->state != GW_RANK_WAITING))
		k = k->next;
	return k;
}

/* Returns a number that changes whenever the ranks or the daemon advance. */
static uint64_t progress_of(const struct gw_round *r)
{
	const struct gw_publisher *p = r->publisher;
	const uint64_t counts[] = {r->phase,	  r->heard_ns,	     r->ended,	     p->rec.newest,
				   p->meter.done, p->meter.began_ns, p->meter.tasks, (uintptr_t)p->task};

	return gw_siphash13(0, 0, counts, sizeof counts);
}

static void describe(const struct gw_round *r, uint64_t stalled_ns, struct gw_diag *out)
{
	const unsigned activity = r->publisher->meter.activity;
	char cause[GW_ROUND_LATE_BYTES];

	if (r->phase == GW_ROUND_OPEN && r->ended < r->ranks && !r->taking)
		gw_round_list_late(r, cause);
	else if (!gw_publisher_is_busy(r->publisher) && !gw_publisher_is_repairing(r->publisher))
		(void)snprintf(cause, sizeof cause, " rank %u is waiting for rank 0", waiting_rank(r)->rank);
	else
		(void)snprintf(cause, sizeof cause, " the daemon is %s",
			       activity ? gw_activity_label(activity) : "reading or writing files");
	(void)gw_diag_set(out, GW_ETIMEOUT, "the next version of %s has not advanced for %llu s:%s",
			  gw_publisher_policy(r->publisher), (unsigned long long)(stalled_ns / 1000000000), cause);
}

void gw_trainers_check_stalls(void *trainers)
{
	struct gw_trainers *t = trainers;
	const uint64_t limit_ns = t->env->cfg->limits_stall;
	struct gw_diag text = {""};
	uint64_t shared = 0; /* The precisions of a policy wait for each other. */

	for (uint32_t i = 0; i < t->publishers->count && t->rounds->publisher->next; i++)
		shared += progress_of(&t->rounds[i]);
	for (struct gw_round *r = t->rounds; r < t->rounds + t->publishers->count; r++) {
		const int has_work = gw_publisher_is_busy(r->publisher) || waiting_rank(r);
		const uint64_t ns =
			gw_stall_observe(&r->stall, has_work, progress_of(r) + shared, gw_trainers_in(t, 0));

		if (limit_ns && ns >= limit_ns)
			describe(r, ns, &text);
	}
	gw_node_report_trouble(t->env->node, GW_TROUBLE_NOT_PUBLISHED, text.text);
	(void)gw_timer_set(t->env->loop, &t->stall_check, gw_trainers_in(t, CHECK_MS));
}
