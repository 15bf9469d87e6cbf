/* Carries out the machine's actions, and judges them by what the ranks really hold. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "publish_world.h"

enum { SLACK_MS = 2000 }; /* for the daemon's own work */

void world_fail(const struct world *w, const char *format, ...)
{
	va_list arguments;

	(void)fprintf(stderr, "FAILED at %llu ms of seed %llu: ", (unsigned long long)w->now_ms,
		      (unsigned long long)w->seed);
	va_start(arguments, format);
	(void)vfprintf(stderr, format, arguments);
	va_end(arguments);
	(void)fputc('\n', stderr);
	exit(1);
}

void world_log(const struct world *w, const char *format, ...)
{
	va_list arguments;

	if (!w->logs)
		return;
	(void)fprintf(stderr, "%8llu  ", (unsigned long long)w->now_ms);
	va_start(arguments, format);
	(void)vfprintf(stderr, format, arguments);
	va_end(arguments);
	(void)fputc('\n', stderr);
}

static struct link *link_of(const struct gw_rank *rank)
{
	return (struct link *)(void *)rank;
}

static const struct gw_rank_version *version_of(const struct world *w, unsigned precision)
{
	return &w->machine->lanes[precision].version;
}

int daemon_has_published(const struct world *w, uint64_t token)
{
	for (unsigned i = 0; i < w->published_token_count; i++)
		if (w->published_tokens[i] == token)
			return 1;
	return 0;
}

/* --- the judge --- */

/* A name that two jobs have in common tells the daemon as little as none. */
static int has_heard_two_names(const struct world *w, const struct share *shares)
{
	for (uint32_t i = 1; i < w->program.ranks; i++)
		if (memcmp(shares[i].process->names, shares[0].process->names, sizeof shares->process->names))
			return 1;
	return 0;
}

/* Whether the version's ranks are the only processes of their jobs that have ever said hello to this daemon. */
static int has_seen_only_these(const struct world *w, const struct share *shares)
{
	for (const struct process *p = w->processes; p < w->processes + w->process_count; p++) {
		if (!p->is_seen || shares[p->index].process == p)
			continue;
		for (uint32_t i = 0; i < w->program.ranks; i++)
			if (shares[i].process->start == p->start)
				return 0;
	}
	return 1;
}

static void judge_seal(struct world *w)
{
	const struct gw_rank_version *v = version_of(w, 0);
	const struct share *shares = w->shares[0];
	struct start *start = shares->process->start;
	int has_two_jobs = 0, has_two_steps = 0;

	for (uint32_t i = 1; i < v->ranks; i++) {
		has_two_jobs |= shares[i].process->start != start;
		has_two_steps |= shares[i].step != shares[0].step;
	}
	world_log(w, "version %llu is sealed", (unsigned long long)v->number);
	w->sealed++;
	if (shares->process->made_ms < w->owner_made_ms)
		world_fail(w, "a job publishes after a later one has taken over the run");
	if (!has_two_jobs && !has_two_steps) {
		start->published++;
		return;
	}
	/* This is the one exception of publish/machine.h. */
	if (!has_two_jobs || has_heard_two_names(w, shares) || !has_seen_only_these(w, shares))
		world_fail(w, "version %llu has the weights of two %s", (unsigned long long)v->number,
			   has_two_jobs ? "jobs" : "steps");
	w->mixed++;
}

static void judge_further_seal(const struct world *w)
{
	const struct gw_rank_version *v = version_of(w, 1);

	for (uint32_t i = 0; i < v->ranks; i++)
		if (!daemon_has_published(w, w->shares[1][i].token))
			world_fail(w, "a further precision is sealed with a share that the first has not published");
}

static void judge_run(const struct world *w, const struct request *request, unsigned precision)
{
	const enum gw_version_phase phase = version_of(w, precision)->phase;

	if (request->ticket.source == GW_TICKET_ADAPTER)
		return;
	if (phase != GW_VERSION_IDLE && (request->ticket.source != GW_TICKET_RANKS || phase != GW_VERSION_SEALING))
		world_fail(w, "a publication runs beside a version of ranks");
	for (const struct request *other = w->requests; other < w->requests + REQUESTS_MAX; other++)
		if (other != request && other->due_ms && other->ticket.source != GW_TICKET_ADAPTER &&
		    other->ticket.precision == precision)
			world_fail(w, "two publications run in one precision");
}

/* --- tickets --- */

static struct request *new_request(struct world *w, enum gw_ticket_source source)
{
	struct request *request = w->requests;

	while (request->is_used)
		if (++request == w->requests + REQUESTS_MAX)
			world_fail(w, "requests pile up");
	*request = (struct request){
		.ticket = {.source = source, .intent.run_name = ""}, .is_used = 1, .made_ms = w->now_ms};
	return request;
}

void daemon_request(struct world *w, enum gw_ticket_source source)
{
	world_log(w, "a request of the source %d comes", source);
	daemon_step(w,
		    (struct gw_publish_event){.kind = GW_PUBLISH_REQUEST, .ticket = &new_request(w, source)->ticket});
}

static void seal(struct world *w, unsigned precision)
{
	struct request *request = new_request(w, GW_TICKET_RANKS);

	if (precision)
		judge_further_seal(w);
	else
		judge_seal(w);
	request->precision = request->ticket.precision = precision;
	request->ticket.is_for_one_precision = version_of(w, precision)->begin.puts_precisions;
	daemon_step(w, (struct gw_publish_event){.kind = GW_PUBLISH_REQUEST, .ticket = &request->ticket});
}

static void record(struct world *w, const struct request *request)
{
	const unsigned precision = request->ticket.precision;
	const struct gw_rank_version *v = version_of(w, 0);
	struct gw_policy_facts *first = w->facts;

	if (precision) {
		w->facts[precision].newest = first->newest;
		return;
	}
	first->has_tokens = first->is_from_ranks = request->ticket.source == GW_TICKET_RANKS;
	first->newest = first->has_tokens ? v->number : first->newest + 1;
	first->tokens = gw_version_tokens(v);
	if (first->has_tokens) {
		first->owner = v->owner;
		w->owner_made_ms = w->shares[0]->process->made_ms;
	}
	w->directories += request->ticket.source == GW_TICKET_DIRECTORY;
	for (uint32_t i = 0; first->has_tokens && i < v->ranks; i++)
		w->published_tokens[w->published_token_count++] = w->shares[0][i].token;
}

static void end_run(struct world *w, struct request *request)
{
	const int err = w->has_faulty_disk && !world_draw(w, 10) ? GW_EIO : 0;

	request->due_ms = 0;
	if (err && !request->err)
		request->err = err;
	if (!err && request->ticket.source != GW_TICKET_ADAPTER)
		record(w, request);
	daemon_step(w, (struct gw_publish_event){.kind = GW_PUBLISH_RAN, .ticket = &request->ticket, .err = err});
}

static void finish(struct world *w, struct request *request)
{
	struct gw_publish_event event = {
		.precision = request->precision, .err = request->err, .text = "the disk has failed"};

	request->is_used = 0;
	if (request->ticket.source == GW_TICKET_RANKS) {
		event.kind = GW_PUBLISH_SEALED;
		event.err = request->err && request->ticket.precision != request->precision ? GW_EDOUBT : request->err;
		daemon_step(w, event);
	} else if (request->ticket.source == GW_TICKET_ORIGINS || request->ticket.source == GW_TICKET_CATCH_UP) {
		event.kind = GW_PUBLISH_CAUGHT_UP;
		daemon_step(w, event);
	}
}

/* --- ranks --- */

/* A process reads its messages when it next runs. Only the latest matters, and none follows an outcome. */
static void tell(struct world *w, const struct gw_publish_action *action)
{
	struct link *link = link_of(action->rank);
	const int is_outcome = action->kind == GW_DO_ANSWER || action->kind == GW_DO_REFUSE;

	if (link->has_outcome)
		world_fail(w, "rank %u is told more after its outcome", action->rank->index);
	link->has_outcome = is_outcome;
	link->unread = (int)action->kind + 1;
	if (action->kind == GW_DO_REFUSE)
		world_log(w, "rank %u of start %u is refused: %s", action->rank->index, link->process->start->number,
			  action->rank->why.text);
}

static void admit(struct world *w, const struct gw_publish_action *action)
{
	const struct gw_rank_version *v = version_of(w, action->precision);
	struct link *link = link_of(action->rank);
	struct process *p = link->process;
	struct share *share = &w->shares[action->precision][p->index];

	if (!action->is_new && share->token != p->token)
		world_fail(w, "rank %u goes on with the share of another process", p->index);
	*share = (struct share){p, p->step, p->token};
	link->begun = (struct gw_m_pub_begun){.job = v->begin.job};
	world_log(w, "rank %u of start %u joins with step %u, in precision %u", p->index, p->start->number, p->step,
		  action->precision);
	tell(w, action);
}

static void act(struct world *w, const struct gw_publish_action *action)
{
	struct request *request = (struct request *)(void *)action->ticket;

	switch (action->kind) {
	case GW_DO_CHECK:
		daemon_step(w, (struct gw_publish_event){.kind = GW_PUBLISH_CHECKED, .rank = action->rank, .text = ""});
		break;
	case GW_DO_ADMIT:
		admit(w, action);
		break;
	case GW_DO_CORRECT:
		if (action->rank->phase == GW_RANK_FETCHING)
			daemon_step(w, (struct gw_publish_event){.kind = GW_PUBLISH_CORRECTED,
								 .rank = action->rank,
								 .corrections = world_draw(w, 3)
											? GW_CORRECTIONS_DONE
											: GW_CORRECTIONS_PENDING});
		break;
	case GW_DO_WELCOME:
	case GW_DO_CONFIRM:
	case GW_DO_PROCEED:
	case GW_DO_ANSWER:
	case GW_DO_REFUSE:
	case GW_DO_DISCONNECT:
		tell(w, action);
		break;
	case GW_DO_WORK:
		if (w->work_ms[action->precision])
			world_fail(w, "two pieces of work run on one assembly");
		w->work_ms[action->precision] = w->now_ms + 1 + world_draw(w, 20);
		break;
	case GW_DO_SEAL:
		seal(w, action->precision);
		break;
	case GW_DO_REPORT_FAILURE:
		world_log(w, "%s", w->machine->lanes[action->precision].outcome.why.text);
		break;
	case GW_DO_CATCH_UP:
		daemon_request(w, action->source);
		break;
	case GW_DO_RUN:
		judge_run(w, request, action->precision);
		request->due_ms = w->now_ms + 1 + world_draw(w, 200);
		break;
	case GW_DO_TURN_AWAY:
		w->turned_away++;
		request->is_used = 0;
		break;
	case GW_DO_FINISH:
		finish(w, request);
		break;
	case GW_DO_SET_TIMER:
		w->timer_ms = action->at_ns / 1000000;
		break;
	default: /* The rest concerns only the base and the assembly. */
		break;
	}
}

static int has_unread_input(const struct gw_rank *rank)
{
	return link_of(rank)->phase == PROCESS_PUTTING && !link_of(rank)->process->is_frozen;
}

void daemon_step(struct world *w, struct gw_publish_event event)
{
	struct gw_publish_action action;

	w->facts[1].is_current = w->facts[1].newest == w->facts[0].newest;
	event.now_ns = w->now_ms * 1000000;
	event.facts = w->facts;
	event.has_unread_input = has_unread_input;
	gw_publish_step(w->machine, &event, &w->actions);
	if (w->is_acting)
		return;
	w->is_acting = 1;
	while (gw_publish_actions_next(&w->actions, &action))
		act(w, &action);
	w->is_acting = 0;
}

/* --- time --- */

static void end_work(struct world *w, unsigned precision)
{
	const int can_fail = w->has_faulty_disk && version_of(w, precision)->work.kind != GW_WORK_CLEAR;
	const int err = can_fail && !world_draw(w, 30) ? GW_EDIGEST : 0;

	w->work_ms[precision] = 0;
	daemon_step(w, (struct gw_publish_event){.kind = GW_PUBLISH_WORK_DONE,
						 .precision = precision,
						 .err = err,
						 .text = "the store is damaged",
						 .is_store_damaged = err && world_draw(w, 2)});
}

/* A rank may still be on its way when a request comes, and then has its own time. */
static void judge_waiting(const struct world *w, const struct request *request)
{
	const struct gw_rank_version *v = version_of(w, request->ticket.precision);
	const uint64_t since_ms = gw_max_u64(request->made_ms, v->progress_ns / 1000000);

	if (request->ticket.source == GW_TICKET_DIRECTORY && !request->ticket.has_started &&
	    w->now_ms > since_ms + GW_TAKEOVER_MS + SLACK_MS)
		world_fail(w, "a job that makes no progress has held up a directory for over 10 s");
}

static uint64_t sooner(uint64_t next_ms, uint64_t due_ms)
{
	return due_ms ? gw_min_u64(next_ms, due_ms) : next_ms;
}

void daemon_run(struct world *w)
{
	if (w->timer_ms && w->timer_ms <= w->now_ms) {
		w->timer_ms = 0;
		daemon_step(w, (struct gw_publish_event){.kind = GW_PUBLISH_TIMER});
	}
	for (unsigned i = 0; i < w->precisions; i++)
		if (w->work_ms[i] && w->work_ms[i] <= w->now_ms)
			end_work(w, i);
	for (struct request *request = w->requests; request < w->requests + REQUESTS_MAX; request++) {
		if (request->due_ms && request->due_ms <= w->now_ms)
			end_run(w, request);
		else if (request->is_used)
			judge_waiting(w, request);
	}
}

uint64_t daemon_next(const struct world *w)
{
	uint64_t next_ms = UINT64_MAX;

	for (unsigned i = 0; i < w->precisions; i++)
		next_ms = sooner(next_ms, w->work_ms[i]);
	for (const struct request *request = w->requests; request < w->requests + REQUESTS_MAX; request++)
		next_ms = sooner(next_ms, request->due_ms);
	return sooner(next_ms, w->timer_ms);
}

void daemon_start(struct world *w)
{
	if (gw_publish_new(&w->machine, w->precisions))
		world_fail(w, "there is no memory");
	w->facts[0].is_from_ranks = 0;
}

void daemon_stop(struct world *w)
{
	free(w->machine);
	gw_publish_actions_free(&w->actions);
	w->machine = NULL;
	w->timer_ms = 0;
	memset(w->work_ms, 0, sizeof w->work_ms);
	memset(w->requests, 0, sizeof w->requests);
}
