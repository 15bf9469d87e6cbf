/*
 * A patch or an anchor of the store that is read while its pieces arrive. It keeps the object mapped, and knows which
 * bytes of the patch file are verified. One thread at a time reads it, and any thread may stop that reader.
 */
#ifndef GW_DAEMON_INCOMING_H
#define GW_DAEMON_INCOMING_H

#include <pthread.h>

#include "io/os/store/store.h"
#include "patch/codec/arriving.h"
#include "patch/codec/patch.h"

struct gw_incoming {
	struct gw_arriving arriving; /* Its context is this structure. */
	struct gw_object_view view;
	/* The rest is private. */
	uint8_t *have; /* the verified pieces, as of the last refresh */
	uint32_t have_count;
	pthread_mutex_t lock;
	pthread_cond_t woken;
	int may_wait; /* guarded by the lock */
};

/* Takes its own reference to the object. */
int gw_incoming_new(struct gw_incoming **out, struct gw_object *object);
void gw_incoming_free(struct gw_incoming *in);

/* Looks for newly verified pieces without blocking. arriving.wait does this too. */
void gw_incoming_refresh(struct gw_incoming *in);
/* Whether everything from `at` to the end of the patch file is verified. */
int gw_incoming_has_tail(struct gw_incoming *in, uint64_t at);
/* Opens the patch, or returns GW_EAGAIN if its header or tables are still missing. */
int gw_incoming_open(struct gw_incoming *in, struct gw_pool *pool, struct gw_patch **out);

/* From now on arriving.wait never blocks, and fails if no further piece is there. */
void gw_incoming_stop_waiting(struct gw_incoming *in);
/* The same, and the reader also skips the work that it could still do. */
void gw_incoming_cancel(struct gw_incoming *in);

#endif
