/*
 * The trainer's side: turns a checkpoint folder into a signed version of a policy, and keeps its head fresh.
 *
 * Every publication waits in the queue of src/publish, and then goes through the stages of task.h in each precision.
 * One version is published at a time, on a worker: diff against the base, tensor table, pieces, manifest, all into
 * the store; then the record of what is published (slot "publish-POLICY"); only then the node hears of it, and the base
 * moves on. Killed before that, the version was never published: what is left of it is swept at the next
 * start, and publishing it again is safe. A record that the disk refuses leaves the version before as the newest; where
 * even that one cannot be written again the disk may hold either, and nothing is published or removed until it can.
 * An ordinary patch is synced only after it is announced (daemon/publish/unsynced.h).
 *
 * The base is this host's own copy of the newest version (daemon/publish/publish_base.h), since the trainer's folders may
 * go away at any time. It is held against the signed fingerprint before anything that is made of it is published. No
 * version is written to the disk; whatever needs one reads the store (daemon/derive/chain.h).
 *
 * The first publication of a policy begins a run (a random id) with an anchor. A version whose content is that of the
 * base is not published again, so whoever missed the answer may ask once more. A publication under another run
 * name begins a new run; until its record is written the old one goes on. Rewinding to a version that the run has passed
 * also begins a new run, under the same name (proto/PUBLISH.md, "Rewinding"). Where it can, a run that follows another
 * begins with a bridge, and gets its anchor later (daemon/publish/first_anchor.h).
 *
 * Where the way from the newest anchor has become dear (board/shortcut.h), a skip over it or a new anchor is made beside
 * the next versions (daemon/derive/deriver.h).
 *
 * A head lists the newest anchor and one skip from there; the anchor before and its skip as well until the newest is spread:
 * until a whole copy of it has left this host, and then four times as long as that took. A restart begins that count
 * anew, so the one before may stay until the next anchor is begun; more than two are never listed.
 *
 * A mirror folder (daemon/publish/publish_mirror.h) follows every head; another can be written along with one publication.
 *
 * Sequences of heads rise, over restarts and in a later run too: those of a run begin at the microseconds since the
 * epoch, which no run that began earlier has reached. All on the loop's thread but the job itself.
 */
#ifndef GW_DAEMON_PUBLISH_H
#define GW_DAEMON_PUBLISH_H

#include "base/pool.h"
#include "daemon/common/sink.h"
#include "daemon/common/stopwatch.h"
#include "io/os/store/store.h"
#include "io/os/threads/worker.h"
#include "patch/disk/proof.h"
#include "publish/request.h"
#include "trust/key.h"
#include "trust/root.h"

struct gw_assembly;
struct gw_board;
struct gw_config;
struct gw_precision;
struct gw_publish_job;
struct gw_publish_result;
struct gw_publisher;

struct gw_publisher_config {
	const char *policy;           /* copied */
	unsigned precisions;          /* of the policy; 0 means 1 */
	struct gw_publisher *first;   /* for a further precision; they are made in their order */
	const struct gw_precision *precision; /* copied; it may be NULL without `first` */
	struct gw_fs *fs;
	const char *state;            /* STATE */
	struct gw_loop *loop;
	struct gw_workers *workers;
	struct gw_pool *pool;         /* for the job; not used by others meanwhile, or taking turns */
	struct gw_store *store;
	const struct gw_kept *kept;  /* may be NULL */
	const struct gw_root *root;  /* alive as long as the publisher, also when another takes its place */
	struct gw_signer release;    /* thread-safe; the root must allow it */
	uint64_t head_expiry_ns, head_renew_ns;
	const char *mirror;           /* folder or s3:// URL that is kept up, or empty */
	const struct gw_config *settings; /* for s3:// mirrors; NULL if there are none */
	int base_in_file;             /* publish.base */
	int compact;                  /* publish.compact */
	int refuses_non_finite;       /* publish.non_finite */
	uint64_t shortcut_least_bytes; /* of board/shortcut.h */
	/* Whether as much as a whole copy of an object has left this host. NULL: never. */
	int (*given)(void *ctx, const struct gw_digest *object);
	/* How many steps are many (board/shortcut.h). NULL: as many as may be. */
	uint32_t (*many)(void *ctx);
	/* Is told of a version's phases once it is announced, and again when the base has moved on. May be NULL. */
	void (*timed)(void *ctx, const uint8_t *run, uint64_t version, const struct gw_stopwatch *s);
	/* What `health` should say about this publisher may have changed. May be NULL. */
	void (*changed)(void *ctx);
	/* The catalogue in which a rollback looks for its version. */
	const struct gw_board *(*board)(void *ctx);
	void *mesh_ctx; /* of these five */
	uint64_t spread_ns;           /* 10 min: an anchor is spread no sooner */
	struct gw_sink sink;
};

/* How a folder that is no delta is taken: proto/FOLDERS.md. */
enum gw_publish_folder { GW_FOLDER_AS_IS, GW_FOLDER_CHECKED, GW_FOLDER_EXPORT };

struct gw_publish_request {
	const char *path;   /* of the checkpoint, */
	struct gw_assembly *assembly; /* or what ranks put, which has been checked, */
	struct gw_publish_job *masters; /* or the version in the base of another publisher's job */
	uint64_t stamp;     /* that `path` must still have when it has been read, or 0 */
	const char *run_name; /* with path: where the run has another, a new run begins; NULL or empty: it goes on */
	int has_version;    /* else the next number, or 0; that of the newest is for asking again */
	uint64_t version;
	int rewind;         /* the trainer has gone back to `version`, which may therefore be taken already */
	int is_rollback;    /* The run goes back to the stored `version`, and `path` is not read (rollback.h). */
	const uint8_t *restored_run; /* with that, for a further precision: as in the first one's result */
	const char *step;   /* with path: a watcher's name for it, under which it is remembered (sources.h); or NULL */
	int is_pool_update;
	int is_trainers_checkpoint;		 /* a rank 0 has named `path`, so its job is about to start */
	const struct gw_checkpoint_proof *proof; /* that `path` must still match when it is opened, or NULL */
	int anchor;         /* publish it whole even though a base is there */
	const char *mirror; /* folder or s3:// URL that is written before done comes, or empty */
	enum gw_publish_folder folder;
	const char *keep;   /* patterns for tensors that keep the base's bits if the directory lacks them, or NULL */
	const char *note;   /* a remark with which the result's note begins, or NULL */
	int is_for_one_precision; /* The ranks publish the others themselves. */
	struct gw_run_owner owner; /* the job of the ranks */
	uint64_t trial;     /* of the ranks, as in gw_findings */
	const char *adapter; /* If this is not empty, `path` is an adapter of that name (proto/ADAPTERS.md), */
	int has_bases;      /* for this range of versions, or else for the newest. */
	uint64_t base_from, base_to;
	const char *job;    /* the name of the job that sends `path`, or NULL */
	const struct gw_stopwatch *watch; /* has run since the version was handed over; NULL if that is now */
	/* Is told the result just before the record that makes it true is written. May be NULL. */
	void (*preview)(void *ctx, const struct gw_publish_result *res);
	void *preview_ctx;
};

struct gw_publish_result {
	int err;
	struct gw_diag why;
	int already;        /* the base holds just this content: nothing was published */
	int in_doubt;       /* of an error: the disk may hold its record, so that it is published at the next start */
	uint8_t run[GW_RUN_BYTES];
	uint8_t restored_run[GW_RUN_BYTES]; /* from which a rollback has taken its version, or zero */
	uint64_t version, from;
	int anchor;         /* also if the object is a bridge whose anchor follows */
	struct gw_digest manifest;
	uint64_t patch_bytes, object_bytes, full_bytes, changed, elements;
	uint32_t pieces;
	uint64_t took_ns;
	uint64_t stamp;     /* of the directory, if further precisions can be made from it; else 0 */
	uint64_t base_from, base_to; /* of an adapter */
	char note[256];     /* what who asked should know though all went well */
};

/* Reads what was published before and sweeps what was not. */
int gw_publisher_new(struct gw_publisher **out, const struct gw_publisher_config *cfg, struct gw_diag *why);
/* Interrupts what is being written to buckets, and waits for that. Nothing is written to them afterwards. */
void gw_publisher_stop_uploads(struct gw_publisher *p);
/* No job may be under way: free the workers first. */
void gw_publisher_free(struct gw_publisher *p);

/* Announces what is published, and renews the head from now on. After the node's START. */
void gw_publisher_start(struct gw_publisher *p);

/* A change renews the head at once. */
void gw_publisher_pace(struct gw_publisher *p, uint64_t head_expiry_ns, uint64_t head_renew_ns);

/* Another root is in force, and perhaps another key: the head is signed anew. */
void gw_publisher_trust(struct gw_publisher *p, const struct gw_root *root, const struct gw_signer *release);

typedef void gw_publish_done(void *ctx, const struct gw_publish_result *res);

/* Covers all precisions. The texts of the request are copied. Unless this fails, `done` comes once, on the loop's thread, and
 * perhaps before this returns. Its error is GW_EAGAIN if the policy is busy; only ranks and their checkpoints wait for that. */
int gw_publisher_publish(struct gw_publisher *p, const struct gw_publish_request *req, gw_publish_done *done, void *ctx);
/* Turns away the publication that has that `ctx`, unless it has started. */
void gw_publisher_cancel(struct gw_publisher *p, const void *ctx);
/* Heads no longer list that adapter. */
int gw_publisher_withdraw(struct gw_publisher *p, struct gw_text name, struct gw_diag *why);

/* The disk is full: the reverse bridge gives way, and so do objects that nothing needs. */
void gw_publisher_make_room(struct gw_publisher *p);

/* Whether a version or an adapter is being published. */
int gw_publisher_is_busy(const struct gw_publisher *p);
const char *gw_publisher_policy(const struct gw_publisher *p);
/* Fills in the record's progress fields if a version is being published. */
void gw_publisher_progress(const struct gw_publisher *p, struct gw_r_host_status *r);
/* Why publish.mirror is behind, or an empty text. */
void gw_publisher_mirror_trouble(const struct gw_publisher *p, struct gw_diag *out);
/* The newest version published, or UINT64_MAX. */
uint64_t gw_publisher_newest(const struct gw_publisher *p);
/* As in gw_policy_facts. */
uint64_t gw_publisher_abandoned(const struct gw_publisher *p);
const uint8_t *gw_publisher_run(const struct gw_publisher *p);
/* Empty where it has none. */
const char *gw_publisher_run_name(const struct gw_publisher *p);

/* The answer to a publication, as tools and ranks are told. */
void gw_publish_result_pack(struct gw_m_ctl_published *p, const char *policy, const struct gw_publish_result *res);

#endif
