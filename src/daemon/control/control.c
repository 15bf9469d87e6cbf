#include "daemon/control/control.h"

#include <stdlib.h>
#include <unistd.h>

#include "base/utf8.h"
#include "daemon/common/server.h"

enum { PEERS_MAX = 64, BACKLOG_BYTES = 64 << 20 /* an answer about 10,000 hosts fills a socket ten times */ };
enum { GUESTS_MAX = 48 }; /* The rest are kept for the daemon's own user. */

struct peer {
	struct gw_control *c;
	struct peer *next, **link;
	struct gw_peer *peer;
	uint64_t who;
	int is_guest; /* It is only a member of the group. */
};

struct gw_control {
	struct gw_server *server;
	gw_control_request *request, *first;
	void (*closed)(void *ctx, uint64_t who);
	void *ctx, *first_ctx, *closed_ctx;
	struct peer *peers;
	uint64_t last;
	int guests;
};

static int opened(void *arg, struct gw_peer *p, const struct gw_seq_peer *who, void **ctx)
{
	struct gw_control *c = arg;
	const int is_guest = who->uid != 0 && who->uid != geteuid();
	struct peer *peer;

	if (is_guest && c->guests == GUESTS_MAX)
		return GW_ELIMIT;
	peer = calloc(1, sizeof *peer);
	if (!peer)
		return GW_ENOMEM;
	*peer = (struct peer){.c = c, .peer = p, .who = ++c->last, .is_guest = is_guest, .next = c->peers, .link = &c->peers};
	c->guests += is_guest;
	if (peer->next)
		peer->next->link = &peer->next;
	c->peers = peer;
	*ctx = peer;
	return 0;
}

static void closed(void *ctx)
{
	struct peer *peer = ctx;

	peer->c->guests -= peer->is_guest;
	*peer->link = peer->next;
	if (peer->next)
		peer->next->link = peer->link;
	if (peer->c->closed)
		peer->c->closed(peer->c->closed_ctx, peer->who);
	free(peer);
}

/* They read this host's state, and take a gate out of service, which its engine could do by leaving. */
static int is_open_to_guests(const struct gw_msg *m)
{
	switch (m->type) {
	case GW_MSG_ctl_status:
	case GW_MSG_ctl_host:
	case GW_MSG_ctl_policies:
	case GW_MSG_ctl_members:
		return 1;
	case GW_MSG_ctl_config:
		return !m->u.ctl_config.reload;
	case GW_MSG_ctl_leave:
		return !m->u.ctl_leave.stops_host;
	default:
		return 0;
	}
}

static int message(void *ctx, const struct gw_msg *m, const int *fds, size_t nfds)
{
	struct peer *peer = ctx;
	int err;

	(void)fds;
	(void)nfds;
	if (peer->is_guest && !is_open_to_guests(m)) {
		gw_control_reply(peer->c, peer->who, GW_EACCESS,
				 "serve.group allows only `godwit serve`; run this command as the daemon's user, for example with sudo");
		return 0;
	}
	err = peer->c->first ? peer->c->first(peer->c->first_ctx, peer->who, m) : GW_EUNKNOWN;
	if (err == GW_EUNKNOWN)
		err = peer->c->request(peer->c->ctx, peer->who, m);
	if (err != GW_EUNKNOWN)
		return err;
	gw_control_reply(peer->c, peer->who, GW_EUNKNOWN, "this daemon does not support the request");
	return 0;
}

int gw_control_new(struct gw_control **out, struct gw_loop *l, const char *path, int admits_group,
		   gw_control_request *request, void *ctx, struct gw_diag *why)
{
	struct gw_control *c = calloc(1, sizeof *c);
	struct gw_server_config cfg = {.path = path, .group = admits_group, .peers_max = PEERS_MAX, .unknown = 1, .opened = opened,
				       .message = message, .closed = closed, .arg = c, .backlog_bytes = BACKLOG_BYTES};
	int err;

	if (!c)
		return GW_ENOMEM;
	c->request = request;
	c->ctx = ctx;
	err = gw_server_new(&c->server, l, &cfg, why);
	if (err) {
		free(c);
		return err;
	}
	*out = c;
	return 0;
}

void gw_control_first(struct gw_control *c, gw_control_request *request, void *ctx)
{
	c->first = request;
	c->first_ctx = ctx;
}

void gw_control_on_close(struct gw_control *c, void (*fn)(void *ctx, uint64_t who), void *ctx)
{
	c->closed = fn;
	c->closed_ctx = ctx;
}

void gw_control_free(struct gw_control *c)
{
	if (!c)
		return;
	c->closed = NULL;
	gw_server_free(c->server);
	free(c);
}

void gw_control_send(struct gw_control *c, uint64_t who, const struct gw_msg *m)
{
	for (struct peer *p = c->peers; p; p = p->next)
		if (p->who == who) {
			(void)gw_peer_send(p->peer, m, NULL, 0); /* a broken one is closed by the server */
			return;
		}
}

void gw_control_reply(struct gw_control *c, uint64_t who, int err, const char *text)
{
	struct gw_msg m = {.type = GW_MSG_ctl_reply};
	char clean[512]; /* a path in it may be of any bytes */

	m.u.ctl_reply.err = err;
	m.u.ctl_reply.text = (struct gw_text){.p = clean, .n = gw_utf8_clean(clean, sizeof clean, text)};
	gw_control_send(c, who, &m);
}
