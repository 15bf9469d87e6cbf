/*
 * `godwit wait`: until a share of the islands serves a version of the newest run, or a later one. An island does when
 * all its hosts say so. One that does not answer counts against, since nobody knows what it serves; no island is no
 * share. Drained hosts take no requests, and are left out. So are hosts that the mesh has declared dead, and on a pool's
 * host the islands that are behind and for which its update calls would not wait either.
 *
 * With --adapter, the version is that adapter's, and the wait fails as soon as too many islands cannot use it.
 */
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/map.h"
#include "base/num.h"
#include "io/os/clock.h"
#include "io/os/process/bar.h"
#include "io/os/sockets/seqpacket.h"
#include "report/record.h"
#include "report/report.h"
#include "report/waits.h"
#include "tools/cli/cmd.h"
#include "tools/cli/control.h"
#include "tools/cli/status/follow.h"
#include "trust/manifest.h"
#include "trust/name.h"
#include "trust/rollback_run.h"
#include "wire/activity.h"
#include "wire/host_state.h"

/* Every host answers each round, so rounds become rarer, and keep the pace of proto/HEALTH.md. */
enum { ANSWER_MS = 60000, PAUSE_FIRST_MS = 20, PAUSE_MAX_MS = 1000, QUIET_MS = 200, NAME = 65 };
enum { OWN_ANSWER_MS = 1000, ROUND_MS = 4000 }; /* A daemon that works takes less, by itself and with all hosts. */
#define REASON_FIRST_NS UINT64_C(5000000000)
#define REASON_AGAIN_NS UINT64_C(60000000000)

struct island {
	char name[2 * NAME];
	int behind, is_out_of_service;
	int has_loaded_adapter, refuses_adapter;
	bool may_have_engine;
	enum gw_condition condition; /* of its worst host */
	enum gw_trouble obstacle;
};

/* The busy host that the progress bar shows. */
struct slowest {
	uint8_t identity[32];
	char label[GW_BAR_LABEL]; /* empty if there is none */
	uint64_t done, total;
	double weight;
};

struct waiting {
	struct args *a;
	struct control c;
	const char *adapter; /* or NULL */
	int has_seen_adapter, has_seen_version; /* of that adapter */
	char subject[96];    /* the version in words */
	uint64_t version, timeout_ns, began_ns;
	double fraction;
	char policy[NAME]; /* empty while none is known */
	uint8_t run[16];
	struct gw_report_precisions precisions;
	uint64_t newest; /* all ones if the policy has no version */
	/* of the last whole round */
	size_t hosts, islands, serving, gone, not_ready, refusing;
	char refusal[GW_RECORD_ERROR_MAX + 2 * NAME]; /* of a host that cannot use the adapter */
	struct gw_wr out_of_service; /* as in ctl_policy_states */
	int is_outdated; /* the trainer's host has another run than this host knows as the newest */
	bool has_pool, is_cut_off; /* of this host */
	char behind[256], left_out[128];
	uint64_t abandoned; /* the trainer's last version, if a rollback has abandoned the awaited one; or else 0 */
	struct gw_wait_census census;
	bool has_census;
	bool has_daemon_answered, is_daemon_silent;
	char pools_reason[GW_WAIT_SENTENCE_BYTES]; /* of this host's pool, or empty */
	char said_reason[GW_WAIT_SENTENCE_BYTES];
	uint64_t said_ns;
	struct gw_map errors; /* the lines about engines that have been printed */
	struct slowest shown, slowest; /* the latter is of the round under way */
};

static uint64_t left_ms(const struct waiting *w)
{
	return (w->timeout_ns - gw_min_u64(w->timeout_ns, gw_clock_mono_ns() - w->began_ns)) / 1000000;
}

/* An adapter may have any base. */
static int64_t base_version(const struct waiting *w)
{
	return w->adapter ? 0 : (int64_t)w->version;
}

static bool is_published(const struct waiting *w)
{
	return w->policy[0] && (int64_t)w->newest >= base_version(w);
}

/* The pool knows more, such as what a scaler is doing. */
static void find_reason(const struct waiting *w, char reason[GW_WAIT_SENTENCE_BYTES])
{
	struct gw_waiter waiter = {.kind = GW_WAITER_COMMAND, .count = 1, .version = w->version, .share = w->fraction};
	struct gw_wait_verdict verdict;

	if (w->is_daemon_silent)
		waiter.awaited = GW_AWAITS_DAEMON;
	else if ((!is_published(w) && !w->is_outdated) ||
		 (w->adapter && !w->has_seen_version && !w->pools_reason[0] && w->census.counted[GW_CONDITION_UPDATING].n))
		waiter.awaited = w->is_cut_off ? GW_AWAITS_TRAINERS_HOST : GW_AWAITS_TRAINER;
	gw_wait_judge(&waiter, &w->census, &verdict);
	if (w->pools_reason[0] && waiter.awaited == GW_AWAITS_ISLANDS)
		memcpy(reason, w->pools_reason, GW_WAIT_SENTENCE_BYTES);
	else
		(void)snprintf(reason, GW_WAIT_SENTENCE_BYTES, "%s; %s", verdict.cause, verdict.remedy);
	gw_report_clean(reason);
}

/* It is said after a few seconds, when it changes, every minute, and at the timeout. */
static void say_reason(struct waiting *w)
{
	const uint64_t now_ns = gw_clock_mono_ns(), silent_ns = now_ns - gw_max_u64(w->said_ns, w->began_ns);
	char reason[GW_WAIT_SENTENCE_BYTES];

	if ((silent_ns < REASON_FIRST_NS && left_ms(w)) || (is_published(w) && !w->has_census && !w->is_daemon_silent))
		return;
	find_reason(w, reason);
	if (!strcmp(reason, w->said_reason) && silent_ns < REASON_AGAIN_NS)
		return;
	memcpy(w->said_reason, reason, sizeof reason);
	w->said_ns = now_ns;
	progress_end();
	(void)fprintf(stderr, "godwit: waiting for %s, because %s\n", w->subject, reason);
}

/* Outwaits a daemon that is frozen, and says so. --timeout 0 is one look. */
static int await_answer(struct waiting *w, enum gw_msg_type type, uint64_t usual_ms, struct gw_msg *answer)
{
	const uint64_t asked_ns = gw_clock_mono_ns();

	while (gw_seq_wait(w->c.fd, 0, w->timeout_ns ? (int)gw_min_u64(left_ms(w), PAUSE_MAX_MS) : PAUSE_MAX_MS) ==
	       GW_ETIMEOUT) {
		const uint64_t silent_ms = (gw_clock_mono_ns() - asked_ns) / 1000000;

		w->is_daemon_silent |= silent_ms >= usual_ms || !w->has_daemon_answered;
		if (w->timeout_ns ? !left_ms(w) : silent_ms >= ANSWER_MS)
			return GW_EAGAIN;
		if (w->timeout_ns && silent_ms >= usual_ms + GW_WAIT_QUIET_NS / 1000000)
			say_reason(w);
	}
	w->has_daemon_answered = true;
	w->is_daemon_silent = false;
	return control_next(&w->c, type, 0, answer, &w->a->why);
}

/* No island will come to serve a version that a rollback has abandoned, and its trainer must not wait for ever. */
static void follow_rollback(struct waiting *w, const struct gw_r_policy_state *s)
{
	if (w->adapter || !gw_run_is_rollback_of(s->run, w->run) || w->newest < w->version || s->newest >= w->version)
		return;
	(void)snprintf(w->subject, sizeof w->subject, "the rollback from version %llu to %llu",
		       (unsigned long long)w->version, (unsigned long long)s->newest);
	w->version = s->newest;
}

static int ask_policy(struct waiting *w)
{
	const char *asked = arg_flag(w->a, "policy") ? arg_value(w->a, "policy") : w->policy;
	struct gw_msg q = {.type = GW_MSG_ctl_policies}, r;
	struct gw_r_policy_state s;
	size_t found = 0;
	int err;

	/* The pool lists whoever goes on waiting, and starts an island for them. */
	if (w->policy[0])
		q.u.ctl_policies = (struct gw_m_ctl_policies){.awaited = gw_text_of(w->policy),
							      .waited_ns = gw_clock_mono_ns() - w->began_ns,
							      .awaited_version = w->version,
							      .awaited_adapter = gw_text_of(w->adapter ? w->adapter : ""),
							      .awaited_ppm = (uint32_t)(w->fraction * 1e6)};
	err = control_send(&w->c, &q, &w->a->why);
	if (!err)
		err = await_answer(w, GW_MSG_ctl_policy_states, OWN_ANSWER_MS, &r);
	if (!err) {
		found = gw_precisions_choose(&w->precisions, r.u.ctl_policy_states.policies.v,
					     r.u.ctl_policy_states.policies.n, gw_text_of(asked), &s);
		(void)snprintf(w->pools_reason, sizeof w->pools_reason, "%.*s", (int)r.u.ctl_policy_states.wait_reason.n,
			       r.u.ctl_policy_states.wait_reason.n ? r.u.ctl_policy_states.wait_reason.p : "");
		w->out_of_service.n = 0;
		gw_wr_bytes(&w->out_of_service, r.u.ctl_policy_states.out_of_service.p, r.u.ctl_policy_states.out_of_service.n);
	}
	if (!found)
		return err;
	if (found > 1)
		return gw_diag_set(&w->a->why, GW_EINVAL, "the mesh has several policies: name one with --policy");
	(void)snprintf(w->policy, sizeof w->policy, "%.*s", (int)s.policy.n, s.policy.p);
	follow_rollback(w, &s);
	memcpy(w->run, s.run, sizeof w->run);
	w->newest = s.newest;
	return 0;
}

static int serves(const struct waiting *w, const struct gw_r_host_status *h)
{
	return h->ranks && h->served >= base_version(w) && !memcmp(h->run, w->run, sizeof w->run) &&
	       h->state != GW_HOST_POISONED && h->state != GW_HOST_WAITING && !gw_trouble_is_engine_down((enum gw_trouble)h->trouble);
}

/* The host with the most bytes left wins. The one that is shown counts double, so that the bar does not jump between equals. */
static void compare_progress(struct waiting *w, const struct gw_r_host_status *h)
{
	struct slowest s = {.done = h->done_bytes, .total = h->total_bytes};

	s.weight = (double)(s.total - gw_min_u64(s.done, s.total)) * (memcmp(h->identity, w->shown.identity, sizeof s.identity) ? 1 : 2);
	if (!h->activity || (w->slowest.label[0] && s.weight <= w->slowest.weight))
		return;
	memcpy(s.identity, h->identity, sizeof s.identity);
	(void)snprintf(s.label, sizeof s.label, "%.*s: %s", (int)h->name.n, h->name.p, gw_activity_label(h->activity));
	gw_report_clean(s.label);
	w->slowest = s;
}

/* If no island is busy, this host may still be publishing the version. A quick wait draws nothing. */
static void draw_progress(struct waiting *w)
{
	w->shown = w->slowest;
	if (gw_clock_mono_ns() - w->began_ns < QUIET_MS * 1000000ull)
		return;
	if (w->shown.label[0])
		progress_show(w->shown.label, w->shown.done, w->shown.total);
	else
		follow_policy(arg_value(w->a, "run"), arg_flag(w->a, "policy") ? arg_value(w->a, "policy") : w->policy);
}

/* Each error of an engine that has ended or stopped is printed once. */
static void show_error(struct waiting *w, const struct gw_r_host_status *h)
{
	char *line;

	if (!h->last_error.n ||
	    (h->trouble != GW_TROUBLE_ENGINE_FAILED && h->trouble != GW_TROUBLE_ENGINE_GONE && h->trouble != GW_TROUBLE_ENGINE_STOPPED) ||
	    asprintf(&line, "%.*s: %.*s", (int)h->name.n, h->name.p, (int)h->last_error.n, h->last_error.p) < 0)
		return;
	gw_report_clean(line);
	if (gw_map_get(&w->errors, line, strlen(line)) || gw_map_put(&w->errors, line, strlen(line), line, NULL)) {
		free(line);
		return;
	}
	progress_end();
	(void)fprintf(stderr, "godwit: %s\n", line);
}

static int is_out_of_service(const struct waiting *w, struct gw_text island)
{
	const char *names = (const char *)w->out_of_service.p;

	for (size_t at = 0, n; at < w->out_of_service.n; at += n + 1) {
		n = strnlen(names + at, w->out_of_service.n - at);
		if (n == island.n && !memcmp(names + at, island.p, n))
			return 1;
	}
	return 0;
}

/* A host that lists only an earlier version has yet to fetch the awaited one. */
static uint64_t adapter_state(struct waiting *w, const struct gw_r_host_status *h)
{
	struct gw_rd r;

	for (gw_rd_init(&r, h->adapters.p, h->adapters.n); !r.err && gw_rd_left(&r);) {
		const struct gw_text name = gw_text_unpack(&r);
		const uint64_t version = gw_rd_varint(&r), state = gw_rd_varint(&r);

		if (r.err || gw_text_order(name, gw_text_of(w->adapter)))
			continue;
		w->has_seen_adapter = 1;
		w->has_seen_version |= version >= w->version;
		if (version >= w->version)
			return state;
	}
	return GW_ADAPTER_FETCHING;
}

/* Of an engine that spans hosts, only the one with the gate loads the adapter, but all must have its files. */
static void judge_adapter(struct waiting *w, struct island *it, const struct gw_r_host_status *h)
{
	const uint64_t state = serves(w, h) ? adapter_state(w, h) : GW_ADAPTER_FETCHING;
	struct gw_text why = h->last_error;

	it->has_loaded_adapter |= state == GW_ADAPTER_LOADED;
	it->behind |= state != GW_ADAPTER_LOADED && (state != GW_ADAPTER_VERIFIED || h->loads_adapters);
	if (state != GW_ADAPTER_REFUSED && state != GW_ADAPTER_OUTDATED)
		return;
	it->refuses_adapter = 1;
	if (state == GW_ADAPTER_OUTDATED)
		why = gw_text_of(GW_ADAPTER_OUTDATED_TEXT);
	else if (h->trouble != GW_TROUBLE_ADAPTER || !why.n)
		why = gw_text_of("it was refused; see `godwit logs` on that host");
	(void)snprintf(w->refusal, sizeof w->refusal, "%.*s: %.*s", (int)h->name.n, h->name.p, (int)why.n, why.p);
	gw_report_clean(w->refusal);
}

/* Of a host that does not serve what is awaited. */
static enum gw_condition condition_of(const struct gw_r_host_status *h)
{
	enum gw_condition otherwise = h->prospect ? GW_CONDITION_STARTING : GW_CONDITION_UNREADY;

	if (!gw_record_answered(h))
		return GW_CONDITION_DISCONNECTED;
	if (h->is_held && !gw_record_is_drained(h))
		return GW_CONDITION_HELD;
	if (h->ranks && h->served >= 0 && !gw_record_is_engine_down(h))
		otherwise = GW_CONDITION_UPDATING;
	return gw_condition_of_host(h->prospect, gw_record_obstacle(h), otherwise);
}

/* A wait that has seen the version published follows the rollback instead. A trainer that goes back too publishes the
 * version after the rollback's again, so that one is awaited, unless the trainer may itself be waiting for it. */
static void note_abandonment(struct waiting *w, const struct gw_r_host_status *h)
{
	const int64_t version = (int64_t)w->version;

	if (w->adapter || !version || is_published(w) || memcmp(h->run, w->run, sizeof w->run) != 0 || h->head >= version)
		return;
	if (w->version == h->abandoned || (w->version < h->abandoned && h->head + 1 < version))
		w->abandoned = h->abandoned;
}

static int add_host(struct waiting *w, struct gw_map *islands, const struct gw_r_host_status *h)
{
	const struct gw_text *name = h->island.n ? &h->island : &h->name;
	int silent = h->state == GW_HOST_UNREACHABLE || h->state == GW_HOST_SUSPECT;
	const bool is_gone = h->state == GW_HOST_UNREACHABLE && h->trouble == GW_TROUBLE_DOWN;
	struct island fresh = {.condition = GW_CONDITION_UPDATING}, *it;

	w->is_outdated |= h->state == GW_HOST_SEEDING && h->head >= 0 && memcmp(h->run, w->run, sizeof w->run) != 0;
	if (!w->hosts) { /* This host comes first. */
		w->has_pool = h->has_pool;
		w->is_cut_off = h->trouble == GW_TROUBLE_CUT_OFF;
	}
	note_abandonment(w, h);
	if (silent ? !h->island.n && !h->for_engines : !h->for_engines && !h->prospect)
		return 0;
	w->gone += is_gone;
	if (is_gone || (!silent && (!h->for_engines || h->draining))) {
		gw_wait_census_add(&w->census, *name, false, condition_of(h), gw_record_obstacle(h));
		return 0;
	}
	(void)snprintf(fresh.name, sizeof fresh.name, "%.*s/%.*s", (int)h->region.n, h->region.p, (int)name->n,
		       name->p);
	it = gw_map_get(islands, fresh.name, strlen(fresh.name));
	if (!it) {
		it = malloc(sizeof *it);
		if (it)
			*it = fresh;
		if (!it || gw_map_put(islands, it->name, strlen(it->name), it, NULL)) {
			free(it);
			return GW_ENOMEM;
		}
	}
	show_error(w, h);
	it->behind |= !serves(w, h);
	if (w->adapter)
		judge_adapter(w, it, h);
	/* A host gets its gate from `godwit serve`, so the pool does not know one that has only joined. */
	it->may_have_engine |= silent || h->ranks || h->trouble == GW_TROUBLE_RELOADS || h->trouble == GW_TROUBLE_ENGINE_BUSY ||
			       h->trouble == GW_TROUBLE_ENGINE_GONE;
	it->is_out_of_service = is_out_of_service(w, *name) || (w->has_pool && !it->may_have_engine);
	if (serves(w, h))
		return 0;
	compare_progress(w, h);
	if (condition_of(h) > it->condition) {
		it->condition = condition_of(h);
		it->obstacle = gw_record_obstacle(h);
	}
	return 0;
}

static void count(struct waiting *w, const struct gw_map *islands)
{
	const struct gw_map_entry *e;

	w->islands = gw_map_count(islands);
	w->serving = w->not_ready = w->refusing = 0;
	w->behind[0] = 0;
	for (size_t at = 0; (e = gw_map_next(islands, &at));) {
		struct island *it = e->value;

		it->behind |= w->adapter && !it->has_loaded_adapter;
		w->not_ready += it->behind && it->is_out_of_service;
	}
	if (w->not_ready == w->islands) /* Then they are all that there is to wait for. */
		w->not_ready = 0;
	w->islands -= w->not_ready;
	for (size_t at = 0, n = 0; (e = gw_map_next(islands, &at));) {
		const struct island *it = e->value;
		const int behind = it->behind || w->is_outdated;

		if (w->not_ready && it->behind && it->is_out_of_service)
			continue;
		gw_wait_census_add(&w->census, gw_text_of(strchr(it->name, '/') + 1), true, behind ? it->condition : GW_CONDITION_SERVES,
			      it->obstacle);
		w->serving += !behind;
		w->refusing += it->refuses_adapter && !w->is_outdated;
		if (behind && n < sizeof w->behind)
			n += (size_t)snprintf(w->behind + n, sizeof w->behind - n, "%s%s", n ? ", " : "; still waiting for: ",
					      it->name);
	}
	gw_report_clean(w->behind);
	w->left_out[0] = 0;
	if (w->gone)
		(void)snprintf(w->left_out, sizeof w->left_out, "; left out %zu host%s that %s gone", w->gone, plural(w->gone),
			       w->gone == 1 ? "is" : "are");
	if (w->not_ready)
		(void)snprintf(w->left_out + strlen(w->left_out), sizeof w->left_out - strlen(w->left_out),
			       "; left out %zu island%s that the pool does not use", w->not_ready, plural(w->not_ready));
}

static int ask_hosts(struct waiting *w)
{
	struct gw_msg q = {.type = GW_MSG_ctl_mesh, .u.ctl_mesh.policy = gw_precisions_question(&w->precisions)}, r;
	const struct gw_wait_census last = w->census;
	struct gw_map islands;
	int err = control_send(&w->c, &q, &w->a->why);

	gw_map_init(&islands, gw_fs_nonce(w->a->fs));
	w->hosts = w->gone = 0;
	w->is_outdated = 0;
	w->census = (struct gw_wait_census){};
	w->slowest.label[0] = 0;
	for (int more = !err; more; more = !err && r.u.ctl_hosts.more) {
		err = await_answer(w, GW_MSG_ctl_hosts, ROUND_MS, &r);
		for (size_t i = 0; !err && i < r.u.ctl_hosts.hosts.n; i++, w->hosts++)
			if (gw_precisions_adopt(&w->precisions, &r.u.ctl_hosts.hosts.v[i]))
				err = add_host(w, &islands, &r.u.ctl_hosts.hosts.v[i]);
	}
	if (err) /* The timeout usually cuts the last round short, and its hosts would then seem to be missing. */
		w->census = last;
	else
		count(w, &islands);
	w->has_census |= !err;
	gw_map_free(&islands, free);
	return err;
}

/* The islands that were left out must get no request before they have the version too. */
static int raise_floor(struct waiting *w)
{
	struct gw_msg q = {.type = GW_MSG_ctl_policies, .u.ctl_policies.floor = (uint64_t)base_version(w)}, r;

	memcpy(q.u.ctl_policies.floor_run, w->run, sizeof w->run);
	if (w->adapter) {
		q.u.ctl_policies.floor_adapter = gw_text_of(w->adapter);
		q.u.ctl_policies.adapter_floor = w->version;
	}
	return w->not_ready || w->adapter ? control_ask(&w->c, &q, GW_MSG_ctl_policy_states, ANSWER_MS, &r, &w->a->why) : 0;
}

static int until_met(struct waiting *w)
{
	for (uint64_t pause_ms = PAUSE_FIRST_MS;; pause_ms = gw_min_u64(pause_ms * 3 / 2, PAUSE_MAX_MS)) {
		int err = ask_policy(w);

		if (!err && w->policy[0])
			err = ask_hosts(w);
		if (err && err != GW_EAGAIN)
			return err;
		w->a->why.text[0] = 0;
		if (w->serving && (double)w->serving / (double)w->islands >= w->fraction)
			return raise_floor(w);
		if (w->refusing && (double)(w->islands - w->refusing) / (double)w->islands < w->fraction)
			return gw_diag_set(&w->a->why, GW_EUNSUP, "%zu of %zu islands cannot serve %s; %s", w->refusing,
					   w->islands, w->subject, w->refusal);
		if (w->abandoned)
			return gw_diag_set(&w->a->why, GW_ENOTREADY,
					   "a rollback to version %llu has abandoned %s; wait for version %llu instead, or for the "
					   "trainer's next one, %llu",
					   (unsigned long long)w->newest, w->subject, (unsigned long long)w->newest,
					   (unsigned long long)w->abandoned + 1);
		say_reason(w);
		if (!is_published(w))
			w->behind[0] = 0;
		if (!left_ms(w) && w->adapter && w->islands && !w->has_seen_adapter)
			(void)snprintf(w->behind, sizeof w->behind, "; no island knows an adapter of that name");
		if (!left_ms(w))
			return gw_diag_set(&w->a->why, GW_ENOTREADY,
					   "timed out: %zu of %zu islands serve %s%s%s", w->serving, w->islands, w->subject, w->left_out,
					   w->is_daemon_silent ? "; this host's daemon does not answer" :
					   w->policy[0] ? w->behind : "; this host knows no published version of the policy");
		draw_progress(w);
		pause_ms = gw_max_u64(pause_ms, gw_report_pace_ns(w->hosts) / 1000000);
		(void)poll(NULL, 0, (int)gw_min_u64(pause_ms, left_ms(w)));
	}
}

static int options(struct waiting *w, struct args *a)
{
	const char *fraction = arg_flag(a, "fraction") ? arg_value(a, "fraction") : "1";
	char *end;
	int err = arg_u64(a, "version", 0, INT64_MAX, &w->version);

	w->fraction = strtod(fraction, &end);
	if (!arg_flag(a, "version"))
		return gw_diag_set(&a->why, GW_EINVAL, "give --version N, the version to wait for");
	w->adapter = arg_flag(a, "adapter") ? arg_value(a, "adapter") : NULL;
	if (w->adapter && !gw_name_ok(w->adapter, strlen(w->adapter), GW_ADAPTER_NAME_MAX))
		return gw_diag_set(&a->why, GW_EINVAL, "--adapter %s: expected an adapter's name, without its version", w->adapter);
	(void)snprintf(w->subject, sizeof w->subject, "version %llu%s%s", (unsigned long long)w->version,
		       w->adapter ? " of the adapter " : "", w->adapter ? w->adapter : "");
	if (*end || !(w->fraction > 0 && w->fraction <= 1))
		return gw_diag_set(&a->why, GW_EINVAL,
				   "--fraction %s: expected a number greater than 0 and at most 1", fraction);
	return err ? err : arg_duration(a, "timeout", &w->timeout_ns);
}

static int show(const struct waiting *w, int met)
{
	if (arg_flag(w->a, "json"))
		return print_json(json_pack("{s:s, s:o, s:b, s:o, s:o, s:o, s:o, s:f}", "policy", w->policy, "version",
					    json_u64(w->version), "met", met, "islands", json_u64(w->islands),
					    "serving", json_u64(w->serving), "left_out", json_u64(w->gone),
					    "not_in_pool", json_u64(w->not_ready), "took_s",
					    (double)(gw_clock_mono_ns() - w->began_ns) / 1e9),
				  &w->a->why);
	if (met)
		(void)printf("%zu of %zu islands serve %s or a later one%s%s\n", w->serving, w->islands,
			     w->subject, w->left_out, w->behind);
	return 0;
}

/* A daemon that has stopped during the wait may be started again, as `godwit up` does to change its settings. */
static bool await_stopped_daemon(struct waiting *w, int *err)
{
	if (*err != GW_EUNREACH || !w->has_daemon_answered)
		return false;
	if (!w->is_daemon_silent)
		(void)fprintf(stderr, "godwit: %s\n", w->a->why.text);
	w->is_daemon_silent = true;
	w->a->why.text[0] = 0;
	if (!left_ms(w)) {
		*err = gw_diag_set(&w->a->why, GW_ENOTREADY, "timed out: this host's daemon does not answer");
		return false;
	}
	say_reason(w);
	(void)poll(NULL, 0, (int)gw_min_u64(PAUSE_MAX_MS, left_ms(w)));
	return true;
}

static int run(struct args *a)
{
	struct waiting w = {.a = a, .timeout_ns = UINT64_MAX, .began_ns = gw_clock_mono_ns()};
	int err = options(&w, a);

	if (err)
		return err;
	gw_wr_init(&w.out_of_service, SIZE_MAX);
	gw_map_init(&w.errors, gw_fs_nonce(a->fs));
	for (unsigned deaths = 0;;) {
		if (!(err = control_open(&w.c, arg_value(a, "run"), &a->why))) {
			err = until_met(&w);
			control_close(&w.c);
		}
		progress_end();
		if (!control_await_restart(arg_value(a, "run"), err, &deaths, left_ms(&w), &a->why) &&
		    !await_stopped_daemon(&w, &err))
			break;
	}
	gw_map_free(&w.errors, free);
	gw_wr_free(&w.out_of_service);
	if (err == GW_ENOTREADY || err == GW_EUNSUP)
		(void)show(&w, 0);
	return err ? err : show(&w, 1);
}

static const struct opt opts[] = {
	{"version", "N", "wait for this version or a later one (required)"},
	{"adapter", "NAME", "the version is that of this LoRA adapter"},
	{"fraction", "F", "share of the islands that must serve it, such as 0.75 (default: 1)"},
	{"timeout", "S", "give up after S seconds with exit code 5; 0 checks once (default: no limit)"},
	{"policy", "NAME", "policy to wait for, if the mesh has several"},
	{"json", NULL, "print the result as JSON"},
	CONTROL_OPTION_RUN,
	{NULL, NULL, NULL},
};

const struct cmd cmd_wait = {
	"wait", "", "wait until all islands, or a given share of them, serve a version", 0, 0, opts, run,
};
