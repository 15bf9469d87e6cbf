/*
 * What the files of this folder share. board.h is the manual; here is how it is kept.
 */
#ifndef GW_BOARD_INNER_H
#define GW_BOARD_INNER_H

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/map.h"
#include "base/num.h"
#include "base/rng.h"
#include "board/board.h"
#include "planner/planner.h"
#include "trust/freshness.h"
#include "trust/name.h"

enum {
	LINK_IDS = 16,
	LINK_OWED = 32,
	SMALL_MANIFEST = 4096, /* rides along with its head over all borders */
	HEADS_ACROSS = 8,      /* from about so many hosts of a region */
	BACK_MAX = 16,	       /* predecessors asked for along with a manifest */
	FOLLOWED_S = 3600,
	ASK_IDS_MAX = 32,
	LISTED = 8, /* anchors and skips that a head usually lists, and some more */
	DIGEST_HEADS_MAX = 64,
	TIMER_DIGEST = 1,
	TIMER_ASK = 2,
	TIMER_PLAN = 3,
	PAST_RUNS_MAX = 8, /* earlier runs of a policy that bridges lead from */
	OFFERS_MAX = 16,   /* policies for which hosts of a region offer to build anchors */
	OFFERS_SEEN = 64,
};

#define MS 1000000ull
#define SECOND 1000000000ull
#define DIFFERS_NS (3600 * SECOND)
#define FETCHED_NS (60 * SECOND) /* since somebody asked for a piece */

/* Another host's end of a link. */
struct link {
	gw_host host;
	uint32_t region;
	uint32_t company;		  /* as it said */
	struct gw_digest known[LINK_IDS]; /* ids of heads and manifests it has for certain: a ring */
	uint8_t known_at, owed_at;
	struct gw_digest owed[LINK_OWED]; /* manifests it asked for before they were here: a ring */
	uint8_t refused;		  /* bad signatures in a row */
	uint16_t verifying;
	uint64_t muted_until_ns;
};

enum rebuilt { REBUILD_NOT_TRIED, REBUILD_ORDERED, REBUILD_FAILED };

/* A manifest and what is known about its object. */
struct entry {
	struct gw_manifest m;
	uint8_t *raw;
	size_t n;
	uint8_t mine; /* its object is in this host's store */
	uint8_t whole;
	uint8_t reachable, was_reachable;
	uint8_t past; /* it is reached only through a bridge */
	uint8_t is_archived; /* It is over, and stays only as part of a past version. */
	uint8_t is_in_archive; /* A past version needs it. This is valid only during TRIM. */
	uint8_t told; /* the swarm knows the object */
	uint8_t refuted; /* another signed one contradicts it: no way goes over either */
	struct gw_planner_use use; /* by the latest plan */
	uint8_t rebuilt;  /* enum rebuilt */
	uint32_t pieces, here; /* of its object; 0: not opened yet */
	uint32_t evicted_pieces; /* how many it had when it was evicted, or 0 */
	uint64_t key; /* as the swarm was told */
	uint32_t later_count; /* of the objects after it in this host's chain */
	uint64_t asked_ns; /* when a block of it was last sent to another host; 0: never */
	uint64_t requested_ns; /* when a host of this region last requested this anchor; 0: never */
	uint64_t answered_ns;  /* until then no further news that it is stored is passed on */
	uint64_t supplier;     /* a host of this region that stores it, */
	uint64_t supplied_ns;  /* which is believed until then; 0: none */
	uint64_t failed_until_ns;
	uint64_t nowhere_until_ns; /* nobody sends any of it: the last choice until then */
};

struct policy {
	char name[GW_POLICY_NAME_MAX + 1];
	struct gw_counters counters;
	struct gw_head *head; /* NULL: only the counters are known */
	uint8_t *raw;
	size_t n;
	gw_host from;
	uint64_t came_ns;
	uint64_t stale_ns; /* monotonic: from then on the head has expired, whatever the wall clock says */
	struct gw_digest path_told; /* the step of the last PATH; zero for none */
	struct gw_digest next_step; /* the first step of the path, complete or not; valid if `steps` is not 0 */
	struct gw_digest own_end;   /* where the way back to this host's version ended; no peer is asked for it */
	uint64_t fetched, path_bytes;
	uint32_t steps;
	int no_path;
	struct gw_digest front; /* These four are from the latest plan. */
	enum gw_planner_start start;
	uint64_t build_ns;
	struct gw_planner_memory memory;
	uint8_t refuted;     /* another head was signed for its place: followed no more, until a newer one comes */
	uint8_t held;	     /* goes on when its manifest is here */
	uint8_t chain_known; /* all that the head reaches is here: what it does not reach is over */
	uint64_t lowest;     /* version that it reaches */
	struct {
		uint8_t run[GW_RUN_BYTES];
		uint64_t last; /* the highest version at which a bridge leaves it */
	} past[PAST_RUNS_MAX];
	uint32_t past_count;
	uint64_t pending_until_ns; /* manifests that bridges need are missing, and are awaited until then; 0: none is */
	uint64_t needs_anchor_ns;  /* since when this host waits for its region to supply one; 0: it does not */
	uint64_t request_ns;	   /* when it asks for that again */
	uint8_t knows_keeping;	   /* KEEP has set `duties` */
	uint8_t duties;	     /* a set of enum gw_keeping, which a small disk overrules */
	uint8_t rebuilds;    /* it may build anchors and skips instead of fetching them, */
	uint64_t differs_until_ns; /* but not before this time, because the last one differed from the publisher's */
	uint8_t heard;	     /* that it is followed in this region, at: */
	uint64_t followed_ns; /* may lie before the clock began: only its distance from now counts */
};

struct verifying {
	uint64_t key; /* 0 free */
	struct gw_digest id;
	gw_host host;
	uint8_t is_head;
};

struct asking {
	struct gw_digest id;
	gw_host host; /* GW_HOST_NONE: nobody yet */
	uint64_t at_ns;
	uint8_t needed; /* a head leads there */
};

struct served {
	uint8_t run[GW_RUN_BYTES];
	uint64_t version;
	uint64_t staged; /* or held without being served: the way goes on from there */
	int is_staged;	 /* `staged` is from the event STAGED */
};

/* The best offer to build anchors of a policy that this region has. */
struct offer {
	char policy[GW_POLICY_NAME_MAX + 1];
	uint8_t kind;
	uint64_t host, stamp;
	uint64_t stale_ns; /* From then on any offer replaces it. */
	uint64_t until_ns; /* Until then anchors are not fetched. */
};

struct gw_board {
	uint32_t magic;
	struct gw_board_config cfg;
	char follows[GW_FOLLOWS_MAX + 1];
	char serves[GW_POLICY_NAME_MAX + 1];
	struct gw_rng rng;
	struct policy *policies[GW_BOARD_POLICIES_MAX];
	size_t policy_count;
	struct gw_map entries; /* by id */
	struct gw_map links;   /* by host */
	uint8_t *near;	       /* a bit for each member of the own region, by host */
	uint64_t *near_ids;    /* by host: the first 8 bytes of their identities */
	uint32_t near_cap, near_count;
	uint32_t company; /* as links are told */
	struct gw_map refused; /* id to error, as a pointer to one of the ring's */
	struct refusal {
		struct gw_digest id;
		int err;
	} refusals[GW_BOARD_REFUSED_MAX];
	size_t refusal_at;
	struct verifying verifying[GW_BOARD_VERIFY_MAX];
	uint64_t verify_key;
	struct asking asks[GW_BOARD_ASKS_MAX];
	size_t ask_count;
	gw_host ask_first; /* where neighbours do not bring it: who sent the head */
	struct served served[GW_BOARD_POLICIES_MAX];
	size_t served_count;
	struct {
		enum gw_base_state state;
		struct gw_model_print print;
		char path[GW_BASE_PATH_BYTES];
		uint64_t stamp, renew_ns; /* of this host's offer */
	} base;
	struct gw_board_disk disk; /* from the event DISK */
	struct gw_board_disk_plan disk_plan;
	struct offer offers[OFFERS_MAX];
	uint64_t offers_seen[OFFERS_SEEN]; /* a ring */
	size_t offers_seen_at;
	uint64_t greeting_until_ns; /* No host of this region has said yet which offers stand. 0: there is no such host. */
	uint64_t digest_at, ask_at, plan_at; /* timers set; 0 none */
	uint64_t sought_ns;         /* when somebody was asked out of turn */
	struct gw_digest last_rebuilt; /* the object of the last REBUILD, */
	int is_rebuilding;	       /* which has not been answered yet */
	struct gw_board_counts counts;

	/* of the step under way */
	uint64_t now, wall;
	struct gw_actions *out;
	int err;
	struct gw_run_version stop; /* of STOP_AT; its run is zero if there is none */
	uint8_t reconsider; /* something changed: reach, asks, path */
	const struct gw_event *trim; /* the event, if it is TRIM */
};

static inline int gw_board_is_open_here(const struct gw_board *b, const struct entry *e)
{
	return b->cfg.is_pinned && b->cfg.is_pinned(b->cfg.ctx, &e->m.id);
}

static inline int gw_board_is_preserved(const struct gw_board *b, const struct gw_digest *id)
{
	return b->cfg.is_preserved && b->cfg.is_preserved(b->cfg.ctx, id);
}

/* An object that this host has made, or has found in its store, counts as complete until the store says otherwise. */
static inline int gw_board_is_readable(const struct entry *e)
{
	return (e->whole || (e->mine && e->here == e->pieces)) && !e->refuted;
}

static inline int gw_board_publishes(const struct gw_board *b, const char *policy)
{
	return gw_name_listed(b->cfg.publishes, policy);
}

/* --- board.c --- */
void gw_board_log(struct gw_board *b, gw_host host, const struct gw_log_event *event);
void gw_board_timer(struct gw_board *b, uint64_t which, uint64_t *slot, uint64_t at_ns);
/* Makes a new plan at that time, unless it has passed. */
void gw_board_wake(struct gw_board *b, uint64_t at_ns);
int gw_board_follows(const struct gw_board *b, const char *policy);
uint64_t gw_board_served_version(const struct gw_board *b, const uint8_t run[GW_RUN_BYTES]);
/* What is staged, or else served. */
uint64_t gw_board_position(const struct gw_board *b, const uint8_t run[GW_RUN_BYTES]);
/* What the engines hold, whether or not they serve it. */
uint64_t gw_board_loaded_version(const struct gw_board *b, const uint8_t run[GW_RUN_BYTES]);
struct link *gw_board_link(const struct gw_board *b, gw_host host);
int gw_board_link_knows(const struct link *l, const struct gw_digest *id);
void gw_board_link_learn(struct link *l, const struct gw_digest *id);
/* A link at random, another than `but` where there is one; NULL where there is none. */
struct link *gw_board_link_any(struct gw_board *b, gw_host but);
/* Hands bytes to a worker, unless they are known, refused, being verified, or there is no room. */
void gw_board_verify(struct gw_board *b, struct link *l, const struct gw_bytes *raw, int is_head);
/* A member of this host's region. */
int gw_board_is_near(const struct gw_board *b, gw_host host);
int gw_board_is_verifying(const struct gw_board *b, const struct gw_digest *id);
/* Not to be looked at again. */
void gw_board_refuse(struct gw_board *b, const struct gw_digest *id, int err);
int gw_board_is_zero(const struct gw_digest *id);

/* --- heads.c --- */
struct policy *gw_board_policy_of_run(const struct gw_board *b, const uint8_t run[GW_RUN_BYTES]);
struct policy *gw_board_policy_of_head(const struct gw_board *b, const struct gw_digest *id);
void gw_board_on_head(struct gw_board *b, const struct gw_event *ev);
/* near: it comes from this region. */
void gw_board_on_digest(struct gw_board *b, struct link *l, const struct gw_m_board_digest *m, int near);
int gw_board_is_followed(const struct gw_board *b, const struct policy *p);
void gw_board_on_head_ask(struct gw_board *b, struct link *l, const struct gw_m_head_ask *m);
/* A link inside the region. */
int gw_board_has_neighbour(const struct gw_board *b);
/* Members or links have changed. */
void gw_board_count_company(struct gw_board *b);
void gw_board_send_head(struct gw_board *b, struct policy *p, struct link *l);
/* That manifest is here, or refused: a head that waited for it goes on. */
void gw_board_heads_go(struct gw_board *b, const struct gw_digest *manifest);
/* Returns the message, to which news can be added until the next action. */
struct gw_m_board_digest *gw_board_send_digest(struct gw_board *b, struct link *l);
struct policy *gw_board_policy_by_name(const struct gw_board *b, const char *name);

/* --- slot.c --- */
void gw_board_persist(struct gw_board *b);
int gw_board_load(struct gw_board *b, const struct gw_bytes *slot, struct gw_diag *why);
/* The heads of the slot go to a worker like any other. */
void gw_board_load_heads(struct gw_board *b);

/* --- shelf.c --- */
struct entry *gw_board_entry(const struct gw_board *b, const struct gw_digest *id);
/* The entry of the newest anchor that the head lists, or NULL if its manifest is not here yet. */
struct entry *gw_board_newest_anchor(const struct gw_board *b, const struct gw_head *h);
void gw_board_entry_free(void *entry);
void gw_board_on_manifest(struct gw_board *b, const struct gw_event *ev);
void gw_board_on_manifest_ask(struct gw_board *b, struct link *l, const struct gw_m_manifest_ask *m);
/* Marks what the heads reach, drops what they do not any more, asks for what is missing. */
void gw_board_reach(struct gw_board *b);
/* Its object leaves the store, and the swarm forgets it. */
void gw_board_collect(struct gw_board *b, struct entry *e);
/* For a manifest that is missing, with the next flush. */
void gw_board_ask(struct gw_board *b, const struct gw_digest *id);
void gw_board_ask_again(struct gw_board *b);
void gw_board_asked_done(struct gw_board *b, const struct gw_digest *id);

/* --- reach.c --- */
/* Marks what the policy's head reaches, and asks for what is missing. */
void gw_board_reach_policy(struct gw_board *b, struct policy *p);
/* An object that somebody is fetching, this host itself or another from here. */
int gw_board_is_fetched(const struct gw_board *b, const struct policy *p, const struct entry *e);
void gw_board_send_manifest(struct gw_board *b, struct link *l, const struct entry *e);

/* --- bridges.c --- */
/* Runs after everything else that the head reaches is marked. `first` is the bridge that the run's patches lead back
 * to, or NULL. At most `left` more entries stay. */
void gw_board_reach_bridges(struct gw_board *b, struct policy *p, const struct entry *first, uint32_t left);
/* While a head lists no anchor, a new link gets the manifests that the head before it listed. */
void gw_board_send_past_entries(struct gw_board *b, struct link *l);
/* The run's index in p->past, or -1. */
int gw_board_past_run(const struct policy *p, const uint8_t run[GW_RUN_BYTES]);
/* Where this host is, if that is in a run that has ended; otherwise NULL. */
const struct served *gw_board_past_position(const struct gw_board *b, const struct policy *p);
/* Whether this anchor begins its run, and a bridge from an earlier run stands in for it. */
int gw_board_continues_a_run(const struct gw_board *b, const struct policy *p, const struct entry *anchor);

/* --- supply.c --- */
void gw_board_on_base(struct gw_board *b, const struct gw_event *ev);
/* What turns this host's base into the newest anchor: a bridge, or else the anchor itself if it has the base's weights.
 * A bridge is better, because it has the files that this host's copy may lack. NULL if the base is of no use. */
struct entry *gw_board_from_base(const struct gw_board *b, const struct policy *p);
/* Makes, renews or withdraws this host's offer. */
void gw_board_make_offer(struct gw_board *b);
/* Adds the standing offers to a digest for a new link. */
void gw_board_tell_offers(struct gw_board *b, struct gw_m_board_digest *m);
/* The digest is from a host of this region. */
void gw_board_hear_news(struct gw_board *b, const struct link *l, const struct gw_m_board_digest *m);
/* The region has another member, which may know of offers. */
void gw_board_expect_greeting(struct gw_board *b);
void gw_board_supplier_down(struct gw_board *b, uint64_t host);
void gw_board_anchor_is_whole(struct gw_board *b, struct entry *anchor);
/* The longest that building the anchor should take. */
uint64_t gw_board_build_ns(const struct entry *anchor);
/* Whether this host's offer to build anchors stands. */
int gw_board_is_supplier(const struct gw_board *b, const struct policy *p);
/* Fills in what the region has said about the anchor, and plans again when that expires. */
void gw_board_describe_supply(struct gw_board *b, const struct policy *p, const struct entry *anchor,
			      struct gw_planner_object *out);
/* This host cannot go on without the anchor that it awaits, unless the manifests that it lacks show a path. */
void gw_board_request(struct gw_board *b, struct policy *p, struct entry *anchor, int may_find_patches);

/* --- contradict.c --- */
/* A new one, with all that are here. */
void gw_board_compare(struct gw_board *b, struct entry *e);
/* A second head for the place of the policy's. */
void gw_board_refute_head(struct gw_board *b, struct policy *p, const struct gw_event *ev);
/* What is refuted here: somebody may not have heard of it. */
void gw_board_send_proof(struct gw_board *b, struct link *l);
/* The newest version of the run for which two contents are signed, or GW_VERSION_NONE. */
uint64_t gw_board_contradicted(const struct gw_board *b, const struct policy *p);

/* --- disk_facts.c --- */
/* Whether the last PATH of some policy has named it. */
int gw_board_is_announced(const struct gw_board *b, const struct entry *e);

/* `h` is the head of its policy, or NULL. */
void gw_board_describe_pins(const struct gw_board *b, const struct gw_head *h, const struct entry *e, struct gw_planner_object *o);

/* --- archive.c --- */
/* Sets is_in_archive in all entries. */
void gw_board_mark_archives(struct gw_board *b);

/* --- planning.c --- */
/* Plans every policy, and tells the swarm and the island. */
void gw_board_plan(struct gw_board *b);

#endif
