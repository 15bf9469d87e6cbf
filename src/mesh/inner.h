/*
 * What the files of mesh share. One struct gw_mesh; each file owns the functions named after it.
 */
#ifndef GW_MESH_INNER_H
#define GW_MESH_INNER_H

#include "base/rng.h"
#include "mesh/mesh.h"

enum {
	TICK_KEY = 1,
	FLUSH_KEY = 2,
	SYNC_KEY = 3,
	PEERS_MAX = 32, /* neighbours of a neighbour remembered */
	WITNESSES_ASKED = 3,
	NEWS_BATCH = 64, /* of proto/messages.def */
	LINES_BATCH = 512,
	SYNC_NEWS_MAX = 4 * NEWS_BATCH, /* members sent in answer to one comparison */
	HEALTH_MAX = 2,
	SLANDERS_MAX = 8, /* before their author is named */
	NOTICES_SEEN = 64, /* notices passed on lately */
	REFUSALS_MAX = 3, /* records of one host that did not verify, before it is left alone */
};

#define FLUSH_DELAY (GW_MESH_SECOND / 20)
#define FLUSH_PACE (GW_MESH_SECOND / 4) /* among many, from one to the next; a backlog goes faster */
#define PROBE_WAIT GW_MESH_SECOND	/* each of the two phases, before local health */
#define CLOCK_JUMP (2 * GW_MESH_SECOND) /* a step so late means that this host was starved */
#define HEARD_LATELY (GW_MESH_QUIET + PROBE_WAIT)
#define TELL_EVERY (GW_MESH_SECOND / 10)
#define SYNC_PAUSE (GW_MESH_SECOND / 50) /* for the rest of an answer of several messages */
#define DEAF_FOR (60 * GW_MESH_SECOND)
#define TEMP_LINK (5 * GW_MESH_SECOND)
#define WATCH_AFTER_LOSS (30 * GW_MESH_SECOND)
#define REVIVE_EVERY (5 * GW_MESH_SECOND)
#define HOPE_ENDS (GW_MESH_SECOND * 365 * 24 * 3600)
#define REPICK_FULL (10 * GW_MESH_SECOND)
#define EXPIRY_EVERY (60 * GW_MESH_SECOND)
#define FORGET_AFTER (24 * 3600 * GW_MESH_SECOND)
#define PENDING_WAIT (30 * GW_MESH_SECOND)
/* In the key of VERIFY_NOTICE; those of member records are below it. */
#define NOTICE_KEY (UINT64_C(1) << 55)
/* Others' word may raise a host's incarnation by so much at once. */
#define GW_MESH_INCARNATION_JUMP (UINT64_C(1) << 32)

enum probe_phase { PROBE_IDLE, PROBE_DIRECT, PROBE_INDIRECT, PROBE_ACCUSED };

/* A host that mesh wants, gossips over, or watches a link to; other links are known by the roster alone. */
struct gw_mesh_link {
	gw_host host;	   /* GW_HOST_NONE: free slot */
	uint8_t up, asked; /* asked: CONNECT is out or in force */
	uint8_t want;	   /* a standing link that we picked */
	uint8_t theirs;	   /* the other end picked us */
	uint8_t spare;	   /* the other end wants no news of third hosts */
	uint8_t spared;	   /* the same, as this end has last told it */
	uint8_t muted;	   /* the host counts as dead or left, whatever the link says */
	uint64_t temp_until_ns;	 /* wanted for an errand until then */
	uint64_t watch_until_ns; /* its silence matters until then, though the link is gone */
	uint64_t heard_ns, phase_ns, pinged_ns, told_ns;
	uint64_t spoke_ns; /* as heard_ns, but never by the word of a witness */
	uint64_t quiet_ns; /* silence before the next ping, jittered */
	enum probe_phase phase;
	uint32_t seq; /* of the last ping, and of the question to witnesses */
	uint8_t waited; /* for the last ping as long as for a host that is starved */
	uint8_t asked_witnesses, answered_witnesses;
	uint64_t sent_seq; /* news up to here has gone over it */
	uint64_t next_seq; /* the first that had no room in the last message, */
	gw_host next_host; /* and whom it is about */
	uint32_t peer_count;
	gw_host peers[PEERS_MAX]; /* its neighbours: the witnesses for it */
};

/* A probe of `target` for another host (relay), or a question that waits for a link to a witness. */
struct gw_mesh_errand {
	gw_host target; /* GW_HOST_NONE: free slot */
	gw_host other;	/* relay: who asked; question: the witness */
	uint8_t relay, sent;
	uint32_t seq;
	uint64_t deadline_ns;
};

/* A signed record at the verifying worker, and what was said of its host. */
struct gw_mesh_pending {
	uint8_t identity[GW_IDENTITY_BYTES];
	uint32_t generation;
	uint8_t used;
	uint8_t answer; /* it has come of a comparison; another may bring more */
	enum gw_member_state state;
	uint64_t incarnation, follows, deadline_ns;
	gw_host from;
};

struct gw_mesh {
	uint32_t magic;
	struct gw_rng rng;
	struct gw_roster roster;
	struct gw_roster_entry *self;
	uint64_t last_ns, wall_ns;
	uint64_t backlog_ns; /* it was starved: what it hears until then may have been said long before */
	uint64_t ahead_ns; /* how far the wall clock was before the other when it was first read: no jump counts for what is for good */
	uint64_t sync_ns, revive_ns, expiry_ns, repick_ns; /* next */
	uint64_t flushed_ns;
	uint64_t young_ns;	    /* until then it is catching up */
	uint64_t marks[2], mark_ns; /* news_seq at the last two marks; when the next is set */
	unsigned near_fails;	    /* dials to members of this region, in a row */
	uint32_t least_picked[2];   /* near and far: a member of less weight would not be picked */
	uint32_t sync_round;
	gw_host sync_again; /* a comparison with it has brought something, and there may be more */
	unsigned gained;    /* how much */
	gw_host sync_afar;  /* the same of one beyond a border, while one of this region is tried */
	unsigned health, health_good;
	uint8_t started, leaving, picks_dirty, neighbours_dirty, flush_set;
	uint32_t seq;
	size_t link_end, errand_end; /* all slots from there on are free */
	unsigned pending_count;
	const struct gw_notices *notices;
	size_t notices_at;
	size_t out_count; /* members that are out and not forgotten */
	uint32_t instance;		/* tells this process from others with the same identity */
	struct gw_clone_case *cases;	/* clones.c */
	uint64_t rival_stamp, rival_ns; /* the newest record of this host that others sent, and when */
	gw_host *suspects; /* hosts in state suspect */
	size_t suspect_count, suspect_cap;
	/* Tables last: what each step reads takes few lines of the cache. */
	struct gw_mesh_link links[GW_MESH_LINKS_MAX];
	struct gw_mesh_errand errands[GW_MESH_ERRANDS_MAX];
	struct gw_mesh_pending pending[GW_MESH_PENDING_MAX];
	uint64_t notices_seen[NOTICES_SEEN];
};

/* --- mesh.c --- */
void gw_mesh_tell(struct gw_mesh *m, struct gw_actions *out, enum gw_event_kind kind, const struct gw_roster_entry *e);
void gw_mesh_timer(struct gw_actions *out, uint64_t at, uint64_t key);
void gw_mesh_note(struct gw_actions *out, const struct gw_log_event *event, gw_host host);

/* --- links.c --- */
struct gw_mesh_link *gw_mesh_link_of(struct gw_mesh *m, gw_host host);
/* NULL where all slots are taken. */
struct gw_mesh_link *gw_mesh_link_get(struct gw_mesh *m, gw_host host);
int gw_mesh_link_standing(const struct gw_mesh_link *l);
/* Whether the host's silence means something: standing, or lost lately. */
int gw_mesh_link_watched(const struct gw_mesh_link *l, uint64_t now);
/* Dials for an errand; the link is let go by itself. Returns it, or NULL where that cannot be. */
struct gw_mesh_link *gw_mesh_link_borrow(struct gw_mesh *m, gw_host host, uint64_t now, struct gw_actions *out);
/* The same, but dials even if the member has a standing link to this host. */
struct gw_mesh_link *gw_mesh_link_dial(struct gw_mesh *m, gw_host host, uint64_t now, struct gw_actions *out);
/* Borrows a link, and compares tables with the member as soon as the link is up. */
void gw_mesh_link_visit(struct gw_mesh *m, gw_host host, uint64_t now, struct gw_actions *out);
void gw_mesh_links_tick(struct gw_mesh *m, uint64_t now, struct gw_actions *out);
void gw_mesh_link_up(struct gw_mesh *m, gw_host host, uint64_t now, struct gw_actions *out);
void gw_mesh_link_down(struct gw_mesh *m, gw_host host, uint64_t now);
void gw_mesh_hello(struct gw_mesh *m, gw_host from, const struct gw_m_link_hello *h, uint64_t now,
		   struct gw_actions *out);
void gw_mesh_answer(struct gw_mesh *m, gw_host from, int accepted, uint64_t now, struct gw_actions *out);
void gw_mesh_peers(struct gw_mesh *m, gw_host from, const struct gw_m_neighbours *n, uint64_t now, struct gw_actions *out);
/* The member came back. */
void gw_mesh_link_unmute(struct gw_mesh *m, struct gw_roster_entry *e);
/* The member is gone: lets go of its link. */
void gw_mesh_link_drop(struct gw_mesh *m, struct gw_roster_entry *e, struct gw_actions *out);
/* The member is about to be forgotten: its slot goes, whatever the link says. */
void gw_mesh_link_end(struct gw_mesh *m, struct gw_roster_entry *e);
/* The member is new, back, or has another record: it may have to be picked. */
void gw_mesh_consider(struct gw_mesh *m, const struct gw_roster_entry *e);
uint32_t gw_mesh_score(const struct gw_mesh *m, const uint8_t identity[GW_IDENTITY_BYTES]);

/* --- clones.c --- */
/* A message from that host named the instance of its daemon. */
void gw_mesh_instance_seen(struct gw_mesh *m, gw_host from, uint32_t instance, uint64_t now, struct gw_actions *out);
void gw_mesh_instance_reply(struct gw_mesh *m, gw_host from, const struct gw_m_instance_reply *r, uint64_t now,
			    struct gw_actions *out);
void gw_mesh_clone_report(struct gw_mesh *m, gw_host from, const struct gw_m_clone_report *r, uint64_t now,
			  struct gw_actions *out);
/* A linked member has a record for another region. The daemon at the end of the link may not be the one that signed it. */
void gw_mesh_clone_suspect(struct gw_mesh *m, gw_host host, uint64_t now);
void gw_mesh_clones_tick(struct gw_mesh *m, uint64_t now, struct gw_actions *out);
/* Drops what is known about that host, or about all if it is GW_HOST_NONE. */
void gw_mesh_clones_forget(struct gw_mesh *m, gw_host host);

/* --- borders.c --- */
/* Whether this host can count on hearing the news from its neighbours in the region. */
int gw_mesh_is_sheltered(const struct gw_mesh *m, uint64_t now);
/* Whether it can do without what that member has to tell of others. */
int gw_mesh_can_spare(const struct gw_mesh *m, gw_host host, uint64_t now);
/* The other end of the link says whether it can. */
void gw_mesh_spare(struct gw_mesh *m, struct gw_mesh_link *l, int spare, uint64_t now, struct gw_actions *out);
void gw_mesh_borders_tick(struct gw_mesh *m, uint64_t now);

/* --- probe.c --- */
/* Anything came from that host. */
void gw_mesh_heard(struct gw_mesh *m, gw_host from, uint64_t now, struct gw_actions *out);
/* A member without an address is watched only by the hosts that it has dialled, and these may all have restarted. */
void gw_mesh_suspect_unwatched(struct gw_mesh *m, gw_host host, uint64_t now, struct gw_actions *out);
void gw_mesh_probe_tick(struct gw_mesh *m, uint64_t now, struct gw_actions *out);
/* A link came up: errands that waited for it. */
void gw_mesh_probe_link_up(struct gw_mesh *m, gw_host host, struct gw_actions *out);
void gw_mesh_ping(struct gw_mesh *m, gw_host host, uint32_t seq, struct gw_actions *out);
void gw_mesh_probe_request(struct gw_mesh *m, gw_host from, const struct gw_m_probe_request *q, uint64_t now,
			   struct gw_actions *out);
void gw_mesh_probe_reply(struct gw_mesh *m, gw_host from, const struct gw_m_probe_reply *r, uint64_t now,
			 struct gw_actions *out);
/* Local health: worse (1) or better (-1). */
void gw_mesh_health(struct gw_mesh *m, int change);
/* This host was starved for that long: nobody is silent because of it. */
void gw_mesh_forgive(struct gw_mesh *m, uint64_t gap);

/* --- news.c --- */
struct gw_statement {
	enum gw_member_state state;
	uint64_t incarnation;
	const uint8_t *by; /* 16 bytes, or NULL */
	int answer;	   /* not flooded: it comes of a comparison */
	uint64_t follows;  /* wire/follows.h */
};
/* What is said of a known member. `from` said it, GW_HOST_SELF for own observations. A comparison's dead are only
 * suspects where we hold them alive. */
void gw_mesh_apply(struct gw_mesh *m, struct gw_roster_entry *e, const struct gw_statement *s, gw_host from,
		   int compared, uint64_t now, struct gw_actions *out);
void gw_mesh_news(struct gw_mesh *m, gw_host from, const struct gw_m_member_news *n, uint64_t now,
		  struct gw_actions *out);
void gw_mesh_asked(struct gw_mesh *m, gw_host from, const struct gw_m_member_ask *a, struct gw_actions *out);
/* Tells one host about some members. */
enum { WITH_RECORDS = 1, AS_ANSWER = 2 /* to table_lines */ };
void gw_mesh_send_news(gw_host to, struct gw_roster_entry *const *v, size_t n, unsigned how, struct gw_actions *out);
/* What waits for that link goes now. */
void gw_mesh_flush_to(struct gw_mesh *m, gw_host to, struct gw_actions *out);
void gw_mesh_flush(struct gw_mesh *m, uint64_t now, struct gw_actions *out);
void gw_mesh_flush_soon(struct gw_mesh *m, uint64_t now, struct gw_actions *out);
/* A higher incarnation of this host, stored and told at once. */
void gw_mesh_reincarnate(struct gw_mesh *m, uint64_t above, uint64_t now, struct gw_actions *out);
void gw_mesh_suspicion_tick(struct gw_mesh *m, uint64_t now, struct gw_actions *out);
void gw_mesh_ask_for(struct gw_actions *out, gw_host to, const uint8_t (*ids)[GW_IDENTITY_BYTES], size_t n);

/* --- verify.c --- */
/* A record came along with news: to the worker with it. */
void gw_mesh_verify(struct gw_mesh *m, gw_host from, const struct gw_m_member_news *in, const struct gw_r_member_news *n,
		    uint64_t now, struct gw_actions *out);
void gw_mesh_record(struct gw_mesh *m, const struct gw_event *ev, struct gw_actions *out);
void gw_mesh_refused(struct gw_mesh *m, const struct gw_event *ev, struct gw_actions *out);
void gw_mesh_verify_tick(struct gw_mesh *m, uint64_t now);

/* --- forget.c --- */
void gw_mesh_forget(struct gw_mesh *m, struct gw_roster_entry *e, struct gw_actions *out);
int gw_mesh_is_full(const struct gw_mesh *m);
/* Who is forgotten for the next newcomer; NULL where nobody need be, or can. */
struct gw_roster_entry *gw_mesh_next_to_go(const struct gw_mesh *m, uint64_t now);
/* Of a host that is not in the table. */
int gw_mesh_is_worth_a_place(const struct gw_mesh *m, const struct gw_roster_entry *next_to_go,
			     const struct gw_r_member_line *l, uint64_t now);

/* --- notices.c --- */
void gw_mesh_notice(struct gw_mesh *m, gw_host from, const struct gw_m_notice *n, uint64_t now, struct gw_actions *out);
void gw_mesh_notice_taken(struct gw_mesh *m, const struct gw_event *ev, struct gw_actions *out);
uint64_t gw_mesh_notices_digest(const struct gw_mesh *m);
void gw_mesh_list_notices(struct gw_mesh *m, gw_host to, int answer, struct gw_actions *out);
void gw_mesh_notices_listed(struct gw_mesh *m, gw_host from, const struct gw_m_notice_list *l, struct gw_actions *out);
void gw_mesh_put_out(struct gw_mesh *m, const struct gw_event *ev, struct gw_actions *out);
void gw_mesh_forget_out(struct gw_mesh *m, struct gw_actions *out);

/* --- sync.c --- */
void gw_mesh_sync_tick(struct gw_mesh *m, uint64_t now, struct gw_actions *out);
void gw_mesh_compare(struct gw_mesh *m, gw_host with, struct gw_actions *out);
/* Then what comparisons bring is no news: mesh.h, "Catching up". */
int gw_mesh_is_catching_up(const struct gw_mesh *m, uint64_t now);
/* A comparison with `from` has changed that entry. */
void gw_mesh_sync_gained(struct gw_mesh *m, const struct gw_roster_entry *e, gw_host from);
/* The records that it brought are verified. */
void gw_mesh_sync_verified(struct gw_mesh *m, uint64_t now, struct gw_actions *out);
/* Compares again where the last time has brought something. */
void gw_mesh_sync_go_on(struct gw_mesh *m, uint64_t now, struct gw_actions *out);
void gw_mesh_sync_digest(struct gw_mesh *m, gw_host from, const struct gw_m_table_digest *d, struct gw_actions *out);
void gw_mesh_sync_buckets(struct gw_mesh *m, gw_host from, const struct gw_m_table_buckets *b, struct gw_actions *out);
void gw_mesh_sync_lines(struct gw_mesh *m, gw_host from, const struct gw_m_table_lines *l, uint64_t now,
			struct gw_actions *out);

#endif
