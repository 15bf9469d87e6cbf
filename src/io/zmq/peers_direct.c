/* Lanes that become direct, on the side that dialled and on the other (proto/LANES.md, "The handover"). */
#include "io/zmq/peers_inside.h"

#include <sodium.h>

#include "base/log.h"
#include "io/zmq/tcp.h"

static struct gw_direct_config config_of(const struct gw_peers *p)
{
	return (struct gw_direct_config){
		.loop = p->c.loop, .workers = p->workers, .frame_bytes = gw_net_limits(GW_NET_BULK_IN)->message_bytes};
}

static void pass_on(struct peer *peer, int dialled, const uint8_t *bytes, size_t n)
{
	peer->peers->counts.direct_bytes_in += n;
	gw_peers_tell_frame(peer, GW_CHANNEL_BULK, dialled, bytes, n);
}

/* No host is named: it need not have been its doing. */
static void log_end(struct gw_peers *p, const char *reason, const char *address)
{
	if (!reason)
		return;
	GW_LOG(connection_dropped, "reason", reason, "address", address, NULL);
	p->counts.kicked++;
}

/* --- dialled --- */

static void dialled_frame(void *ctx, const uint8_t *bytes, size_t n)
{
	struct link *l = ctx;

	l->state = LINK_DIRECT;
	gw_peers_link_carried(l, n);
	pass_on(l->peer, 1, bytes, n);
}

static void dialled_writable(void *ctx)
{
	gw_peers_tell_writable(((struct link *)ctx)->peer, GW_CHANNEL_BULK);
}

static void dialled_ended(void *ctx, const char *reason)
{
	struct link *l = ctx;

	log_end(l->peer->peers, reason, l->address);
	gw_peers_link_reopen_later(l);
}

int gw_peers_direct_prepare(struct link *l)
{
	struct gw_direct_config c = config_of(l->peer->peers);

	c.dialled = 1;
	c.ctx = l;
	c.frame = dialled_frame;
	c.writable = dialled_writable;
	c.ended = dialled_ended;
	randombytes_buf(l->greeting + 1, GW_CIPHER_SECRET);
	/* Where the descriptor is another socket's by now, the monitor's next event says so, before any use of it. */
	return gw_direct_new(&l->direct, &c, gw_tcp_hold(l->fd, gw_tcp_number(l->fd)), l->greeting + 1);
}

/* --- accepted --- */

void gw_peers_direct_close(struct accepted *a)
{
	if (!a->direct)
		return;
	gw_direct_free(a->direct);
	a->direct = NULL;
	a->peer->peers->accepted--;
}

static void accepted_frame(void *ctx, const uint8_t *bytes, size_t n)
{
	struct peer *peer = ((struct accepted *)ctx)->peer;
	struct gw_inbound_conn *first = peer->conn[GW_CHANNEL_BULK];
	struct gw_peers *p = peer->peers;

	if (!gw_net_admitted(p->c.net, peer->key))
		gw_inbound_kick(&p->inbox[GW_CHANNEL_BULK].inbound, first, "the peer is no longer a member");
	if (!first->kicked)
		pass_on(peer, 0, bytes, n);
}

static void accepted_writable(void *ctx)
{
	gw_peers_tell_writable(((struct accepted *)ctx)->peer, GW_CHANNEL_BULK);
}

static void accepted_ended(void *ctx, const char *reason)
{
	struct accepted *a = ctx;
	int was_up = gw_direct_is_up(a->direct);

	log_end(a->peer->peers, reason, a->peer->conn[GW_CHANNEL_BULK]->is.address);
	gw_peers_direct_close(a);
	if (was_up)
		gw_peers_tell_lost(a->peer, 0);
}

int gw_peers_direct_accept(struct accepted *a, const struct gw_inbound_conn *conn, const uint8_t secret[GW_CIPHER_SECRET])
{
	struct gw_direct_config c = config_of(a->peer->peers);
	int fd = gw_tcp_hold(conn->is.fd, conn->is.socket), err;

	c.ctx = a;
	c.frame = accepted_frame;
	c.writable = accepted_writable;
	c.ended = accepted_ended;
	err = gw_direct_new(&a->direct, &c, fd, secret);
	a->peer->peers->accepted += !err;
	return err;
}

/* --- both --- */

void gw_peers_stop(struct gw_peers *p)
{
	struct gw_workers *workers = p->workers;
	const struct gw_map_entry *e;
	size_t at = 0;

	p->workers = NULL;
	while ((e = gw_map_next(&p->peers, &at))) {
		struct peer *peer = e->value;

		for (int slot = CHANNELS; slot < SLOTS; slot++) {
			gw_peers_link_close(&peer->link[slot]);
			gw_peers_direct_close(&peer->accepted[slot]);
		}
	}
	gw_workers_free(workers);
}
