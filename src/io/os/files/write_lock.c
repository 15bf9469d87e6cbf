#include "io/os/files/write_lock.h"

#include <stdlib.h>
#include <sys/stat.h>

enum { BUCKETS = 251 };

struct write_lock {
	pthread_mutex_t mutex; /* It comes first, so its address is that of the structure. */
	struct write_lock *next;
	dev_t device;
	ino_t inode;
	size_t users;
};

static pthread_mutex_t table_mutex = PTHREAD_MUTEX_INITIALIZER;
static struct write_lock *table[BUCKETS];

/* Returns the link to the file's entry, or the empty link at the end of its bucket. */
static struct write_lock **find_link(dev_t device, ino_t inode)
{
	struct write_lock **link = &table[inode % BUCKETS];

	while (*link && ((*link)->device != device || (*link)->inode != inode))
		link = &(*link)->next;
	return link;
}

pthread_mutex_t *gw_write_lock_get(int fd)
{
	struct write_lock **link, *lock;
	struct stat st;

	if (fstat(fd, &st))
		return NULL;
	pthread_mutex_lock(&table_mutex);
	link = find_link(st.st_dev, st.st_ino);
	if (!*link && (*link = malloc(sizeof **link))) {
		**link = (struct write_lock){.device = st.st_dev, .inode = st.st_ino};
		(void)pthread_mutex_init(&(*link)->mutex, NULL);
	}
	lock = *link;
	if (lock)
		lock->users++;
	pthread_mutex_unlock(&table_mutex);
	return lock ? &lock->mutex : NULL;
}

void gw_write_lock_release(pthread_mutex_t *mutex)
{
	struct write_lock *lock = (struct write_lock *)(void *)mutex;

	if (!lock)
		return;
	pthread_mutex_lock(&table_mutex);
	if (!--lock->users) {
		*find_link(lock->device, lock->inode) = lock->next;
		pthread_mutex_destroy(&lock->mutex);
		free(lock);
	}
	pthread_mutex_unlock(&table_mutex);
}
