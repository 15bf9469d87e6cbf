#include "lib/publisher_fork.h"

#include <assert.h>
#include <pthread.h>

/* fork holds the lock, so that a child never sees the list in the middle of a change. */
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct gw_put_fork_entry *entries;
static unsigned forks;
static unsigned generation; /* It changes only in a new child, which has one thread. */

unsigned gw_put_fork_generation(void)
{
	return generation;
}

unsigned gw_put_fork_count(void)
{
	unsigned count;

	(void)pthread_mutex_lock(&lock);
	count = forks;
	(void)pthread_mutex_unlock(&lock);
	return count;
}

void gw_put_fork_list(struct gw_put_fork_entry *entry, struct gw_channel *channel)
{
	assert(!entry->channel);
	(void)pthread_mutex_lock(&lock);
	*entry = (struct gw_put_fork_entry){.next = entries, .channel = channel};
	entries = entry;
	(void)pthread_mutex_unlock(&lock);
}

void gw_put_fork_free_channel(struct gw_put_fork_entry *entry)
{
	struct gw_put_fork_entry **link = &entries;

	(void)pthread_mutex_lock(&lock);
	while (*link && *link != entry)
		link = &(*link)->next;
	if (*link)
		*link = entry->next;
	gw_channel_free(entry->channel);
	entry->next = NULL;
	entry->channel = NULL;
	(void)pthread_mutex_unlock(&lock);
}

static void before_fork(void)
{
	(void)pthread_mutex_lock(&lock);
	forks++;
}

static void after_fork_in_parent(void)
{
	(void)pthread_mutex_unlock(&lock);
}

/* The channels are not freed here, because another thread of the parent may have been changing their buffers. */
static void after_fork_in_child(void)
{
	for (; entries; entries = entries->next)
		gw_channel_close_socket(entries->channel);
	generation++;
	(void)pthread_mutex_unlock(&lock);
}

__attribute__((constructor)) static void install_handlers(void)
{
	(void)pthread_atfork(before_fork, after_fork_in_parent, after_fork_in_child);
}
