/* What the files of node share. */
#ifndef GW_NODE_INNER_H
#define GW_NODE_INNER_H

#include "base/rng.h"
#include "base/stall.h"
#include "node/node.h"
#include "report/ledger.h"
#include "report/record.h"

enum {
	HEALTH_KEY = 1,	   /* low part of the timer's key */
	RATE_SECONDS = 10,
	EARLY_OBJECTS = 8,
};

/* Which machines have asked for the link to a host: a bit each, by enum gw_machine. */
struct gw_wishes {
	uint16_t *of;
	size_t cap;
};

/* Another host of this one's island. */
struct gw_islander {
	gw_host host;
	uint8_t id[GW_IDENTITY_BYTES];
	uint8_t asked;     /* for a link to it */
	uint64_t retry_ns; /* not to be asked again before */
	uint64_t left_ns;  /* it said good-bye, and counts until then; else 0 */
};

struct gw_node_island {
	char wait[GW_NODE_WAIT_TEXT_BYTES]; /* as the owner reports */
	struct gw_islander v[GW_NODE_PEERS_MAX];
	size_t count;
};

/* A record kept: its texts lie behind it. */
struct gw_kept_status {
	struct gw_kept_status *next;
	struct gw_r_host_status r;
};

/* Of a region, for one query. */
struct gw_gatherer {
	int needed;
	gw_host host; /* 0: none can be reached from here */
	uint64_t merit, asked_ns, rtt_ns;
};

/* What has crossed a border ahead of its manifest. */
struct gw_early {
	struct gw_digest object;
	uint64_t bytes;
};

/* What has crossed a border for one policy since the daemon started. */
struct gw_policy_border {
	char policy[GW_POLICY_NAME_MAX + 1];
	uint64_t bytes;
};

struct gw_second {
	uint64_t number;
	struct gw_node_traffic traffic;
};

/* How a policy advances on this host. The times are those of the last look. */
struct gw_waits {
	uint8_t run[GW_RUN_BYTES];
	uint64_t pieces;		   /* that the next version was waiting for, and that have arrived */
	uint64_t low_lag, high_lag, gains; /* in versions, since the lag last shrank; and how often it has */
	uint64_t served_at_high;
	struct gw_stall fetching, applying, catching_up;
	uint64_t fetch_ns, apply_ns, behind_ns; /* for how long each has made no progress */
};

/* What a policy's chain of patches no longer shows of the catching up that is under way. */
struct gw_catch_up {
	uint64_t fetched_bytes;              /* of the objects that are complete, while others are not */
	uint64_t to_apply_bytes, fetched_ns; /* the chain's patches when an object was last completed, and that time */
};

struct gw_node {
	uint32_t magic;
	struct gw_mesh *mesh;
	struct gw_board *board;
	struct gw_swarm *swarm;
	struct gw_rng rng;
	struct gw_wishes wishes;
	struct gw_event *queue; /* what machines tell each other, in order */
	uint8_t *queue_from;
	size_t queue_n, queue_cap;
	struct gw_kept_status *reports[GW_NODE_POLICIES_MAX];
	size_t report_count;
	struct gw_kept_status *pool; /* NULL if this host has none */
	struct gw_node_traffic traffic[GW_REGIONS_MAX];
	uint64_t mirror_rx_bytes;
	struct gw_node_island island;
	uint64_t now_ns; /* of the last event */
	struct gw_second seconds[RATE_SECONDS + 1];
	struct gw_waits waits[GW_BOARD_POLICIES_MAX];
	struct gw_catch_up catch_ups[GW_BOARD_POLICIES_MAX];
	struct gw_stall gone; /* since when a wanted object has seemed to be gone: review.c */
	uint64_t stall_ns, started_wall_ns;
	struct gw_ledger ledger;
	struct gw_early early[EARLY_OBJECTS];
	size_t early_at;
	struct gw_policy_border borders[GW_BOARD_POLICIES_MAX];
	struct gw_publisher_trouble {
		char policy[GW_POLICY_NAME_MAX + 1], text[GW_RECORD_ERROR_MAX + 1];
		char run_name[GW_RECORD_RUN_NAME_MAX + 1];
		uint64_t abandoned;
		enum gw_trouble trouble;
	} *publishers;
	size_t publisher_count;
	char troubles[GW_TROUBLES][GW_RECORD_ERROR_MAX + 1]; /* from gw_node_report_trouble */
	const struct gw_exits *exits; /* or NULL */
	uint64_t relayed_bytes, relayed_bytes_per_s;
	int state_err, disk_err; /* as the owner reports; of this object: */
	struct gw_digest disk_object;
	struct gw_query *queries[GW_NODE_QUERIES_MAX];
	struct gw_dialled *dialled;
	struct gw_wave *waves;
	size_t wave_count;
	int health_timer;
	int rebuilds;
	char publishes[256]; /* with commas */
	uint64_t disk_bytes, keep_ns; /* keep_ns: when the store is looked at next */
	uint64_t told_ns;	      /* until when the board may still be told what is there */
};

static inline const struct gw_member_record *gw_node_self(const struct gw_node *n)
{
	return gw_roster_at(gw_mesh_roster(n->mesh), GW_HOST_SELF)->record;
}

/* --- node.c --- */
/* Another machine hears of it in this step. */
int gw_node_tell(struct gw_node *n, const struct gw_event *ev, unsigned from);

/* --- review.c --- */
/* Call this after each step. */
int gw_node_review(struct gw_node *n, const struct gw_event *ev);

/* --- wishes.c --- */
/* Whether the action must leave; CONNECT for a host whose link is asked for already need not. */
int gw_wish(struct gw_wishes *w, gw_host host, unsigned machine, enum gw_action_kind kind, int *err);
void gw_wishes_end(struct gw_wishes *w, gw_host host);

/* --- activity.c --- */
void gw_activity_whole(struct gw_node *n, const struct gw_digest *object, uint64_t wall_ns);
/* Fills in the progress fields of the record for the board's i-th policy. */
void gw_activity_find(const struct gw_node *n, size_t i, const struct gw_board_policy *p, struct gw_r_host_status *r);

/* --- progress.c --- */
/* Every event, those that machines tell each other too. */
void gw_progress_note(struct gw_node *n, const struct gw_event *ev);
/* Every GW_MESH_TICK or so. */
void gw_progress_look(struct gw_node *n, uint64_t wall_ns);
struct gw_node_traffic gw_progress_rates(const struct gw_node *n);
/* Why pieces that are wanted cannot be stored, or 0. */
int gw_progress_disk(const struct gw_node *n);
int gw_progress_fetches(const struct gw_board_policy *p);
/* Of the board's policy i, now. */
struct gw_waits gw_progress_waits(const struct gw_node *n, size_t i, const struct gw_board_policy *p);

/* --- trouble.c --- */
/* Overrides the record's trouble if two daemons run under that host's identity. */
void gw_trouble_mark_clone(const struct gw_node *n, gw_host host, struct gw_r_host_status *r,
			   char room[GW_RECORD_ERROR_MAX + 1]);
/* Sets trouble and last_error, which may then point into room. */
void gw_trouble_find(const struct gw_node *n, size_t i, const struct gw_board_policy *p, struct gw_r_host_status *r,
		     char room[GW_RECORD_ERROR_MAX + 1]);

/* --- status.c --- */
/* Puts a copy in front. */
int gw_status_keep(struct gw_kept_status **list, const struct gw_r_host_status *r);
void gw_status_free(struct gw_kept_status *list);
int gw_status_copy(struct gw_r_host_status *to, const struct gw_r_host_status *r, struct gw_arena *a);
void gw_status_name(struct gw_r_host_status *r, const struct gw_member_record *m);
/* What the owner has reported, or NULL. */
const struct gw_r_host_status *gw_status_said(const struct gw_node *n, struct gw_text policy);
/* As gw_node_status, to that question. */
size_t gw_status_answer(const struct gw_node *n, const struct gw_m_status_gather *q, uint64_t wall_ns,
			struct gw_arena *a, struct gw_r_host_status out[GW_NODE_POLICIES_MAX]);

/* --- health.c --- */
/* HEALTH, the messages 16 to 18, LINK_UP, its timer and those of mesh. */
void gw_health_step(struct gw_node *n, const struct gw_event *ev, struct gw_actions *out);
/* Sets its timer. */
void gw_health_soon(struct gw_node *n, struct gw_actions *out);
void gw_health_free(struct gw_node *n);

/* --- gatherers.c --- */
/* Of the other regions that are needed. */
void gw_gatherers_choose(struct gw_node *n, struct gw_gatherer *by_region);
/* Whether there is a link; else it is dialled. */
int gw_gatherers_link(struct gw_node *n, gw_host host, struct gw_actions *out);
/* Gives up links that have not been used for a while; forgets all without `out`. */
void gw_gatherers_release(struct gw_node *n, struct gw_actions *out);

/* --- wave.c --- */
void gw_wave_asked(struct gw_node *n, const struct gw_event *ev, struct gw_actions *out);
void gw_wave_answered(struct gw_node *n, const struct gw_m_status_reply *r, struct gw_actions *out);
/* type: status_gather, or status_request, which carries less of q. */
void gw_wave_send(gw_host to, enum gw_msg_type type, const struct gw_m_status_gather *q, struct gw_actions *out);
void gw_wave_spread(const struct gw_node *n, enum gw_msg_type type, const struct gw_m_status_gather *q, gw_host except,
		    struct gw_actions *out);
/* Of q's `wanted`, which is not empty. */
size_t gw_wave_bit(const struct gw_m_status_gather *q, const uint8_t identity[GW_IDENTITY_BYTES]);
void gw_waves_flush(struct gw_node *n, struct gw_actions *out);
void gw_waves_forget(struct gw_node *n, uint64_t now_ns);

/* --- island.c --- */
/* MEMBER_UP, MEMBER_DOWN, LINK_UP, LINK_DOWN, the messages 32 to 63, and its timers. */
void gw_node_island_step(struct gw_node *n, const struct gw_event *ev, struct gw_actions *out);

#endif
