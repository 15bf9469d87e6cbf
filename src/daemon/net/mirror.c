#include "daemon/net/mirror.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "base/utf8.h"
#include "daemon/common/s3_signer.h"
#include "daemon/net/mirror_inside.h"
#include "daemon/state/identity.h"
#include "io/http/s3_text.h"
#include "io/os/clock.h"
#include "trust/member.h"

enum { RANKS = 6 /* doublings of the time between polls */, LOGIN_MAX = 2048, READ_AGAIN_MS = 500 };
#define FIRST_POLL_NS 1000000000ull

/* --- heads --- */

static void ask_head(struct gw_mirror *m, struct mirror_followed *f, const char *policy, const struct gw_head *known)
{
	struct mirror_errand *e;

	if (!policy[0] || m->publishes(m->publishes_ctx, policy))
		return; /* this host makes its heads */
	for (e = m->first; e; e = e->next)
		if (e->followed == f)
			return; /* still at it */
	e = gw_mirror_errand(m, MIRROR_HEAD, policy);
	if (!e)
		return;
	e->followed = f;
	if (known && gw_digest_equal(&known->id, &f->id)) /* one that was refused may be good by now */
		memcpy(e->get.tag, f->tag, sizeof e->get.tag);
}

static void ask_heads(struct gw_mirror *m)
{
	const struct gw_board *b = gw_node_board(m->env->node);
	const char *serves = m->env->cfg->serve_policy;
	int served_is_known = 0;

	for (size_t i = 0; i < gw_board_policy_count(b); i++) {
		struct gw_board_policy p;

		gw_board_policy(b, i, gw_clock_wall_ns(), &p);
		ask_head(m, &m->followed[i], p.policy, p.head);
		served_is_known |= !strcmp(p.policy, serves);
	}
	if (!served_is_known)
		ask_head(m, &m->followed[GW_BOARD_POLICIES_MAX], serves, NULL);
}

static void poll(void *ctx)
{
	struct gw_mirror *m = ctx;
	uint32_t rank = gw_swarm_rank(gw_node_swarm(m->env->node), m->identity.b, 0, GW_HOST_SELF);

	if (++m->ticks >= 1u << gw_min_u64(rank, RANKS)) {
		m->ticks = 0;
		ask_heads(m);
	}
	(void)gw_timer_set(m->env->loop, &m->poll_timer, gw_loop_now_ns(m->env->loop) + m->env->cfg->network_mirror_poll);
}

/* --- life --- */

void gw_mirror_begin(struct gw_mirror *m)
{
	struct gw_event up = {.kind = GW_EV_LINK_UP, .host = GW_HOST_MIRROR},
			member = {.kind = GW_EV_MEMBER_UP, .host = GW_HOST_MIRROR, .region = GW_REGION_MIRROR, .roles = GW_ROLE_RELAY,
				  .region_name = {"mirror", 6}, .identity = m->identity.b};

	gw_env_post(m->env, &up);
	gw_env_post(m->env, &member);
	(void)gw_timer_set(m->env->loop, &m->poll_timer, gw_loop_now_ns(m->env->loop) + FIRST_POLL_NS);
}

/* The value of the header Authorization: one line. */
static int read_login(const struct gw_env *env, char login[LOGIN_MAX + 1], struct gw_diag *why)
{
	const char *path = env->cfg->network_mirror_login, *value;
	uint8_t *text;
	size_t n, len;
	int err;

	login[0] = 0;
	if (!path[0])
		return 0;
	err = gw_identity_read_secret(env->fs, path, LOGIN_MAX, &text, &n, why);
	if (err)
		return err;
	value = (const char *)text;
	len = n;
	gw_utf8_trim(&value, &len);
	for (size_t i = 0; i < len; i++)
		if (value[i] < ' ' || value[i] > '~')
			err = GW_ECONFIG;
	memcpy(login, value, len);
	login[len] = 0;
	gw_wipe(text, n);
	free(text);
	return len && !err ? 0 : gw_diag_set(why, GW_ECONFIG,
					   "%s must hold one line with the value of the Authorization header: Bearer "
					   "TOKEN, or Basic followed by the base64 of USER:PASSWORD", path);
}

static void read_credentials(void *ctx)
{
	struct gw_mirror *m = ctx;
	struct gw_diag why = {""};
	int err;

	m->readers_s3.fresh_until_ns = 0;
	err = gw_s3_signer_refresh(&m->readers_s3, &why);
	pthread_mutex_lock(&m->lock);
	m->credentials = m->readers_s3.credentials;
	m->credentials_err = err;
	m->credentials_why = why;
	pthread_mutex_unlock(&m->lock);
}

static int read_first_credentials(void *s3)
{
	return gw_s3_signer_refresh(s3, NULL);
}

static int take_credentials(void *ctx, struct gw_diag *why)
{
	struct gw_mirror *m = ctx;
	int err;

	pthread_mutex_lock(&m->lock);
	m->s3.credentials = m->credentials;
	err = m->credentials_err;
	*why = m->credentials_why;
	pthread_mutex_unlock(&m->lock);
	return err;
}

/* Missing credentials are no error, because another program may write them while the daemon runs. */
static int use_bucket(struct gw_mirror *m, struct gw_http_config *http, char base[GW_HTTP_URL_MAX], struct gw_diag *why)
{
	int err = gw_s3_resolve(&m->s3, m->env->cfg, m->env->fs, m->env->cfg->network_mirror, why);

	if (err)
		return err;
	(void)snprintf(base, GW_HTTP_URL_MAX, "%s/", m->s3.url);
	err = gw_s3_encode(base, GW_HTTP_URL_MAX, m->s3.prefix, 1);
	base[strlen(base) - 1] = 0; /* the slash */
	http->base = base;
	http->ca = m->s3.ca;
	http->signer = gw_s3_signer(&m->s3);
	http->signer.refresh = take_credentials;
	http->signer.ctx = m;
	if (gw_call_briefly(read_first_credentials, &m->s3, sizeof m->s3)) /* The first request may precede the thread. */
		m->credentials_err = gw_diag_set(&m->credentials_why, GW_ECONFIG, "the credentials have not been read yet");
	m->credentials = m->s3.credentials;
	m->readers_s3 = m->s3;
	(void)pthread_mutex_init(&m->lock, NULL);
	return err ? err : gw_periodic_start(&m->reader, "gw-credentials", READ_AGAIN_MS, read_credentials, m);
}

int gw_mirror_new(struct gw_mirror **out, const struct gw_env *env, gw_mirror_publishes *publishes, void *ctx,
		  struct gw_diag *why)
{
	struct gw_mirror *m = calloc(1, sizeof *m);
	char login[LOGIN_MAX + 1] = "", base[GW_HTTP_URL_MAX];
	struct gw_http_config http = {.loop = env->loop, .base = env->cfg->network_mirror, .login = login,
				      .ca = env->cfg->network_mirror_ca};
	int err;

	if (!m)
		return GW_ENOMEM;
	m->env = env;
	m->publishes = publishes;
	m->publishes_ctx = ctx;
	m->last = &m->first;
	m->ticks = 1u << RANKS; /* at the start everybody looks: the others may be gone */
	m->work_timer = (struct gw_timer){.fire = gw_mirror_work, .ctx = m};
	m->poll_timer = (struct gw_timer){.fire = poll, .ctx = m};
	gw_digest_of(http.base, strlen(http.base), &m->identity);
	err = gw_s3_is_url(http.base) ? use_bucket(m, &http, base, why) : read_login(env, login, why);
	if (!err)
		err = gw_http_new(&m->http, &http, why);
	gw_wipe(login, sizeof login);
	if (err) {
		gw_mirror_free(m);
		return err;
	}
	*out = m;
	return 0;
}

void gw_mirror_free(struct gw_mirror *m)
{
	if (!m)
		return;
	gw_timer_stop(m->env->loop, &m->work_timer);
	gw_timer_stop(m->env->loop, &m->poll_timer);
	gw_mirror_drop(m);
	gw_http_free(m->http);
	gw_periodic_stop(&m->reader);
	gw_wipe(m, sizeof *m);
	free(m);
}
