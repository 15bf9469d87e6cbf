/*
 * The step records that the daemon has sent to rank 0, until the trainer takes them. The thread that steps the sender
 * adds them, and the trainer's may take them meanwhile. The oldest is dropped when there is no room.
 */
#ifndef GW_LIB_PUBLISHER_STEPS_H
#define GW_LIB_PUBLISHER_STEPS_H

#include <pthread.h>

#include "wire/msg.h"

enum { GW_PUT_STEPS_MAX = 256, GW_PUT_STEP_BYTES = 1024 + 1 };

struct gw_put_steps {
	/* A hook may wait for a version on one thread, and ask for records on another. Whichever of the two has this
	 * may use the sender, and the second does not wait for it. */
	pthread_mutex_t sender_lock;
	pthread_mutex_t lock; /* of the ring */
	uint64_t added, removed;
	char ring[GW_PUT_STEPS_MAX][GW_PUT_STEP_BYTES];
	char taken[GW_PUT_STEP_BYTES];
	uint64_t after; /* as in pub_hello; it belongs to the sender */
};

/* The structure must have been zeroed. A child of fork calls this again, and so drops its parent's records. */
void gw_put_steps_init(struct gw_put_steps *s);
void gw_put_steps_add(struct gw_put_steps *s, const struct gw_m_pub_step *m);
/* Returns NULL if there is none. The text lasts until the next call. */
const char *gw_put_steps_take(struct gw_put_steps *s);

#endif
