/*
 * The folder of proto/MIRROR.md, for an HTTP server or an object store: brought to what a head reaches, as far as this host's
 * store has it. Who may read the folder may read what is put into it, whatever the process's umask.
 * A bucket takes the folder's place if `dir` is an s3:// URL.
 */
#ifndef GW_DAEMON_PUBLISH_MIRROR_H
#define GW_DAEMON_PUBLISH_MIRROR_H

#include "daemon/publish/mirror_bucket.h"
#include "io/os/store.h"
#include "io/os/worker.h"
#include "trust/root.h"

struct gw_mirror_folder {
	struct gw_fs *fs;
	struct gw_store *store;
	const struct gw_root *root;
	const char *dir;
	struct gw_mirror_bucket *bucket; /* NULL for a directory */
	int has_head;			 /* whether a head has been written, */
	uint64_t newest;		 /* and its version */
	/* Zero at first. What the folder has: the digest of all that its head names. One that names the same is written alone. */
	struct gw_digest kept;
	_Atomic uint64_t spared;     /* The first bytes of the id of a manifest that the next head will name, or 0. */
	struct gw_mirror_pace *pace; /* may be NULL */
};

/* On a worker. Objects that are missing are copied, then manifests, then the head takes its place, then what it does not reach
 * goes. On error the folder is good for the head that was there before. */
int gw_mirror_folder_write(struct gw_mirror_folder *f, const void *head, size_t n, struct gw_diag *why);

/* Keeps a folder up with the heads that it is given, on workers, one at a time. What fails is logged and tried again with the
 * next head. On the loop's thread. */
struct gw_mirror_keeper;

/* `folder` is the same mirror opened twice, for updates and for early copies. It takes over their buckets, even if it
 * fails. `ended` is called after each update. */
int gw_mirror_keeper_new(struct gw_mirror_keeper **out, const struct gw_mirror_folder folder[2], struct gw_workers *workers,
			 void (*ended)(void *ctx), void *ctx, struct gw_diag *why);
/* No update may be under way: free the workers first. */
void gw_mirror_keeper_free(struct gw_mirror_keeper *k);
/* Signed bytes, copied, and the root in force, which stays alive. While one is being written only the newest of those after it waits. */
void gw_mirror_keeper_head(struct gw_mirror_keeper *k, const struct gw_root *root, const void *head, size_t n);

/* Copies a stored anchor or cumulative patch before any head names it, so that no head has to wait for it. The copy has
 * a thread of its own, and yields. Unless this returns an error, `copied` is called once: when the copy has ended, has
 * failed, has stalled or is cancelled. What is missing then is copied with the head. */
int gw_mirror_keeper_copy_early(struct gw_mirror_keeper *k, struct gw_loop *loop, const struct gw_digest *id,
				void (*copied)(void *ctx), void *ctx);
/* Calls `copied` now, if that is still to come. */
void gw_mirror_keeper_cancel_copy(struct gw_mirror_keeper *k);
/* The same if the copy has stalled. Otherwise a hung mirror would keep all hosts from getting anchors. */
void gw_mirror_keeper_check_copy(struct gw_mirror_keeper *k);

/* The version of the last head that was written, or UINT64_MAX. */
uint64_t gw_mirror_keeper_newest(const struct gw_mirror_keeper *k);
/* Empty if the mirror is up to date. Otherwise the last failure, or that one update has taken more than slow_ns. */
void gw_mirror_keeper_trouble(const struct gw_mirror_keeper *k, uint64_t slow_ns, struct gw_diag *out);

#endif
