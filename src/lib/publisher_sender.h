/*
 * The sender takes one version at a time through the protocol of proto/PUBLISH.md. The share keeps a version's changes
 * until it is published, so the sender can begin again with its first pass when a connection is lost.
 *
 *     IDLE -> ASKING -> LISTING -> OPEN <-> READING
 *                                  |  |
 *                  SENDING_PLAIN <-+  +-> SENDING_CLAIMS -> AWAITING_CORRECTIONS -> SENDING_PROPOSALS
 *                        |                                                                |
 *                        +-> CONFIRMING <--------- SENDING_BODIES <- AWAITING_TABLES <----+
 *                                |
 *                                +-> DELIVERED -> PUBLISHED -> IDLE
 *
 * A lost connection leads back to ASKING, or to RESUMING_OPEN or RESUMING_ENDED. In these three states, the pub_begin
 * is sent as soon as the connection is ready.
 *
 * Nothing happens between the calls of gw_sender_step. The trainer's thread makes them, or else the watcher does. While
 * the watcher runs, the trainer's thread may only read the states, write `caller`, and put into an open version.
 *
 * After any error, call gw_sender_report and then gw_sender_disconnect, which gives the version up.
 */
#ifndef GW_LIB_PUBLISHER_SENDER_H
#define GW_LIB_PUBLISHER_SENDER_H

#include "lib/publisher_connection.h"
#include "patch/assemble/share.h"

enum gw_sender_state {
	GW_SENDER_IDLE,

	GW_SENDER_ASKING,  /* It waits for pub_begun. */
	GW_SENDER_LISTING, /* It fetches the list of tensors. */

	GW_SENDER_OPEN,
	GW_SENDER_READING, /* It fetches old scales. */
	GW_SENDER_RESUMING_OPEN,

	GW_SENDER_RESUMING_ENDED,
	GW_SENDER_SENDING_PLAIN, /* This is the only pass of a rank that owns no tiles. */
	GW_SENDER_SENDING_CLAIMS,
	GW_SENDER_AWAITING_CORRECTIONS,
	GW_SENDER_SENDING_PROPOSALS,
	GW_SENDER_AWAITING_TABLES,
	GW_SENDER_SENDING_BODIES,
	GW_SENDER_CONFIRMING, /* Everything is sent, but the daemon may not have read it. */
	GW_SENDER_DELIVERED,  /* The daemon has the whole share, and the outcome is awaited. */
	GW_SENDER_PUBLISHED,  /* The caller has yet to take the result. */
	GW_SENDER_REFUSED,
	GW_SENDER_STATES,
};

/* The four groups of states above, which are all that the caller can tell apart. No step leaves the last two. */
enum gw_sender_phase { GW_PHASE_NONE, GW_PHASE_ASKED, GW_PHASE_OPEN, GW_PHASE_ENDED };

/* The terms of the version at hand, and what has become known about it. It is zero while the sender is idle. */
struct gw_sender_version {
	struct gw_m_pub_begin begin;

	/* From pub_begun: */
	uint64_t instance; /* of the daemon that has sent the last one */
	uint8_t base_manifest[32];
	int is_shared, is_restoring;
	struct gw_share_repair repair;
	char further_policies[521]; /* Each is followed by a comma. */

	/* These outlast a connection: */
	unsigned losses;		  /* of connections */
	int may_be_published;		  /* A daemon has been sent the last receipt. */
	int has_all_ranks;		  /* A daemon has said that all ranks have ended the version. */
	int is_exit_told;		  /* A daemon has answered GW_PING_FAREWELL, or been sent GW_PING_FAILING. */
	struct gw_m_ctl_published answer; /* or its preview */
	char note[256];			  /* of that answer */

	/* These are for the calls of godwit.h: */
	int has_begun_further;
	atomic_int is_outcome_ignored; /* The caller has aborted after the end. */
};

/* What has passed on this connection since pub_begun. */
struct gw_sender_exchange {
	uint64_t batches_sent, batches_taken;
	int has_urged;
	int is_wait_heard; /* The daemon has answered GW_PING_WAITING. */
};

/* What the trainer's thread does while the watcher steps the sender. */
struct gw_sender_caller {
	atomic_int is_elsewhere;  /* The watcher runs. */
	atomic_int has_put;	  /* since the last ping */
	atomic_int is_waiting;	  /* in a call, right now */
	atomic_int keeps_waiting; /* It has waited for the outcome repeatedly, or without a limit. */
	atomic_int has_left;	  /* It has freed the publisher. */
	atomic_int wants_stop;	  /* A pass that is being sent is broken off. */
};

struct gw_sender {
	_Atomic enum gw_sender_state state;
	struct gw_connection connection;
	struct gw_sender_exchange exchange;
	struct gw_sender_caller caller;
	struct gw_diag why;
	struct gw_m_pub_read reading; /* the request of the state READING */
	struct gw_batch_writer writer;
	uint8_t batch[GW_BATCH_MAX];

	/* From earlier versions: */
	int has_stale_connection; /* Since the last one, something other than a step record has come on it. */
	int was_shared;		  /* the last one */
	int was_background;	  /* any one */
	int may_have_rewound;	  /* One that rewinds has had no answer, so the run's ID is not known. */
};

void gw_sender_init(struct godwit_publisher *p);

/* --- Commands. None of them waits for an answer. --- */

/* Makes sure that an idle sender has a connection, or waits for one. */
int gw_sender_connect(struct godwit_publisher *p);
/* Counts a call that begins a version. One that fails counts too, as it does for the other ranks. */
void gw_sender_count_turn(struct godwit_publisher *p, unsigned flags);
/* The connection must be ready or away. `first_token` is the first precision's token in a further one, and else 0. */
int gw_sender_begin(struct godwit_publisher *p, uint64_t version, uint64_t first_token);
void gw_sender_end(struct godwit_publisher *p);
/* Makes the answer to a published version the publisher's result. */
void gw_sender_take_result(struct godwit_publisher *p);
/* Tells the other ranks why this one gives up. `is_fault` means that the library has met an error. */
void gw_sender_abort(struct godwit_publisher *p, const char *reason, int is_fault);
void gw_sender_disconnect(struct godwit_publisher *p);
/* Leaves the connection and any unpublished version to the parent. */
void gw_sender_disconnect_in_child(struct godwit_publisher *p);

/* --- Steps --- */

/* Sends a pass or an urgent ping if one is due. Otherwise it dials again, or handles one message, or pings after
 * timeout_ms (-1: a second) of silence. */
int gw_sender_step(struct godwit_publisher *p, int timeout_ms);
/* Receives the step records that have come, unless a version is under way. It never blocks. */
void gw_sender_receive_steps(struct godwit_publisher *p);
/* Steps until those bytes of the daemon's base are in p->base. The version must be open. */
int gw_sender_fetch(struct godwit_publisher *p, uint64_t offset, uint64_t bytes);
/* How long the watcher may wait for a message before the next step. -1 means without a limit. */
int gw_sender_next_step_ms(const struct godwit_publisher *p);
/* The text of an error that the sender has returned. */
const char *gw_sender_error_text(const struct godwit_publisher *p, int err);
/* Makes that text the publisher's, and returns err, which may be 0. */
int gw_sender_report(struct godwit_publisher *p, int err);

/* --- Queries --- */

enum gw_sender_phase gw_sender_phase(const struct godwit_publisher *p);
/* Whether the caller's last connect, begin or end still lacks its answer. */
int gw_sender_awaits_answer(const struct godwit_publisher *p);
/* Whether the daemon has confirmed that it has the whole share. */
int gw_sender_has_delivered(const struct godwit_publisher *p);
/* Whether the process must not exit yet. */
int gw_sender_holds_exit(const struct godwit_publisher *p);

#endif
