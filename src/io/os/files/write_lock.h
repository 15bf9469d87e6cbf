/*
 * One mutex for each file that several threads write to.
 *
 * The kernel lets one thread at a time write to a file, and the others spin meanwhile. With this mutex they sleep. All
 * descriptors of a file share it, and no other file does, so a write that hangs holds up only its own file.
 */
#ifndef GW_IO_OS_WRITE_LOCK_H
#define GW_IO_OS_WRITE_LOCK_H

#include <pthread.h>

/* Returns the mutex of an open file, or NULL after an error. Writing without it is only slower. */
pthread_mutex_t *gw_write_lock_get(int fd);
/* Ends one use of a mutex, which the caller must have unlocked. It accepts NULL. */
void gw_write_lock_release(pthread_mutex_t *mutex);

#endif
