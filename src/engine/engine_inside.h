/* What the engine*.c files share. */
#ifndef GW_ENGINE_ENGINE_INSIDE_H
#define GW_ENGINE_ENGINE_INSIDE_H

#include "engine/command.h"

enum { GW_ENGINE_MAGIC = 0x656e67 };

struct rank {
	int up, in_process;
	int waiting; /* for the answer that the state is about */
	int err;     /* of the last op; GW_EBASE if it has met damaged weights, and has left them as they were */
};

enum purpose { FOR_ATTACH, FOR_RECHECK, FOR_POISON, FOR_ANCHOR, FOR_SCRUB };
enum after { AFTER_NEW, AFTER_REPORT, AFTER_OLD_UNDO, AFTER_OLD_RESUME };
enum answer { ANSWER_NONE, ANSWER_TAKEN, ANSWER_PAUSED, ANSWERS };

struct background_readers {
	unsigned early_jobs; /* that are running, including discarded ones */
	int wants_early;     /* The latest of them has been neither discarded nor taken over. */
	int has_slice;
	int is_gpu_lost;     /* No further reader may begin. */
	int is_suspect;      /* A slice has failed, and no full scrub has followed yet. */
	uint64_t no_slice_until_ns;
};

struct gw_engine {
	unsigned magic;
	struct gw_engine_limits limits;
	enum gw_engine_state state;
	struct rank *ranks;
	uint32_t wanted, up;
	uint64_t served;        /* or GW_VERSION_NONE */
	uint64_t staged;        /* what the ranks hold a list for, or GW_VERSION_NONE */
	uint64_t to;            /* what is being staged or committed */
	uint64_t claim;
	int commit;             /* as soon as it is staged */
	int failed;             /* why the commit under way does not succeed; 0 */
	int lost;               /* a rank went away in the middle of a commit */
	int hold;               /* the commit is the island's attempt: it decides */
	int stop;               /* why it gave up before this host reported; 0 */
	int reported;           /* the page says so */
	int waits;              /* must not compute before GO */
	int stopped;            /* was told not to compute, since it was proven */
	uint32_t doubts;        /* ranks that attached in doubt about that attempt, */
	uint32_t computing;     /* … or computed all the while */
	struct gw_attempt attempt;
	int proving;            /* a PROVE is out */
	enum purpose purpose;
	enum after after;
	int met_damage;         /* in this commit */
	uint64_t key;           /* of the PROVE or STAGE that is out, and of the timer that counts */
	uint64_t asked_ns, paused_ns;
	uint64_t stalled_ns;    /* the longest that a rank has reported since the last commit */
	enum { LISTS_ORDERED, LISTS_BUILDING, LISTS_BUILT } lists; /* while it is STAGING */
	struct background_readers readers;
	int must_load;          /* These two are results of the last verification. */
	uint64_t forgotten;
	enum gw_engine_state announced;  /* the state at the last VERIFIED, or DETACHED if that no longer holds */
	uint64_t unanswered_ns[ANSWERS]; /* adds up over retries, until all ranks answer or one reports progress */
	/* of the step */
	uint64_t now_ns;
	struct gw_engine_actions *out;
};

/* engine_actions.c */
struct gw_engine_action *gw_engine_act(struct gw_engine *e, enum gw_engine_action_kind kind);
void gw_engine_enter(struct gw_engine *e, enum gw_engine_state s);
void gw_engine_rest(struct gw_engine *e);
void gw_engine_stop(struct gw_engine *e, enum gw_engine_action_kind kind, int err);
void gw_engine_wait_until(struct gw_engine *e, uint64_t ns);
void gw_engine_each_rank(struct gw_engine *e, enum gw_engine_action_kind kind, uint64_t version);
int gw_engine_all_answered(const struct gw_engine *e);
void gw_engine_tell_failed(struct gw_engine *e, uint64_t version, int err);
void gw_engine_prove(struct gw_engine *e, enum purpose purpose, uint64_t version);
void gw_engine_unstage(struct gw_engine *e);
void gw_engine_detach(struct gw_engine *e);

/* engine_commit.c: from pause to resume, and what the island says */
void gw_engine_poison(struct gw_engine *e, int err);
void gw_engine_resumed(struct gw_engine *e);
void gw_engine_resume(struct gw_engine *e, uint64_t version);
void gw_engine_tell_attempt(struct gw_engine *e, enum gw_engine_action_kind kind, uint64_t version);
void gw_engine_all_new(struct gw_engine *e);
void gw_engine_give_up(struct gw_engine *e, int err, enum after after);
void gw_engine_start_pause(struct gw_engine *e);
void gw_engine_op_done(struct gw_engine *e);
int gw_engine_on_decided(struct gw_engine *e, const struct gw_engine_event *ev);
int gw_engine_on_did(struct gw_engine *e, const struct gw_engine_event *ev);
void gw_engine_never_known(struct gw_engine *e);
int gw_engine_on_island(struct gw_engine *e, const struct gw_engine_command *c);
int gw_engine_on_go(struct gw_engine *e);
int gw_engine_on_wait(struct gw_engine *e);
int gw_engine_on_commit(struct gw_engine *e, const struct gw_engine_command *c);
int gw_engine_on_paused(struct gw_engine *e, const struct gw_engine_event *ev);
int gw_engine_on_resumed(struct gw_engine *e, const struct gw_engine_event *ev);

/* engine_readers.c */
int gw_engine_stage_early(struct gw_engine *e);
void gw_engine_end_early(struct gw_engine *e);
int gw_engine_on_staged_early(struct gw_engine *e, const struct gw_engine_event *ev);
int gw_engine_scrub(struct gw_engine *e);
int gw_engine_on_slice_due(struct gw_engine *e, const struct gw_engine_event *ev);
int gw_engine_on_sliced(struct gw_engine *e, const struct gw_engine_event *ev);
/* Returns GW_ESTATE while one of them still runs. */
int gw_engine_stop_readers(struct gw_engine *e);
/* Ends every step. It begins what has been waiting for a reader. */
void gw_engine_schedule_readers(struct gw_engine *e);

#endif
