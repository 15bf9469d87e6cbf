/*
 * One host: mesh, board and swarm behind one step.
 *
 * The node routes each event to the machines that want it (one with a key to that key's machine, a message to the
 * machine of its number, and piece_get to the board too), feeds what machines tell each other (MEMBER, TELL) back into the
 * others, so that those actions never leave, and keeps one wish per host and link although several machines ask for it:
 * CONNECT leaves when the first asks, DISCONNECT when the last lets go, and LINK_DOWN ends all wishes. HOLD keeps a link that
 * another machine opens or has opened: else that one might give it up while blocks are on their way.
 *
 * What comes from a mirror (GW_HOST_MIRROR) goes to board and swarm alone.
 *
 * The hosts of this region whose records name the same island are this host's island. The node keeps a link to each of them, and
 * reports them and their messages with the PEER actions, which the owner passes to island/island.h.
 *
 * It also asks and answers health queries, and keeps the ledger (proto/HEALTH.md). Asked for all policies at once, a host answers
 * for at most GW_NODE_POLICIES_MAX.
 *
 * It tells the board which hosts of the region keep what newcomers need, and when spare objects may be evicted. It does so
 * every GW_NODE_KEEP_EVERY, when more is wanted, and when the disk is full.
 *
 * Engines and the publisher report by gw_node_report. Traffic is counted here, from events: payload of pieces that
 * came in (message block) and that left (BLOCK_SENT), by region.
 */
#ifndef GW_NODE_NODE_H
#define GW_NODE_NODE_H

#include "board/board.h"
#include "mesh/mesh.h"
#include "report/record.h"
#include "swarm/swarm.h"
#include "wire/host_state.h"
#include "wire/step.h"

enum {
	GW_NODE_QUERIES_MAX = 4, /* of its own, under way */
	GW_NODE_WAVES_MAX = 512, /* of others */
	GW_NODE_POLICIES_MAX = 10, /* all that a host can publish, the one that it serves, and that of its pool */
	GW_NODE_PEERS_MAX = 256, /* of the island: one more than the commit protocol takes, so that it notices */
	GW_NODE_WAIT_TEXT_BYTES = 256,
};
#define GW_NODE_HEALTH_WAIT (19 * GW_MESH_SECOND / 10)
#define GW_NODE_KEEP_EVERY (10 * GW_MESH_SECOND)

struct gw_ledger;
struct gw_node;

/* Limits that can change while it runs; 0: none. */
struct gw_node_limits {
	uint64_t upload_bytes_per_s, border_bytes_per_s, disk_bytes, fallback_bytes_per_s;
	uint64_t stall_ns; /* without progress, after which health calls it stalled */
	uint64_t region_bytes_per_s;
	int rebuilds; /* the owner carries out REBUILD */
};

struct gw_node_config {
	uint64_t seed; /* those of the parts are made from it */
	struct gw_mesh_config mesh;
	struct gw_board_config board;
	struct gw_swarm_config swarm; /* identity and region are filled in from mesh.self */
	const char *publishes;        /* the policies of which this host has the newest first, with commas; NULL: none. Copied. */
	struct gw_node_limits limits; /* those of swarm are not looked at. disk: above which objects go that nothing needs */
};

/* Payload of pieces. */
struct gw_node_traffic {
	uint64_t rx_bytes, tx_bytes;
};

int gw_node_new(const struct gw_node_config *config, struct gw_node **out, struct gw_diag *why);
void gw_node_free(struct gw_node *n);
/* GW_ENOMEM: the actions must be dropped and the process should restart. */
int gw_node_step(struct gw_node *n, const struct gw_event *ev, struct gw_actions *out);

void gw_node_limit(struct gw_node *n, const struct gw_node_limits *l);
/* No room is made in the store within the next second: while the board is told what is there, half a way looks like none. */
void gw_node_keep_later(struct gw_node *n, uint64_t now_ns);

const struct gw_mesh *gw_node_mesh(const struct gw_node *n);
const struct gw_board *gw_node_board(const struct gw_node *n);
const struct gw_swarm *gw_node_swarm(const struct gw_node *n);
/* report/ledger.h. The node notes what is heard and fetched; what engines do, the owner notes. */
struct gw_ledger *gw_node_ledger(struct gw_node *n);

/* Sets what this host says about a policy (found by its name): engine, ranks, staged, last_apply_ns, last_pause_ns,
 * last_error, trouble, draining, adapters, the progress of a checkpoint that is being written,
 * and state where it is POISONED, WAITING or SEEDING (any other is worked out from what is served). The rest is
 * filled in by the node. Texts are copied. GW_ELIMIT beyond GW_NODE_POLICIES_MAX or the limits of the message table. */
int gw_node_report(struct gw_node *n, const struct gw_r_host_status *status);
/* Sets what this host says about its pool, from the fields `policy` and `pool_*`. */
void gw_node_report_pool(struct gw_node *n, const struct gw_r_host_status *status);
/* Why what must be persisted cannot be, or 0. */
void gw_node_report_disk(struct gw_node *n, int err);
/* How this host's earlier daemons ended (report/exits.h). `exits` must outlive the node. */
struct gw_exits;
void gw_node_report_exits(struct gw_node *n, const struct gw_exits *exits);
/* This host publishes the policy. Sets the name of its run, the version that a rollback has abandoned or 0, and what is
 * wrong with it or GW_TROUBLE_NONE. */
void gw_node_report_publisher(struct gw_node *n, const char *policy, const char *run_name, uint64_t abandoned,
			      enum gw_trouble trouble, const char *text);
/* Sets a trouble of the whole host, with its particulars; an empty text ends it. Each trouble has one reporter. */
void gw_node_report_trouble(struct gw_node *n, enum gw_trouble trouble, const char *text);
/* What this host has carried as a relay, which counts as traffic across its border in both directions. */
void gw_node_report_relayed(struct gw_node *n, uint64_t bytes, uint64_t bytes_per_s);
/* What this host is waiting for in its island, as text for health; empty if nothing. */
void gw_node_report_wait(struct gw_node *n, const char *text);

/* This host's own records, one a policy, at least one; texts live in the arena. Returns how many, at most
 * GW_NODE_POLICIES_MAX. */
size_t gw_node_status(const struct gw_node *n, uint64_t wall_ns, struct gw_arena *a,
		      struct gw_r_host_status out[GW_NODE_POLICIES_MAX]);

/* What is wrong with a policy itself. */
size_t gw_node_policy_words(const struct gw_board_policy *p, char *out, size_t cap);

/* From and to a region, by its handle; 0 is the own one. */
struct gw_node_traffic gw_node_traffic(const struct gw_node *n, uint32_t region);
/* From and to all other regions, and from a mirror. */
struct gw_node_traffic gw_node_border(const struct gw_node *n);

#endif
