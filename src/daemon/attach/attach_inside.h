/* What the attach*.c files share. */
#ifndef GW_DAEMON_ATTACH_INSIDE_H
#define GW_DAEMON_ATTACH_INSIDE_H

#include "daemon/attach/engines.h"
#include "daemon/attach/table_files.h"
#include "daemon/common/server.h"
#include "engine/plan.h"
#include "engine/proof.h"
#include "engine/stage.h"
#include "io/os/memfd.h"

/* Where weights of a rank lie: a memfd; or GPU memory, in allocations that are described until they are opened. */
struct gw_attach_segment {
	struct gw_shm shm;
	uint64_t device, inode; /* of its memfd */
	struct gw_share *parts;
	uint32_t part_n;
	struct gw_taken taken;
};

/* A connection: one rank. Its memory outlives it while the group's jobs use it. */
struct gw_attach_conn {
	struct gw_engines *engines;
	struct gw_attach *a;           /* the first place, until it has said who it is */
	struct gw_peer *peer;          /* NULL once closed */
	struct gw_decl *decl;
	struct gw_shm files;           /* the start-up files that it has sent, if any */
	struct gw_attach_segment *segments;
	struct gw_dev_mem *mem;
	struct gw_device dev;          /* of GPU memory, or the engine side's own; ops NULL: the host */
	uint32_t segment_n, segment_cap;
	struct gw_attach_group *group; /* from eng_attach on */
	uint32_t rank;
	int let_go;                    /* its end is nobody's business any more */
	int counted;                   /* in a->computing */
	unsigned ops;                  /* jobs that may write to it */
	int down;                      /* it ended while they ran */
	int pidfd;
	struct gw_watch *pidwatch;
	struct gw_timer timer;         /* by when it has declared itself */
};

/* What is staged: for each rank a list in a memfd, and the one commit page. */
struct gw_attach_staged {
	uint8_t run[16];
	uint64_t from, to, records;
	uint32_t ranks;
	struct gw_memfd_grow *grow;
	const struct gw_list_header **lists;
	int page_fd;
	struct gw_shm page;
	struct gw_table *table;
	unsigned other_refs; /* of jobs that use it; counted on the loop's thread */
};

enum { GW_OUTDATED_BYTES = 320 };

/* What an engine was started with. */
struct gw_attach_files {
	struct gw_startup startup;
	int known;
	char outdated[GW_OUTDATED_BYTES]; /* why it must be restarted, or "" */
};

/* The check of an engine's start-up files, as part of verifying it. */
struct gw_attach_check {
	struct gw_table *const *tables;
	uint8_t *matches; /* For each table, whether the weights fit it. It is cleared where the files do not. */
	size_t count;
	struct gw_table *current; /* of the link CURRENT, or NULL */
	uint64_t current_since_ns;
	struct gw_attach_files is; /* the result */
};

/* All ranks of one running engine. */
struct gw_attach_group {
	struct gw_attach *a;
	uint8_t instance[16];
	uint32_t ranks;
	struct gw_attach_conn **conns;   /* by rank; NULL while not there */
	struct gw_rank_mem *mem;         /* by rank, once all are there */
	struct gw_plan *plan;
	struct gw_table *table;          /* of what is served, or was last */
	struct gw_attach_staged *staged;
	struct gw_attach_early *early;   /* the staging of a patch that is still arriving, or NULL */
	struct gw_attach_files files;
	unsigned jobs;
	int dead;                        /* freed when its jobs and connections are gone */
	int faulted;                     /* the daemon cannot use its GPUs any more; it is let go when its jobs have ended */
	uint64_t proof_key;              /* of the last PROVE */
	uint32_t scrub_next;             /* the plan's tensor at which the periodic scrub goes on */
	int is_reading_slice;            /* for that scrub */
	int is_suspect;                  /* A slice has failed. */
	struct gw_job *after_slice;      /* a staging that has ended meanwhile, or NULL */
	int after_slice_err;
	uint64_t no_slice_until_ns;      /* A reload is waiting. */
	struct gw_weight_bytes bytes;
	int must_load;                   /* the last proof found no version, and an anchor cannot make it one */
	uint64_t unanswered_ns[2];       /* spent waiting for eng_staged [0] and eng_paused [1] since the last of each came */
	uint64_t stepped_ns;             /* up to when that is counted */
	uint64_t forgotten;              /* GW_VERSION_NONE, or the claim that nobody here knows any more */
	struct gw_refusal no;            /* of the last PROVE or STAGE */
};

enum gw_attach_note_kind {
	GW_NOTE_SERVED,
	GW_NOTE_STAGED,
	GW_NOTE_FAILED,
	GW_NOTE_CHANGED,
	GW_NOTE_SCRUBBED,
	GW_NOTE_ATTEMPT,
};
struct gw_attach_note {
	enum gw_attach_note_kind kind;
	uint64_t version;
	int err, computes;
	enum gw_engine_state state;
	struct gw_attempt attempt;
	char text[512];
};

struct gw_attach {
	struct gw_attach_config cfg;
	struct gw_loop *loop;
	struct gw_workers *workers;
	struct gw_workers *stager;       /* one thread for staging; NULL until a patch is staged early */
	struct gw_pool *pool;
	struct gw_engine *engine;
	struct gw_attach_group *group;   /* the one that the machine is about, or NULL */
	struct gw_attach_patch *patch;   /* being staged */
	int superseded;                  /* of the last patch */
	uint8_t asked_run[16];		 /* of the last patch or reload, for the log */
	struct gw_m_eng_reload reload;   /* while the machine says it to the ranks */
	int scrubbing;
	unsigned computing;              /* connections that have yet to declare themselves, of engines that compute */

	struct gw_engine_actions actions;
	struct gw_engine_event *events;
	size_t event_n, event_cap;
	struct gw_attach_note *notes;
	size_t note_n, note_cap;
	int running, ending;

	uint8_t told_run[16];
	uint64_t told_served;            /* the last note SERVED; GW_VERSION_NONE: it holds no more */
	int told_computes;
	uint64_t let_go_ns;
	uint64_t last_apply_ns, last_pause_ns, last_records;
	uint64_t commits;
	char last_error[512];
};

/* attach.c */
int gw_attach_new(struct gw_attach **out, struct gw_loop *loop, struct gw_workers *workers, struct gw_pool *pool,
		  const struct gw_attach_config *cfg, void *ctx);
void gw_attach_stop(struct gw_attach *a);
void gw_attach_free(struct gw_attach *a);
void gw_attach_group_try_free(struct gw_attach_group *g);
/* Empty lists from the served version to that one, or NULL without memory. */
struct gw_attach_staged *gw_attach_staged_new(const struct gw_attach_group *g, const uint8_t run[16], uint64_t to);
void gw_attach_staged_free(struct gw_attach_staged *s);
/* Keeps for people where a check found what it should not. */
void gw_attach_note_found(struct gw_attach_conn *c, enum gw_engine_op op, const struct gw_list_found *found);

/* attach_act.c: a step of the machine, and what follows from it; how long the engine has left eng_stage or eng_pause unanswered */
uint64_t gw_attach_unanswered_ns(const struct gw_attach *a);
int gw_attach_feed(struct gw_attach *a, const struct gw_engine_event *ev);

/* engines.c: where the engine of that name attaches, or may; NULL where there is no room. */
struct gw_attach *gw_engines_place(const struct gw_engines *e, const uint8_t instance[16]);

/* Keeps what an engine says in eng_notice. */
void gw_engines_take_notice(struct gw_engines *e, const struct gw_m_eng_notice *m);

/* attach_conn.c: the server's callbacks, and refusing one connection */
int gw_attach_conn_opened(void *arg, struct gw_peer *p, const struct gw_seq_peer *who, void **ctx);
int gw_attach_conn_message(void *ctx, const struct gw_msg *m, const int *fds, size_t nfds);
void gw_attach_conn_closed(void *ctx);
void gw_attach_conn_refuse(struct gw_attach_conn *c, const struct gw_refusal *no);
void gw_attach_conn_let_go(struct gw_attach_conn *c, const char *text);
void gw_attach_conn_free(struct gw_attach_conn *c);

/* attach_early.c: staging while the patch arrives */
/* Cancels the group's early staging, if there is one. g may be NULL. */
void gw_attach_early_discard(struct gw_attach_group *g);
/* Hands the group's early staging to the caller if it is of that patch. Otherwise it discards it and returns NULL. */
struct gw_attach_early *gw_attach_early_claim(struct gw_attach_group *g, const struct gw_attach_patch *patch);
/* On the staging thread. Replaces *lists with those that e has built and returns 1, or returns 0. e may be NULL. */
int gw_attach_early_take_lists(struct gw_attach_early *e, struct gw_attach_staged **lists);
/* The patch as early staging has opened it, if that succeeded; or NULL. The caller closes it before it puts e. */
struct gw_patch *gw_attach_early_take_patch(struct gw_attach_early *e);
void gw_attach_early_put(struct gw_attach_early *e);

/* attach_fault.c: sticky CUDA errors */
/* Whether the result of a job that has ended must be kept from the machine, because the daemon's own CUDA has failed. */
int gw_attach_faulted(struct gw_attach_group *g);
/* Lets all ranks of a faulted group go. None of its jobs may be running. */
void gw_attach_abandon(struct gw_attach_group *g);
/* Keeps why the engine is about to disconnect, for status and for the commit or scrub that this ends. */
void gw_attach_blame(struct gw_attach_group *g, const char *text, size_t n);

/* attach_files.c */
/* Takes the descriptor that may come with eng_hello. */
int gw_attach_files_take(struct gw_attach_conn *c, const int *fds, size_t nfds, struct gw_diag *why);
/* On a worker. Returns GW_ENOENT if the engine must be restarted. */
int gw_attach_files_check(struct gw_attach_check *c, const struct gw_attach_group *g, struct gw_refusal *no);
/* On the loop's thread, after that. */
void gw_attach_files_checked(struct gw_attach_group *g, struct gw_attach_check *c);
/* Returns GW_EOPAQUE if that version needs other files than the engine has. */
int gw_attach_files_allow(const struct gw_attach_group *g, const struct gw_table *t, struct gw_refusal *no);
/* After a version of that run was not staged for this reason. A host that has only serve.checkpoint cannot write the
 * version's directory, so the engine is stopped at once, which makes the host fetch an anchor. */
void gw_attach_files_refused(struct gw_attach_group *g, const uint8_t run[16], const struct gw_refusal *no);

/* attach_memory.c */
int gw_attach_memory_add(struct gw_attach_conn *c, const struct gw_m_eng_segment *m, const int *fds, size_t nfds,
			 struct gw_diag *why);
/* All is declared: the device that can be used from now on. Memory that the engine side reads is asked for. */
int gw_attach_memory_ask(struct gw_attach_conn *c, struct gw_device *dev);
/* Worker. Opens GPU memory; *dev is then its device. Does nothing where that is done, or there is none. */
int gw_attach_memory_open(struct gw_attach_conn *c, struct gw_device *dev, struct gw_refusal *no);
/* The engine side is gone: no job waits for it any more. */
void gw_attach_memory_lost(struct gw_attach_conn *c);
void gw_attach_memory_free(struct gw_attach_conn *c);

/* attach_job.c: work on threads. Errors mean that nothing was begun. */
int gw_attach_job_prove(struct gw_attach_group *g, uint64_t key, uint64_t version, int staged);
int gw_attach_job_stage(struct gw_attach_group *g, uint64_t key, struct gw_attach_patch *patch);
/* Off the loop's thread. Fills s. `st` names the patch, what it applies to, and whether it is still arriving. */
int gw_attach_make_lists(const struct gw_attach_group *g, struct gw_attach_staged *s, struct gw_stage st, struct gw_refusal *no);
/* Every job that counts in g->jobs ends with this, which may free the group. */
void gw_attach_job_over(struct gw_attach_group *g);
/* Frees what the GPUs that the daemon has opened keep of the last list. */
void gw_attach_job_rest(struct gw_attach_group *g);
int gw_attach_job_op(struct gw_attach_conn *c, enum gw_engine_op op);

#endif
