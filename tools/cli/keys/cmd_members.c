/* The verbs about who is a member: members, revoke, spread. Admitting: cmd_mesh.c. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/hex.h"
#include "base/publish.h"
#include "io/os/clock.h"
#include "tools/cli/host/host.h"
#include "tools/cli/keys/members.h"
#include "trust/token.h"

#define DAY_NS (24ull * 3600 * 1000000000)

enum { ANSWER_MS = 15000 };

/* --- mesh members --- */

static const struct opt members_opts[] = {
	{"region", "NAME", "list only the members in this region"},
	{"all", NULL, "also list the hosts that left more than two minutes ago"},
	{"json", NULL, "print the result as JSON"},
	CONTROL_OPTION_RUN,
	{NULL, NULL, NULL},
};

static json_t *member_json(const struct member_line *m)
{
	char id[GW_KEY_ID_CHARS], hex[65], curve[GW_Z85_CHARS], token[65], roles[32];

	return json_pack("{s:s, s:s, s:s, s:s, s:s, s:o, s:o, s:s, s:s, s:s, s:s}", "name", m->name, "region", m->region, "island",
			 m->island, "roles", gw_roles_format(roles, m->roles), "state", m->state, "issued_ns", json_u64(m->issued_ns),
			 "expires_ns", json_u64(m->expires_ns), "key", gw_key_id(id, m->identity), "ed25519",
			 gw_hex(hex, m->identity, 32), "curve", gw_z85_encode(curve, m->curve), "token", gw_hex(token, m->token, 32));
}

static const char *time_left(char buf[24], uint64_t until_ns)
{
	uint64_t now = gw_clock_wall_ns(), left = until_ns > now ? until_ns - now : 0;

	if (!left)
		return "expired";
	(void)snprintf(buf, 24, left >= 2 * DAY_NS ? "%llu days" : "%llu h",
		       (unsigned long long)(left >= 2 * DAY_NS ? left / DAY_NS : left / (DAY_NS / 24)));
	return buf;
}

static void show_members(const struct member_list *l)
{
	char id[GW_KEY_ID_CHARS], roles[32], left[24];

	(void)printf("%-24s %-12s %-12s %-23s %-8s %-9s %s\n", "HOST", "REGION", "ISLAND", "ROLES", "STATE",
		     "EXPIRES", "KEY");
	for (size_t i = 0; i < l->n; i++) {
		const struct member_line *m = &l->v[i];

		(void)printf("%-24s %-12s %-12s %-23s %-8s %-9s %s\n", m->name, m->region, m->island[0] ? m->island : "-",
			     gw_roles_format(roles, m->roles), m->state, time_left(left, m->expires_ns), gw_key_id(id, m->identity));
	}
}

static int run_members(struct args *a)
{
	struct member_list l;
	int err = members_ask(a, arg_value(a, "region"), &l);
	size_t listed = 0;

	if (err)
		return err;
	for (size_t i = 0; i < l.n; i++)
		if (!l.v[i].left_long_ago || arg_flag(a, "all"))
			l.v[listed++] = l.v[i];
	l.n = listed;
	if (arg_flag(a, "json")) {
		json_t *list = json_array();

		for (size_t i = 0; i < l.n; i++)
			(void)json_array_append_new(list, member_json(&l.v[i]));
		err = print_json(json_pack("{s:o, s:o}", "root_version", json_u64(l.root_version), "members", list), &a->why);
	} else {
		show_members(&l);
	}
	members_free(&l);
	return err;
}

const struct cmd cmd_mesh_members = {"mesh members", "",
				     "list the members of the mesh with their region, roles and expiry",
				     0, 0, members_opts,
				     run_members};

/* --- mesh forget --- */

static const struct opt forget_opts[] = {CONTROL_OPTION_RUN, {NULL, NULL, NULL}};

static int forget(struct args *a, struct control *c, const struct member_line *m)
{
	struct gw_msg request = {.type = GW_MSG_ctl_forget}, answer;
	int err;

	memcpy(request.u.ctl_forget.identity, m->identity, sizeof m->identity);
	err = control_ask(c, &request, GW_MSG_ctl_reply, ANSWER_MS, &answer, &a->why);
	if (!err)
		(void)printf("%s counts as having left. It stays a member, and may come back.\n", m->name);
	return err ? gw_diag_wrap(&a->why, err, "cannot forget %s", m->name) : 0;
}

/* A host that has replaced a lost one may have its name, so all dead hosts of that name are meant. */
static int run_forget(struct args *a)
{
	const struct member_line *named;
	struct member_list l;
	struct control c;
	int err = members_ask(a, NULL, &l), found = 0;

	if (err || (err = control_open(&c, arg_value(a, "run"), &a->why))) {
		members_free(&l);
		return err;
	}
	for (size_t i = 0; !err && i < l.n; i++)
		if (!strcmp(l.v[i].state, "dead") && (!a->count || !strcmp(l.v[i].name, a->pos[0])) && ++found)
			err = forget(a, &c, &l.v[i]);
	if (!found && !a->count)
		(void)puts("No host is known to be dead.");
	else if (!found && !(err = members_find(a, &l, a->pos[0], &named)))
		err = forget(a, &c, named);
	control_close(&c);
	members_free(&l);
	return err;
}

const struct cmd cmd_mesh_forget = {"mesh forget", "[HOST|KEY]",
				    "stop reporting a host that has vanished, or all such hosts",
				    0, 1, forget_opts, run_forget};

/* --- mesh revoke --- */

static const struct opt revoke_opts[] = {
	{"dir", "DIR", "key directory created by mesh init; its admission key signs the revocation"},
	INVITE_OPTION_NAME,
	{"all", NULL, "also revoke every other host that joined with the same token"},
	{"token", "KEY", "key of the host's join token, from mesh members --json; needed if no daemon runs here"},
	{"keep-token", NULL, "keep the host's join token valid for other hosts"},
	{"o", "FILE", "write the revocation to FILE for godwit mesh spread, instead of sending it to the daemon"},
	CONTROL_OPTION_SOCKETS,
	{NULL, NULL, NULL},
};

struct target {
	int host, token; /* what is known of it */
	uint8_t identity[32], token_key[32];
};

/* A key file of the host, or a join token that got lost. */
static int target_of_file(struct args *a, const char *path, struct target *t)
{
	struct gw_token token;
	struct gw_key k;
	uint8_t *text;
	size_t n;
	int err = record_read(a, path, GW_TOKEN_TEXT_MAX + 1, &text, &n);

	if (err)
		return err;
	if (!gw_token_parse(&token, (char *)text, n, NULL)) {
		t->host = token.grant.own; /* then its key is the host's */
		t->token = !t->host;
		memcpy(t->host ? t->identity : t->token_key, token.grant.pk, sizeof t->token_key);
		gw_token_wipe(&token);
	} else if (!(err = gw_key_parse(&k, (char *)text, n, NULL)) && k.kind == GW_KEY_HOST) {
		t->host = 1;
		memcpy(t->identity, k.pk, sizeof t->identity);
	} else {
		err = gw_diag_set(&a->why, GW_EINVAL, "%s contains neither a host key nor a join token", path);
	}
	gw_key_wipe(&k);
	gw_wipe(text, n);
	free(text);
	return err;
}

static int target_of(struct args *a, const char *what, struct target *t)
{
	const struct member_line *m;
	struct member_list l;
	struct gw_stat st;
	char hex[65];
	int err = 0;

	if (!gw_fs_stat(a->fs, what, &st) && st.type != GW_FILE_DIR) /* a host's name may be a folder's too */
		err = target_of_file(a, what, t);
	else if (strlen(what) == 64 && !gw_unhex(t->identity, 32, what))
		t->host = 1;
	if (err || t->token)
		return err;
	/* The daemon knows by which token it came; a key can be revoked without that. */
	err = members_ask(a, NULL, &l);
	if (!err)
		err = members_find(a, &l, t->host ? gw_hex(hex, t->identity, 32) : what, &m);
	if (!err) {
		t->host = t->token = 1;
		memcpy(t->identity, m->identity, sizeof t->identity);
		memcpy(t->token_key, m->token, sizeof t->token_key);
	}
	members_free(&l);
	if (err && t->host)
		a->why.text[0] = 0;
	return t->host ? 0 : err;
}

static int sign(struct args *a, enum gw_revoked what, const uint8_t key[32], const struct gw_key *admission, struct gw_wr *w)
{
	uint64_t now = gw_clock_wall_ns();
	/* Longer than any certificate; who makes longer ones must revoke again. */
	struct gw_revocation v = {.what = what, .created_ns = now, .expires_ns = now + 3650 * DAY_NS};

	memcpy(v.key, key, sizeof v.key);
	return gw_revocation_sign(&v, admission->sk, w, &a->why);
}

/* One after the other: each has GW_REVOCATION_BYTES. */
static int tell_all(struct args *a, const uint8_t *p, size_t n)
{
	int err = 0;

	for (size_t at = 0; !err && at < n; at += GW_REVOCATION_BYTES)
		err = members_tell(a, p + at, n - at < GW_REVOCATION_BYTES ? n - at : GW_REVOCATION_BYTES);
	return err;
}

static int run_revoke(struct args *a)
{
	struct gw_root *root = malloc(sizeof *root);
	const char *file = arg_value(a, "o"), *token = arg_value(a, "token");
	struct target t = {0};
	struct gw_key admission;
	struct gw_wr w;
	int err = root ? secrets_init() : GW_ENOMEM;

	if (!err)
		err = invite_defaults(a, 0);
	if (!err)
		err = members_admission_key(a, root, &admission);
	free(root);
	if (err)
		return err;
	gw_wr_init(&w, 4 * GW_REVOCATION_BYTES);
	err = target_of(a, a->pos[0], &t);
	if (!err && token && (t.token = !gw_unhex(t.token_key, 32, token)) == 0)
		err = gw_diag_set(&a->why, GW_EINVAL, "--token %s: expected 64 hexadecimal digits", token);
	if (!err && t.host)
		err = sign(a, GW_REVOKED_HOST, t.identity, &admission, &w);
	if (!err && t.token && (!arg_flag(a, "keep-token") || arg_flag(a, "all")))
		err = sign(a, arg_flag(a, "all") || !t.host ? GW_REVOKED_ALL : GW_REVOKED_TOKEN, t.token_key, &admission, &w);
	if (!err && file)
		err = gw_publish_bytes(a->fs, file, GW_PUBLISH_REPLACE, w.p, w.n, &a->why);
	else if (!err)
		err = tell_all(a, w.p, w.n);
	gw_key_wipe(&admission);
	gw_wr_free(&w);
	if (!err)
		(void)fprintf(stderr, file ? "%s is not revoked yet; to finish, run this on a member: godwit mesh "
			      "spread %s\n"
					   : "%s is revoked; all reachable hosts will know within seconds\n",
					   a->pos[0], file);
	if (!err && t.token && (arg_flag(a, "all") || !t.host))
		(void)fputs("That includes the token, and every host that has joined with it.\n", stderr);
	else if (!err && t.token && !arg_flag(a, "keep-token"))
		(void)fputs("That includes the token with which it joined. Other hosts that have joined with it stay, but "
			    "new ones need a new token from `godwit mesh invite`. --keep-token would have kept it.\n", stderr);
	else if (!err)
		(void)fputs("The token with which it joined stays valid.\n", stderr);
	return err;
}

const struct cmd cmd_mesh_revoke = {"mesh revoke", "HOST|KEY|FILE",
				    "remove a host from the mesh and invalidate the token that it joined with",
				    1, 1, revoke_opts, run_revoke};

/* --- mesh spread --- */

static const struct opt spread_opts[] = {CONTROL_OPTION_RUN, {NULL, NULL, NULL}};

static int spread(struct args *a, const char *path)
{
	uint8_t *p;
	size_t n;
	int err = record_read(a, path, GW_ROOT_MAX, &p, &n);

	if (err)
		return err;
	if (n >= GW_MAGIC_BYTES && !memcmp(p, GW_MAGIC_REVOCATION, GW_MAGIC_BYTES))
		err = tell_all(a, p, n);
	else
		err = members_tell(a, p, n);
	free(p);
	return err ? gw_diag_wrap(&a->why, err, "%s", path) : 0;
}

static int run_spread(struct args *a)
{
	int err = 0;

	for (unsigned i = 0; !err && i < a->count; i++)
		err = spread(a, a->pos[i]);
	return err;
}

const struct cmd cmd_mesh_spread = {"mesh spread", "FILE…",
				    "send a new root record or revocations to all hosts through this host's daemon",
				    1, 0,
				    spread_opts, run_spread};
