/* How the tunnels of a gate or pool share its memory and its serving thread (proto/POOL.md, "Memory and flow control").
 * Half of limits.tunnel_memory is for received chunks, a quarter for the digests of sent chunks, and a quarter for
 * larger windows.
 */
#include <endian.h>
#include <stdio.h>

#include "base/num.h"
#include "daemon/tunnel/tunnel_inside.h"

#define SECOND_NS 1000000000ull
#define REVIEW_NS 250000000ull
#define LOSS_DECAY_NS 16000000000ull

enum {
	LIGHT_EVENTS_PER_S = 15000, /* Nothing is gathered up to this rate, */
	HEAVY_EVENTS_PER_S = 25000, /* and from this one on for the longest time. */
	LONGEST_MS_MIN = 250,	    /* That time grows with the streams, since each costs a write to its client. */
	STREAMS_PER_MS = 4,
	LOST_BYTES_MIN = 256 * 1024,
	SAMPLED_BYTES_MIN = 16 * 1024,
	LOST_SHARE = 16, /* It is a shortage if one byte in so many is sent again. */
};

static void charge_offer(struct gw_tunnel *t)
{
	t->shared->cache_bytes -= t->cache_bytes;
	t->cache_bytes = gw_max_u64(t->offer, t->confirmed_offer);
	t->shared->cache_bytes += t->cache_bytes;
}

/* A tunnel offers its share of the memory for received chunks, as far as the others have given it back. It makes one
 * offer at a time, and counts the larger of the old and the new one until the other side has confirmed. The offer
 * stays 0 until the other side has sent limits too, so that a silent one keeps no memory from the others. */
void gw_tunnel_say_limits(struct gw_tunnel *t, int is_first)
{
	const uint64_t available = t->shared->memory_bytes / 2 - t->shared->cache_bytes + t->offer;
	const uint64_t offer = !t->compresses || t->offer != t->confirmed_offer
				       ? t->offer
				       : gw_min_u64(t->shares[GW_SHARE_CACHE].granted, available);
	const uint64_t frame[] = {htole64(offer), htole64(t->their_offer), htole64(t->their_offer)};

	if (!is_first && offer == t->offer && t->seen_offer == t->their_offer)
		return;
	t->offer = offer;
	t->seen_offer = t->their_offer;
	charge_offer(t);
	gw_tunnel_queue(t, (struct gw_tunnel_item){.kind = GW_FRAME_LIMITS, .n = sizeof frame}, frame);
}

static void offer_to_all(struct gw_tunnel_shared *all)
{
	for (struct gw_tunnel *t = LIST_FIRST(&all->list); t; t = LIST_NEXT(t, in_all))
		gw_tunnel_say_limits(t, 0);
}

const char *gw_tunnel_take_limits(struct gw_tunnel *t, const uint8_t frame[GW_TUNNEL_LIMITS_BYTES])
{
	const uint64_t confirmed = gw_le64(frame + sizeof(uint64_t));

	if (gw_le64(frame + GW_TUNNEL_LIMIT_AT) > confirmed ||
	    (confirmed != t->offer && confirmed != t->confirmed_offer))
		return "the other side wants more memory for chunks than it was offered";
	t->their_offer = gw_le64(frame);
	t->confirmed_offer = confirmed;
	t->compresses = 1;
	charge_offer(t);
	offer_to_all(t->shared);
	return NULL;
}

/* A tunnel wants room to grow, and keeps half of an equal share for sessions that are yet to come. */
static double wanted_beyond(const struct gw_tunnel_share *share, uint64_t equal)
{
	return (double)gw_max_u64(share->active + share->active / 4, equal / 2) - (double)equal;
}

/* Tunnels that want less than an equal share give to those that want more. */
static void share_by_need(struct gw_tunnel_shared *all, unsigned which, uint64_t equal)
{
	double spare = 0, lacking = 0;

	for (struct gw_tunnel *t = LIST_FIRST(&all->list); t; t = LIST_NEXT(t, in_all)) {
		const double more = wanted_beyond(&t->shares[which], equal);

		if (more > 0)
			lacking += more;
		else
			spare -= more;
	}
	for (struct gw_tunnel *t = LIST_FIRST(&all->list); t; t = LIST_NEXT(t, in_all)) {
		double more = wanted_beyond(&t->shares[which], equal);

		if (more > 0 && lacking > spare)
			more *= spare / lacking;
		if (more < 0 && spare > lacking)
			more *= lacking / spare;
		t->shares[which].granted = (uint64_t)((double)equal + more);
	}
}

void gw_tunnel_share_memory(struct gw_tunnel_shared *all)
{
	share_by_need(all, GW_SHARE_CACHE, all->memory_bytes / 2 / gw_max_u64(all->tunnels, 1));
	share_by_need(all, GW_SHARE_INDEX, all->memory_bytes / 4 / gw_max_u64(all->tunnels, 1));
	offer_to_all(all);
}

static uint64_t decay(uint64_t value, uint64_t passed_ns, uint64_t decay_ns)
{
	return (uint64_t)((double)value * (double)decay_ns / (double)(decay_ns + passed_ns));
}

/* Only a sender sees what is lost, so it tells the other side. A shortage at this side is named first. */
static void find_shortage(struct gw_tunnel_shared *all, uint64_t passed_ns)
{
	const char *host = NULL;

	for (struct gw_tunnel *t = LIST_FIRST(&all->list); t; t = LIST_NEXT(t, in_all)) {
		const int is_short = t->sampled_bytes >= SAMPLED_BYTES_MIN &&
				     t->lost_bytes > gw_max_u64(t->seen_bytes / LOST_SHARE, LOST_BYTES_MIN);
		const uint32_t shortage = is_short ? t->bottleneck : GW_SHORT_NOWHERE;

		if (shortage != t->shortage)
			gw_tunnel_queue_number(t, GW_FRAME_SHORTAGE, 0, shortage);
		t->shortage = shortage;
		t->seen_bytes = decay(t->seen_bytes, passed_ns, LOSS_DECAY_NS);
		t->sampled_bytes = decay(t->sampled_bytes, passed_ns, LOSS_DECAY_NS);
		t->lost_bytes = decay(t->lost_bytes, passed_ns, LOSS_DECAY_NS);
		if (shortage == GW_SHORT_AT_SENDER || t->their_shortage == GW_SHORT_AT_RECEIVER)
			host = "";
		else if (!host && (shortage || t->their_shortage))
			host = t->host;
	}
	pthread_mutex_lock(&all->lock);
	all->is_short = host != NULL;
	(void)snprintf(all->short_host, sizeof all->short_host, "%s", host ? host : "");
	pthread_mutex_unlock(&all->lock);
}

static uint64_t longest_gather_ms(const struct gw_tunnel_shared *all)
{
	return gw_min_u64(gw_max_u64(all->streams / STREAMS_PER_MS, LONGEST_MS_MIN), GW_TUNNEL_GATHER_MS_MAX);
}

/* The rate includes the writes that gates have joined, so gathering does not lower it. It falls more slowly than it
 * rises, since gathered events come in bursts. */
static void advise_gates(struct gw_tunnel_shared *all, uint64_t passed_ns)
{
	const uint64_t rate = all->events * SECOND_NS / passed_ns, range = HEAVY_EVENTS_PER_S - LIGHT_EVENTS_PER_S;
	uint32_t ms = 0;

	all->events = 0;
	all->events_per_s = rate > all->events_per_s ? rate - decay(rate - all->events_per_s, passed_ns, REVIEW_NS)
						     : rate + decay(all->events_per_s - rate, passed_ns, SECOND_NS);
	if (all->events_per_s > LIGHT_EVENTS_PER_S)
		ms = (uint32_t)(longest_gather_ms(all) * gw_min_u64(all->events_per_s - LIGHT_EVENTS_PER_S, range) /
				range);
	for (struct gw_tunnel *t = LIST_FIRST(&all->list); t; t = LIST_NEXT(t, in_all)) {
		if (!t->hooks.opened && ms != t->told_gather_ms)
			gw_tunnel_queue_number(t, GW_FRAME_GATHER, 0, ms);
		t->told_gather_ms = ms;
	}
}

void gw_tunnel_review(struct gw_tunnel_shared *all, uint64_t now_ns)
{
	const uint64_t passed_ns = now_ns - all->reviewed_ns;

	if (passed_ns < REVIEW_NS)
		return;
	if (now_ns / SECOND_NS != all->reviewed_ns / SECOND_NS)
		gw_tunnel_share_memory(all);
	all->reviewed_ns = now_ns;
	find_shortage(all, passed_ns);
	advise_gates(all, passed_ns);
}
