/*
 * Skips and anchors that a publisher makes by itself (board/shortcut.h says when), on a thread of its own and one core:
 * neither the next version nor the mesh waits for them. A skip is folded from the folder of the anchor's version and the
 * patches since, which are in the store; an anchor is folded from the stored anchor and those patches. All are mapped files,
 * so that no second model is held in memory. One at a time; it ends with the tile under way when the process does. Other
 * hosts run the same code to get the same bytes (rebuilder.h). Between tiles it yields (io/os/foreground.h).
 */
#ifndef GW_DAEMON_SHORTCUTS_H
#define GW_DAEMON_SHORTCUTS_H

#include "board/shortcut.h"
#include "daemon/publish/publish_job.h"
#include "daemon/publish/publish_mirror.h"
#include "io/os/loop.h"

struct gw_shortcuts;

struct gw_shortcut_order {
	enum gw_shortcut kind;
	/* policy, dir, fs, store, root, release, run, start, skip; to; previous: the manifest that ends in `to`. An anchor: source, the
	 * folder of that version. A skip: from, the anchor's version, and base, its folder. */
	struct gw_publish_job work;
	struct gw_shortcut_way way;
	struct gw_mirror_keeper *mirror; /* gets the result before `done` does, so that no head waits for it; or NULL */
	/* The tensors of version `to`, or NULL. Until they are recalled, a skip reads them instead of decoding every step. */
	const struct gw_checkpoint *newest;
};

/* On the loop's thread. result.already: the fold does not pay, and nothing was published; object_bytes says what it came to. */
typedef void gw_shortcut_done(void *ctx, const struct gw_shortcut_order *o);

int gw_shortcuts_new(struct gw_shortcuts **out, struct gw_loop *loop, gw_shortcut_done *done, void *ctx);
/* What is under way is given up, and its `done` never comes. GW_EAGAIN until it has ended: the loop must not wait. */
int gw_shortcuts_stop(struct gw_shortcuts *s);
/* Stops it, and waits for that. */
void gw_shortcuts_free(struct gw_shortcuts *s);

/* What the texts of the order point to is copied. GW_EAGAIN while one is being made. */
int gw_shortcuts_make(struct gw_shortcuts *s, const struct gw_shortcut_order *o);
/* Ends the use of the order's `newest`. It waits for at most the tile that is being copied. */
void gw_shortcuts_recall(struct gw_shortcuts *s);
/* Stops waiting for the mirror, if it does. What the mirror lacks then is copied with the head. */
void gw_shortcuts_copied(void *shortcuts);
int gw_shortcuts_is_busy(const struct gw_shortcuts *s);
/* The version whose folder is being read besides the newest anchor's; UINT64_MAX: none. */
uint64_t gw_shortcuts_reads(const struct gw_shortcuts *s);

#endif
