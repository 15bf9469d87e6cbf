#include "daemon/net/notices.h"

#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/num.h"
#include "daemon/core.h"
#include "daemon/net/links.h"
#include "io/os/clock.h"

#define REVIEW_NS 200000000ull
#define RENEW_NS 10000000000ull
#define JOIN_NS 3600000000000ull
#define DAY_NS (24 * JOIN_NS)
#define SOON_NS (14 * DAY_NS)
enum { RENEWALS_A_TURN = 64 };

static void keep(struct gw_core *c)
{
	struct gw_diag why = {""};
	int err = gw_identity_save_notices(c->fs, c->cfg, c->identity.notices, &why);

	/* Better acted on and forgotten in a crash than not acted on: the others will tell it again. */
	if (err)
		GW_LOG(notices_not_stored, "error", why.text[0] ? why.text : gw_err_text(err), NULL);
	c->told.late = err != 0;
}

/* --- a new root --- */

static int may_release(const struct gw_core *c, const struct gw_root *root, const struct gw_release *r, struct gw_diag *why)
{
	int err = 0;

	for (uint32_t i = 0; !err && i < c->publisher_count; i++)
		err = gw_root_allows_release(root, gw_publisher_policy(c->publishers[i]), r->signer.pk, gw_clock_wall_ns(), why);
	return err;
}

/* The key file may hold the next key already: then it is taken with the root that names it. */
static void find_release_key(struct gw_core *c, const struct gw_root *root)
{
	struct gw_diag why = {""};
	struct gw_release *next = NULL;

	if (!c->publisher_count || !may_release(c, root, c->release, &why))
		return;
	why.text[0] = 0;
	if (!gw_release_open(&next, c->fs, c->cfg, &why) && !may_release(c, root, next, &why)) {
		next->before = c->release;
		c->release = next;
		GW_LOG(release_key_changed, NULL);
		return;
	}
	gw_release_free(next);
	GW_LOG(release_key_lost, "error", why.text, NULL);
}

static void take_root(struct gw_core *c)
{
	const struct gw_root *root = gw_notices_root(c->identity.notices);

	GW_LOG(root_changed, "root", GW_LOG_U64(root->version), NULL);
	c->verify.root = root;
	gw_objects_trust(c->objects, root);
	find_release_key(c, root);
	for (uint32_t i = 0; i < c->publisher_count; i++)
		gw_publisher_trust(c->publishers[i], root, &c->release->signer);
}

/* --- who is out --- */

static void review(void *ctx)
{
	struct gw_core *c = ctx;
	struct gw_standing own = gw_standing_of(&c->identity.member);
	struct gw_diag why = {""};

	gw_links_review(c->links);
	if (!gw_notices_allow(c->identity.notices, &own, &why))
		return;
	GW_LOG(membership_lost, "error", why.text, NULL);
	gw_loop_stop(c->loop, 1);
}

/* --- this host's own certificate --- */

static int renew_own(struct gw_core *c, const struct gw_delegation *d, struct gw_bytes b, struct gw_diag *why)
{
	struct gw_identity *id = &c->identity;
	struct gw_event ev = {.kind = GW_EV_MEMBER_RECORD, .host = GW_HOST_NONE};
	int err = gw_identity_renew(id, c->fs, c->cfg, d, b, why);

	if (!err)
		err = gw_verify_record(&id->member, (struct gw_bytes){id->member_bytes, id->member_n}, &ev.record);
	if (err)
		return err;
	GW_LOG(certificate_renewed, NULL);
	ev.raw = ev.record->raw;
	gw_core_put(c, &ev);
	gw_member_record_unref(ev.record);
	return 0;
}

int gw_told(struct gw_core *c, const struct gw_notice *n, struct gw_bytes b, struct gw_diag *why)
{
	int err;

	if (n->kind == GW_NOTICE_ADMISSION) {
		if (!memcmp(n->u.admission.pk, c->identity.key->pk, 32))
			return renew_own(c, &n->u.admission, b, why);
		return 0; /* another's: to be passed on */
	}
	err = gw_notices_add(c->identity.notices, n, b, why);
	if (err)
		return err;
	keep(c);
	if (n->kind == GW_NOTICE_ROOT)
		take_root(c);
	(void)gw_timer_set(c->loop, &c->told.review, gw_loop_now_ns(c->loop) + REVIEW_NS);
	return 0;
}

int gw_tell(struct gw_core *c, struct gw_bytes b, struct gw_diag *why)
{
	struct gw_event ev = {.kind = GW_EV_NOTICE, .host = GW_HOST_SELF, .raw = b};
	struct gw_notice *n = malloc(sizeof *n);
	int err = n ? gw_notice_open(gw_notices_root(c->identity.notices), gw_clock_wall_ns(), b.p, b.n, n, why) : GW_ENOMEM;

	if (!err)
		err = gw_told(c, n, b, why);
	if (!err)
		gw_core_put(c, &ev);
	free(n);
	return err;
}

/* --- renewing others --- */

static int is_due(const struct gw_roster_entry *e, const struct gw_standing *s, uint64_t now)
{
	uint64_t end = e->record->expires_ns;

	return gw_roster_is_in(e) && end > now && end - now < (end - s->issued_ns) / 3;
}

static int renew_one(struct gw_core *c, const struct gw_member_record *r, const struct gw_standing *s, uint64_t now)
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
	err = gw_delegation_sign(&d, c->told.admission->sk, &w, NULL);
	if (!err)
		err = gw_tell(c, (struct gw_bytes){w.p, w.n}, NULL);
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

static void warn_of_ends(struct gw_core *c, uint64_t now)
{
	const struct gw_root *r = gw_notices_root(c->identity.notices);
	const char *rotate = "godwit mesh rotate, by the holders of the root keys";

	if (c->told.warned_ns && now - c->told.warned_ns < DAY_NS)
		return;
	c->told.warned_ns = now;
	warn(GW_LOGGED(root_expiring), r->expires_ns, now, rotate);
	for (uint32_t i = 0; c->release && i < r->release_count; i++)
		if (!memcmp(r->releases[i].pk, c->release->signer.pk, 32))
			warn(GW_LOGGED(release_key_expiring), r->releases[i].until_ns, now, rotate);
	if (c->identity.member.expires_ns - c->identity.member.issued_ns > SOON_NS)
		warn(GW_LOGGED(certificate_expiring), c->identity.member.expires_ns, now,
		     "trust.admission_key on one host renews all, or join again");
}

static void renew(void *ctx)
{
	struct gw_core *c = ctx;
	const struct gw_roster *r = gw_mesh_roster(gw_node_mesh(c->node));
	uint64_t now = gw_clock_wall_ns();
	unsigned left = RENEWALS_A_TURN;

	if (gw_notices_expire(c->identity.notices, gw_clock_passed_ns()) || c->told.late)
		keep(c);
	warn_of_ends(c, now);
	for (gw_host h = 0; c->told.admission && left && h < r->n; h++) {
		const struct gw_roster_entry *e = gw_roster_at(r, h);
		struct gw_standing s;

		if (e && gw_links_standing(c->links, e->record->identity, &s) && is_due(e, &s, now))
			left -= !renew_one(c, e->record, &s, now);
	}
	(void)gw_timer_set(c->loop, &c->told.renew, gw_loop_now_ns(c->loop) + RENEW_NS);
}

/* --- life --- */

static int read_admission(struct gw_core *c, const char *path, struct gw_diag *why)
{
	struct gw_key *k = c->told.admission = gw_secret_new(sizeof *k);
	int err = k ? gw_identity_read_key(k, c->fs, path, why) : GW_ENOMEM;

	if (!err && k->kind != GW_KEY_ADMISSION)
		err = gw_diag_set(why, GW_ECONFIG, "%s does not hold an admission key", path);
	return err ? err : gw_root_allows_admission(gw_notices_root(c->identity.notices), k->pk, gw_clock_wall_ns(), why);
}

int gw_told_begin(struct gw_core *c, struct gw_diag *why)
{
	int err = c->cfg->trust_admission_key[0] ? read_admission(c, c->cfg->trust_admission_key, why) : 0;

	if (err)
		return err;
	(void)gw_clock_passed_ns(); /* it counts from here */
	c->told.review = (struct gw_timer){.fire = review, .ctx = c};
	c->told.renew = (struct gw_timer){.fire = renew, .ctx = c};
	return gw_timer_set(c->loop, &c->told.renew, gw_loop_now_ns(c->loop) + RENEW_NS);
}

void gw_told_end(struct gw_core *c)
{
	gw_timer_stop(c->loop, &c->told.review);
	gw_timer_stop(c->loop, &c->told.renew);
	gw_secret_free(c->told.admission);
	c->told.admission = NULL;
}
