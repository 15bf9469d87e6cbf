/* A peer's direct lanes, from their handover to their end, whichever side dialled. */
#include "io/zmq/peers_inside.h"

#include "base/log.h"

void gw_peers_direct_close(struct direct *d)
{
	d->peer->peers->accepted -= d->lane && !d->link;
	gw_handover_cancel(d->handover);
	gw_lane_free(d->lane);
	d->handover = NULL;
	d->lane = NULL;
}

static void on_frame(void *ctx, const uint8_t *bytes, size_t n)
{
	struct direct *d = ctx;
	struct gw_peers *p = d->peer->peers;
	struct gw_inbound_conn *first = d->peer->conn[GW_CHANNEL_BULK];

	if (d->link)
		gw_peers_link_carried(d->link, n);
	else if (!gw_net_admitted(p->c.net, d->peer->key))
		gw_inbound_kick(&p->inbox[GW_CHANNEL_BULK].inbound, first, "the peer is no longer a member");
	if (!d->lane || (!d->link && first->kicked))
		return;
	if (p->c.sender)
		gw_lane_set_sender(d->lane, p->c.sender(p->c.ctx, d->peer->key));
	p->counts.direct_bytes_in += n;
	gw_peers_tell_frame(d->peer, GW_CHANNEL_BULK, d->link != NULL, bytes, n);
}

static void on_sent(void *ctx, unsigned, size_t bytes)
{
	struct direct *d = ctx;

	d->peer->peers->counts.direct_bytes_out += bytes;
	if (d->link)
		gw_peers_link_carried(d->link, bytes);
	gw_peers_tell_writable(d->peer, GW_CHANNEL_BULK);
}

static void on_end(void *ctx, const char *reason)
{
	struct direct *d = ctx;
	const int was_up = gw_lane_is_up(d->lane);

	/* No host is named, because anyone on the path can cause this. */
	if (reason) {
		GW_LOG(connection_dropped, "reason", reason, "address",
		       d->link ? d->link->address : d->peer->conn[GW_CHANNEL_BULK]->is.address, NULL);
		d->peer->peers->counts.kicked++;
	}
	if (d->link) {
		gw_peers_link_reopen_later(d->link);
		return;
	}
	gw_peers_direct_close(d);
	if (was_up)
		gw_peers_tell_lost(d->peer, 0);
}

void gw_peers_direct_handed_over(void *direct, const struct gw_handover_outcome *outcome)
{
	struct direct *d = direct;
	struct gw_peers *p = d->peer->peers;
	const struct gw_lane_config c = {
		.outbox = &d->peer->outbox[d->link != NULL],
		.is_initiator = d->link != NULL,
		.frame_bytes = gw_net_limits(GW_NET_BULK_IN)->message_bytes,
		.ctx = d,
		.frame = on_frame,
		.sent = on_sent,
		.ended = on_end,
	};

	d->handover = NULL;
	if (outcome->fd < 0 || gw_lane_new(&d->lane, p->pool, &c, outcome->fd, outcome->secret))
		on_end(d, NULL);
	else
		p->accepted += !d->link;
}

void gw_peers_stop(struct gw_peers *p)
{
	struct gw_lane_pool *pool = p->pool;
	const struct gw_map_entry *e;
	size_t at = 0;

	p->pool = NULL;
	while ((e = gw_map_next(&p->peers, &at))) {
		struct peer *peer = e->value;

		for (int slot = CHANNELS; slot < SLOTS; slot++) {
			gw_peers_link_close(&peer->link[slot]);
			gw_peers_direct_close(&peer->accepted[slot]);
		}
	}
	gw_lane_pool_free(pool);
}
