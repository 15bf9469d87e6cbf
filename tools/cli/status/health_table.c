#include "report/record.h"
#include "tools/cli/status/health_table.h"

#include <stdio.h>
#include <string.h>

#include "tools/cli/cmd.h"
#include "tools/cli/status/fleet_table.h"
#include "tools/cli/status/survey.h"

enum { WIDTH = 100, TROUBLED_SHOWN = 20, NAMED = 4, ADAPTERS_SHOWN = 48 };

/* Walks the hosts of a document; zeroed but for `doc` at first. */
struct walk {
	const json_t *doc;
	json_t *region, *island, *host, *trouble;
	size_t r, i, h;
};

static int next_host(struct walk *w)
{
	for (; (w->region = json_array_get(json_object_get(w->doc, "regions"), w->r)); w->r++, w->i = 0)
		for (; (w->island = json_array_get(json_object_get(w->region, "islands"), w->i)); w->i++, w->h = 0)
			if ((w->host = json_array_get(json_object_get(w->island, "hosts"), w->h++))) {
				w->trouble = json_object_get(w->host, "trouble");
				return 1;
			}
	return 0;
}

static enum ink ink_of(const json_t *trouble)
{
	return doc_flag(trouble, "unhealthy") ? INK_BAD : json_is_object(trouble) ? INK_NOTE : INK_GOOD;
}

/* --- words --- */

static void say_run(struct sheet *s, const json_t *doc)
{
	const json_t *head = json_object_get(doc, "head");
	const char *name = doc_text(doc, "run_name");

	if (!doc_text(doc, "policy")[0])
		sheet_say(s, INK_PLAIN, 0, "this host knows of no published version yet");
	else if (json_is_null(head))
		sheet_say(s, INK_BAD, 0, "policy %s: no version is known yet", doc_text(doc, "policy"));
	else
		sheet_say(s, INK_BOLD, 0, "run %s%s%.8s%s of policy %s: the newest version is %lld", name,
			  name[0] ? " (" : "", doc_text(doc, "run"), name[0] ? ")" : "", doc_text(doc, "policy"),
			  doc_int(head, "version"));
	if (doc_flag(head, "stale"))
		sheet_say(s, INK_BAD, 0, "EXPIRED: the trainer's host has not confirmed that version for %.0f s",
			  json_real_value(json_object_get(head, "age_s")));
}

static void say_hosts(struct sheet *s, const json_t *doc)
{
	const json_t *sum = json_object_get(doc, "summary");
	const size_t hosts = (size_t)doc_int(sum, "hosts"), regions = json_array_size(json_object_get(doc, "regions"));
	char verdict[48] = "none in trouble";

	if (doc_int(sum, "troubled"))
		(void)snprintf(verdict, sizeof verdict, "%lld in trouble", doc_int(sum, "troubled"));
	sheet_say(s, doc_flag(doc, "healthy") ? INK_GOOD : INK_BAD, 0, "%zu host%s in %zu region%s: %s", hosts,
		  plural(hosts), regions, plural(regions), verdict);
	if (doc_flag(doc, "partial"))
		sheet_say(s, INK_BAD, 0, "PARTIAL: %lld of %zu hosts answered; the figures cover only those hosts",
			  doc_int(sum, "answered"), hosts);
}

static void say_waits(struct sheet *s, const json_t *waits)
{
	const json_t *wait;

	for (size_t i = 0; (wait = json_array_get(waits, i)); i++) {
		const char *outlook = doc_text(wait, "outlook");

		sheet_say(s, !strcmp(outlook, "stuck") ? INK_BAD : !strcmp(outlook, "routine") ? INK_PLAIN : INK_NOTE, 2, "%s",
			  doc_text(wait, "text"));
	}
}

static void say_pools(struct sheet *s, const json_t *doc)
{
	char text[DOC_POOL_MAX], before[32], after[32], weights[32];

	(void)human_bytes(weights, (uint64_t)doc_int(json_object_get(doc, "summary"), "border_rx_bytes"));
	for (struct walk w = {.doc = doc}; next_host(&w);) {
		const json_t *pool = json_object_get(w.host, "pool"), *demand = json_object_get(w.host, "demand");

		if (doc_pool(w.host, text))
			sheet_say(s, doc_int(pool, "ready_islands") ? INK_PLAIN : INK_NOTE, 0, "pool on %s: %s",
				  doc_text(w.host, "name"), text);
		say_waits(s, json_object_get(pool, "waits"));
		if (demand)
			sheet_say(s, INK_PLAIN, 2, "islands wanted: %lld, because %s", doc_int(demand, "islands"),
				  doc_text(demand, "reason"));
		if (doc_int(pool, "rollout_bytes") > 0)
			sheet_say(s, INK_PLAIN, 2, "rollouts: %s, sent as %s; weights across borders: %s",
				  human_bytes(before, (uint64_t)doc_int(pool, "rollout_bytes")),
				  human_bytes(after, (uint64_t)doc_int(pool, "wire_bytes")), weights);
	}
}

static void file_under(json_t *groups, const char *key, json_t *item)
{
	if (!json_object_get(groups, key))
		json_object_set_new(groups, key, json_array());
	json_array_append(json_object_get(groups, key), item);
}

/* The pool's lines have said it already. */
static bool is_among_waits(const json_t *host)
{
	const json_t *first = json_array_get(json_object_get(json_object_get(host, "pool"), "waits"), 0);

	return !strncmp(doc_text(first, "text"), doc_error(host), strlen(doc_error(host)));
}

/* Of hosts with the same trouble. */
static void say_trouble(struct sheet *s, const json_t *hosts, int all)
{
	const json_t *trouble = json_object_get(json_array_get(hosts, 0), "trouble"), *h;
	size_t count = json_array_size(hosts), n = 0;
	char names[NAMED * 70 + 40];

	for (size_t i = 0; i < NAMED && (h = json_array_get(hosts, i)); i++)
		n += (size_t)snprintf(names + n, sizeof names - n, "%s%.64s", i ? ", " : "", doc_text(h, "name"));
	if (count > NAMED)
		(void)snprintf(names + n, sizeof names - n, " and %zu more", count - NAMED);
	sheet_gap(s);
	sheet_say(s, ink_of(trouble), 0, "%s (%s): %s", doc_text(trouble, "code"), names, doc_text(trouble, "what"));
	for (size_t i = 0; (all || i < NAMED) && (h = json_array_get(hosts, i)); i++) {
		if (doc_error(h)[0] && !is_among_waits(h))
			sheet_quote(s, doc_text(h, "name"), "", doc_error(h));
		if (doc_text(h, "notice")[0])
			sheet_quote(s, doc_text(h, "name"), "notice: ", doc_text(h, "notice"));
	}
	sheet_say(s, INK_PLAIN, 2, "to do: %s", doc_text(trouble, "remedy"));
}

static void say_troubles(struct sheet *s, const json_t *doc, enum ink ink, int all)
{
	json_t *groups = json_object(), *hosts;
	const char *code;

	for (struct walk w = {.doc = doc}; next_host(&w);)
		if (ink_of(w.trouble) == ink)
			file_under(groups, doc_text(w.trouble, "code"), w.host);
	json_object_foreach(groups, code, hosts)
		say_trouble(s, hosts, all);
	json_decref(groups);
}

/* The trouble `crashed` passes, and may be hidden by another one. These lines stay for a day. */
static void say_crashes(struct sheet *s, const json_t *doc, int all)
{
	size_t shown = 0;

	for (struct walk w = {.doc = doc}; next_host(&w);) {
		const json_t *c = json_object_get(w.host, "crashes");
		const long long crashed = doc_int(c, "crashed"), killed = doc_int(c, "killed");

		if (!json_is_object(c) || (!all && shown++ >= TROUBLED_SHOWN))
			continue;
		if (crashed)
			sheet_say(s, INK_NOTE, 0, "the daemon of %s crashed %lld time%s in the last day, last %lld min ago: %s",
				  doc_text(w.host, "name"), crashed, plural((size_t)crashed), doc_int(c, "age_s") / 60,
				  doc_text(c, "cause"));
		if (killed)
			sheet_say(s, INK_NOTE, 0,
				  "the daemon of %s was killed %lld time%s in the last day, either by SIGKILL, for lack of "
				  "memory, or with its machine",
				  doc_text(w.host, "name"), killed, plural((size_t)killed));
	}
	if (shown > TROUBLED_SHOWN)
		sheet_say(s, INK_NOTE, 0, "--all lists %zu more hosts whose daemons crashed or were killed",
			  shown - TROUBLED_SHOWN);
}

static void say_adapters(struct sheet *s, const json_t *doc, int all)
{
	json_t *groups = json_object(), *v;
	const char *key;
	char text[128];
	size_t i, shown = 0;

	for (struct walk w = {.doc = doc}; next_host(&w);)
		json_array_foreach(json_object_get(w.host, "adapters"), i, v) {
			(void)snprintf(text, sizeof text, "%.32s version %lld: %s", doc_text(v, "name"),
				       doc_int(v, "version"), doc_text(v, "state"));
			file_under(groups, text, w.host);
		}
	json_object_foreach(groups, key, v)
		if (all || shown++ < ADAPTERS_SHOWN)
			sheet_say(s, INK_PLAIN, 0, "adapter %s on %zu host%s%s", key, json_array_size(v),
				  plural(json_array_size(v)), strstr(key, ": outdated") ? "; " GW_ADAPTER_OUTDATED_TEXT : "");
	if (shown > ADAPTERS_SHOWN)
		sheet_say(s, INK_PLAIN, 0, "--all lists %zu more adapters", shown - ADAPTERS_SHOWN);
	json_decref(groups);
}

/* Hosts that run the same model in the same way share a line. */
static void say_shares(struct sheet *s, const json_t *doc, int all)
{
	json_t *groups = json_object(), *v;
	char shares[DOC_SHARES_MAX], text[DOC_SHARES_MAX + 520];
	const char *key;
	size_t shown = 0;

	for (struct walk w = {.doc = doc}; next_host(&w);) {
		const char *cost = json_is_object(w.trouble) ? "" : doc_text(w.host, "notice");

		if (doc_shares(w.host, shares) && snprintf(text, sizeof text, "%s%s%s", shares, cost[0] ? ". " : "", cost) > 0)
			file_under(groups, text, w.host);
	}
	json_object_foreach(groups, key, v) {
		const char *first = doc_text(json_array_get(v, 0), "name");

		if (!all && shown++ >= NAMED)
			continue;
		if (json_array_size(v) == 1)
			sheet_say(s, INK_PLAIN, 0, "weights on %s: %s", first, key);
		else
			sheet_say(s, INK_PLAIN, 0, "weights on %s and %zu more: %s", first, json_array_size(v) - 1, key);
	}
	if (shown > NAMED)
		sheet_say(s, INK_PLAIN, 0,
			  "--all lists %zu more groups of hosts with different percentages", shown - NAMED);
	json_decref(groups);
}

/* --- tables --- */

/* Returns NULL if the host did not answer. */
static const json_t *answer_of(const json_t *host)
{
	const char *state = doc_text(host, "state");

	return strcmp(state, "unreachable") && strcmp(state, "suspect") ? host : NULL;
}

static void host_table(struct sheet *s, const json_t *doc)
{
	static const struct column columns[] = {
		{"HOST", 0, 0},	    {"ISLAND", 0, 2},	{"STATE", 0, 0},   {"SERVED", 1, 0},  {"FETCHED", 1, 4},
		{"APPLY-MS", 1, 5}, {"PAUSE-MS", 1, 3}, {"LOST-MS", 1, 3}, {"TROUBLE", 0, 1}, {NULL, 0, 0},
	};

	for (struct walk w = {.doc = doc}; next_host(&w);) {
		const json_t *said = answer_of(w.host);
		const json_t *commit = json_real_value(json_object_get(said, "last_apply_ms")) > 0 ? said : NULL;
		const int is_down = doc_flag(said, "engine_down");

		sheet_text(s, w.host, "name");
		sheet_text(s, w.island, "name");
		sheet_cell(s, ink_of(w.trouble), "%s", is_down ? "not serving" : doc_text(w.host, "state"));
		sheet_number(s, is_down ? NULL : said, "served");
		sheet_number(s, said, "fetched");
		sheet_number(s, commit, "last_apply_ms");
		sheet_number(s, commit, "last_pause_ms");
		sheet_number(s, commit, "last_lost_ms");
		sheet_text(s, w.trouble, "code");
	}
	sheet_gap(s);
	sheet_table_of_known(s, columns);
}

static void traffic_cells(struct sheet *s, const json_t *o)
{
	sheet_bytes(s, o, "rx_bytes_per_s");
	sheet_bytes(s, o, "tx_bytes_per_s");
	sheet_bytes(s, o, "border_rx_bytes");
	sheet_bytes(s, o, "border_tx_bytes");
}

static void traffic_table(struct sheet *s, const json_t *doc)
{
	static const struct column columns[] = {
		{"REGION", 0, 0},    {"HOST", 0, 0},	  {"RX/S", 1, 1}, {"TX/S", 1, 3},
		{"BORDER-RX", 1, 2}, {"BORDER-TX", 1, 4}, {NULL, 0, 0},
	};
	const json_t *region = NULL;

	for (struct walk w = {.doc = doc}; next_host(&w); region = w.region) {
		const json_t *sum = json_object_get(w.region, "summary");

		if (w.region != region && doc_int(sum, "hosts") > 1) {
			sheet_text(s, w.region, "name");
			sheet_cell(s, INK_PLAIN, "(%lld hosts)", doc_int(sum, "hosts"));
			traffic_cells(s, doc_int(sum, "answered") ? sum : NULL);
		}
		sheet_text(s, w.region, "name");
		sheet_text(s, w.host, "name");
		traffic_cells(s, answer_of(w.host));
	}
	sheet_gap(s);
	sheet_table(s, columns);
}

void health_table(struct sheet *s, const json_t *doc, int all)
{
	sheet_limit(s, WIDTH);
	say_run(s, doc);
	fleet_summary(s, doc);
	say_hosts(s, doc);
	say_pools(s, doc);
	say_crashes(s, doc, all);
	say_troubles(s, doc, INK_BAD, all);
	say_troubles(s, doc, INK_NOTE, all);
	sheet_gap(s);
	fleet_table(s, doc, all);
	say_shares(s, doc, all);
	say_adapters(s, doc, all);
	if (!all)
		return;
	host_table(s, doc);
	traffic_table(s, doc);
}
