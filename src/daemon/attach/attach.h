/*
 * Serving an engine, of any number of ranks (proto/ATTACH.md): the machine of engine/engine.h carried out. Where it attaches, and
 * besides which others: daemon/attach/engines.h.
 *
 * It plugs into a loop: messages, timers and results come on the loop's thread; proving, staging, checking, writing and
 * undoing run on the workers, over memory that stays mapped until they are done, whatever becomes of the engine.
 *
 * Everything here is called on the loop's thread, and so are the hooks, but for those marked "worker".
 */
#ifndef GW_DAEMON_ATTACH_H
#define GW_DAEMON_ATTACH_H

#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

#include "base/pool.h"
#include "engine/engine.h"
#include "engine/proof.h"
#include "engine/table.h"
#include "io/os/loop.h"
#include "io/os/store.h"
#include "io/os/worker.h"

/* What the rest of the daemon knows, and hears. */
struct gw_attach_hooks {
	void *ctx;
	/* Tables of known versions, held for the caller, i = 0 the likeliest; NULL at the end. */
	struct gw_table *(*at)(void *ctx, uint32_t i);
	/* Worker. Durable on return: a commit may lead there. */
	int (*keep)(void *ctx, struct gw_table *t, struct gw_diag *why);
	/* What workers may look at to name a wrong element, held until it is given back; NULL where there is nothing. */
	void *(*take_bits)(void *ctx);
	void (*give_bits)(void *ctx, void *taken);
	/* Worker. Tells `each` all bits of a tensor of that version, where they are at hand. */
	void (*bits)(void *taken, const struct gw_table *t, const char *tensor,
		     void (*each)(void *arg, const void *p, uint64_t n), void *arg);
	/* All ranks hold the version and were proven, at an attach or by a commit: they compute with it from here on, or wait
	 * for gw_attach_go. */
	void (*served)(void *ctx, const uint8_t run[16], uint64_t version, int computes);
	/* A stage or commit came to nothing: what was asked for, and why, for people. */
	void (*failed)(void *ctx, uint64_t version, int err, const char *text);
	/* The lists of a version are with all ranks. */
	void (*staged)(void *ctx, uint64_t version);
	/* The state changed (status tells). */
	void (*changed)(void *ctx);
	/* A scrub ended; err 0: proven. */
	void (*scrubbed)(void *ctx, int err, const char *text);
	/* May be NULL on a host without an island. How far the engine is with an attempt of the island: its page says
	 * reported; it says new, and gw_attach_go is waited for; it came in doubt, and gw_attach_island is. */
	void (*attempt)(void *ctx, enum gw_engine_state state, const struct gw_attempt *a, uint64_t version);
	/* May be NULL. Whether a version that is none of the tables' will not become known either: an engine that says it holds
	 * such a one is stopped, to load another, rather than refused and expected again. */
	int (*forgets)(void *ctx);
	/* May be NULL. Returns the table of the link CURRENT, held for the caller, and when the link was set; or NULL. */
	struct gw_table *(*current)(void *ctx, uint64_t *since_wall_ns);
	/* May be NULL. Whether the table of a base may still appear, so that unknown weights are no fault yet. */
	int (*is_reading_base)(void *ctx);
};

struct gw_attach_config {
	const char *path;          /* of the socket */
	const char *policy;	   /* for the log; may be NULL */
	int group;                 /* this process's group is admitted besides root and its user */
	uint64_t list_max_bytes;   /* of one rank's staged list */
	uint64_t gpu_memory;       /* serve.gpu_memory; 0 for the default */
	uint64_t scrub_every_ns;   /* of every engine; 0: only when asked */
	struct gw_engine_limits limits;
	struct gw_attach_hooks hooks;
};

struct gw_attach;

/* A patch at hand: p stays valid and unchanged until `release` is called, which happens once, on the loop's thread,
 * also on error. `check` (worker, may be NULL) says after reading whether the bytes were sound (a mapped file that
 * shrank). */
struct gw_attach_patch {
	const void *p;
	size_t n;
	struct gw_object *object; /* that holds these bytes, or NULL if they are not from the store */
	uint8_t run[16];
	uint8_t from_run[16]; /* differs from `run` only for a bridge */
	uint64_t from, to;
	int anchor;        /* a patch from nothing: from is not looked at; must be what the bytes say */
	int superseded;    /* Another patch is about to be staged over it, so the engine need not prepare for this one. */
	/* The next of at most GW_PATCH_JOIN_MAX patches that are staged as one, or NULL. The first has the `run` and
	 * `to` of the last, and its `check` and `release` cover them all. */
	struct gw_attach_patch *next;
	int (*check)(struct gw_attach_patch *patch);
	void (*release)(struct gw_attach_patch *patch);
};

/* Stages it over what is served, or over what is staged already; commits as soon as that is done where commit is set.
 * An answer comes by hooks (staged, served, failed). Errors at once: GW_EAGAIN where something is under way,
 * GW_ENOTREADY without an engine, GW_EBASE where the patch is from another version, GW_EPOISONED for anything but an
 * anchor on a poisoned engine. */
int gw_attach_stage(struct gw_attach *a, struct gw_attach_patch *patch, int commit, struct gw_diag *why);
/* Whether the engine is idle and serves the base of that patch, so that gw_attach_stage_early may be called. */
int gw_attach_can_stage_early(const struct gw_attach *a, const struct gw_manifest *m);
/* Begins to build the lists of an incomplete patch, to shorten a later gw_attach_stage of the same object. It changes no state
 * and calls no hook, whether it succeeds or not. */
void gw_attach_stage_early(struct gw_attach *a, struct gw_object *object);
/* Discards that work, if there is any. Returns whether the staging thread may still be reading the engine's memory. */
int gw_attach_cancel_early(struct gw_attach *a);
/* Commits what is staged or being staged. */
int gw_attach_commit(struct gw_attach *a, struct gw_diag *why);
/* Commits what is staged as an attempt of the island, which decides. */
int gw_attach_commit_held(struct gw_attach *a, const struct gw_attempt *attempt, struct gw_diag *why);
/* What the island decided, err says why where that is old; open: nobody will ever know. GW_ESTATE where the engine does not wait
 * for it. */
int gw_attach_island(struct gw_attach *a, enum gw_decision d, int err);
/* The others have adopted it; or, while the engine waits, it may compute. */
int gw_attach_go(struct gw_attach *a);
/* It must not compute what it serves, until gw_attach_go. What is staged next is committed without letting it. */
int gw_attach_wait(struct gw_attach *a);
/* Forgets what is staged. GW_ESTATE where nothing is, or it is being committed. */
int gw_attach_unstage(struct gw_attach *a);
/* Has all ranks of the serving engine load a version from a folder (absolute, at most 511 bytes; text: why, for people)
 * and attach again with it: `served` follows when it is proven. GW_EAGAIN where something else is under way. */
int gw_attach_reload(struct gw_attach *a, const uint8_t run[16], uint64_t version, const char *folder, const char *text,
		     struct gw_diag *why);
/* Returns 1 if that version needs other start-up files than the engine has. The engine is then poisoned, if it is at rest. */
int gw_attach_stop_if_outdated(struct gw_attach *a, const struct gw_table *t);
/* Proves the resident weights again; one that is under way will do. */
int gw_attach_scrub(struct gw_attach *a, struct gw_diag *why);
/* Forgets the last error where its engine is gone: that one may have come back in another place. */
void gw_attach_forget_gone(struct gw_attach *a);

struct gw_attach_status {
	enum gw_engine_state state;
	uint8_t run[16], staged_run[16];
	uint64_t served, staged;       /* GW_VERSION_NONE where none */
	uint64_t holds;                /* what is served, or would be if the engine did not wait */
	uint64_t forgotten;            /* what it says it holds, and nobody here knows any more: it is to load another; or NONE */
	int must_load;                 /* it is poisoned, and only loading a version from disk can cure that */
	int outdated;                  /* the same, and it was started with other files than its version needs */
	int waits;
	int keeps_kv_cache;            /* as in eng_hello */
	int went_on;                   /* it computed without a daemon before it attached */
	int may_compute;               /* … and nothing is proven yet */
	uint64_t let_go_ns;            /* when ranks that live were last let go: they may compute; 0 never */
	uint8_t instance[16];          /* zero where none is attached */
	char engine[128];              /* name and version; empty where none is attached */
	char address[64];              /* of its HTTP server, where it said so */
	uint32_t ranks, ranks_wanted;
	uint32_t workers, workers_wanted; /* the same without the ranks that hold loader copies; this is what users see */
	uint64_t last_apply_ns, last_pause_ns, last_records;
	uint64_t commits;              /* that paused an engine here */
	uint64_t proven, opaque;       /* tensors */
	struct gw_weight_bytes bytes;  /* all are unverified while its version is unknown */
	char last_error[512];
};
void gw_attach_status(const struct gw_attach *a, struct gw_attach_status *s);

#endif
