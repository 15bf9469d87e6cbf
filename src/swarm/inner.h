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
#include "swarm/swarm.h"
#include "wire/follows.h"
#include "trust/manifest.h"

enum {
	PEERS_MAX = GW_SWARM_MEMBERS_MAX + 4096,
	HAVE_BITS_MAX = 16384, /* bytes of bitmap in one message */
	TAKEN_MAX = 64,
	ADVANCES_MAX = 4 * GW_SWARM_STRIPES,
	EARLY_MAX = 2 * GW_SWARM_STRIPES,
	RECENT_PEERS = 64,
	RUNS_NOTED = 4, /* its own policy, and those that a host keeps for its region */
	BLOCKS_MAX = GW_PIECE_MAX / GW_BLOCK_MAX,
	ROOTS_MAX = 3, /* regions of publishers that have trees */
	WINDOW_MIN = 2 * GW_BLOCK_MAX,
	WINDOW_START = 8 * GW_BLOCK_MAX,
	HANDED_PEER_MAX = 1 << 20,
	HANDED_MAX = 16 << 20,
	RATE_GUESS = 32 << 20, /* bytes per second, of a peer not measured yet */
};

#define MS 1000000ull
#define SECOND 1000000000ull
#define TICK_NS (100 * MS)
#define LINK_IDLE_NS (60 * SECOND)
#define FAR_IDLE_NS (660 * SECOND) /* the next version comes the same way */
#define FORMER_LIFE_NS (60 * SECOND) /* a dead connection is noticed sooner */
#define EAGER_WAIT_NS (200 * MS)

enum timer { TIMER_TICK = 1, TIMER_NEWS, TIMER_TOKENS };

struct region {
	char *name;
	uint32_t cost;	       /* from this host's */
	uint32_t *to;	       /* between others: from this one to each of a lower handle; NULL: nothing is configured */
	size_t n;	       /* live members */
	struct peer **members; /* of the own region: these, in order of arrival */
	size_t cap;
	uint64_t answered_ns;  /* when the newest request was made for which a block has come from there */
	uint32_t publishers;   /* of its live members */
	uint8_t publishes;     /* it has one, or had when there last were any */
};

/* A request of a peer, waiting to be sent: bytes [at, end) of a piece. */
struct serve {
	struct object *object;
	uint32_t piece, at, end;
	uint64_t urgency;
};

/* The same of a piece that is on its way here. */
struct ahead {
	struct peer *peer;
	struct serve serve;
};

/* A request that was taken a moment ago. */
struct taken {
	uint64_t ns;
	uint32_t object, piece, at; /* the first bytes of its id */
};

/* Credit that a peer has given for a transition to come. */
struct advance {
	struct peer *peer;	/* NULL: none */
	uint64_t run, from, to; /* the first bytes of its id; to: 0 until the transition is known */
	uint64_t stripes;	/* neither sent nor asked for */
	uint64_t sent, sent_ns; /* sent and not asked for; since when */
};

/* A block that came on such credit before it was asked for; its bytes lie behind. */
struct early {
	struct early *next;
	struct peer *peer;
	uint64_t came_ns;
	struct gw_m_block block;
};

struct peer {
	gw_host host;
	uint32_t region;
	uint8_t up, suspect, linked, connecting, kept, banned, publishes;
	uint8_t unreachable; /* the last attempt to connect failed */
	uint8_t absent;	     /* for the object whose stripes are being ranked */
	uint32_t runs[RUNS_NOTED]; /* whether it had a part in their last objects: aside.c */
	uint64_t stalled_until_ns, refused_until_ns; /* refusals count once until then */
	uint64_t hollow_until_ns;  /* it gave nothing but words: until then, or a piece, these count for nothing */
	uint64_t lies_until_ns;	   /* it contradicted itself: the same, and no piece makes up for it */
	uint64_t lags;	     /* the run of which it said that it fetched an object, and got nothing; 0 none */
	uint8_t far; /* linked, and of another region */
	uint8_t identity[32];
	uint64_t connect_after_ns, connect_began_ns, used_ns; /* no new attempt before; last attempt; last need */
	unsigned connect_failures;

	uint64_t outstanding;		 /* bytes asked for and not here */
	uint64_t ahead;			 /* of them of pieces that it does not have yet */
	uint64_t urgency;		 /* the lowest that it was asked with since it last owed nothing */
	uint64_t advanced;		 /* stripes for which it was ever given credit in advance */
	uint64_t asked_bytes, got_bytes; /* in all */
	uint64_t given_up_bytes;	 /* asked for and taken back: they may be on their way */
	uint64_t rate, rtt_ns;		 /* bytes per second, 0 unknown; the least seen, or a guess */
	uint64_t took_ns;		 /* from the request to the first block, last time */
	uint8_t rtt_measured;
	uint8_t has_sent; /* a block of an object that is known here */
	uint8_t may_lose; /* a block has come since a connection was last lost */
	uint8_t yields;	    /* times its window is halved: others use the way too */
	uint64_t yield_ns; /* when that was last judged */
	uint64_t heard_ns;		       /* last block, or the moment it first owed us one */
	uint64_t word_ns;		       /* last message */
	uint64_t window_from_ns, window_bytes; /* of the rate being measured */
	uint64_t strikes_ns;	   /* when the senseless messages that it has sent are all forgotten */
	unsigned stalls, refusals; /* refusals: since the last block */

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
	uint64_t asked_ns, ahead_after_ns;
	uint64_t answer_ns;	   /* how long its first answer took */
	uint64_t word_ns, told_ns; /* last sign that it is at it; last sign to it that we are */
	uint8_t trails;		   /* when it last spoke it was far behind its region */
	uint8_t late_rounds;	   /* by so many pieces of each stripe what it was last asked for is behind the rest */
	uint8_t leads;		   /* or it is so far ahead of them that it takes their room */
	uint8_t denied;		   /* times that it said it had all, and then that it had not */
	uint32_t may_repeat;	   /* messages in which it may tell what is known, since it was asked */
	uint32_t got_at;	   /* pieces that were here when it last had a new one */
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
	uint32_t piece, size, asked, got; /* bytes */
	uint32_t blocks;		  /* which have come */
	uint8_t checking, pushed, probe;  /* probe: nothing else was owed when it was asked for */
	uint8_t ahead, was_ahead;	  /* the peer does not have it yet; or did not when it was asked */
	uint8_t took_turn;
	uint64_t began_ns, heard_ns;
	uint64_t replaced_ns; /* when another source of its stripe was first seen to have the piece, or 0 */
};

struct object {
	const struct gw_swarm *swarm;
	uint64_t policy_filter;	  /* of m.policy */
	uint64_t custodian_score; /* the lowest rendezvous score among this region's custodians, if they count */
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
	uint64_t *first;	   /* small patches: this host brought it into the region */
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
	uint32_t part_asked;		       /* flights of which more can be asked for */
	uint64_t outstanding;		       /* bytes asked for and not here */
	struct flight *part_from;	       /* none of these is older; NULL: not known */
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
	uint64_t former_life_ns; /* until then blocks may begin to come that were asked for before the start */
	uint64_t awake_ns;	/* before it this host did not run: what others said then is still to be heard */

	uint64_t outstanding;
	uint64_t answered_ns, block_ns; /* as of a region, of all; when the last block came */
	uint64_t ahead_bytes; /* of them */
	uint64_t checking; /* bytes of pieces that are all here and not verified yet: the workers hold them in memory */
	uint32_t flight_count, kept_links;
	struct peer *serving; /* the last served of the ring */
	uint32_t queued;
	struct ahead *ahead; /* in order */
	size_t ahead_count, ahead_cap;
	struct advance *advances; /* ADVANCES_MAX, a ring; NULL: none yet */
	uint32_t advance_at, early_count;
	struct early *early;
	uint64_t handed;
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

/* The bits of word w that are pieces. */
static inline uint64_t valid_word(const struct object *o, size_t w)
{
	uint32_t left = o->n - (uint32_t)w * 64;

	return left >= 64 ? ~0ull : (1ull << left) - 1;
}

/* The region has a piece more, which ends a claim of this host where it was the last of its stripe. */
static inline void claim_may_end(struct object *o, uint32_t piece)
{
	if (o->claimed >> (piece % GW_SWARM_STRIPES) & 1)
		o->reconsider = 1;
}

/* A patch so small that it is pushed inside the region. */
static inline int gw_swarm_is_eager(const struct gw_swarm *s, const struct object *o)
{
	return s->cfg.eager_max_bytes && o->m.object_bytes <= s->cfg.eager_max_bytes;
}

/* --- peers.c: hosts, regions, links, rank --- */
struct peer *gw_swarm_peer_get(const struct gw_swarm *s, gw_host host);
struct peer *gw_swarm_peer_make(struct gw_swarm *s, gw_host host);
void gw_swarm_peer_free(void *p);
void gw_swarm_member_up(struct gw_swarm *s, const struct gw_event *ev);
void gw_swarm_member_down(struct gw_swarm *s, const struct gw_event *ev);
void gw_swarm_member_suspect(struct gw_swarm *s, const struct gw_event *ev);
void gw_swarm_member_forgotten(struct gw_swarm *s, const struct gw_event *ev);
void gw_swarm_link_up(struct gw_swarm *s, const struct gw_event *ev);
void gw_swarm_link_down(struct gw_swarm *s, const struct gw_event *ev);
/* Sees to it that there will be a link; nonzero when there is one now. */
int gw_swarm_link_need(struct gw_swarm *s, struct peer *p);
/* Something is asked or served over it: whoever opened it is to keep it. */
void gw_swarm_link_use(struct gw_swarm *s, struct peer *p);
void gw_swarm_links_idle(struct gw_swarm *s);
/* As all hosts have it; and of fetching from there, as this one does. */
uint32_t gw_swarm_agreed_cost(const struct gw_swarm *s, uint32_t a, uint32_t b);
uint32_t gw_swarm_own_cost(const struct gw_swarm *s, uint32_t region);
/* The key is the identity's first eight bytes. */
uint64_t gw_swarm_rendezvous(const uint8_t run[16], uint32_t stripe, uint64_t key);
/* Not to be asked now: no link, banned or stalled. */
int gw_swarm_peer_usable(const struct gw_swarm *s, const struct peer *p);
/* It gave nothing but words: what it says that it has or fetches does not count. */
int gw_swarm_peer_hollow(const struct gw_swarm *s, const struct peer *p);
uint64_t gw_swarm_peer_rate(const struct peer *p);
uint64_t gw_swarm_peer_window(const struct gw_swarm *s, const struct object *o, const struct peer *p);
/* Named in the log, and never asked again. */
void gw_swarm_peer_ban(struct gw_swarm *s, struct peer *p, const struct gw_log_event *why);

/* --- objects.c: from WANT to FORGET --- */
struct object *gw_swarm_object_get(const struct gw_swarm *s, const uint8_t id[32]);
void gw_swarm_object_want(struct gw_swarm *s, const struct gw_event *ev);
void gw_swarm_object_unwant(struct gw_swarm *s, struct object *o);
void gw_swarm_object_forget(struct gw_swarm *s, struct object *o);
void gw_swarm_object_free(void *o);
void gw_swarm_object_open(struct gw_swarm *s, const struct gw_event *ev);
void gw_swarm_object_failed(struct gw_swarm *s, const struct gw_event *ev);
void gw_swarm_object_retry(struct gw_swarm *s, struct object *o);
int gw_swarm_object_fetching(const struct object *o);
/* Objects of its run that are known here and lead to a later version. */
size_t gw_swarm_later_count(const struct gw_swarm *s, const struct object *o);
void gw_swarm_piece_here(struct gw_swarm *s, struct object *o, uint32_t piece);

/* --- holders.c: who has what, news --- */
struct holder *gw_swarm_holder_get(const struct object *o, const struct peer *p);
struct holder *gw_swarm_holder_make(struct gw_swarm *s, struct object *o, struct peer *p);
/* It is gone, stalled, or not to be believed: what it had does not count until it is asked again. */
void gw_swarm_holder_clear(struct object *o, struct holder *h);
/* It does not have this piece after all. */
void gw_swarm_holder_lacks(struct object *o, struct holder *h, uint32_t piece);
void gw_swarm_have_ask(struct gw_swarm *s, struct object *o, struct holder *h);
void gw_swarm_on_have_ask(struct gw_swarm *s, struct peer *p, const struct gw_m_have_ask *m);
void gw_swarm_on_have(struct gw_swarm *s, struct peer *p, const struct gw_m_have *m);
void gw_swarm_news_flush(struct gw_swarm *s);
/* Other regions hear at once of stripes that they get from here, and of all others with a tick. */
void gw_swarm_news_tick(struct gw_swarm *s, struct object *o);
/* All of it is here: tells those who want to know. */
void gw_swarm_news_whole(struct gw_swarm *s, struct object *o);
uint64_t gw_swarm_holder_word(const struct object *o, const struct holder *h, size_t w);
/* Does it want to hear what this host gets? Also one that only says it has all: else it would pull all of it across. */
int gw_swarm_listens(const struct holder *h);
/* Links and questions inside the region, while the object is fetched. */
void gw_swarm_look_around(struct gw_swarm *s, struct object *o);

/* --- aside.c: who has no part --- */
/* Sets custodian_score. Call this when the region's members have changed. */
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

/* --- stripes.c: who crosses the border --- */
void gw_swarm_on_claim(struct gw_swarm *s, struct peer *p, const struct gw_m_claim *m);
void gw_swarm_claims_tell(struct gw_swarm *s, struct object *o, struct peer *p);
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

/* --- sources.c: from which region --- */
void gw_swarm_sources_find(struct gw_swarm *s, struct object *o);
/* It is whole: links and credit for the next one, which may have more stripes. */
void gw_swarm_sources_ready(struct gw_swarm *s, struct object *o);
/* It was published here: a link to each region, over which the next head goes there at once. */
void gw_swarm_sources_herald(struct gw_swarm *s, const struct object *o);
/* Claimed stripes of which this host of another region may give pieces now; *tree: of them those that are its to give. */
uint64_t gw_swarm_sources_allowed(struct gw_swarm *s, struct object *o, const struct holder *h, uint64_t *tree);
/* Those of which it may be asked for pieces that it is only about to have. */
uint64_t gw_swarm_sources_ahead(const struct gw_swarm *s, const struct object *o, const struct holder *h);

/* --- word.c: who is at it --- */
/* How long one who waits for that host waits without a sign from it. */
uint64_t gw_swarm_silence_ns(const struct gw_swarm *s, const struct peer *p);
/* Has it shown lately that it is at this object? */
int gw_swarm_is_heard(const struct gw_swarm *s, const struct object *o, const struct holder *h);
/* The last sign that a stripe is on its way, words included while they count. */
uint64_t gw_swarm_stripe_heard(const struct gw_swarm *s, const struct object *o, uint32_t i);
/* Who gets nothing while so many pieces come here is idle. */
uint32_t gw_swarm_idle_pieces(const struct object *o);
/* Pieces that came into the region; where it has all, as with the publisher in it, those that came here. */
uint32_t gw_swarm_came(const struct object *o);
/* How long a piece of each stripe may take over a border of which nothing is known. */
uint64_t gw_swarm_guessed_pace_ns(const struct object *o);
/* How long that has taken the region so far; before the first piece, the guess. */
uint64_t gw_swarm_pace_ns(const struct object *o);
/* It says that it is at it, and gets nothing. */
int gw_swarm_is_idle(const struct object *o, const struct holder *h);
/* It says that it lacks so many pieces. */
void gw_swarm_on_lacks(const struct object *o, struct holder *h, uint32_t lacks);
/* That neighbour has so much which this host lacks that it may take it for far behind. */
int gw_swarm_may_trail(const struct object *o, const struct holder *h);
void gw_swarm_on_word(struct gw_swarm *s, struct object *o, struct holder *h);
/* Says that we are at it to whom we have told nothing for a while. */
void gw_swarm_words(struct gw_swarm *s);

/* --- blame.c: who is not counted on --- */
/* Left alone for a while, longer each time. */
void gw_swarm_stall(struct gw_swarm *s, struct peer *p);
/* Judges a peer that owes blocks. Nonzero where it is waited for no longer: its flights are gone. */
int gw_swarm_overdue(struct gw_swarm *s, const struct object *o, struct peer *p);
void gw_swarm_blocks_lost(struct gw_swarm *s, const struct gw_event *ev);
/* It does send: what it says counts from now on, and it is asked for it anew. */
void gw_swarm_gives_again(struct gw_swarm *s, struct peer *p);
/* It has contradicted itself. Named in the log; its flights are gone. */
void gw_swarm_caught(struct gw_swarm *s, struct peer *p, const struct gw_log_event *why);
/* It has sent what makes no sense, as a race may now and then. Who does so all the time is caught. */
void gw_swarm_strike(struct gw_swarm *s, struct peer *p);
/* It was caught, and has not stopped. */
int gw_swarm_babbles(const struct gw_swarm *s, const struct peer *p);

/* --- tree.c: over which regions a stripe travels --- */
/* Anew where the regions have changed. */
void gw_swarm_trees_plant(struct gw_swarm *s);
/* No sign of a claimed stripe for so long that another way must be tried. */
int gw_swarm_tree_is_late(const struct gw_swarm *s, const struct object *o, uint32_t stripe);
/* All of which that is so. */
uint64_t gw_swarm_stripes_late(const struct gw_swarm *s, const struct object *o);
/* Is that region to give us the stripe? */
int gw_swarm_tree_has(const struct gw_swarm *s, uint32_t stripe, uint32_t region);

/* --- pick.c: which piece --- */
#define NO_PIECE UINT32_MAX
uint32_t gw_swarm_pick(struct gw_swarm *s, struct object *o, const struct holder *h);
/* Nanoseconds until so many bytes asked of it now would be here. */
uint64_t gw_swarm_queue_ns(const struct peer *p, uint32_t bytes);
/* Another one has it too and, though its window is full, would bring it in less than half the time. */
int gw_swarm_better_wait(const struct gw_swarm *s, const struct object *o, const struct holder *h, uint32_t piece);

/* --- fetch.c: what was asked of whom --- */
void gw_swarm_fetch_pump(struct gw_swarm *s);
void gw_swarm_on_block(struct gw_swarm *s, struct peer *p, const struct gw_m_block *m);
/* Stores it where it was asked for; else it counts as a duplicate. */
void gw_swarm_block_use(struct gw_swarm *s, struct peer *p, const struct gw_m_block *m);
void gw_swarm_on_refuse(struct gw_swarm *s, struct peer *p, const struct gw_m_piece_refuse *m);
void gw_swarm_piece_ok(struct gw_swarm *s, const struct gw_event *ev);
void gw_swarm_piece_bad(struct gw_swarm *s, const struct gw_event *ev);
void gw_swarm_flights_drop_peer(struct gw_swarm *s, struct peer *p, int cancel);
/* Those that cross a border. */
void gw_swarm_flights_drop_stripe(struct gw_swarm *s, struct object *o, uint32_t stripe);
/* Also those that are being verified. */
void gw_swarm_flights_forget_peer(struct gw_swarm *s, struct object *o, const struct peer *p);
void gw_swarm_flights_drop_object(struct gw_swarm *s, struct object *o, int cancel);
void gw_swarm_flights_tick(struct gw_swarm *s);
/* A holder has more than before: what was asked of it ahead may be there. */
void gw_swarm_flights_arrived(struct gw_swarm *s, struct object *o, const struct holder *h);
struct flight *gw_swarm_flight_find(const struct object *o, uint32_t piece);

/* --- serve.c: what others ask of us --- */
void gw_swarm_on_get(struct gw_swarm *s, struct peer *p, const struct gw_m_piece_get *m);
/* It may have started anew before its link was seen to end: it may ask for all of the object again. */
void gw_swarm_serve_anew(struct gw_swarm *s, struct peer *p, const uint8_t object[32]);
void gw_swarm_on_cancel(struct gw_swarm *s, struct peer *p, const struct gw_m_piece_cancel *m);
void gw_swarm_block_sent(struct gw_swarm *s, const struct gw_event *ev);
void gw_swarm_serve_push(struct gw_swarm *s, struct object *o, uint32_t piece, struct peer *p);
/* An error where the queue has no room. */
int gw_swarm_serve_first_block(struct gw_swarm *s, struct object *o, uint32_t piece, struct peer *p);
void gw_swarm_serve_pump(struct gw_swarm *s);
/* A piece is here: who asked for it ahead gets it. */
void gw_swarm_serve_ahead(struct gw_swarm *s, struct object *o, uint32_t piece);
/* It is not fetched any longer: they are told so. */
void gw_swarm_serve_ahead_end(struct gw_swarm *s, struct object *o);
void gw_swarm_serve_drop_peer(struct gw_swarm *s, struct peer *p);
void gw_swarm_serve_drop_object(struct gw_swarm *s, struct object *o);

/* --- advance.c: credit for the next transition --- */
void gw_swarm_on_advance(struct gw_swarm *s, struct peer *p, const struct gw_m_piece_advance *m);
/* A piece is here: who has given credit for its first block gets that. */
void gw_swarm_advance_send(struct gw_swarm *s, struct object *o, uint32_t piece);
/* Ends the credit for that piece. Nonzero where its first block is on the way. */
int gw_swarm_advance_settle(struct gw_swarm *s, const struct object *o, const struct peer *p, uint32_t piece);
/* It is refused that piece, perhaps of an object that is not known here yet, and will ask again or elsewhere. */
void gw_swarm_advance_void(struct gw_swarm *s, const struct peer *p, uint32_t piece);
void gw_swarm_advance_drop_peer(struct gw_swarm *s, const struct peer *p);
/* For the transition after this object. */
void gw_swarm_advance_grant(struct gw_swarm *s, const struct object *o, struct peer *p, uint64_t stripes);
/* This host may have given credit for that block before it started anew: that is believed once for each stripe. */
void gw_swarm_advance_recall(const struct gw_swarm *s, struct peer *p, const struct gw_m_block *m);
int gw_swarm_may_come_early(const struct peer *p, uint32_t piece, uint32_t offset);
/* Nonzero where a copy is kept until it is asked for. */
int gw_swarm_early_keep(struct gw_swarm *s, struct peer *p, const struct gw_m_block *m);
/* Uses those that are asked for by now, and lets go of those that will not be. */
void gw_swarm_early_pump(struct gw_swarm *s);
void gw_swarm_early_drop_peer(struct gw_swarm *s, const struct peer *p);
void gw_swarm_advances_free(struct gw_swarm *s);

/* --- turns.c: the cap on what enters the region --- */
/* Deals out the turns that have become due. */
void gw_swarm_turns_pump(struct gw_swarm *s);
/* Those of `stripes` of which no further piece may be asked for across a border now. */
uint64_t gw_swarm_turns_awaited(const struct gw_swarm *s, const struct object *o, uint64_t stripes);
void gw_swarm_turn_take(const struct gw_swarm *s, struct object *o, struct flight *f);
/* The flight ends: where nothing has come of it, its stripe need not wait again. */
void gw_swarm_turn_return(struct object *o, const struct flight *f);

/* --- swarm.c --- */
int gw_swarm_cost_order(const void *x, const void *y); /* of struct cost */
void gw_swarm_timer_set(struct gw_swarm *s, enum timer which, uint64_t *slot, uint64_t at_ns);
void gw_swarm_log_host(struct gw_swarm *s, gw_host host, const struct gw_log_event *event);
struct gw_msg *gw_swarm_send_about(struct gw_swarm *s, struct peer *p, enum gw_msg_type type);

#endif
