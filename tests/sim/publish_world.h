/*
 * A daemon and the ranks of trainers around the real publishing machine, in virtual time. publish_daemon.c carries out
 * the actions and judges them, publish_ranks.c plays the processes and their libraries, and publish_test.c draws what
 * happens.
 */
#ifndef GW_TESTS_SIM_PUBLISH_WORLD_H
#define GW_TESTS_SIM_PUBLISH_WORLD_H

#include "base/rng.h"
#include "publish/machine.h"

enum { RANKS_MAX = 4, STARTS_MAX = 4, PROCESSES_MAX = 128, PRECISIONS_MAX = 2, REQUESTS_MAX = 16 };
enum { TIMEOUT_MS = 60000 };

enum style {
	STYLE_LASTING, /* Each rank is one process for all steps. */
	STYLE_FORKING, /* Each rank has a parent, which forks a child for each step. */
	STYLE_IN_TURN, /* One parent runs a new program for each rank and step, one after another. */
	STYLES,
};

enum launch {
	LAUNCH_NAMED, /* Each start has its own name, from GODWIT_JOB, Ranks or srun. */
	LAUNCH_TORCHRUN,
	LAUNCH_SCRIPT,	   /* One parent, which is new at each start. */
	LAUNCH_SUPERVISOR, /* One parent, which outlives all starts. */
	LAUNCH_APART,	   /* Each rank has a new launcher, as under Ray or ssh. */
	LAUNCHES,
};

/* A trainer, which may be started several times. */
struct program {
	uint32_t ranks;
	unsigned steps;
	enum style style;
	enum launch launch;
	int has_constant_name;	 /* Each start has the same GODWIT_JOB. */
	int has_further_workers; /* torchrun starts more workers than there are ranks. */
	int is_numbered;
	int waits;	   /* for the outcome of each version, before it goes on */
	int says_farewell; /* Its processes do not end with os._exit. */
	int has_remote_ranks;
	unsigned skew_ms, step_ms; /* how much later a rank may start, and how long a step may take */
};

struct start {
	unsigned number;
	unsigned agent; /* A restart by torchrun keeps it. */
	uint64_t began_ms;
	uint64_t launched_ms[RANKS_MAX];
	int has_crashed;
	unsigned published; /* steps, each whole */
	unsigned errors;    /* that its ranks have heard */
};

enum process_phase {
	PROCESS_STARTING,
	PROCESS_CONNECTING,
	PROCESS_TRAINING,
	PROCESS_BEGINNING,
	PROCESS_PUTTING,
	PROCESS_PAUSED,
	PROCESS_ENDED, /* The daemon has its share. */
	PROCESS_GONE,
};

/* The process's connection in one precision. */
struct link {
	struct gw_rank rank;
	struct process *process;
	enum process_phase phase;
	int is_connected;
	uint64_t due_ms, ping_ms;
	enum gw_batch_pass pass;
	int is_taking, was_begun, has_outcome, has_lost_daemon;
	int unread;		     /* an action's kind plus 1, which a frozen process has yet to see */
	struct gw_m_pub_begun begun; /* the last that it was sent */
};

struct process {
	struct start *start;
	uint32_t index;
	uint64_t id, born_ms;
	unsigned step;
	uint64_t turn, token, job, made_ms, began_ms;
	int has_run;
	int is_in_step, is_frozen;
	int is_seen;	   /* by this daemon */
	uint64_t names[2]; /* that its hello has given */
	uint64_t thaw_ms;
	struct link links[PRECISIONS_MAX];
};

struct request {
	struct gw_ticket ticket;
	int is_used;
	unsigned precision; /* of a seal */
	uint64_t made_ms, due_ms;
	int err;
};

/* Whose weights a place has. */
struct share {
	struct process *process;
	unsigned step;
	uint64_t token;
};

struct world {
	uint64_t seed, now_ms, next_id;
	struct gw_rng rng;
	int logs;
	struct program program;
	struct start starts[STARTS_MAX];
	unsigned start_count;
	struct process processes[PROCESSES_MAX];
	unsigned process_count;

	/* the daemon */
	unsigned precisions;
	struct gw_publish_machine *machine;
	struct gw_publish_actions actions;
	int is_acting;
	struct gw_policy_facts facts[PRECISIONS_MAX];
	uint64_t timer_ms, work_ms[PRECISIONS_MAX];
	struct request requests[REQUESTS_MAX];
	struct share shares[PRECISIONS_MAX][RANKS_MAX];
	uint64_t published_tokens[PROCESSES_MAX * 4];
	unsigned published_token_count;
	uint64_t owner_made_ms; /* of the rank 0 that has last published */
	int has_faulty_disk;
	unsigned sealed, mixed, turned_away, directories;
};

void world_fail(const struct world *w, const char *format, ...) __attribute__((noreturn, format(printf, 2, 3)));
void world_log(const struct world *w, const char *format, ...) __attribute__((format(printf, 2, 3)));

static inline uint64_t world_draw(struct world *w, uint64_t bound)
{
	return gw_rng_below(&w->rng, bound);
}

/* --- publish_daemon.c --- */
void daemon_start(struct world *w);
void daemon_stop(struct world *w);
void daemon_step(struct world *w, struct gw_publish_event event);
void daemon_request(struct world *w, enum gw_ticket_source source);
/* Does what is due. */
void daemon_run(struct world *w);
uint64_t daemon_next(const struct world *w);
int daemon_has_published(const struct world *w, uint64_t token);

/* --- publish_ranks.c --- */
void ranks_start(struct world *w);
/* Does what is due, and returns when the next thing is. */
uint64_t ranks_run(struct world *w);
void process_kill(struct world *w, struct process *p, int says_so);
/* The connection is lost, and the library knows. */
void link_reset(struct world *w, struct link *link);
/* The daemon has died. */
void ranks_lose_daemon(struct world *w);
int process_is_alive(const struct process *p);

#endif
