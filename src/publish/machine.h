/*
 * The machine that publishes one policy in all its precisions (proto/PUBLISH.md). Directories, update calls,
 * checkpoints, adapters and the versions of ranks all wait in its queue. It also decides which ranks make up a version.
 *
 * An event goes in, and actions come out. The caller carries them out in order, and may step the machine meanwhile. The
 * ranks' batches bypass it. It promises the following, which tests/sim/publish_test checks:
 * - A version that is sealed has the weights of one job and one step. The exception is two jobs that no name tells
 *   apart, of which the daemon has seen nothing but complementary ranks.
 * - Once a job has published, no earlier job does.
 * - Every rank that begins a version hears one outcome.
 * - A job that has died or frozen holds up another publication for at most GW_TAKEOVER_MS after its last progress.
 */
#ifndef GW_PUBLISH_MACHINE_H
#define GW_PUBLISH_MACHINE_H

#include "publish/state.h"

enum { GW_TAKEOVER_MS = 10000 };

#define GW_COPY_DAMAGED                                                                                                \
	"this host's copy of the previous version is damaged; publish this version again, which replaces it"

enum gw_publish_event_kind {
	/* These are about a `rank`. */
	GW_PUBLISH_HELLO,	 /* with `precision`, `hello` and `is_local`; the rank's number is in range */
	GW_PUBLISH_CHECKED,	 /* answers CHECK, with `err` and `text` */
	GW_PUBLISH_BEGIN,	 /* of a rank that is IDLE, with `begin` */
	GW_PUBLISH_PING,	 /* with `ping` */
	GW_PUBLISH_PROGRESS,	 /* It has asked for something that it needs to go on. */
	GW_PUBLISH_INTAKE_BEGAN, /* Its batches are being taken, */
	GW_PUBLISH_INTAKE_ENDED, /* and now are not. With `has_batches`, and `err` and `text` if one was refused. */
	GW_PUBLISH_PASS_ENDED,	 /* of a rank that is PUTTING, with `is_current` as in pub_receipt */
	GW_PUBLISH_CORRECTED,	 /* answers CORRECT or follows pub_taken, with `corrections` */
	GW_PUBLISH_ABORT,	 /* with `text` and `is_fault` */
	GW_PUBLISH_LOST,	 /* with `err`; the machine forgets the rank */
	/* These are about a `precision`. */
	GW_PUBLISH_PROCESS_ENDED, /* that of a rank whose connection was lost before, with `job` and `index` */
	GW_PUBLISH_WORK_DONE,	  /* with `err`, `text` and `is_store_damaged` */
	GW_PUBLISH_SEALED,	  /* answers SEAL, with `err` and `text` */
	GW_PUBLISH_CAUGHT_UP,	  /* answers CATCH_UP, with `err` and `text`, unless its source is RESTORED */
	GW_PUBLISH_RESTORED,	  /* Peers or the mirror have given the first precision its lost version back. */
	/* These are about a `ticket`. */
	GW_PUBLISH_REQUEST,
	GW_PUBLISH_WITHDRAW, /* Nobody needs it any longer. One that has not started is turned away. */
	GW_PUBLISH_RECORDED, /* It has only a mirror left to write. */
	GW_PUBLISH_RAN,	     /* answers RUN, with `err` */
	GW_PUBLISH_TIMER,
};

enum gw_corrections {
	GW_CORRECTIONS_SENT,	/* The rank has yet to confirm them. */
	GW_CORRECTIONS_PENDING, /* The next ones have yet to be made. */
	GW_CORRECTIONS_DONE,
};

struct gw_publish_event {
	enum gw_publish_event_kind kind;
	uint64_t now_ns;		     /* above 0 */
	const struct gw_policy_facts *facts; /* of each precision */
	/* Whether a rank has sent something that the machine has not heard of yet. It is asked only where that matters.
	 */
	int (*has_unread_input)(const struct gw_rank *rank);
	struct gw_rank *rank;
	unsigned precision;
	struct gw_ticket *ticket;
	int err;
	const char *text;
	union {
		struct {
			const struct gw_m_pub_hello *hello;
			int is_local;
		};
		const struct gw_m_pub_begin *begin;
		const struct gw_m_pub_ping *ping;
		int has_batches, is_current, is_fault, is_store_damaged;
		enum gw_corrections corrections;
		struct {
			uint64_t job;
			uint32_t index;
		};
	};
};

enum gw_publish_action_kind {
	/* These are for a `rank`. */
	GW_DO_CHECK,	       /* Compare its checkpoint with the run, or publish it. */
	GW_DO_WELCOME,	       /* pub_welcome */
	GW_DO_OPEN,	       /* It is the rank 0 of a new version. */
	GW_DO_ADMIT,	       /* pub_begun; `is_new` unless the rank is sending its share again */
	GW_DO_CONFIRM,	       /* pub_receipt: the daemon still has its whole share. */
	GW_DO_ASK_CORRECTIONS, /* The next work may make corrections for it. */
	GW_DO_CORRECT,	       /* Send its next corrections. */
	GW_DO_PROCEED,	       /* pub_proceed */
	GW_DO_ANSWER,	       /* ctl_published, with the result of the last seal */
	GW_DO_REFUSE,	       /* ctl_reply, with the rank's `err` and `why` */
	GW_DO_DISCONNECT,      /* so that it sends its share again */
	/* These are for a `precision`. */
	GW_DO_WORK,	      /* the version's `work` */
	GW_DO_SEAL,	      /* Request a ticket for the version. */
	GW_DO_REPORT_FAILURE, /* of the version, by the lane's `outcome`; `is_withdrawn` if the trainer has chosen that
			       */
	GW_DO_RELEASE,	      /* The version is gone. */
	GW_DO_CATCH_UP,	      /* Request a ticket of that `source`. */
	GW_DO_STOP_DERIVING,
	/* These are for a `ticket`. */
	GW_DO_RUN,	 /* in its precision */
	GW_DO_FINISH,	 /* It has run in all precisions. */
	GW_DO_TURN_AWAY, /* The policy is busy. */
	GW_DO_SET_TIMER, /* for `at_ns` */
};

struct gw_publish_action {
	enum gw_publish_action_kind kind;
	unsigned precision;
	struct gw_rank *rank;
	struct gw_ticket *ticket;
	union {
		int is_new, is_withdrawn;
		enum gw_ticket_source source;
		uint64_t at_ns;
	};
};

/* A zeroed one is empty. Steps append to it. */
struct gw_publish_actions {
	struct gw_publish_action *v;
	size_t next, count, capacity;
};

/* Takes the oldest action out, and returns 0 if there is none. */
int gw_publish_actions_next(struct gw_publish_actions *actions, struct gw_publish_action *out);
void gw_publish_actions_free(struct gw_publish_actions *actions);

/* Free it with free(). */
int gw_publish_new(struct gw_publish_machine **out, unsigned precisions);
void gw_publish_step(struct gw_publish_machine *m, const struct gw_publish_event *event,
		     struct gw_publish_actions *out);

/* Whether a version or an adapter is being published in that precision. */
int gw_publish_is_busy(const struct gw_publish_machine *m, unsigned precision);
/* Whether nothing uses the precision's base, or is about to. */
int gw_publish_is_base_free(const struct gw_publish_machine *m, unsigned precision);
/* The ticket that is on its way through the precisions, other than an adapter's, or NULL. */
const struct gw_ticket *gw_publish_travelling(const struct gw_publish_machine *m);
/* Whether a trainer that uses the run is connected beside the one that is publishing. */
int gw_publish_has_other_trainer(const struct gw_publish_machine *m);
/* Whether a rank that names this run, and perhaps a checkpoint, continues the run that has begun. */
int gw_rank_continues_run(const struct gw_rank *rank, const struct gw_policy_facts *facts);
/* How many passes all ranks have ended. */
enum gw_batch_pass gw_version_passes(const struct gw_rank_version *v);
/* The XOR of its ranks' tokens, which are the same in all precisions. */
uint64_t gw_version_tokens(const struct gw_rank_version *v);
/* Writes which ranks have not finished the version. */
void gw_version_list_late(const struct gw_rank_version *v, char names[GW_LATE_RANKS_BYTES]);

#endif
