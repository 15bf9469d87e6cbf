#include "tools/cli/keys/members.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/hex.h"
#include "io/os/clock.h"

enum { ANSWER_MS = 15000 };

static void take_text(char to[65], struct gw_text t)
{
	(void)snprintf(to, 65, "%.*s", (int)t.n, t.p);
}

static int add_lines(struct member_list *l, const struct gw_m_ctl_member_states *m)
{
	static const char *const states[] = {"alive", "suspect", "dead", "left"};
	struct member_line *grown = reallocarray(l->v, l->n + m->members.n + 1, sizeof *grown);

	if (!grown)
		return GW_ENOMEM;
	l->v = grown;
	l->root_version = m->root_version;
	for (size_t i = 0; i < m->members.n; i++) {
		const struct gw_r_member_state *s = &m->members.v[i];
		struct member_line *to = &l->v[l->n++];

		memset(to, 0, sizeof *to);
		memcpy(to->identity, s->identity, sizeof to->identity);
		memcpy(to->curve, s->curve, sizeof to->curve);
		memcpy(to->token, s->token, sizeof to->token);
		take_text(to->name, s->name);
		take_text(to->region, s->region);
		take_text(to->island, s->island);
		to->roles = s->roles;
		to->issued_ns = s->issued_ns;
		to->expires_ns = s->expires_ns;
		to->state = states[s->state & 3];
		to->left_long_ago = s->left_long_ago;
	}
	return 0;
}

int members_ask(struct args *a, const char *region, struct member_list *out)
{
	struct gw_msg m = {.type = GW_MSG_ctl_members}, answer = {0};
	struct control c;
	int err = control_open(&c, arg_value(a, "run"), &a->why);

	memset(out, 0, sizeof *out);
	if (err)
		return err;
	if (region)
		m.u.ctl_members.region = (struct gw_text){region, strlen(region)};
	err = control_send(&c, &m, &a->why);
	do {
		if (!err)
			err = control_next(&c, GW_MSG_ctl_member_states, ANSWER_MS, &answer, &a->why);
		if (!err)
			err = add_lines(out, &answer.u.ctl_member_states);
	} while (!err && answer.u.ctl_member_states.more);
	control_close(&c);
	if (err)
		members_free(out);
	return err;
}

void members_free(struct member_list *l)
{
	free(l->v);
	memset(l, 0, sizeof *l);
}

int members_find(struct args *a, const struct member_list *l, const char *what, const struct member_line **out)
{
	char id[GW_KEY_ID_CHARS], hex[65];

	*out = NULL;
	for (size_t i = 0; i < l->n; i++) {
		const struct member_line *m = &l->v[i];

		if (strcmp(m->name, what) && strcmp(gw_key_id(id, m->identity), what) && strcmp(gw_hex(hex, m->identity, 32), what))
			continue;
		if (*out)
			return gw_diag_set(&a->why, GW_EINVAL,
					   "several members are named %s; give the key instead (see godwit mesh "
					   "members)", what);
		*out = m;
	}
	return *out ? 0 : gw_diag_set(&a->why, GW_ENOENT, "%s: no member has that name or key", what);
}

int members_tell(struct args *a, const void *notice, size_t n)
{
	struct gw_msg m = {.type = GW_MSG_ctl_notice}, answer;
	struct control c;
	int err = control_open(&c, arg_value(a, "run"), &a->why);

	if (err)
		return err;
	m.u.ctl_notice.signed_bytes = (struct gw_bytes){notice, n};
	err = control_ask(&c, &m, GW_MSG_ctl_reply, ANSWER_MS, &answer, &a->why);
	control_close(&c);
	return err;
}

int members_admission_key(struct args *a, struct gw_root *root, struct gw_key *k)
{
	const char *dir = arg_value(a, "dir");
	char path[4096];
	int err;

	if (!dir)
		return gw_diag_set(&a->why, GW_EINVAL, "give --dir DIR, the key directory created by godwit mesh init");
	if (snprintf(path, sizeof path, "%s/admission.key", dir) >= (int)sizeof path)
		return gw_diag_set(&a->why, GW_EINVAL, "the path %.80s… is too long", dir);
	err = record_newest_root(a, dir, root);
	if (!err)
		err = record_secret_key(a, path, GW_KEY_ADMISSION, k);
	if (err)
		return err;
	err = gw_root_allows_admission(root, k->pk, gw_clock_wall_ns(), &a->why);
	if (err)
		gw_key_wipe(k);
	return err;
}
