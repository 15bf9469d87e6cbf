/* `godwit status`: this host alone: its engine, its policies, its objects. */
#include <stdio.h>
#include <string.h>

#include "base/hex.h"
#include "base/num.h"
#include "io/os/process/bar.h"
#include "report/report.h"
#include "report/record.h"
#include "tools/cli/cmd.h"
#include "tools/cli/control.h"
#include "tools/cli/keys/manifest_report.h"
#include "tools/cli/status/base_status.h"
#include "tools/cli/status/survey.h"
#include "wire/activity.h"

enum { ANSWER_MS = 15000 };

/* Engines and other hosts have a say in it. */
static json_t *text(struct gw_text t)
{
	char clean[512];

	(void)snprintf(clean, sizeof clean, "%.*s", (int)t.n, t.n ? t.p : "");
	gw_report_clean(clean);
	return json_string(clean);
}

static json_t *version(uint64_t v)
{
	return v == UINT64_MAX ? json_null() : json_u64(v);
}

static json_t *hex(const uint8_t *p, size_t n)
{
	char buf[65];

	return json_string(gw_hex(buf, p, n));
}

static json_t *engine_json(const struct gw_m_ctl_engine *e)
{
	json_t *o;

	o = json_pack("{s:o, s:o, s:o, s:o, s:o, s:I, s:I, s:f, s:f, s:o, s:o, s:o, s:o}", "state", text(e->state), "name",
		      text(e->engine), "run", hex(e->run, sizeof e->run), "served", version(e->served), "staged",
		      version(e->staged), "ranks", (json_int_t)e->ranks, "ranks_wanted", (json_int_t)e->ranks_wanted,
		      "last_apply_ms", (double)e->last_apply_ns / 1e6, "last_pause_ms", (double)e->last_pause_ns / 1e6,
		      "last_records", json_u64(e->last_records), "proven_tensors", json_u64(e->proven), "opaque_tensors",
		      json_u64(e->opaque), "last_error", text(e->last_error));
	doc_add_engine(o, e);
	return o;
}

/* All of them, and the first, for who knows that there is one. */
static int ask_engines(struct control *c, struct args *a, json_t *doc)
{
	struct gw_msg q = {.type = GW_MSG_ctl_status}, r = {.type = GW_MSG_NONE};
	json_t *list = json_array();
	int err;

	json_object_set_new(doc, "engines", list);
	q.u.ctl_status.policy = (struct gw_text){"", 0};
	err = control_send(c, &q, &a->why);
	do {
		if (!err)
			err = control_next(c, GW_MSG_ctl_engine, ANSWER_MS, &r, &a->why);
		if (!err)
			json_array_append_new(list, engine_json(&r.u.ctl_engine));
	} while (!err && r.u.ctl_engine.more);
	if (!err)
		json_object_set(doc, "engine", json_array_get(list, 0));
	return err;
}

static int ask_policies(struct control *c, struct args *a, json_t *doc, struct base_status *base)
{
	struct gw_msg q = {.type = GW_MSG_ctl_policies}, r;
	json_t *list = json_array();
	int err;

	json_object_set_new(doc, "policies", list);
	q.u.ctl_policies.policy = (struct gw_text){"", 0};
	err = control_ask(c, &q, GW_MSG_ctl_policy_states, ANSWER_MS, &r, &a->why);
	if (!err)
		base_status_of(&r.u.ctl_policy_states, base);
	base_status_add(doc, base);
	for (size_t i = 0; !err && i < r.u.ctl_policy_states.policies.n; i++) {
		const struct gw_r_policy_state *s = &r.u.ctl_policy_states.policies.v[i];

		json_array_append_new(
			list, json_pack("{s:o, s:o, s:o, s:o, s:o, s:o, s:b, s:o, s:o, s:I, s:o, s:b, s:b, s:o}", "policy",
					text(s->policy), "run", hex(s->run, sizeof s->run), "newest", version(s->newest),
					"sequence", json_u64(s->sequence), "created_ns", json_u64(s->created_ns), "expires_ns",
					json_u64(s->expires_ns), "stale", s->stale, "served", version(s->served), "fetched",
					version(s->fetched), "steps", (json_int_t)s->steps, "path_bytes",
					json_u64(s->path_bytes), "no_path", s->no_path, "publishes", s->publishes, "waits", text(s->island)));
	}
	return err;
}

static json_t *object_json(const struct gw_r_object_state *s)
{
	return json_pack("{s:o, s:o, s:o, s:s, s:o, s:o, s:o, s:I, s:I, s:o, s:o, s:o, s:o, s:o, s:o, s:o, s:o}", "run",
			 hex(s->run, sizeof s->run), "manifest",
			 hex(s->manifest, sizeof s->manifest), "policy", text(s->policy), "kind", manifest_kind_name((uint16_t)s->kind), "from",
			 version(s->from), "to", version(s->to), "bytes", json_u64(s->bytes), "pieces", (json_int_t)s->pieces,
			 "have", (json_int_t)s->have, "rx_bytes", json_u64(s->rx_bytes), "border_rx_bytes",
			 json_u64(s->border_rx_bytes), "duplicate_bytes", json_u64(s->duplicate_bytes), "bad_bytes",
			 json_u64(s->bad_bytes), "tx_bytes", json_u64(s->tx_bytes), "border_tx_bytes",
			 json_u64(s->border_tx_bytes), "created_ns", json_u64(s->created_ns), "whole_ns",
			 json_u64(s->whole_ns));
}

static int ask_objects(struct control *c, struct args *a, json_t *doc)
{
	struct gw_msg q = {.type = GW_MSG_ctl_objects}, r = {.type = GW_MSG_NONE};
	json_t *list = json_array();
	int err;

	json_object_set_new(doc, "objects", list);
	q.u.ctl_objects.policy = (struct gw_text){"", 0};
	err = control_send(c, &q, &a->why);
	do {
		if (!err)
			err = control_next(c, GW_MSG_ctl_object_states, ANSWER_MS, &r, &a->why);
		for (size_t i = 0; !err && i < r.u.ctl_object_states.objects.n; i++)
			json_array_append_new(list, object_json(&r.u.ctl_object_states.objects.v[i]));
	} while (!err && r.u.ctl_object_states.more);
	return err;
}

static json_t *health_json(const struct gw_r_host_status *h)
{
	struct gw_wr w;
	json_t *doc;

	gw_wr_init(&w, GW_REPORT_BYTES_MAX);
	doc = gw_report_host(h, &w) ? NULL : json_loadb((const char *)w.p, w.n, 0, NULL);
	gw_wr_free(&w);
	json_object_set_new(doc, "policy", text(h->policy));
	return doc;
}

static json_t *progress_json(const struct gw_r_host_status *h)
{
	const uint64_t total = h->total_bytes, done = h->done_bytes, rate = h->done_bytes_per_s;

	return json_pack("{s:o, s:s, s:o, s:o, s:o, s:o}", "policy", text(h->policy), "activity", gw_activity_name(h->activity),
			 "done_bytes", json_u64(done), "total_bytes", total ? json_u64(total) : json_null(), "bytes_per_s",
			 json_u64(rate), "left_s", rate && done < total ? json_u64(gw_div_up(total - done, rate)) : json_null());
}

/* What this host tells `godwit health`, for each policy; a standalone daemon does not say. */
static int ask_health(struct control *c, struct args *a, json_t *doc)
{
	struct gw_msg q = {.type = GW_MSG_ctl_host}, r;
	json_t *list = json_array(), *progress = json_array();
	struct gw_diag why = {""};
	int err = control_ask(c, &q, GW_MSG_ctl_hosts, ANSWER_MS, &r, &why);

	json_object_set_new(doc, "health", list);
	json_object_set_new(doc, "progress", progress);
	for (size_t i = 0; !err && i < r.u.ctl_hosts.hosts.n; i++) {
		json_t *h = health_json(&r.u.ctl_hosts.hosts.v[i]);

		if (doc_flag(json_object_get(h, "trouble"), "unhealthy"))
			a->exit_code = EXIT_UNHEALTHY;
		json_array_append_new(list, h);
		if (r.u.ctl_hosts.hosts.v[i].activity)
			json_array_append_new(progress, progress_json(&r.u.ctl_hosts.hosts.v[i]));
	}
	return !err || err == GW_EUNKNOWN ? 0 : gw_diag_set(&a->why, err, "%s", why.text);
}

/* --- for people --- */

static const char *string_of(const json_t *o, const char *key)
{
	const char *s = json_string_value(json_object_get(o, key));

	return s ? s : "-";
}

static const char *number_of(char *buf, const json_t *o, const char *key)
{
	const json_t *v = json_object_get(o, key);

	if (json_is_integer(v))
		(void)snprintf(buf, 32, "%lld", (long long)json_integer_value(v));
	else
		(void)snprintf(buf, 32, "%s", json_is_string(v) ? json_string_value(v) : "-");
	return buf;
}

static void show_engine(const json_t *e)
{
	char x[32], y[32], z[32], shares[DOC_SHARES_MAX];

	if (!strcmp(string_of(e, "state"), "detached"))
		(void)printf("engine: none is attached\n");
	else
		(void)printf("engine: %s %s, serves %s, staged %s, ranks %s, last pause %.1f ms\n", string_of(e, "state"),
			     string_of(e, "name"), number_of(x, e, "served"), number_of(y, e, "staged"), number_of(z, e, "ranks"),
			     json_real_value(json_object_get(e, "last_pause_ms")));
	if (doc_shares(e, shares))
		(void)printf("  %s\n", shares);
	if (strlen(string_of(e, "last_error")) > 1)
		(void)printf("  last error: %s\n", string_of(e, "last_error"));
}

static void show_health(const json_t *h)
{
	const json_t *trouble = json_object_get(h, "trouble"), *v;
	char pool[DOC_POOL_MAX];
	size_t i;

	if (doc_pool(h, pool))
		(void)printf("pool (policy %s): %s\n", doc_text(h, "policy"), pool);
	json_array_foreach(json_object_get(h, "adapters"), i, v)
		(void)printf("adapter %s version %lld: %s%s\n", doc_text(v, "name"), doc_int(v, "version"),
			     doc_text(v, "state"), strcmp(doc_text(v, "state"), "outdated") ? "" : "; " GW_ADAPTER_OUTDATED_TEXT);
	if (!json_is_object(trouble))
		return;
	(void)printf("%s (policy %s): %s\n", doc_text(trouble, "code"), doc_text(h, "policy"), doc_text(trouble, "what"));
	if (doc_error(h)[0])
		(void)printf("  %s\n", doc_error(h));
	if (doc_text(h, "notice")[0])
		(void)printf("  notice: %s\n", doc_text(h, "notice"));
	(void)printf("  to do: %s\n", doc_text(trouble, "remedy"));
}

static void show_progress(const json_t *p)
{
	char done[GW_BAR_TEXT], total[GW_BAR_TEXT], rate[GW_BAR_TEXT], left[GW_BAR_TEXT];
	unsigned activity = 0;

	while (activity < GW_ACTIVITY_COUNT && strcmp(gw_activity_name(activity), doc_text(p, "activity")) != 0)
		activity++;
	(void)printf("%s (policy %s)", gw_activity_label(activity), doc_text(p, "policy"));
	if (doc_int(p, "total_bytes"))
		(void)printf(": %s of %s, %s/s", human_bytes(done, (uint64_t)doc_int(p, "done_bytes")),
			     human_bytes(total, (uint64_t)doc_int(p, "total_bytes")),
			     human_bytes(rate, (uint64_t)doc_int(p, "bytes_per_s")));
	if (doc_int(p, "left_s"))
		(void)printf(", %s left", gw_seconds_text(left, (uint64_t)doc_int(p, "left_s")));
	(void)putchar('\n');
}

static int is_adapter(const json_t *object)
{
	return !strcmp(doc_text(object, "kind"), manifest_kind_name(GW_KIND_ADAPTER));
}

static void show_range(const json_t *object, long long low, long long high)
{
	if (is_adapter(object))
		(void)printf("for the base ");
	if (high == INT64_MAX)
		(void)printf("from version %lld on", low);
	else
		(void)printf(low == high ? "version %lld" : "versions %lld to %lld", low, high);
}

static int is_same_kind(const json_t *a, const json_t *b)
{
	return !strcmp(doc_text(a, "run"), doc_text(b, "run")) && !strcmp(doc_text(a, "kind"), doc_text(b, "kind")) &&
	       !strcmp(doc_text(a, "policy"), doc_text(b, "policy"));
}

/* Prints one line for the objects of each run and kind of which the host has any piece. */
static void show_objects(const json_t *objects)
{
	json_t *left = json_array();
	const json_t *first;
	char bytes[32];

	for (size_t i = 0; i < json_array_size(objects); i++)
		if (doc_int(json_array_get(objects, i), "have"))
			(void)json_array_append(left, json_array_get(objects, i));
	while ((first = json_array_get(left, 0))) {
		const char *start = is_adapter(first) ? "from" : "to";
		long long count = 0, low = doc_int(first, start), high = doc_int(first, "to"), size = 0, have = 0, pieces = 0;

		for (size_t i = json_array_size(left); i--;) {
			const json_t *o = json_array_get(left, i);

			if (!is_same_kind(o, first))
				continue;
			count++;
			low = doc_int(o, start) < low ? doc_int(o, start) : low;
			high = doc_int(o, "to") > high ? doc_int(o, "to") : high;
			size += doc_int(o, "bytes");
			have += doc_int(o, "have");
			pieces += doc_int(o, "pieces");
			(void)json_array_remove(left, i);
		}
		(void)printf("  %s, run %.8s: %lld %s%s, ", doc_text(first, "policy"), doc_text(first, "run"), count,
			     doc_text(first, "kind"), plural((size_t)count));
		show_range(first, low, high);
		(void)printf(", %s, %lld of %lld pieces here\n", human_bytes(bytes, (uint64_t)size), have, pieces);
	}
	json_decref(left);
}

static void show(const json_t *doc, const struct base_status *base)
{
	const json_t *v;
	char x[32], y[32], z[32];
	size_t i;

	json_array_foreach(json_object_get(doc, "engines"), i, v)
		show_engine(v);
	json_array_foreach(json_object_get(doc, "health"), i, v)
		show_health(v);
	if (!json_array_size(json_object_get(doc, "policies")))
		(void)printf("no policy is known yet\n");
	json_array_foreach(json_object_get(doc, "policies"), i, v)
		(void)printf("policy %s: newest %s%s, fetched %s, served %s%s%s%s%s\n", string_of(v, "policy"),
			     number_of(x, v, "newest"), json_is_true(json_object_get(v, "stale")) ? " (head expired)" : "",
			     number_of(y, v, "fetched"), number_of(z, v, "served"),
			     json_is_true(json_object_get(v, "no_path")) ? ", no chain of signed patches to the "
			     "newest version" : "",
			     json_is_true(json_object_get(v, "publishes")) ? ", published here" : "",
			     json_string_length(json_object_get(v, "waits")) ? "; " : "",
			     json_string_length(json_object_get(v, "waits")) ? string_of(v, "waits") : "");
	base_status_print(base, "base: ", "disk: ");
	if (base->rejection[0])
		(void)printf(BASE_REJECTED "\n", base->rejection);
	json_array_foreach(json_object_get(doc, "progress"), i, v)
		show_progress(v);
	show_objects(json_object_get(doc, "objects"));
}

static int run(struct args *a)
{
	json_t *doc = json_object();
	struct base_status base = {0};
	struct control c;
	int err = control_open(&c, arg_value(a, "run"), &a->why);

	if (err) {
		json_decref(doc);
		return err;
	}
	err = ask_engines(&c, a, doc);
	if (!err)
		err = ask_policies(&c, a, doc, &base);
	if (!err)
		err = ask_objects(&c, a, doc);
	if (!err)
		err = ask_health(&c, a, doc);
	control_close(&c);
	if (!err && !strcmp(string_of(json_object_get(doc, "engine"), "state"), "poisoned"))
		a->exit_code = EXIT_UNHEALTHY;
	if (!err && arg_flag(a, "json"))
		return print_json(doc, &a->why);
	if (!err)
		show(doc, &base);
	json_decref(doc);
	return err;
}

static const struct opt opts[] = {
	{"json", NULL, "print the result as JSON"},
	CONTROL_OPTION_RUN,
	{NULL, NULL, NULL},
};

const struct cmd cmd_status = {
	"status", "", "show this host's engines, policies, and stored patches and anchors", 0, 0, opts, run,
};
