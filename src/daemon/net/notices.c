#include "daemon/net/notices.h"

#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/num.h"
#include "daemon/common/bounded.h"
#include "daemon/common/env.h"
#include "daemon/net/links.h"
#include "daemon/net/verify.h"
#include "daemon/state/identity.h"
#include "io/os/clock.h"

#define REVIEW_NS 200000000ull
#define RENEW_NS 10000000000ull
#define JOIN_NS 3600000000000ull
#define DAY_NS (24 * JOIN_NS)
#define SOON_NS (14 * DAY_NS)
enum { RENEWALS_A_TURN = 64 };

static void keep(struct gw_told *t)
{
	struct gw_diag why = {""};
	int err = gw_identity_save_notices(t->env->fs, t->env->cfg, t->identity->notices, &why);

	/* Better acted on and forgotten in a crash than not acted on: the others will tell it again. */
	if (err)
		GW_LOG(notices_not_stored, "error", why.text[0] ? why.text : gw_err_text(err), NULL);
	t->late = err != 0;
}

/* --- a new root --- */

static void take_root(struct gw_told *t)
{
	const struct gw_root *root = gw_notices_root(t->identity->notices);

	GW_LOG(root_changed, "root", GW_LOG_U64(root->version), NULL);
	t->hooks.root_changed(t->hooks.ctx, root);
}

/* --- who is out --- */

static void review(void *ctx)
{
	struct gw_told *t = ctx;
	struct gw_standing own = gw_standing_of(&t->identity->member);
	struct gw_diag why = {""};

	gw_links_review(t->links);
	if (!gw_notices_allow(t->identity->notices, &own, &why))
		return;
	GW_LOG(membership_lost, "error", why.text, NULL);
	gw_loop_stop(t->env->loop, 1);
}

/* --- this host's own certificate --- */

static int renew_own(struct gw_told *t, const struct gw_delegation *d, struct gw_bytes b, struct gw_diag *why)
{
	struct gw_identity *id = t->identity;
	struct gw_event ev = {.kind = GW_EV_MEMBER_RECORD, .host = GW_HOST_NONE};
	int err = gw_identity_renew(id, t->env->fs, t->env->cfg, d, b, why);

	if (!err)
		err = gw_verify_record(&id->member, (struct gw_bytes){id->member_bytes, id->member_n}, &ev.record);
	if (err)
		return err;
	GW_LOG(certificate_renewed, NULL);
	ev.raw = ev.record->raw;
	gw_env_post(t->env, &ev);
	gw_member_record_unref(ev.record);
	return 0;
}

int gw_told(struct gw_told *t, const struct gw_notice *n, struct gw_bytes b, struct gw_diag *why)
{
	int err;

	if (n->kind == GW_NOTICE_ADMISSION) {
		if (!memcmp(n->u.admission.pk, t->identity->key->pk, 32))
			return renew_own(t, &n->u.admission, b, why);
		return 0; /* another's: to be passed on */
	}
	err = gw_notices_add(t->identity->notices, n, b, why);
	if (err)
		return err;
	keep(t);
	if (n->kind == GW_NOTICE_ROOT)
		take_root(t);
	(void)gw_timer_set(t->env->loop, &t->review, gw_loop_now_ns(t->env->loop) + REVIEW_NS);
	return 0;
}

int gw_tell(struct gw_told *t, struct gw_bytes b, struct gw_diag *why)
{
	struct gw_event ev = {.kind = GW_EV_NOTICE, .host = GW_HOST_SELF, .raw = b};
	struct gw_notice *n = malloc(sizeof *n);
	int err = n ? gw_notice_open(gw_notices_root(t->identity->notices), gw_clock_wall_ns(), b.p, b.n, n, why) : GW_ENOMEM;

	if (!err)
		err = gw_told(t, n, b, why);
	if (!err)
		gw_env_post(t->env, &ev);
	free(n);
	return err;
}

/* --- renewing others --- */

static int is_due(const struct gw_roster_entry *e, const struct gw_standing *s, uint64_t now)
{
	uint64_t end = e->record->expires_ns;

	return gw_roster_is_in(e) && end > now && end - now < (end - s->issued_ns) / 3;
}

static int renew_one(struct gw_told *t, const struct gw_member_record *r, const struct gw_standing *s, uint64_t now)
{
	struct gw_delegation d = {.roles = r->roles, .own = 1, .created_ns = now};
	struct gw_wr w;
	int err;

	memcpy(d.pk, r->identity, sizeof d.pk);
	(void)snprintf(d.region, sizeof d.region, "%s", r->region);
	memcpy(d.island, s->island, sizeof d.island);
	d.expires_ns = now + (r->expires_ns - s->issued_ns);
	d.join_until_ns = gw_min_u64(now + JOIN_NS, d.expires_ns);
	gw_wr_init(&w, GW_DELEGATION_MAX);
	err = gw_bounded_confirm(NULL);
	if (!err)
		err = gw_delegation_sign(&d, t->admission->sk, &w, NULL);
	if (!err)
		err = gw_tell(t, (struct gw_bytes){w.p, w.n}, NULL);
	gw_wr_free(&w);
	return err;
}

/* --- what ends soon, and takes people to renew --- */

static void warn(const struct gw_log_event *what, uint64_t until_ns, uint64_t now, const char *remedy)
{
	if (until_ns <= now || until_ns - now > SOON_NS)
		return;
	gw_log(what, "days", GW_LOG_U64((until_ns - now) / DAY_NS), "remedy", remedy, NULL);
}

static void warn_of_ends(struct gw_told *t, uint64_t now)
{
	const struct gw_root *r = gw_notices_root(t->identity->notices);
	const uint8_t *release_pk = t->hooks.release_key(t->hooks.ctx);
	const char *rotate = "the holders of the root keys must run godwit mesh rotate";

	if (t->warned_ns && now - t->warned_ns < DAY_NS)
		return;
	t->warned_ns = now;
	warn(GW_LOGGED(root_expiring), r->expires_ns, now, rotate);
	for (uint32_t i = 0; release_pk && i < r->release_count; i++)
		if (!memcmp(r->releases[i].pk, release_pk, 32))
			warn(GW_LOGGED(release_key_expiring), r->releases[i].until_ns, now, rotate);
	if (t->identity->member.expires_ns - t->identity->member.issued_ns > SOON_NS)
		warn(GW_LOGGED(certificate_expiring), t->identity->member.expires_ns, now,
		     "set trust.admission_key on one host to renew all certificates, or join again with a new token");
}

static void renew(void *ctx)
{
	struct gw_told *t = ctx;
	const struct gw_roster *r = gw_mesh_roster(gw_node_mesh(t->env->node));
	uint64_t now = gw_clock_wall_ns();
	unsigned left = RENEWALS_A_TURN;

	if (gw_notices_expire(t->identity->notices, gw_clock_passed_ns()) || t->late)
		keep(t);
	warn_of_ends(t, now);
	for (gw_host h = 0; t->admission && left && h < r->n; h++) {
		const struct gw_roster_entry *e = gw_roster_at(r, h);
		struct gw_standing s;

		if (e && gw_links_standing(t->links, e->record->identity, &s) && is_due(e, &s, now))
			left -= !renew_one(t, e->record, &s, now);
	}
	(void)gw_timer_set(t->env->loop, &t->renew, gw_loop_now_ns(t->env->loop) + RENEW_NS);
}

/* --- life --- */

static int read_admission(struct gw_told *t, const char *path, struct gw_diag *why)
{
	struct gw_key *k = t->admission = gw_secret_new(sizeof *k);
	int err = k ? gw_identity_read_key(k, t->env->fs, path, why) : GW_ENOMEM;

	if (!err && k->kind != GW_KEY_ADMISSION)
		err = gw_diag_set(why, GW_ECONFIG, "%s does not hold an admission key", path);
	return err ? err : gw_root_allows_admission(gw_notices_root(t->identity->notices), k->pk, gw_clock_wall_ns(), why);
}

int gw_told_begin(struct gw_told *t, struct gw_diag *why)
{
	int err = t->env->cfg->trust_admission_key[0] ? read_admission(t, t->env->cfg->trust_admission_key, why) : 0;

	if (err)
		return err;
	(void)gw_clock_passed_ns(); /* it counts from here */
	t->review = (struct gw_timer){.fire = review, .ctx = t};
	t->renew = (struct gw_timer){.fire = renew, .ctx = t};
	return gw_timer_set(t->env->loop, &t->renew, gw_loop_now_ns(t->env->loop) + RENEW_NS);
}

void gw_told_end(struct gw_told *t)
{
	if (!t->env)
		return;
	gw_timer_stop(t->env->loop, &t->review);
	gw_timer_stop(t->env->loop, &t->renew);
	if (t->late)
		keep(t);
	gw_secret_free(t->admission);
	t->admission = NULL;
}
