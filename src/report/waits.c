#include "report/waits.h"

#include <assert.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>

#define NO_ACTION "no action is needed, and `godwit health` shows the progress"
#define START_ONE "start an engine with `godwit serve`"

static const struct {
	const char *one, *many;
} subjects[GW_WAITER_KINDS] = {
	[GW_WAITER_UPDATE] = {"an update call", "update calls"},
	[GW_WAITER_PAUSE] = {"a call to pause", "calls to pause"},
	[GW_WAITER_CALL] = {"a control call", "control calls"},
	[GW_WAITER_COMMAND] = {"`godwit wait`", "`godwit wait` commands"},
	[GW_WAITER_REQUESTS] = {"a request", "requests"},
	[GW_WAITER_STREAMS] = {"a request that has lost its island", "requests that have lost their islands"},
	[GW_WAITER_EVALUATIONS] = {"an evaluation", "evaluations"},
	[GW_WAITER_REFUSED] = {"a rollout", "rollouts"},
};

struct explanation {
	enum gw_outlook outlook;
	const char *reason, *cause, *remedy;
};

/* The reasons that apply unless the islands have a better one. */
static const struct explanation explanations[GW_AWAITED_KINDS] = {
	[GW_AWAITS_REPLIES] = {GW_OUTLOOK_UNDER_WAY, "requests", "earlier requests have not ended",
			       "let them finish, or end them with POST /abort_requests"},
	[GW_AWAITS_ABORT] = {GW_OUTLOOK_UNDER_WAY, "abort", "the aborted requests have not ended",
			     "if this lasts, read the engine's log"},
	[GW_AWAITS_DAEMON] = {GW_OUTLOOK_UNDER_WAY, "daemon", "this host's daemon does not answer",
			      "if this lasts, check that it is not frozen, or start it with `godwit up`"},
	[GW_AWAITS_TRAINER] = {GW_OUTLOOK_UNDER_WAY, "unpublished", "that has not been published",
			       "check that number, and that the trainer is running"},
	[GW_AWAITS_PUBLISHER] = {GW_OUTLOOK_UNDER_WAY, "publishing", "the pool's host is still publishing",
				 "no action is needed, and `godwit seed status` shows the progress"},
	[GW_AWAITS_FILE_SYSTEM] = {GW_OUTLOOK_UNDER_WAY, "file_system",
				   "the file system of its directory does not answer",
				   "check that mount on the pool's host"},
	[GW_AWAITS_DISK] = {GW_OUTLOOK_UNDER_WAY, "disk", "the pool is still saving its state",
			    "check the disk of host.state on the pool's host"},
	[GW_AWAITS_REQUESTS] = {GW_OUTLOOK_UNDER_WAY, "requests", "earlier requests are still waiting at the pool",
				"let them finish, or end them with POST /abort_requests"},
	[GW_AWAITS_ANSWER] = {GW_OUTLOOK_UNDER_WAY, "answer", "the islands have not answered it yet",
			      "if this lasts, `godwit health` shows what they are doing"},
	[GW_AWAITS_ROOM] = {GW_OUTLOOK_ROUTINE, "full", "all suitable engines are full",
			    "further islands would shorten the wait"},
	[GW_AWAITS_MEMORY] = {GW_OUTLOOK_UNDER_WAY, "memory", "the pool is short of memory",
			      "send fewer requests at once, or raise pool.body_budget"},
	[GW_AWAITS_TRIAL] = {GW_OUTLOOK_UNDER_WAY, "crash",
			     "an engine may have crashed, and the pool tries its requests separately", NO_ACTION},
	[GW_AWAITS_UPDATE] = {GW_OUTLOOK_ROUTINE, "update", "the pool is paused for an update",
			      "the trainer resumes it afterwards"},
	[GW_AWAITS_RESUME] = {GW_OUTLOOK_UNDER_WAY, "paused", "the pool is paused",
			      "if the trainer is not about to resume it, POST /resume does"},
	[GW_AWAITS_OVERDUE_RESUME] = {GW_OUTLOOK_STUCK, "paused", "the pool has been paused for unusually long",
				      "POST /resume or the start of the next job ends the pause"},
};

static const struct explanation unsuitable = {GW_OUTLOOK_UNDER_WAY, "unsuitable",
					      "no island that is in service suits it yet",
					      "check what it asks for, if `godwit health` shows no trouble"},
				scaling = {GW_OUTLOOK_UNDER_WAY, "scaling", "a scaler has yet to start an island",
					   NO_ACTION},
				not_supplied = {GW_OUTLOOK_STUCK, "not_supplied",
						"the scaler has supplied no island for longer than a start takes",
						"read the scaler's log, or " START_ONE},
				no_island = {
					GW_OUTLOOK_STUCK, "no_island", "there is no island that could serve it",
					"run `godwit up` on a serving host, with --join if it is new, and " START_ONE};

static const struct {
	const char *reason, *one, *many, *remedy;
} conditions[GW_CONDITIONS] = {
	[GW_CONDITION_UPDATING] = {"updating", "is still taking it", "are still taking it"},
	[GW_CONDITION_CATCHING_UP] = {"catching_up", "is catching up", "are catching up"},
	[GW_CONDITION_STARTING] = {"starting", "is starting its engine", "are starting their engines"},
	[GW_CONDITION_UNREADY] = {"unready", "is not ready", "are not ready"},
	[GW_CONDITION_SILENT] = {"silent", "does not answer", "do not answer",
				 "if this lasts, check that host and the network to it"},
	[GW_CONDITION_QUEUED] = {"queued", "waits for a node", "wait for nodes"},
	[GW_CONDITION_NO_ENGINE] = {"no_engine", "has no engine", "have no engines", START_ONE},
	[GW_CONDITION_HELD] = {"held", "is held at an earlier version", "are held at earlier versions",
			       "end the hold with `godwit hold --release`"},
	[GW_CONDITION_DRAINED] = {"drained", "is drained", "are drained", "end the drain with `godwit drain --undo`"},
	[GW_CONDITION_TROUBLED] = {"troubled", "has the trouble", "have troubles such as"},
	[GW_CONDITION_REFUSES_ADAPTER] = {"refuses_adapter", "cannot load the adapter", "cannot load the adapter",
					  "read the engine's reason in `godwit health`"},
	[GW_CONDITION_FAILING] = {"failing", "has an engine that fails", "have engines that fail",
				  "read the engine's log, and restart `godwit serve`"},
	[GW_CONDITION_STUCK] = {"stuck", "has not advanced for longer than a start takes",
				"have not advanced for longer than a start takes",
				"read the output of `godwit serve` there, and restart it"},
	[GW_CONDITION_DISCONNECTED] = {"disconnected", "cannot be reached", "cannot be reached",
				       "check that host, and run `godwit up` and `godwit serve` on it"},
	[GW_CONDITION_LEAVING] = {"leaving", "is leaving", "are leaving", "start another island with `godwit serve`"},
};

/* --- the census --- */

void gw_wait_census_add(struct gw_wait_census *c, struct gw_text island, bool is_counted, enum gw_condition condition,
			enum gw_trouble trouble)
{
	struct gw_census_group *g = is_counted ? &c->counted[condition] : &c->others[condition];

	assert(condition < GW_CONDITIONS);
	if (!g->n)
		g->trouble = trouble;
	if (g->n < GW_CENSUS_NAMES)
		(void)snprintf(g->names[g->n], sizeof g->names[0], "%.*s", (int)island.n, island.p);
	g->n++;
}

enum gw_condition gw_condition_of_host(enum gw_prospect prospect, enum gw_trouble obstacle, enum gw_condition otherwise)
{
	if (prospect == GW_PROSPECT_DRAINED)
		return GW_CONDITION_DRAINED;
	if (obstacle)
		return GW_CONDITION_TROUBLED;
	return prospect == GW_PROSPECT_NO_ENGINE ? GW_CONDITION_NO_ENGINE : otherwise;
}

struct range {
	enum gw_condition first, end;
};

static const struct range coming = {GW_CONDITION_UPDATING, GW_CONDITION_NO_ENGINE},
			  blocked = {GW_CONDITION_NO_ENGINE, GW_CONDITIONS};

static uint32_t count(const struct gw_census_group groups[GW_CONDITIONS], struct range range)
{
	uint32_t n = 0;

	for (enum gw_condition k = range.first; k < range.end; k++)
		n += groups[k].n;
	return n;
}

/* --- words --- */

[[gnu::format(printf, 3, 4)]] static void append(char *text, size_t cap, const char *format, ...)
{
	const size_t n = strlen(text);
	va_list ap;

	va_start(ap, format);
	(void)vsnprintf(text + n, cap - n, format, ap);
	va_end(ap);
}

#define APPEND(text, ...) append(text, sizeof(text), __VA_ARGS__)

static void name_waiter(const struct gw_waiter *w, struct gw_wait_verdict *v)
{
	const uint64_t seconds = w->waited_ns / 1000000000;

	if (w->count == 1)
		APPEND(v->subject, "%s has", subjects[w->kind].one);
	else
		APPEND(v->subject, "%" PRIu32 " %s have", w->count, subjects[w->kind].many);
	if (w->kind == GW_WAITER_REFUSED) {
		APPEND(v->subject, " failed in the last %" PRIu64 " s", seconds);
		return;
	}
	APPEND(v->subject, " waited %" PRIu64 " s", seconds);
	if (w->version != GW_WAIT_NO_VERSION)
		APPEND(v->subject, " for version %" PRIu64 "%s%s", w->version, w->adapter[0] ? " of the adapter " : "",
		       w->adapter);
	else if (w->adapter[0])
		APPEND(v->subject, " for the adapter %s", w->adapter);
	else if (w->awaited == GW_AWAITS_ISLANDS)
		APPEND(v->subject, " for an island");
	else if (w->awaited == GW_AWAITS_REPLIES && w->kind != GW_WAITER_PAUSE)
		APPEND(v->subject, " for %s", w->count == 1 ? "its reply" : "their replies");
}

static void list_names(const char *lead, const struct gw_census_group *g, struct gw_wait_verdict *v)
{
	static_assert(GW_CENSUS_NAMES == 2);
	APPEND(v->cause, "%sthe island%s %s", lead, g->n == 1 ? "" : "s", g->names[0]);
	if (g->n == 2)
		APPEND(v->cause, " and %s", g->names[1]);
	else if (g->n > 2)
		APPEND(v->cause, ", %s and %" PRIu32 " more", g->names[1], g->n - 2);
}

static void name_group(const struct gw_census_group *g, enum gw_condition k, struct gw_wait_verdict *v)
{
	const char *remedy = k == GW_CONDITION_TROUBLED ? gw_trouble_remedy(g->trouble) : conditions[k].remedy;

	list_names(v->cause[0] ? ", and " : "", g, v);
	APPEND(v->cause, " %s", g->n == 1 ? conditions[k].one : conditions[k].many);
	if (k == GW_CONDITION_TROUBLED)
		APPEND(v->cause, " %s (%s)", gw_trouble_code(g->trouble), gw_trouble_what(g->trouble));
	if (remedy)
		APPEND(v->remedy, "%s%s", v->remedy[0] ? ", or " : "", remedy);
}

/* The counted islands are the nearer cause, so the others are named only if none of those is in the range. */
static void name_islands(const struct gw_wait_census *c, struct range range, struct gw_wait_verdict *v)
{
	const struct gw_census_group *groups = count(c->counted, range) ? c->counted : c->others;

	for (enum gw_condition k = range.first; k < range.end; k++) {
		if (!groups[k].n)
			continue;
		if (!v->reason)
			v->reason = conditions[k].reason;
		name_group(&groups[k], k, v);
	}
	v->outlook = range.first == blocked.first ? GW_OUTLOOK_STUCK : GW_OUTLOOK_UNDER_WAY;
	if (!v->remedy[0])
		APPEND(v->remedy, NO_ACTION);
}

static void explain(const struct explanation *e, struct gw_wait_verdict *v)
{
	v->outlook = e->outlook;
	v->reason = e->reason;
	APPEND(v->cause, "%s", e->cause);
	APPEND(v->remedy, "%s", e->remedy);
}

void gw_wait_sentence(const struct gw_wait_verdict *v, char out[GW_WAIT_SENTENCE_BYTES])
{
	out[0] = 0;
	append(out, GW_WAIT_SENTENCE_BYTES, "%s, because %s; %s", v->subject, v->cause, v->remedy);
}

/* --- judging --- */

static bool has_share(const struct gw_waiter *w, uint32_t islands, uint32_t lacking)
{
	return islands && (double)islands / (islands + lacking) >= w->share;
}

/* The name of a precision to which an island converts its weights is no value for --precision. */
static void name_missing_precision(const char *precision, struct gw_wait_verdict *v)
{
	APPEND(v->cause, " in the precision %s", precision);
	if (!strstr(precision, "-from-"))
		(void)snprintf(
			v->remedy, sizeof v->remedy,
			"run `godwit up --precision %s` on a serving host, with --join if it is new, and " START_ONE,
			precision);
}

static void judge_islands(const struct gw_waiter *w, const struct gw_wait_census *c, struct gw_wait_verdict *v)
{
	const uint32_t serving = c->counted[GW_CONDITION_SERVES].n + c->others[GW_CONDITION_SERVES].n;
	const uint32_t helpful = count(c->counted, coming) + count(c->others, coming);
	const uint32_t in_the_way = count(c->counted, blocked);

	v->is_met = has_share(w, serving, count(c->counted, coming) + in_the_way);
	if (v->is_met)
		explain(&unsuitable, v);
	/* The share will be reached when all that is under way has ended. */
	else if (has_share(w, serving + helpful, in_the_way))
		name_islands(c, coming, v);
	/* A scaler adds an island if there is none, but takes minutes to replace one that is in service. */
	else if (c->supply && !in_the_way)
		explain(c->supply == GW_SUPPLY_EXPECTED ? &scaling : &not_supplied, v);
	else if (in_the_way || count(c->others, blocked))
		name_islands(c, blocked, v);
	else
		explain(&no_island, v);
	if (w->precision && v->reason == no_island.reason)
		name_missing_precision(w->precision, v);
	/* A drained island does not count, so the others then make up the share. */
	if (v->outlook == GW_OUTLOOK_STUCK && serving &&
	    c->counted[GW_CONDITION_TROUBLED].n + c->counted[GW_CONDITION_STUCK].n)
		APPEND(v->remedy, "; to go on without that island, run `godwit drain` on it");
}

/* A request that is running ends only on its own island, so the worst of those islands decides. */
static void judge_replies(const struct gw_waiter *w, const struct gw_wait_census *c, struct gw_wait_verdict *v)
{
	if (count(c->counted, blocked) || count(c->counted, coming)) {
		name_islands(c, count(c->counted, blocked) ? blocked : coming, v);
		return;
	}
	explain(&explanations[w->awaited], v);
	if (c->counted[GW_CONDITION_SERVES].n)
		list_names(" on ", &c->counted[GW_CONDITION_SERVES], v);
}

void gw_wait_judge(const struct gw_waiter *w, const struct gw_wait_census *c, struct gw_wait_verdict *out)
{
	assert(w->count && w->kind < GW_WAITER_KINDS && w->awaited < GW_AWAITED_KINDS);
	*out = (struct gw_wait_verdict){};
	name_waiter(w, out);
	if (w->awaited == GW_AWAITS_ISLANDS)
		judge_islands(w, c, out);
	else if (w->awaited == GW_AWAITS_REPLIES || w->awaited == GW_AWAITS_ABORT)
		judge_replies(w, c, out);
	else if (w->awaited == GW_AWAITS_TRAINERS_HOST)
		explain(&(struct explanation){GW_OUTLOOK_STUCK, "cut_off", gw_trouble_what(GW_TROUBLE_CUT_OFF),
					      gw_trouble_remedy(GW_TROUBLE_CUT_OFF)},
			out);
	else
		explain(&explanations[w->awaited], out);
	/* Scripts wait for a coming version of the model as a matter of course. */
	if (w->kind == GW_WAITER_COMMAND && w->awaited == GW_AWAITS_TRAINER && !w->adapter[0])
		out->outlook = GW_OUTLOOK_ROUTINE;
	assert(out->reason && out->cause[0] && out->remedy[0]);
}
