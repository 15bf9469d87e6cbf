/*
 * The watcher is a thread that steps the sender while the trainer does other things. While a version is open, it pings
 * and reconnects. Once that is ended, it encodes and sends it, and runs until the outcome. One rank may thus wait for
 * the outcome while the others train, or wait for it in a collective.
 *
 * If the thread cannot be started, the trainer's next call steps the sender. Only the trainer's thread may call these
 * functions. Errors are the sender's, with their text in the publisher's `why`.
 */
#ifndef GW_LIB_PUBLISHER_WATCHER_H
#define GW_LIB_PUBLISHER_WATCHER_H

#include <pthread.h>
#include <stdatomic.h>
#include <stdint.h>

#include "lib/godwit.h"

struct gw_watcher {
	pthread_t thread;
	int stop_fd;	  /* Each of these three is an eventfd. */
	int delivered_fd; /* It is signalled when the daemon has the share, or the thread is done. */
	int done_fd;
	int has_waited; /* The caller has waited for the outcome before. */
	int holds_exit;
	atomic_int err, is_reported;
	atomic_int
		is_released; /* The thread and gw_watcher_hand_over both set it. The second one frees the publisher. */
	void (*free_publisher)(struct godwit_publisher *p);
};

/* Starts the thread if a version is open or ended, unless it runs. */
void gw_watcher_start(struct godwit_publisher *p);
/* It also counts as running when it is done, until it is stopped. */
int gw_watcher_is_running(const struct godwit_publisher *p);
/* Whether a thread that counts as running has taken its last step. */
int gw_watcher_is_done(const struct godwit_publisher *p);
/* Ends the thread if it runs, and returns the error that it has met. A pass that is being sent is broken off. */
int gw_watcher_stop(struct godwit_publisher *p);
/* Forgets the thread in a child of fork, which does not have it. */
void gw_watcher_forget_in_child(struct godwit_publisher *p);

/* Has the daemon told that this rank is still putting, and returns any error that the thread has met. */
int gw_watcher_keep_alive(struct godwit_publisher *p);
/* Is gw_sender_fetch, for which the thread pauses. */
int gw_watcher_fetch(struct godwit_publisher *p, uint64_t offset, uint64_t bytes);

/* These two return 0 if the thread is still busy with an ended version after timeout_ms (-1: no limit), and else 1. */
int gw_watcher_await_delivery(struct godwit_publisher *p, int timeout_ms);
int gw_watcher_await_outcome(struct godwit_publisher *p, int timeout_ms);
int gw_watcher_has_failed(const struct godwit_publisher *p);

/* Returns whether the thread is still busy with an ended version. The publisher is then its own, and it calls that
 * function when it is done. An error that no call has returned goes to stderr in either case. */
int gw_watcher_hand_over(struct godwit_publisher *p, void (*free_publisher)(struct godwit_publisher *p));

#endif
