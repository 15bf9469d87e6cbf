/*
 * What the files of this folder share. swarm.h is the manual; here is how it is kept.
 *
 * A peer is a host this one may talk to; a holder is a peer's part in one object (what it has, what it claims,
 * whether it wants news); a flight is one piece asked of one peer. Bitmaps are 64-bit words, so that the bit of a word
 * is the stripe of its piece: a mask of stripes selects pieces by one AND a word.
 */
#ifndef GW_SWARM_INNER_H
#define GW_SWARM_INNER_H

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/map.h"
#include "base/num.h"
#include "base/rng.h"
#include "base/yield.h"
#include "swarm/swarm.h"
#include "wire/follows.h"
#include "trust/manifest.h"

enum {
	PEERS_MAX = GW_SWARM_MEMBERS_MAX + 4096,
	HAVE_BITS_MAX = 16384, /* bytes of bitmap in one message */
	TAKEN_MAX = 64,
	NEAR_MAX = 64, /* holders of an object in this region */
	RECENT_PEERS = 64,
	RUNS_NOTED = 4, /* its own policy, and those that a host keeps for its region */
	ROOTS_MAX = 3, /* regions of publishers that have trees */
	WINDOW_MIN = 2 * GW_BLOCK_MAX,
	HANDED_PEER_MAX = 1 << 20,
	HANDED_MAX = 16 << 20,
	RATE_GUESS = 32 << 20, /* bytes per second, of a peer not measured yet */
};

#define MS 1000000ull
#define SECOND 1000000000ull
#define OWN_URGENCY (1ull << 56) /* Every release asks with less only for what it keeps for other hosts. */
#define TICK_NS (100 * MS)
#define LINK_IDLE_NS (60 * SECOND)
#define FAR_IDLE_NS (660 * SECOND) /* the next version comes the same way */
#define NO_PIECE UINT32_MAX

enum { REFUSE_NOT_HERE = 1, REFUSE_BUSY = 2, REFUSE_SENSELESS = 3 };
enum timer { TIMER_TICK = 1, TIMER_NEWS, TIMER_TOKENS };

struct region {
	char *name;
	uint32_t cost;	       /* from this host's */
	uint32_t *to;	       /* between others: from this one to each of a lower handle; NULL: nothing is configured */
	size_t n;	       /* live members */
	struct peer **members; /* of the own region: these, in order of arrival */
	size_t cap;
	uint32_t publishers;   /* of its live members */
	uint8_t publishes;     /* it has one, or had when there last were any */
};

/* A request of a peer, waiting to be sent: bytes [at, end) of a piece. */
struct serve {
	struct object *object;
	uint32_t piece, at, end;
	uint64_t urgency;
};

/* A request that was taken a moment ago. */
struct taken {
	uint64_t ns;
	uint32_t object, piece, at; /* the first bytes of its id */
};

/* A subscription to the step that will follow a version of a run. */
struct standing {
	struct standing *next;
	struct peer *peer;
	uint8_t run[GW_RUN_BYTES];
	uint64_t from, stripes;
	int is_ours; /* This host subscribes, and the peer pushes. */
};

struct peer {
	gw_host host;
	uint32_t region;
	uint8_t up, suspect, linked, connecting, kept, banned, publishes;
	uint8_t unreachable; /* the last attempt to connect failed */
	uint8_t absent;	     /* for the object whose stripes are being ranked */
	uint32_t runs[RUNS_NOTED]; /* whether it had a part in their last objects: aside.c */
	uint64_t stalled_until_ns;	      /* It is not asked for pieces before then. */
	uint64_t backoff_ns, hollow_until_ns; /* The length and the end of its last backoff: distrust.c */
	uint8_t far; /* linked, and of another region */
	uint8_t identity[32];
	uint64_t connect_after_ns, connect_began_ns, used_ns; /* no new attempt before; last attempt; last need */
	unsigned connect_failures;

	uint64_t outstanding; /* bytes of its flights that are not here */
	uint32_t flight_count;
	uint64_t delivered_bytes;	  /* of all pieces that it has completed */
	uint64_t recent_bytes, recent_ns; /* Decaying sums over these pieces. Their ratio only ranks sources. */
	uint64_t piece_ns;		  /* when it last completed one */
	uint64_t rtt_ns;		  /* how long its last first answer took, or a guess */
	uint64_t heard_ns;		  /* last block, or the moment it first owed us one */
	uint64_t owes_ns;		  /* the last tick at which it owed a block */
	uint64_t word_ns;		  /* last message */
	uint64_t strikes_ns;		  /* when the senseless messages that it has sent are all forgotten */
	uint8_t struck_out;		  /* Its strikes have reached the limit, and it has not stopped since. */
	uint8_t may_lose;		  /* a block has come since a connection was last lost */

	struct taken *taken;	    /* TAKEN_MAX, a ring; NULL: it has asked for nothing */
	uint32_t taken_at;
	uint32_t anew_object; /* which it last began anew, and when */
	uint64_t anew_ns;
	struct serve *queue; /* GW_SWARM_QUEUE_PEER_MAX, a ring */
	uint32_t q_at, q_n;
	uint64_t handed;	   /* bytes given to BLOCK_SEND and not yet sent */
	uint64_t sent_ns;	   /* when the last block left, or it was told that one will */
	struct gw_digest sent;	   /* the object of that block */
	struct peer *next_serving; /* ring of peers with a queue */
};

struct holder {
	struct peer *peer;
	uint64_t *bits; /* NULL: nothing yet */
	uint32_t count;
	uint8_t near;				 /* what it has counts for the region */
	uint8_t origin;				 /* it had all of it from the start, or before we asked */
	uint8_t whole, unknown, answered, tells; /* unknown: it said it has no part in it; tells: it wants our news */
	uint64_t claims;
	uint64_t source; /* stripes for which it is the one to ask in its region */
	uint64_t pushes; /* stripes to which this host has subscribed there */
	uint64_t outstanding, delivered_bytes; /* as for the peer, but of this object alone */
	uint64_t asked_ns;
	uint8_t ask_due; /* A have_ask is to be sent once all stripes have their sources. */
	uint64_t word_ns, told_ns; /* last sign that it is at it; last sign to it that we are */
	uint8_t trails;		   /* when it last spoke it was far behind its region */
	uint32_t may_repeat;	   /* messages in which it may tell what is known, since it was asked */
	uint32_t place;		   /* among the object's holders */
};

struct stripe {
	uint32_t rank;	       /* ours, 0 best */
	struct peer *first, *second; /* among the others, best first */
	uint64_t score, second_score; /* ours, the second's */
	uint64_t news_ns;      /* last piece of it that came into the region, or the last reason to wait */
	uint64_t word_ns;      /* last word of who is to bring it */
	uint64_t ask_until_ns; /* others may be at it, and are asked */
	uint64_t turns;	       /* pieces of it that the region's cap lets in now */
	uint8_t yields; /* to others who claimed it too */
};

/* The way of a stripe. */
struct tree {
	uint16_t parents[ROOTS_MAX]; /* regions that give it to this one */
	uint8_t depth;		     /* borders that it crosses on the way */
};

struct flight {
	struct flight *next;
	struct peer *peer;
	uint32_t piece, size, got; /* bytes */
	uint32_t blocks;	   /* which have come */
	uint8_t checking, pushed, took_turn;
	uint8_t is_parked; /* All of it is here, but the piece table that verifies it is not. */
	uint64_t began_ns;
};

struct object {
	const struct gw_swarm *swarm;
	uint64_t policy_filter;	  /* of m.policy */
	uint64_t supplier; /* as in WANT; it counts as a custodian */
	uint32_t later_count; /* as in WANT */
	uint64_t custodian_score; /* the least of this region's, or UINT64_MAX if they do not count for this object */
	struct gw_digest id;
	struct gw_manifest m; /* digests is NULL */
	struct gw_bytes raw;  /* ours */
	uint64_t key;	      /* 0: not to be fetched */
	uint32_t n, leaves, have;
	size_t words;
	uint8_t opened, opening, whole, claim_news, has_news, reconsider;
	uint8_t far_due; /* other regions hear the next news too */
	uint64_t opened_ns, retry_ns;
	unsigned failures; /* of the store */

	uint64_t *own;		   /* kept while incomplete; NULL when whole */
	uint64_t *busy;		   /* own, or in flight */
	uint64_t *covered, *multi; /* some, or several, of the region have it */
	uint64_t *news;		   /* verified and not announced yet */
	uint64_t *far_news;	   /* the same, for other regions */
	uint64_t *exported;	   /* at a publisher: it has sent all of it to another region; NULL: none yet */
	uint8_t *avail;		   /* how many of the region have it */
	uint32_t leaves_left;
	uint32_t told_all_at; /* pieces that were here when news last went to all who listen */
	uint64_t change; /* rises when something may have become possible to ask for */
	uint64_t dry[GW_SWARM_PEERS_MAX / 64], dry_at; /* holders of which nothing was left to ask, at that `change` */
	uint64_t progress_ns, here_ns; /* of the region, as it says; the last piece that was verified here */

	/* From when the store is asked until it is whole: a host keeps hundreds of objects, and fetches few. */
	struct holder **holders; /* GW_SWARM_PEERS_MAX */
	struct stripe *stripes;	 /* GW_SWARM_STRIPES */
	size_t holder_count;
	uint64_t crowd_ns; /* when askers without a place were last told of claims; 0: all have one */
	uint64_t claimed, claimed_ns, ranks_view, ranks_tick;
	uint64_t *absent; /* members of the region that were not ranked, by their place in it */
	uint64_t *no_part; /* by host: it has said so, and its place among the holders went to another */
	size_t no_part_words;
	uint64_t no_part_ns; /* since when */
	uint32_t came, had; /* pieces that came into the region; that were here when it was opened */
	uint64_t astray; /* stripes that did not come by their tree: the rest of them is fetched otherwise */
	uint64_t orphaned; /* stripes that did not come from the publisher by their owners */
	struct flight *flights, **flights_end; /* oldest first: that is mostly the one that is looked for */
	uint64_t subscribed, pushed; /* stripes to which this host has ever subscribed, and still does */
	struct feed *feeds;	     /* the subscriptions of others: push.c */
	uint8_t feeds_awake;	     /* One of them may have a piece to push. */
	uint64_t late_bytes; /* given up in the endgame */

	uint64_t lacking;   /* stripes with pieces that nobody in the region has, when they were last considered */
	uint64_t round;     /* stripes whose turn is still to come in this round */
	double turn_part;   /* how much of the time until the next turn has passed, 0 to 1 */
	uint64_t round_ns;  /* the longest time so far between two turns of a stripe; 0: there was no cap */

	struct gw_swarm_object count;
};

struct cost {
	char *a, *b;
	uint32_t cost;
};

struct gw_swarm {
	uint32_t magic;
	struct gw_swarm_config cfg;
	struct cost *costs;
	struct gw_rng rng;
	struct region regions[GW_SWARM_REGIONS_MAX]; /* by handle */
	uint32_t region_count;
	uint32_t by_name[GW_SWARM_REGIONS_MAX], named; /* handles */
	uint64_t regions_view; /* rises when a region comes, goes, or gets a publisher */
	struct tree trees[GW_SWARM_STRIPES];
	uint64_t trees_view;
	uint8_t roots; /* publishers' regions that trees begin in */
	struct gw_map peers;			    /* by host: the own region, and whom this one has to do with */
	uint16_t *far_regions; /* by host: of live members of other regions, else 0 */
	uint64_t *far_keys;    /* the first eight bytes of their identities */
	uint32_t far_cap;
	uint32_t far_links;
	uint64_t herald_after_ns; /* a publisher does not see to its links to other regions before */
	uint64_t idle_ns; /* no link is idle before */
	uint8_t lonely;	 /* no other member of the region can be reached */
	uint8_t cut_off; /* the last of them is gone: no stripe is taken over */
	struct gw_map objects;			    /* by id */
	struct object **order;                      /* by key, largest first */
	size_t object_count, order_cap;
	uint64_t view, view_ns; /* of the own region's members: rises with each change; the last */
	uint64_t ticks;		/* so many: once in each it is looked who is absent */
	uint64_t awake_ns;	/* before it this host did not run: what others said then is still to be heard */

	uint64_t outstanding;
	uint64_t block_ns, answered_ns; /* when the last block came, and the time of the newest request that has had one */
	uint64_t checking; /* bytes of pieces that are all here and not verified yet: the workers hold them in memory */
	uint64_t parked;   /* Bytes of parked flights, which count neither in `checking` nor in any flight_count. */
	uint32_t flight_count, kept_links;
	struct peer *serving; /* the last served of the ring */
	uint32_t queued;
	struct standing *standing;
	uint32_t standing_count;
	struct early *early, *early_last; /* receive.c */
	uint64_t early_bytes;
	uint8_t feeds_awake; /* as for some object */
	uint64_t handed;
	struct gw_yield anchors; /* that leave the region */
	uint64_t requests_until_ns; /* Requests count as passing through this host until then. */
	uint64_t step_until_ns;	 /* A step counts as leaving the region until then. */
	uint64_t tokens, border_tokens, fallback_tokens, tokens_ns, turns_ns;
	uint64_t tick_at, news_at, tokens_at;	 /* timers set; 0 none */
	uint64_t rate_from_ns, rate_bytes, rate; /* of all that comes in */
	struct gw_swarm_totals total;

	/* of the step under way */
	uint64_t now, wall;
	struct gw_actions *out;
	int err;

	struct peer *recent[RECENT_PEERS]; /* of `peers`, by the low bits of the host */
};

/* --- bitmaps --- */

static inline int bit_get(const uint64_t *w, uint32_t i)
{
	return (int)(w[i / 64] >> (i % 64) & 1);
}

static inline void bit_set(uint64_t *w, uint32_t i)
{
	w[i / 64] |= 1ull << (i % 64);
}

static inline void bit_clear(uint64_t *w, uint32_t i)
{
	w[i / 64] &= ~(1ull << (i % 64));
}

static inline uint32_t piece_size(const struct object *o, uint32_t i)
{
	return (uint32_t)gw_manifest_piece_size(&o->m, i);
}

/* The bits of word w that stand for the first n pieces. */
static inline uint64_t pieces_below(uint32_t n, size_t w)
{
	return n <= w * 64 ? 0 : n - w * 64 >= 64 ? ~0ull : (1ull << (n - w * 64)) - 1;
}

/* The bits of word w that are pieces. */
static inline uint64_t valid_word(const struct object *o, size_t w)
{
	return pieces_below(o->n, w);
}

/* The region has a piece more, which ends a claim of this host where it was the last of its stripe. */
static inline void claim_may_end(struct object *o, uint32_t piece)
{
	if (o->claimed >> (piece % GW_SWARM_STRIPES) & 1)
		o->reconsider = 1;
}

static inline void gw_swarm_timer_set(struct gw_swarm *s, enum timer which, uint64_t *slot, uint64_t at_ns)
{
	struct gw_action *a = gw_actions_add(s->out, GW_ACT_TIMER);

	a->at_ns = *slot = at_ns;
	a->key = GW_KEY(GW_KEY_SWARM, (uint64_t)which);
}

static inline void gw_swarm_log_host(struct gw_swarm *s, gw_host host, const struct gw_log_event *event)
{
	struct gw_action *a = gw_actions_add(s->out, GW_ACT_LOG);

	a->host = host;
	a->log = event;
}

static inline struct gw_msg *gw_swarm_send_about(struct gw_swarm *s, struct peer *p, enum gw_msg_type type)
{
	return gw_actions_send(s->out, p->host, type);
}

static inline struct object *gw_swarm_object_get(const struct gw_swarm *s, const uint8_t id[32])
{
	if (s->object_count && !memcmp(s->order[0]->id.b, id, 32)) /* nearly all is about the most wanted */
		return s->order[0];
	return gw_map_get(&s->objects, id, 32);
}

static inline int gw_swarm_object_fetching(const struct object *o)
{
	return o->key && o->opened && !o->whole;
}

/* Sends a `have` without a bitmap. If o is NULL, it says that this host has no part in the object that the caller names. */
static inline struct gw_m_have *gw_swarm_say_have(struct gw_swarm *s, struct peer *p, const struct object *o)
{
	struct gw_m_have *m = &gw_swarm_send_about(s, p, GW_MSG_have)->u.have;

	m->can_push = 1;
	if (!o)
		return m;
	memcpy(m->object, o->id.b, 32);
	m->pieces = o->n;
	m->lacks = o->n - o->have;
	m->whole = o->whole;
	return m;
}

/* Not to be asked now: no link, banned or stalled. */
static inline int gw_swarm_peer_usable(const struct gw_swarm *s, const struct peer *p)
{
	return p->linked && !p->banned && p->stalled_until_ns <= s->now;
}

/* During its backoff, what a peer says that it has or fetches does not count. */
static inline int gw_swarm_peer_hollow(const struct gw_swarm *s, const struct peer *p)
{
	return s->now < p->hollow_until_ns;
}

static inline uint64_t gw_swarm_peer_rate(const struct peer *p)
{
	return p->recent_ns ? gw_max_u64((uint64_t)((double)p->recent_bytes * 1e9 / (double)p->recent_ns), 1) : RATE_GUESS;
}

/* Does it want to hear what this host gets? Also one that only says it has all: else it would pull all of it across. */
static inline int gw_swarm_listens(const struct holder *h)
{
	return h->tells && h->peer->linked && (!h->whole || h->peer->backoff_ns);
}

/* Each of the following files calls only those above it. tests/check_layers.sh refuses a cycle. */

/* --- hosts.c: peers, links, costs --- */
struct peer *gw_swarm_peer_get(const struct gw_swarm *s, gw_host host);
struct peer *gw_swarm_peer_make(struct gw_swarm *s, gw_host host);
void gw_swarm_peer_free(void *v);
/* The filter of the policies that a member follows (wire/follows.h). */
uint64_t gw_swarm_announced(const struct gw_swarm *s, gw_host host);
void gw_swarm_set_region(struct peer *p, uint32_t region);
/* Sees to it that there will be a link; nonzero when there is one now. */
int gw_swarm_link_need(struct gw_swarm *s, struct peer *p);
/* Something is asked or served over it: whoever opened it is to keep it. */
void gw_swarm_link_use(struct gw_swarm *s, struct peer *p);
/* Closes the links that this host opened and has not used for a while. */
void gw_swarm_links_idle(struct gw_swarm *s);
/* As all hosts have it; and of fetching from there, as this one does. */
uint32_t gw_swarm_agreed_cost(const struct gw_swarm *s, uint32_t a, uint32_t b);
uint32_t gw_swarm_own_cost(const struct gw_swarm *s, uint32_t region);
/* The key is the identity's first eight bytes. */
uint64_t gw_swarm_rendezvous(const uint8_t run[16], uint32_t stripe, uint64_t key);

/* --- order.c: the order in which pieces travel --- */
int gw_swarm_is_most_urgent(const struct gw_swarm *s, const struct object *o);
/* Returns word w of a bitmap of the pieces to choose from. */
typedef uint64_t gw_swarm_candidates(const void *ctx, const struct object *o, size_t w);
/* The first candidate that is needed to begin staging or unpacking, or NO_PIECE. */
uint32_t gw_swarm_first_of_tables(const struct object *o, gw_swarm_candidates *candidates, const void *ctx);
uint32_t gw_swarm_first_in_order(const struct object *o, gw_swarm_candidates *candidates, const void *ctx);

/* --- replicas.c --- */
/* The least rendezvous score with which a follower of the policy is a designated replica. */
uint64_t gw_swarm_least_replica_score(const struct gw_swarm *s, const uint8_t run[GW_RUN_BYTES],
				      uint64_t policy_filter);
/* p is a member of this region, or NULL for this host. */
int gw_swarm_is_among_replicas(const struct gw_swarm *s, uint64_t least_score,
			       const uint8_t run[GW_RUN_BYTES], uint64_t policy_filter, const struct peer *p);

/* --- aside.c: who has no part --- */
/* Whether it is a cumulative patch, or an anchor other than its run's first. Followers that are up to date fetch neither. */
int gw_swarm_is_shortcut(const struct gw_manifest *m);
/* Sets o->custodian_score. Call this when the region's members have changed. */
void gw_swarm_find_custodians(const struct gw_swarm *s, struct object *o);
/* The host has announced that it does not follow the object's policy, and nothing has shown otherwise. p may be NULL. */
int gw_swarm_is_non_subscriber(const struct object *o, gw_host host, const struct peer *p);
/* It has said that it has none in this object, and has no holder any longer; it has one after all. */
void gw_swarm_no_part(struct gw_swarm *s, struct object *o, const struct peer *p);
void gw_swarm_has_part(struct object *o, const struct peer *p);
int gw_swarm_has_no_part(const struct object *o, const struct peer *p);
/* While nothing comes, all are asked anew now and then. */
void gw_swarm_no_part_ages(const struct gw_swarm *s, struct object *o);
/* It has no part in this object, or had none in the last one of the run. */
int gw_swarm_is_bystander(const struct object *o, const struct peer *p);
/* It had a part in the last one, and this is a step that it will want too. */
int gw_swarm_is_follower(const struct object *o, const struct peer *p);
/* It has shown that it follows the run. */
void gw_swarm_follows(const struct object *o, struct peer *p);
/* The object is whole: who had no part in it will hardly have one in the next version. */
void gw_swarm_bystanders_remember(const struct gw_swarm *s, const struct object *o);
/* The region counts on that member to keep the object for newcomers. */
int gw_swarm_is_custodian(const struct object *o, const struct peer *p);
/* All who follow its run have it, or fetch it: the first version, or a recent step that leaps over no other. */
int gw_swarm_is_for_all(const struct gw_swarm *s, const struct object *o);
/* Objects of its run that lead to a later version, including those whose turn has not come. */
size_t gw_swarm_later_count(const struct gw_swarm *s, const struct object *o);

/* --- holdings.c: who has what --- */
struct holder *gw_swarm_holder_get(const struct object *o, const struct peer *p);
struct holder *gw_swarm_holder_make(struct gw_swarm *s, struct object *o, struct peer *p);
uint64_t gw_swarm_holder_word(const struct object *o, const struct holder *h, size_t w);
void gw_swarm_avail_add(struct gw_swarm *s, struct object *o, uint32_t i);
/* It is gone, stalled, or not to be believed: what it had does not count until it is asked again. */
void gw_swarm_holder_clear(struct object *o, struct holder *h);
/* The same for all objects, and its claims end too. */
void gw_swarm_holdings_forget(struct gw_swarm *s, const struct peer *p);
/* It does not have this piece after all. */
void gw_swarm_holder_lacks(struct object *o, struct holder *h, uint32_t piece);
void gw_swarm_have_ask(struct gw_swarm *s, struct object *o, struct holder *h);
void gw_swarm_claims_tell(struct gw_swarm *s, struct object *o, struct peer *p);

/* --- word.c: who is at it --- */
/* How long one who waits for that host waits without a sign from it. */
uint64_t gw_swarm_silence_ns(const struct gw_swarm *s, const struct peer *p);
/* Has it shown lately that it is at this object? */
int gw_swarm_is_heard(const struct gw_swarm *s, const struct holder *h);
/* The last sign that a stripe is on its way, words included while they count. */
uint64_t gw_swarm_stripe_heard(const struct gw_swarm *s, const struct object *o, uint32_t i);
/* Pieces that came into the region; where it has all, as with the publisher in it, those that came here. */
uint32_t gw_swarm_came(const struct object *o);
/* How long a piece of each stripe may take over a border of which nothing is known. */
uint64_t gw_swarm_guessed_pace_ns(const struct object *o);
/* How long that has taken the region so far; before the first piece, the guess. */
uint64_t gw_swarm_pace_ns(const struct object *o);
/* It says that it lacks so many pieces. */
void gw_swarm_on_lacks(const struct object *o, struct holder *h, uint32_t lacks);
/* That neighbour has so much which this host lacks that it may take it for far behind. */
int gw_swarm_may_trail(const struct object *o, const struct holder *h);
void gw_swarm_on_word(struct gw_swarm *s, struct object *o, struct holder *h);
/* Says that we are at it to whom we have told nothing for a while. */
void gw_swarm_words(struct gw_swarm *s);

/* --- tree.c: over which regions a stripe travels --- */
/* Anew where the regions have changed. */
void gw_swarm_trees_plant(struct gw_swarm *s);
/* No sign of a claimed stripe for so long that another way must be tried. */
int gw_swarm_tree_is_late(const struct gw_swarm *s, const struct object *o, uint32_t stripe);
/* All of which that is so. */
uint64_t gw_swarm_stripes_late(const struct gw_swarm *s, const struct object *o);
/* Is that region to give us the stripe? */
int gw_swarm_tree_has(const struct gw_swarm *s, uint32_t stripe, uint32_t region);

/* --- turns.c: the cap on what enters the region --- */
/* Deals out the turns that have become due. */
void gw_swarm_turns_pump(struct gw_swarm *s);
/* Those of `stripes` of which no further piece may be asked for across a border now. */
uint64_t gw_swarm_turns_awaited(const struct gw_swarm *s, const struct object *o, uint64_t stripes);
void gw_swarm_turn_take(const struct gw_swarm *s, struct object *o, struct flight *f);
/* The flight ends: where nothing has come of it, its stripe need not wait again. */
void gw_swarm_turn_return(struct object *o, const struct flight *f);

/* --- flights.c: pieces on their way here --- */
struct flight *gw_swarm_flight_find(const struct object *o, uint32_t piece);
/* The part of the budget that parked flights may take. */
uint64_t gw_swarm_parked_max(const struct gw_swarm *s);
/* Whether the budget allows another piece of this size. It always does when all flights are parked. */
int gw_swarm_budget_allows(const struct gw_swarm *s, uint64_t bytes);
void gw_swarm_flight_park(struct gw_swarm *s, struct flight *f);
void gw_swarm_flight_unpark(struct gw_swarm *s, struct flight *f);
/* Returns NULL if there are too many. */
struct flight *gw_swarm_flight_add(struct gw_swarm *s, struct object *o, struct holder *h, uint32_t piece);
void gw_swarm_flight_received(struct gw_swarm *s, struct object *o, struct flight *f, uint32_t bytes);
/* With `cancel`, the peer is told not to send the rest. */
void gw_swarm_flight_end(struct gw_swarm *s, struct object *o, struct flight *f, int cancel);
void gw_swarm_flights_drop_peer(struct gw_swarm *s, const struct peer *p, int cancel);
/* Those that cross a border. */
void gw_swarm_flights_drop_stripe(struct gw_swarm *s, struct object *o, uint32_t stripe);
/* Also those that are being verified. */
void gw_swarm_flights_forget_peer(struct gw_swarm *s, struct object *o, const struct peer *p);
void gw_swarm_flights_drop_object(struct gw_swarm *s, struct object *o, int cancel);

/* --- subscriptions.c: what is pushed to this host --- */
/* Finds the link to a standing subscription, which is NULL if there is none. If `run` is NULL, any run will do. */
struct standing **gw_swarm_standing_find(struct gw_swarm *s, const struct peer *p, const uint8_t *run, int is_ours);
/* Replaces that subscription. With no stripes it is removed. */
void gw_swarm_standing_set(struct gw_swarm *s, const struct standing *wanted);
int gw_swarm_standing_covers(const struct standing *st, const struct object *o);
void gw_swarm_standing_end(struct gw_swarm *s, struct standing **at);
void gw_swarm_subscribe_to_next(struct gw_swarm *s, const struct object *o, struct peer *const parents[GW_SWARM_STRIPES]);
/* Cancels this host's standing subscriptions at a peer, or at all peers if p is NULL. */
void gw_swarm_subscriptions_cancel(struct gw_swarm *s, const struct peer *p);
/* Applies the standing subscriptions that cover the object, and claims their stripes. Returns whether there were any. */
int gw_swarm_subscriptions_adopt(struct gw_swarm *s, struct object *o);
/* The stripes of which no piece is in the region or on its way. Only these may be subscribed to. */
uint64_t gw_swarm_stripes_untouched(const struct object *o);
/* Does nothing if the holder cannot be relied on, or if the stripes have been subscribed to before. */
void gw_swarm_subscribe(const struct gw_swarm *s, struct object *o, struct holder *h, uint64_t stripes);
void gw_swarm_unsubscribe(struct gw_swarm *s, struct object *o, struct holder *h, uint64_t stripes);
void gw_swarm_unsubscribe_all(struct gw_swarm *s, struct object *o);
/* Whether the holder has announced a piece that it has yet to push. */
int gw_swarm_owes_a_push(const struct object *o, const struct holder *h);
/* Ends the subscriptions from which nothing more is to be expected. */
void gw_swarm_subscriptions_review(struct gw_swarm *s, struct object *o);

/* --- distrust.c: the deadline, the backoff and the ban --- */
void gw_swarm_deadlines_check(struct gw_swarm *s);
/* Backs off from a peer that has said what is not true. */
void gw_swarm_caught(struct gw_swarm *s, struct peer *p, const struct gw_log_event *why);
/* Counts a refusal or a senseless message, such as a race causes now and then. Many of them lead to a backoff. */
void gw_swarm_strike(struct gw_swarm *s, struct peer *p, unsigned count, const struct gw_log_event *why);
/* Whether the peer is in a backoff and still sends such messages. */
int gw_swarm_babbles(const struct gw_swarm *s, const struct peer *p);
void gw_swarm_ban(struct gw_swarm *s, struct peer *p, const struct gw_log_event *why);
void gw_swarm_blocks_lost(struct gw_swarm *s, const struct gw_event *ev);

/* --- serve.c: what others ask of us --- */
void gw_swarm_on_get(struct gw_swarm *s, struct peer *p, const struct gw_m_piece_get *m);
/* It may have started anew before its link was seen to end: it may ask for all of the object again. */
void gw_swarm_serve_anew(struct gw_swarm *s, struct peer *p, const uint8_t object[32]);
void gw_swarm_on_cancel(struct gw_swarm *s, struct peer *p, const struct gw_m_piece_cancel *m);
void gw_swarm_block_sent(struct gw_swarm *s, const struct gw_event *ev);
/* An error where the queue has no room. */
int gw_swarm_serve_push(struct gw_swarm *s, struct object *o, uint32_t piece, struct peer *p, uint64_t urgency);
int gw_swarm_serve_has_queued(const struct peer *p, const struct object *o);
void gw_swarm_serve_pump(struct gw_swarm *s);
void gw_swarm_serve_drop_peer(struct gw_swarm *s, struct peer *p);
void gw_swarm_serve_drop_object(struct gw_swarm *s, struct object *o);

/* --- push.c: what this host pushes --- */
void gw_swarm_on_subscribe(struct gw_swarm *s, struct peer *p, const struct gw_m_subscribe *m);
void gw_swarm_feed_set(struct gw_swarm *s, struct peer *p, const struct gw_m_have_ask *m);
/* Applies the peers' standing subscriptions to a new object. */
void gw_swarm_feeds_begin(struct gw_swarm *s, struct object *o);
/* The object has new pieces in those stripes. */
void gw_swarm_feeds_wake(struct gw_swarm *s, struct object *o, uint64_t stripes);
/* Also forgets the standing subscriptions in both directions. */
void gw_swarm_feeds_drop_peer(struct gw_swarm *s, const struct peer *p);
void gw_swarm_feeds_free(struct object *o);
/* Hands requested and pushed blocks to the links for as long as these take them. */
void gw_swarm_push_pump(struct gw_swarm *s);

/* --- sources.c: from which region --- */
void gw_swarm_sources_find(struct gw_swarm *s, struct object *o);
/* It is whole: links and subscriptions for the next one, which may have more stripes. */
void gw_swarm_sources_ready(struct gw_swarm *s, struct object *o);
/* It was published here: a link to each region, over which the next head goes there at once. */
void gw_swarm_sources_herald(struct gw_swarm *s, const struct object *o);
/* Claimed stripes of which this host of another region may give pieces now; *tree: of them those that are its to give. */
uint64_t gw_swarm_sources_allowed(struct gw_swarm *s, struct object *o, const struct holder *h, uint64_t *tree);

/* --- stripes.c: who crosses the border --- */
void gw_swarm_on_claim(struct gw_swarm *s, struct peer *p, const struct gw_m_claim *m);
/* Claims are of no use, or there is somebody to pull from again. */
void gw_swarm_stripes_cut_off(struct gw_swarm *s, int cut_off);
void gw_swarm_stripes_consider(struct gw_swarm *s, struct object *o);
void gw_swarm_stripes_rank(struct gw_swarm *s, struct object *o);
/* Stripes of which this host is the owner where `p` does not count. */
uint64_t gw_swarm_stripes_own_from(struct gw_swarm *s, struct object *o, const struct peer *p);
/* Stripes of pieces that only `p` has in the region, which this host may take from it. */
uint64_t gw_swarm_stripes_first_from(struct gw_swarm *s, struct object *o, const struct peer *p);
/* Where many have no part: asks those who rank first, one after the other, until one has. */
void gw_swarm_stripes_seek(struct gw_swarm *s, struct object *o);
/* What only the publisher has is claimed by nobody: asks the owners of stripes that are late, and in the end gives them up. */
void gw_swarm_stripes_watch(struct gw_swarm *s, struct object *o);

/* --- pick.c: which piece --- */
uint32_t gw_swarm_pick(struct gw_swarm *s, struct object *o, const struct holder *h);
/* Nanoseconds until so many bytes asked of it now would be here. */
uint64_t gw_swarm_queue_ns(const struct peer *p, uint32_t bytes);
/* Another one has it too and, though its window is full, would bring it in less than half the time. */
int gw_swarm_better_wait(const struct gw_swarm *s, const struct object *o, const struct holder *h, uint32_t piece);

/* --- requests.c: pieces that are not pushed --- */
void gw_swarm_requests_pump(struct gw_swarm *s);
/* Requests the piece table and the last pieces of an object from a neighbour if their sources are much slower. */
void gw_swarm_requests_reassign(struct gw_swarm *s);
void gw_swarm_on_refuse(struct gw_swarm *s, struct peer *p, const struct gw_m_piece_refuse *m);

/* --- holders.c: news of pieces --- */
void gw_swarm_on_have_ask(struct gw_swarm *s, struct peer *p, const struct gw_m_have_ask *m);
void gw_swarm_on_have(struct gw_swarm *s, struct peer *p, const struct gw_m_have *m);
void gw_swarm_news_flush(struct gw_swarm *s);
/* Other regions hear at once of stripes that they get from here, and of all others with a tick. */
void gw_swarm_news_tick(struct gw_swarm *s, struct object *o);
/* All of it is here: tells those who want to know. */
void gw_swarm_news_whole(struct gw_swarm *s, struct object *o);
/* Links and questions inside the region, while the object is fetched. */
void gw_swarm_look_around(struct gw_swarm *s, struct object *o);

/* --- objects.c: from WANT to FORGET --- */
void gw_swarm_object_want(struct gw_swarm *s, const struct gw_event *ev);
void gw_swarm_object_unwant(struct gw_swarm *s, struct object *o);
void gw_swarm_object_forget(struct gw_swarm *s, struct object *o);
void gw_swarm_object_free(void *o);
void gw_swarm_object_open(struct gw_swarm *s, const struct gw_event *ev);
void gw_swarm_object_failed(struct gw_swarm *s, const struct gw_event *ev);
void gw_swarm_object_retry(struct gw_swarm *s, struct object *o);
void gw_swarm_piece_here(struct gw_swarm *s, struct object *o, uint32_t piece);

/* --- receive.c: blocks that arrive --- */
void gw_swarm_on_block(struct gw_swarm *s, struct peer *p, const struct gw_m_block *m);
void gw_swarm_piece_ok(struct gw_swarm *s, const struct gw_event *ev);
void gw_swarm_piece_bad(struct gw_swarm *s, const struct gw_event *ev);
/* Uses the early blocks whose objects are open by now, and discards those that have waited too long. */
void gw_swarm_early_pump(struct gw_swarm *s);
/* Discards the early blocks of a peer, or of all peers if p is NULL. */
void gw_swarm_early_drop_peer(struct gw_swarm *s, const struct peer *p);

/* --- peers.c: members and links that come and go --- */
int gw_swarm_cost_order(const void *x, const void *y); /* of struct cost */
void gw_swarm_member_up(struct gw_swarm *s, const struct gw_event *ev);
void gw_swarm_member_down(struct gw_swarm *s, const struct gw_event *ev);
void gw_swarm_member_suspect(struct gw_swarm *s, const struct gw_event *ev);
void gw_swarm_member_forgotten(struct gw_swarm *s, const struct gw_event *ev);
void gw_swarm_link_up(struct gw_swarm *s, const struct gw_event *ev);
void gw_swarm_link_down(struct gw_swarm *s, const struct gw_event *ev);

#endif
