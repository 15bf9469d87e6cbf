/*
 * Who fetches which piece from whom. A pure state machine, see wire/step.h; pieces: trust/manifest.h.
 *
 * Stripes. Piece i belongs to stripe i mod 64 (so an object of fewer pieces has one stripe a piece). In each
 * region the live members are ranked for each stripe by rendezvous hash (Thaler and Ravishankar, 1998): SipHash of
 * the stripe and the first eight bytes of the identity under the run's id, so that one version comes over the links of
 * the one before, which are kept for 11 minutes; those for stripes that an object is too small to have are opened along
 * with it. Rank 0 owns the stripe: it claims it inside the region, then pulls
 * those of its pieces that nobody in the region has from the nearest region that has them, there from the host that
 * ranks first for the same stripe. Everyone else waits for the owner's pieces and swarms. An owner asks the next two
 * first when the region's members changed within settle: they may be at it. A host that knows nobody in its region does
 * not wait, because the host that admits a member tells it of those in its region first.
 *
 * Subscriptions. An owner does not request its stripes. It subscribes to them at its parent, which pushes each piece once, as
 * soon as it is verified there and a lane takes it. TCP alone sets the pace. A host that has the newest version subscribes
 * to the step after it in advance, so the first piece leaves beside the head. Blocks that arrive before the manifest are kept
 * for 10 s, within half of the budget. A change of the region's members cancels these standing subscriptions. Any other
 * subscription is made with the have_ask that begins an object, and only to stripes of which the region has nothing. It ends
 * when the claim does, when the parent fails, or when the disk cannot keep up, and the rest of the stripe is then requested.
 * What is on its way then crosses twice, as does what is pushed to a host that has just stopped. Nothing is pushed by released
 * daemons or mirrors, inside a region, under a region's cap, with publishers in several regions, to a host that does not
 * follow the policy, or of an object that only some hosts need while a more urgent one is being fetched.
 *
 * Waiting. Who fetches an object, or has blocks to send, says so every quarter of `silence` to whom it has had nothing else
 * to tell (a HAVE without pieces, a CLAIM again). Who is heard from is waited for, so that what is slow and goes on never
 * crosses a border twice; who says nothing for `silence` and four round trips is not. Words alone count for 10 × silence,
 * and four times as long as the region needed so far to get a piece of each stripe. Members that are silent, suspected, out
 * of reach, or have no part in the object are left out of the ranks; so are those who had none in the last one of that run,
 * until they ask for one. Rank k, where it hears of nobody at a stripe, asks the owner after k × silence, and takes over
 * after three times as long. From rank 3 on it waits four rounds of pieces more, two minutes at most, so that hundreds
 * seldom ask; if they do, all of them hear of claims. A follower that does not know a patch yet keeps its rank while this host
 * fetches something more urgent, because each host takes patches up as it finishes earlier ones.
 *
 * Yielding. Of two that claim a stripe the worse in rank leaves it to the other, unless that is far behind (Distrust), as an honest
 * owner on a busy machine may be. So who hears a new claim on its stripe from a neighbour that offers more than 64 pieces which it
 * lacks, and more than a 32nd of the object, yields whatever its rank, and takes back its requests: only what was on its way
 * crosses twice. Who has yielded claims again only after `silence` without a sign of the stripe.
 *
 * Bystanders. Members announce the policies that they follow (wire/follows.h), and the others are left out of the ranks and are
 * not dialled. Members whose announcement has not arrived are asked, and their answers are
 * remembered for four runs. Where more than an eighth of a host's neighbours take no part, it asks the hosts that rank before
 * it for a stripe at once. Across a border, if the first in rank takes no part, any host that is known to take part stands in,
 * and after 3 s the publisher too.
 * A replica that fetches a later anchor or a cumulative patch for others ranks only the replicas and the hosts that say they
 * are fetching it.
 *
 * Distrust. A peer that owes a block has one deadline. It is the time of `silence`, half as long if the peer has never
 * delivered, and ten times as long while it sends keepalives. Across a border and at the publisher, the time for two pieces of
 * each stripe is added, since blocks may wait in a queue that asking others would only lengthen. It is at most two minutes.
 * A peer that misses it earns a backoff of 1 s, which grows eightfold up to 10 minutes. The backoff begins at 64 s if the peer
 * kept talking, denies what it announced, or floods. During a backoff its announcements and claims do not count, and it is
 * asked only for what nobody else delivers. It still hears its region's news and is served there, or it would pull everything
 * across. A peer that sends a bad piece or a malformed block is banned; a mirror for 10 minutes, since it may be repaired.
 * A host whose count of pieces is far behind its region's is not waited for. When a bulk connection ends, what its host owes is
 * requested again without blame, if a block has come from it since the last time.
 *
 * Trees. Where members with the role of a publisher live, or last did, in up to three regions, each stripe travels from theirs
 * by a tree over all regions, another one for each stripe, which all hosts compute alike (tree.c): an owner pulls from
 * the parent region alone, in order of pieces, at the host that ranks first there.
 * It looks elsewhere, as follows, after 3 × silence for each border on the way without a sign of the stripe,
 * and at once where the parent's hosts do not fetch the object. A host that has lost all links to other regions
 * claims none but its own stripes until it has one.
 *
 * Nearest: by configured cost between regions; of equals the one from which a block would come soonest, by measured round
 * trip and rate. Trees go by cost alone, since all must come to the same: where three regions are known and no costs, the
 * log says so. If a nearer region is fetching it and lies nearer to the one that has it, the owner waits for it as long: so
 * regions form chains and trees. An origin is spared: while others of its region are fetching, a host that has all gives
 * other regions only the stripes that it ranks first for, and inside its region a piece that nobody else has goes to the
 * stripe's owner alone, one that fetching hosts have comes from these. An owner to which a host has no link is taken to be
 * at it where the origin is the publisher; it is asked and given up by rank, as above, and at once when all has come to a
 * halt. A mirror is asked when no host of a nearer region has said that it has all; where several regions have only the
 * mirror, the first by name begins and the others wait for it as above.
 *
 * Order. Objects by the key of WANT, largest first; the leaves of the piece table before the pieces they verify; peers
 * by least expected queue (bytes outstanding over measured rate); of what that peer has, the rarest piece in the
 * region, from a random start. A whole piece comes from one peer, so a bad one has one author. When nothing is left
 * to ask for, a piece that stands still or trickles is asked for again elsewhere in the region, for at most 2 % of an
 * object's bytes or one piece or 256 KiB.
 *
 * Requests. A request is for a whole piece. Across a border a peer may owe as much as it has delivered before, from 128 KiB
 * up to window_max. Inside a region the limit is what it sends in 20 ms, between 1 MiB or two pieces, and 24 pieces. All
 * requests together stay within the budget. Blocks that were neither requested nor subscribed to are counted as duplicates and
 * discarded. Pushed pieces that wait for their piece table count for at most seven eighths of the budget, and not as pieces in
 * flight, so that the table can always be requested.
 *
 * Serving. At most 2048 requests are queued for a peer and 8192 in all. Blocks go round robin over the peers, with at most 1 MiB
 * handed to one link's queue and 16 MiB to all, under upload_bytes_per_s and border_bytes_per_s. A peer's most urgent piece goes
 * first, whether it is pushed or requested, so a step overtakes an anchor. While a publisher sends patches across a border or
 * passes requests, it pauses anchors that other regions only keep for new hosts (base/yield.h).
 * It sends each piece out once at full speed.
 * Further copies, which regions ask for when their parents fail them, share one token bucket, so that no failure stampedes the
 * trainer.
 *
 * Heads. For 11 minutes after each version a publisher keeps a link to one host of each other region, of 64 at most, so
 * that the next head and its manifest are there after one border (board/board.h).
 *
 * Turns. region_bytes_per_s caps what enters a region, from a mirror too, without a message. Each host splits it evenly
 * among the objects of which the region lacks pieces, and at that rate deals turns, a piece each, round the stripes
 * that are not complete. Who has claimed a stripe spends a turn on each piece that it asks for across a border.
 * So the shares add up to the cap however many hosts there are, they move with the
 * claims, and owners pull one after the other. A stripe that awaits its turn is not late, and words count for four
 * rounds. The cap is a mean: a piece comes at full speed, and after a hold-up so do all that were asked for, one more
 * of each stripe, and 200 ms of the rate. It is exceeded where hosts count differently: groups that fetch different
 * objects (other policies, a newcomer's anchor) or do not reach each other may take it once each, and a host without
 * it is not held. It is not reached while a stripe or an object is not to be had, whose turns lapse. Urgency counts for
 * nothing, and trees take no notice of it: regions that get stripes through a capped one may be slowed to its pace.
 *
 * A restart resumes: OBJECT_OPEN says what is there, and the rest is fetched.
 *
 * Limits: 4096 objects; 2^20 pieces an object; bitmaps of 128 peers an object
 * while it is incomplete (16 MiB); 64 remote askers an object; 2048 pieces in flight; 16384 members; 256 regions and the
 * mirror's; 4096 links; 1024 standing subscriptions.
 */
#ifndef GW_SWARM_SWARM_H
#define GW_SWARM_SWARM_H

#include <stddef.h>
#include <stdint.h>

#include "base/err.h"
#include "wire/step.h"

enum {
	GW_SWARM_STRIPES = 64,
	GW_SWARM_OBJECTS_MAX = 4096,
	GW_SWARM_PEERS_MAX = 128, /* an object */
	GW_SWARM_ASKERS_MAX = 64, /* of other regions, an object */
	GW_SWARM_FLIGHTS_MAX = 2048,
	GW_SWARM_MEMBERS_MAX = 16384,
	GW_SWARM_REGIONS_MAX = GW_REGION_MIRROR + 1,
	GW_SWARM_QUEUE_PEER_MAX = 2048,
	GW_SWARM_QUEUE_MAX = 8192,
	GW_SWARM_COST = 100, /* between regions of which nothing is configured */
};

struct gw_swarm;

/* What a byte between two regions costs, both ways, in any unit. A pair that is not listed costs GW_SWARM_COST, two hosts of one
 * region 0. The same table belongs on every host, but for rows whose b is "": what fetching from a costs this host alone. Trees and
 * chains take no notice of those, or two regions might wait for each other. */
struct gw_region_cost {
	const char *a, *b;
	uint32_t cost;
};

/* So many hosts of each region keep what new hosts need of a policy (replicas.c). */
enum { GW_SWARM_CUSTODIANS = 3 };

/* Zero in a field takes the value named. */
struct gw_swarm_config {
	uint64_t seed;
	uint8_t identity[32];
	const char *region;		    /* this host's; copied */
	const struct gw_region_cost *costs; /* copied */
	size_t cost_count;
	uint32_t mirror_cost;	     /* 1000 */
	uint64_t budget_bytes;	     /* 64 MiB: nothing is asked for beyond so much that is on its way, or complete and
				      * not verified. Blocks of incomplete pieces come on top: daemon/state/objects.h */
	uint64_t window_max_bytes;   /* half of that, at least 16 MiB: the same of one peer */
	uint64_t eager_max_bytes;    /* The pieces of an object of at most this size are announced at once. */
	uint64_t upload_bytes_per_s; /* 0: no cap */
	uint64_t border_bytes_per_s; /* 0: no cap; of what leaves the region */
	uint64_t fallback_bytes_per_s; /* 0: no cap; of that, at a publisher, pieces that it has sent out before */
	uint64_t region_bytes_per_s;   /* 0: no cap; of what enters the region, through all of its hosts together */
	int publishes;
	uint64_t silence_ns;	     /* 1 s: who says nothing for so long is not waited for */
	uint64_t ask_timeout_ns;     /* 500 ms */
	uint64_t settle_ns;	     /* 2 s */
	uint64_t have_delay_ns;	     /* 10 ms: news of pieces is gathered that long, up to 20 times as long when an object takes long;
				      * 1 ms up to eager_max_bytes, and for the last pieces */
	/* What a member has announced (wire/follows.h). NULL if no member announces anything. */
	uint64_t (*follows)(void *ctx, gw_host host);
	void *follows_ctx;
	uint32_t region_links;	     /* 8: links that it keeps inside the region while it fetches */
};

int gw_swarm_new(struct gw_swarm **out, const struct gw_swarm_config *cfg, struct gw_diag *why);
void gw_swarm_free(struct gw_swarm *s);

/* Takes START, TIMER, MSG, LINK_UP, LINK_DOWN, MEMBER_UP, MEMBER_DOWN, MEMBER_SUSPECT, MEMBER_FORGOTTEN, WANT, UNWANT,
 * FORGET, OBJECT_OPEN, OBJECT_FAILED, PIECE_OK, PIECE_BAD, BLOCK_SENT, BLOCKS_LOST; ignores the rest. A TELL of OBJECT_WHOLE says
 * that an object is complete. GW_ENOMEM: the actions must be dropped and the process should restart. */
int gw_swarm_step(struct gw_swarm *s, const struct gw_event *ev, struct gw_actions *out);

/* New caps on what this host sends, from now on, whatever others of its region send; as in the configuration. */
void gw_swarm_cap(struct gw_swarm *s, uint64_t upload_bytes_per_s, uint64_t border_bytes_per_s,
		  uint64_t fallback_bytes_per_s);
/* The same for what enters its region. Pieces that are under way come at full speed. */
void gw_swarm_cap_region(struct gw_swarm *s, uint64_t region_bytes_per_s);

struct gw_swarm_object {
	uint32_t pieces, have, in_flight;
	uint64_t rx_bytes;	  /* piece payload received since new(), whatever became of it */
	uint64_t border_rx_bytes; /* of it from other regions */
	uint64_t duplicate_bytes; /* of it not needed: the piece was here or came from elsewhere */
	uint64_t bad_bytes;	  /* of it in pieces that did not verify */
	uint64_t tx_bytes, border_tx_bytes;
	uint64_t claimed; /* stripes being pulled across the border */
	uint64_t whole_ns; /* since the epoch: when the last piece was verified, or found here; 0 before */
	/* Monotonic: when a piece was last verified here, or it was opened or wanted anew; when somebody last asked for one. */
	uint64_t here_ns, asked_ns;
	int whole, wanted;
	int is_open;	 /* The store has opened it. Until then nobody is asked for it. */
	int is_disowned; /* Its publisher has said that it lacks it, and no host has more pieces than this one. */
	/* It is a cumulative patch, or an anchor other than its run's first. Most of it is missing, no host is known to have
	 * more of it, and no publisher that may have it responds. */
	int is_orphaned_shortcut;
};
/* GW_ENOENT where the object is not known. */
int gw_swarm_object(const struct gw_swarm *s, const struct gw_digest *object, struct gw_swarm_object *out);

/* All objects together, forgotten ones included. */
struct gw_swarm_totals {
	uint64_t rx_bytes, border_rx_bytes, duplicate_bytes, bad_bytes, tx_bytes, border_tx_bytes;
	uint64_t in_flight_bytes; /* asked for and not here yet */
	uint64_t queued;	  /* requests of others waiting */
	uint64_t rx_bytes_per_s;  /* smoothed over some seconds */
	uint32_t banned;	  /* hosts that are never asked again */
};
void gw_swarm_totals(const struct gw_swarm *s, struct gw_swarm_totals *out);
/* The rank of a host for a stripe of that run among the members of its region, itself included: 0 owns it. UINT32_MAX where the
 * host is no live member. For status and tests. */
uint32_t gw_swarm_rank(const struct gw_swarm *s, const uint8_t run[16], uint32_t stripe, gw_host host);
/* Whether this host is one of its region's designated replicas for that run of the policy. */
int gw_swarm_is_replica(const struct gw_swarm *s, const uint8_t run[16], const char *policy);
/* Whether another live member of this region has the role of a publisher and may follow the policy. */
int gw_swarm_has_publisher(const struct gw_swarm *s, const char *policy);
int gw_swarm_banned(const struct gw_swarm *s, gw_host host);

#endif
