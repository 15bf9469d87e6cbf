/*
 * Says which publication has the policy, and takes it through the precisions in order (proto/PUBLISH.md, "Precisions").
 *
 * A further precision publishes a version only after the first has, so a number has the same masters in all of them
 * whatever fails. Adapters do not use the base, so one of them at a time runs beside the versions. The others wait in
 * the order of their arrival, since they may belong to other jobs.
 */
#include "base/slist.h"
#include "publish/rules.h"

static int is_adapter(const struct gw_ticket *ticket)
{
	return ticket->source == GW_TICKET_ADAPTER;
}

/* Whether it is turned away while another publication has the policy. Its caller tries again, or tells the user. */
static int is_impatient(const struct gw_ticket *ticket)
{
	return !ticket->has_started && ticket->source == GW_TICKET_DIRECTORY;
}

/* Whether it lets a publication that is alive finish in all precisions. A rollback waits for that. */
static int yields(const struct gw_ticket *ticket)
{
	return is_impatient(ticket) || (!ticket->has_started && ticket->source == GW_TICKET_ROLLBACK);
}

static int is_in_last_precision(const struct gw_publish_machine *m, const struct gw_ticket *ticket)
{
	return ticket->is_for_one_precision || ticket->precision + 1 == m->precisions;
}

/* A ticket on its way keeps the first precision, whose newest version the others are made from. */
static int occupies(const struct gw_publish_machine *m, const struct gw_ticket *ticket, unsigned precision)
{
	if (is_adapter(ticket) || !ticket->has_started)
		return 0;
	/* A slow mirror must not hold up the next version. */
	if (ticket->phase == GW_TICKET_MIRRORING && is_in_last_precision(m, ticket))
		return 0;
	if (!precision && !ticket->is_for_one_precision)
		return 1;
	return ticket->precision == precision && ticket->phase == GW_TICKET_RUNNING;
}

static int is_occupied(const struct gw_publish_machine *m, unsigned precision, const struct gw_ticket *except)
{
	for (const struct gw_ticket *ticket = m->tickets; ticket; ticket = ticket->next)
		if (ticket != except && occupies(m, ticket, precision))
			return 1;
	return 0;
}

static int is_waiting_in(const struct gw_ticket *ticket, unsigned precision)
{
	return !is_adapter(ticket) && ticket->phase == GW_TICKET_WAITING && ticket->precision == precision;
}

const struct gw_ticket *gw_publish_travelling(const struct gw_publish_machine *m)
{
	for (const struct gw_ticket *ticket = m->tickets; ticket; ticket = ticket->next)
		if (!ticket->is_for_one_precision && occupies(m, ticket, 0))
			return ticket;
	return NULL;
}

int gw_publish_is_base_free(const struct gw_publish_machine *m, unsigned precision)
{
	return m->lanes[precision].version.phase == GW_VERSION_IDLE && !is_occupied(m, precision, NULL);
}

int gw_publish_is_busy(const struct gw_publish_machine *m, unsigned precision)
{
	const enum gw_version_phase phase = m->lanes[precision].version.phase;

	for (const struct gw_ticket *ticket = m->tickets; ticket; ticket = ticket->next)
		if (is_adapter(ticket) || is_waiting_in(ticket, precision) || occupies(m, ticket, precision))
			return 1;
	return phase != GW_VERSION_IDLE && phase != GW_VERSION_OVER;
}

/* --- tickets --- */

static void remove_ticket(struct gw_publish_machine *m, struct gw_ticket *ticket, enum gw_publish_action_kind kind)
{
	GW_SLIST_REMOVE(m->tickets, ticket);
	gw_act(m, kind, 0)->ticket = ticket;
}

/* A precision that has been added begins with the next publication. */
static int lacks_only_newest(const struct gw_policy_facts *further)
{
	return further->has_origin && !further->is_current;
}

static int needs_precision(const struct gw_publish_machine *m, const struct gw_ticket *ticket, unsigned precision)
{
	if (ticket->source == GW_TICKET_RESTORED)
		return lacks_only_newest(&m->facts[precision]);
	return ticket->source != GW_TICKET_ORIGINS || !m->facts[precision].has_origin;
}

static void go_to_next_precision(struct gw_publish_machine *m, struct gw_ticket *ticket)
{
	ticket->phase = GW_TICKET_WAITING;
	do {
		if (is_in_last_precision(m, ticket)) {
			remove_ticket(m, ticket, GW_DO_FINISH);
			return;
		}
		ticket->precision++;
	} while (!needs_precision(m, ticket, ticket->precision));
}

/* A further precision that has only just got its first checkpoint runs again, for the version itself. */
static int has_only_origin(const struct gw_publish_machine *m, const struct gw_ticket *ticket)
{
	if (!ticket->precision || ticket->is_for_one_precision || is_adapter(ticket))
		return 0;
	return ticket->source != GW_TICKET_ORIGINS && !m->facts[ticket->precision].is_current;
}

void gw_queue_ran(struct gw_publish_machine *m, struct gw_ticket *ticket, int err)
{
	assert(ticket->has_started && ticket->phase != GW_TICKET_WAITING);
	/* A version whose mirror has failed is still published. A further precision that fails holds up no other. */
	if (err && err != GW_EPARTLY && !ticket->precision)
		remove_ticket(m, ticket, GW_DO_FINISH);
	else if (!err && ticket->phase == GW_TICKET_RUNNING && has_only_origin(m, ticket))
		ticket->phase = GW_TICKET_WAITING;
	else
		go_to_next_precision(m, ticket);
}

void gw_queue_add(struct gw_publish_machine *m, struct gw_ticket *ticket)
{
	struct gw_ticket **at = &m->tickets;

	assert(ticket->precision < m->precisions && (!ticket->precision || ticket->is_for_one_precision));
	ticket->phase = GW_TICKET_WAITING;
	ticket->has_started = 0;
	/* A seal goes first, because the others are waiting for its version to end. */
	while (*at && ticket->source != GW_TICKET_RANKS)
		at = &(*at)->next;
	ticket->next = *at;
	*at = ticket;
}

void gw_queue_withdraw(struct gw_publish_machine *m, struct gw_ticket *ticket)
{
	if (!ticket->has_started)
		remove_ticket(m, ticket, GW_DO_TURN_AWAY);
}

static int ends_run(const struct gw_publish_machine *m, const struct gw_ticket *ticket)
{
	return gw_run_change_ends_run(gw_run_change_of(&m->facts[ticket->precision], &ticket->intent));
}

static int may_end_run(const struct gw_publish_machine *m, const struct gw_ticket *ticket)
{
	return ends_run(m, ticket) || m->facts[ticket->precision].has_lost_version;
}

static int has_live_version(const struct gw_publish_machine *m, unsigned precision)
{
	const struct gw_rank_version *v = &m->lanes[precision].version;

	if (v->phase == GW_VERSION_IDLE || v->phase == GW_VERSION_OVER)
		return 0;
	return !gw_version_is_open(v) || !gw_version_is_deserted(m, precision);
}

/* Whether a ticket that yields would have to wait for a publication that is alive. */
static int finds_policy_busy(const struct gw_publish_machine *m, const struct gw_ticket *ticket)
{
	for (const struct gw_ticket *other = m->tickets; other != ticket; other = other->next) {
		if (gw_ticket_interrupts_trainers(other)) /* A script that is turned away would end its job. */
			continue;
		if (is_impatient(other) || occupies(m, other, 0))
			return 1;
	}
	if (gw_version_is_open(&m->lanes[0].version))
		return has_live_version(m, 0);
	/* The ranks may have only a further precision left, which must follow the same version of the first. */
	for (unsigned precision = 0; precision < m->precisions; precision++)
		if (has_live_version(m, precision))
			return 1;
	return 0;
}

int gw_queue_awaits_version(const struct gw_publish_machine *m, unsigned precision)
{
	for (const struct gw_ticket *ticket = m->tickets; ticket; ticket = ticket->next)
		if (is_waiting_in(ticket, precision) && !(yields(ticket) && finds_policy_busy(m, ticket)))
			return 1;
	return 0;
}

static int is_lane_ready(const struct gw_publish_machine *m, const struct gw_ticket *ticket)
{
	const enum gw_version_phase phase = m->lanes[ticket->precision].version.phase;
	const int is_seal = ticket->source == GW_TICKET_RANKS && !ticket->has_started;

	if (phase != GW_VERSION_IDLE && !is_seal)
		return 0;
	return !is_occupied(m, ticket->precision, ticket) && !m->facts[ticket->precision].repair_has_base;
}

static void run(struct gw_publish_machine *m, struct gw_ticket *ticket)
{
	ticket->has_started = 1;
	ticket->phase = GW_TICKET_RUNNING;
	gw_act(m, GW_DO_RUN, ticket->precision)->ticket = ticket;
}

/* These tickets have nothing to publish in the first precision. */
static int only_catches_up(const struct gw_ticket *ticket)
{
	return ticket->source == GW_TICKET_ORIGINS || ticket->source == GW_TICKET_CATCH_UP ||
	       ticket->source == GW_TICKET_RESTORED;
}

static int is_first_adapter(const struct gw_publish_machine *m, const struct gw_ticket *ticket)
{
	for (const struct gw_ticket *other = m->tickets; other != ticket; other = other->next)
		if (is_adapter(other))
			return 0;
	return 1;
}

static void advance_ticket(struct gw_publish_machine *m, struct gw_ticket *ticket)
{
	if (yields(ticket) && finds_policy_busy(m, ticket)) {
		if (!is_impatient(ticket))
			return;
		if (ends_run(m, ticket))
			m->lanes[0].version.is_contested = 1;
		remove_ticket(m, ticket, GW_DO_TURN_AWAY);
		return;
	}
	if (is_adapter(ticket)) {
		if (is_first_adapter(m, ticket))
			run(m, ticket);
		return;
	}
	if (!is_lane_ready(m, ticket))
		return;
	if (!ticket->precision && only_catches_up(ticket)) {
		ticket->has_started = 1;
		go_to_next_precision(m, ticket);
	} else if (may_end_run(m, ticket) && m->facts[ticket->precision].is_deriving) {
		gw_act(m, GW_DO_STOP_DERIVING, ticket->precision);
	} else {
		run(m, ticket);
	}
}

static int is_anybody_publishing(const struct gw_publish_machine *m)
{
	for (unsigned precision = 0; precision < m->precisions; precision++) {
		if (gw_publish_is_busy(m, precision))
			return 1;
		for (const struct gw_rank *rank = m->lanes[precision].ranks; rank; rank = rank->next)
			if (rank->phase == GW_RANK_CHECKING || rank->phase == GW_RANK_WAITING)
				return 1;
	}
	return 0;
}

/* The further precisions never had the lost version, and a trainer may wait for their rollouts before it publishes
 * again. A trainer that has survived gets time to repeat the version first, because only it has the master weights. */
static void follow_restored_version(struct gw_publish_machine *m)
{
	int is_needed = 0;

	if (!m->restored_ns)
		return;
	for (unsigned precision = 1; precision < m->precisions; precision++)
		is_needed |= lacks_only_newest(&m->facts[precision]);
	if (is_needed && (!gw_publish_has_passed(m, m->restored_ns, GW_TAKEOVER_MS) || is_anybody_publishing(m)))
		return;
	m->restored_ns = 0;
	if (is_needed)
		gw_act(m, GW_DO_CATCH_UP, 0)->source = GW_TICKET_RESTORED;
}

void gw_queue_advance(struct gw_publish_machine *m)
{
	follow_restored_version(m);
	for (struct gw_ticket *ticket = m->tickets, *next; ticket; ticket = next) {
		next = ticket->next;
		if (ticket->phase == GW_TICKET_WAITING)
			advance_ticket(m, ticket);
	}
}

/* --- the versions of ranks --- */

/* Ranks need a base in each precision. A partial version keeps bits of it, so then it must be the newest version. */
static int are_precisions_ready(const struct gw_publish_machine *m, const struct gw_rank *leader)
{
	for (unsigned i = 1; i < m->precisions; i++)
		if (!(leader->begin.partial ? m->facts[i].is_current : m->facts[i].has_origin))
			return 0;
	return 1;
}

static int awaits_precisions(struct gw_publish_machine *m, const struct gw_rank *leader)
{
	if (leader->precision)
		return 0;
	if (m->catch_up == GW_CATCH_UP_RUNNING)
		return 1;
	if (are_precisions_ready(m, leader)) {
		m->catch_up = GW_CATCH_UP_NONE;
		return 0;
	}
	if (m->catch_up == GW_CATCH_UP_FAILED) /* The version opens, so that all its ranks hear of that. */
		return 0;
	m->catch_up = GW_CATCH_UP_RUNNING;
	gw_act(m, GW_DO_CATCH_UP, 0)->source = leader->begin.partial ? GW_TICKET_CATCH_UP : GW_TICKET_ORIGINS;
	return 1;
}

/* A rewind needs an intact store, and a repair needs the base that the last version has restored. */
static int awaits_repair(const struct gw_publish_machine *m, const struct gw_rank *leader)
{
	const struct gw_policy_facts *facts = &m->facts[leader->precision];
	const struct gw_rank_version *last = &m->lanes[leader->precision].version;

	if (facts->repair_has_base)
		return 1;
	return facts->store == GW_STORE_BEING_REPAIRED &&
	       (leader->begin.rewind || last->is_restoring || last->is_collecting);
}

int gw_queue_may_open(struct gw_publish_machine *m, const struct gw_rank *leader)
{
	const unsigned precision = leader->precision;
	const struct gw_policy_facts *facts = &m->facts[precision];
	const struct gw_ticket *travelling = gw_publish_travelling(m);

	assert(!leader->index && leader->phase == GW_RANK_WAITING);
	/* Ranks that reconnect may begin a further precision first. That ticket and they would wait for each other. */
	if (travelling && travelling->source == GW_TICKET_RESTORED)
		return 0;
	if (!gw_publish_is_base_free(m, precision) || gw_queue_awaits_version(m, precision) || awaits_repair(m, leader))
		return 0;
	/* The ranks read the chain that a new anchor of the old run would let the store evict. */
	if (leader->begin.rewind && leader->begin.version <= facts->newest && facts->is_deriving) {
		gw_act(m, GW_DO_STOP_DERIVING, precision);
		return 0;
	}
	return !awaits_precisions(m, leader);
}

static int has_first_failed(const struct gw_publish_machine *m, uint32_t index, uint64_t token)
{
	const struct gw_version_outcome *first = &m->lanes[0].outcome;

	return first->err && first->tokens[index] == token;
}

int gw_queue_first_has_failed(const struct gw_publish_machine *m, const struct gw_rank *rank)
{
	return rank->precision && has_first_failed(m, rank->index, rank->begin.token);
}

/* After a restart of the daemon, the ranks may not yet have begun the first precision again. */
static int may_first_still_come(const struct gw_publish_machine *m, const struct gw_rank_version *v)
{
	if (m->lanes[0].version.begin.token || gw_publish_travelling(m))
		return 0;
	return !gw_publish_has_passed(m, v->progress_ns, v->begin.timeout_ms);
}

static void seal(struct gw_publish_machine *m, unsigned precision)
{
	struct gw_rank_version *v = &m->lanes[precision].version;

	assert(v->phase == GW_VERSION_COMPLETE && gw_version_passes(v) == GW_PASSES && !v->work.kind && !v->intakes);
	v->phase = GW_VERSION_SEALING;
	gw_act(m, GW_DO_SEAL, precision);
}

static void follow_first(struct gw_publish_machine *m, unsigned precision)
{
	const struct gw_publish_lane *first = m->lanes;
	const struct gw_rank_version *v = &m->lanes[precision].version;
	const uint64_t token = v->begin.token;

	if (first->version.begin.token == token && first->outcome.tokens[0] != token) /* It is still at work. */
		return;
	if (has_first_failed(m, 0, token))
		gw_version_fail(m, precision, GW_FAILED_WITH_FIRST, first->outcome.err, "%s", first->outcome.why.text);
	else if (v->phase != GW_VERSION_COMPLETE)
		return;
	else if (m->facts[0].has_tokens && m->facts[0].tokens == gw_version_tokens(v))
		seal(m, precision);
	else if (!may_first_still_come(m, v))
		gw_version_fail(m, precision, GW_FAILED_BY_FAULT, GW_EINTR,
				"the newest version of the first precision is not from these ranks");
}

void gw_queue_seal_in_order(struct gw_publish_machine *m, unsigned precision)
{
	const struct gw_rank_version *v = &m->lanes[precision].version;

	if (precision && gw_version_can_fail(v))
		follow_first(m, precision);
	else if (v->phase == GW_VERSION_COMPLETE)
		seal(m, precision);
}
