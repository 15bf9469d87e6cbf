/* `godwit seed status`, `gc` and `withdraw`: what this host has published, and what of it may go. */
#include <stdio.h>

#include "base/hex.h"
#include "io/os/clock.h"
#include "tools/cli/seed/seed.h"
#include "trust/manifest.h"

enum { ANSWER_MS = 15000, KEEP_DEFAULT = 16 };

int seed_state(struct args *a, struct control *c, struct gw_msg *answer)
{
	struct gw_msg q = {.type = GW_MSG_ctl_seed, .u.ctl_seed.policy = seed_text(arg_value(a, "policy"))};

	return control_ask(c, &q, GW_MSG_ctl_seed_state, ANSWER_MS, answer, &a->why);
}

static json_t *entry_json(const struct gw_r_seed_entry *e)
{
	json_t *doc = json_pack("{s:o, s:o, s:o}", "from", json_u64(e->from), "to", json_u64(e->to), "bytes",
				json_u64(e->bytes));

	if (e->kind == GW_KIND_ADAPTER) {
		json_object_set_new(doc, "name", json_stringn(e->name.p, e->name.n));
		json_object_set_new(doc, "version", json_u64(e->version));
	}
	return doc;
}

static json_t *listed_json(const struct gw_m_ctl_seed_state *s, unsigned kind)
{
	json_t *list = json_array();

	for (size_t i = 0; i < s->listed.n; i++)
		if (s->listed.v[i].kind == kind)
			json_array_append_new(list, entry_json(&s->listed.v[i]));
	return list;
}

static json_t *mirror_json(const struct gw_m_ctl_seed_state *s)
{
	if (!s->mirror.n)
		return json_null();
	return json_pack("{s:s%, s:o, s:s%}", "location", s->mirror.p, s->mirror.n, "version",
			 s->mirrored == UINT64_MAX ? json_null() : json_u64(s->mirrored), "error", s->mirror_error.p,
			 s->mirror_error.n);
}

static void show_mirror(const struct gw_m_ctl_seed_state *s)
{
	(void)printf("mirror   %.*s", (int)s->mirror.n, s->mirror.p);
	if (s->mirrored != UINT64_MAX)
		(void)printf(", at version %llu", (unsigned long long)s->mirrored);
	if (s->mirror_error.n)
		(void)printf("; behind: %.*s", (int)s->mirror_error.n, s->mirror_error.p);
	else if (s->mirrored != s->newest)
		(void)printf("; being updated");
	(void)putchar('\n');
}

static json_t *state_json(const struct gw_m_ctl_seed_state *s)
{
	char run[33];

	return json_pack("{s:s%, s:s, s:s%, s:o, s:o, s:b, s:s%, s:I, s:o, s:o, s:o, s:o, s:o, s:o}", "policy", s->policy.p,
			 s->policy.n, "run", gw_hex(run, s->run, sizeof s->run), "run_name", s->run_name.p,
			 s->run_name.n, "version", s->newest == UINT64_MAX ? json_null() : json_u64(s->newest),
			 "published_ns", s->published_ns ? json_u64(s->published_ns) : json_null(), "publishing",
			 s->publishing, "last_error", s->last_error.p, s->last_error.n, "objects",
			 (json_int_t)s->objects, "stored_bytes", json_u64(s->stored_bytes), "anchors",
			 listed_json(s, GW_KIND_ANCHOR), "skips", listed_json(s, GW_KIND_TRANSITION), "adapters",
			 listed_json(s, GW_KIND_ADAPTER), "mirror", mirror_json(s), "rolled_back_from",
			 s->abandoned ? json_u64(s->abandoned) : json_null());
}

static void show_adapter(const struct gw_r_seed_entry *e)
{
	(void)printf("adapter  %.*s@%llu for bases %llu-", (int)e->name.n, e->name.p, (unsigned long long)e->version,
		     (unsigned long long)e->from);
	if (e->to != INT64_MAX)
		(void)printf("%llu", (unsigned long long)e->to);
}

static void show_entry(const struct gw_r_seed_entry *e)
{
	char bytes[32];

	if (e->kind == GW_KIND_ADAPTER)
		show_adapter(e);
	else if (e->kind == GW_KIND_ANCHOR)
		(void)printf("anchor   %llu", (unsigned long long)e->to);
	else
		(void)printf("patch    %llu to %llu (cumulative)",
			     (unsigned long long)e->from, (unsigned long long)e->to);
	(void)printf(", %s\n", human_bytes(bytes, e->bytes));
}

static void show_state(const struct gw_m_ctl_seed_state *s)
{
	char run[33], bytes[32];

	(void)printf("policy   %.*s\nrun      %s%s%.*s\n", (int)s->policy.n, s->policy.p,
		     gw_hex(run, s->run, sizeof s->run), s->run_name.n ? ", " : "", (int)s->run_name.n, s->run_name.p);
	if (s->newest == UINT64_MAX)
		(void)printf("version  none");
	else
		(void)printf("version  %llu", (unsigned long long)s->newest);
	if (s->abandoned)
		(void)printf(", rolled back from %llu", (unsigned long long)s->abandoned);
	if (s->published_ns)
		(void)printf(", %.0f s ago", ((double)gw_clock_wall_ns() - (double)s->published_ns) / 1e9);
	(void)printf("%s\n", s->publishing ? "; the next version is being published" : "");
	for (size_t i = 0; i < s->listed.n; i++)
		show_entry(&s->listed.v[i]);
	(void)printf("store    %u object%s, %s\n", s->objects, plural(s->objects), human_bytes(bytes, s->stored_bytes));
	if (s->mirror.n)
		show_mirror(s);
	if (s->last_error.n)
		(void)printf("refused  %.*s\n", (int)s->last_error.n, s->last_error.p);
}

static int run_status(struct args *a)
{
	struct control c;
	struct gw_msg r;
	int err = control_open(&c, arg_value(a, "run"), &a->why);

	if (err)
		return err;
	err = seed_state(a, &c, &r);
	if (!err && arg_flag(a, "json"))
		err = print_json(state_json(&r.u.ctl_seed_state), &a->why);
	else if (!err)
		show_state(&r.u.ctl_seed_state);
	if (!err && r.u.ctl_seed_state.last_error.n)
		a->exit_code = 4;
	control_close(&c);
	return err;
}

static int show_collected(struct args *a, const struct gw_m_ctl_collected *c)
{
	char bytes[32], kept[32];

	if (arg_flag(a, "json"))
		return print_json(json_pack("{s:I, s:o, s:o}", "objects", (json_int_t)c->objects, "bytes",
					    json_u64(c->bytes), "kept_bytes", json_u64(c->kept_bytes)),
				  &a->why);
	(void)printf("%s %u object%s, %s; %s kept\n", arg_flag(a, "dry-run") ? "would delete" : "deleted", c->objects,
		     plural(c->objects), human_bytes(bytes, c->bytes), human_bytes(kept, c->kept_bytes));
	return 0;
}

static int run_gc(struct args *a)
{
	struct gw_msg q = {.type = GW_MSG_ctl_collect}, r;
	struct control c;
	int err;

	q.u.ctl_collect = (struct gw_m_ctl_collect){seed_text(arg_value(a, "policy")), KEEP_DEFAULT,
						    (uint8_t)arg_flag(a, "dry-run")};
	err = arg_u64(a, "keep", 0, INT64_MAX, &q.u.ctl_collect.keep);
	if (!err)
		err = control_open(&c, arg_value(a, "run"), &a->why);
	if (err)
		return err;
	err = control_ask(&c, &q, GW_MSG_ctl_collected, ANSWER_MS, &r, &a->why);
	if (!err)
		err = show_collected(a, &r.u.ctl_collected);
	control_close(&c);
	return err;
}

static int run_withdraw(struct args *a)
{
	struct gw_msg q = {.type = GW_MSG_ctl_withdraw}, r;
	struct control c;
	int err = control_open(&c, arg_value(a, "run"), &a->why);

	if (err)
		return err;
	q.u.ctl_withdraw = (struct gw_m_ctl_withdraw){seed_text(arg_value(a, "policy")), seed_text(a->pos[0])};
	err = control_ask(&c, &q, GW_MSG_ctl_reply, ANSWER_MS, &r, &a->why);
	control_close(&c);
	return err;
}

static const struct opt withdraw_opts[] = {
	SEED_OPTION_POLICY,
	CONTROL_OPTION_RUN,
	{NULL, NULL, NULL},
};

static const struct opt status_opts[] = {
	SEED_OPTION_POLICY,
	{"json", NULL, "print the result as JSON"},
	CONTROL_OPTION_RUN,
	{NULL, NULL, NULL},
};

static const struct opt gc_opts[] = {
	SEED_OPTION_POLICY,
	{"keep", "N", "keep the patches of the last N versions, for hosts that are behind (default: 16)"},
	{"dry-run", NULL, "show what would be deleted, but delete nothing"},
	{"json", NULL, "print the result as JSON"},
	CONTROL_OPTION_RUN,
	{NULL, NULL, NULL},
};

const struct cmd cmd_seed_status = {
	"seed status", "",
	"show what this host has published; exit code 4 if the last publication failed", 0, 0, status_opts, run_status,
};

const struct cmd cmd_seed_gc = {
	"seed gc", "",
	"free space on this host by deleting the past versions that are not kept", 0, 0, gc_opts, run_gc,
};

const struct cmd cmd_seed_withdraw = {
	"seed withdraw", "ADAPTER",
	"withdraw a LoRA adapter, so that all engines unload it", 1, 1, withdraw_opts, run_withdraw,
};
