/*
 * Lets several threads fill one large file at the same time.
 *
 * Linux lets one thread at a time call write on a file, which limits that to about 4 GB/s. Page faults take no such
 * lock, so this copies through a shared mapping. Every failure only makes the caller write as usual, which then reports
 * the real error.
 */
#ifndef GW_IO_OS_MAPPED_WRITER_H
#define GW_IO_OS_MAPPED_WRITER_H

#include <stddef.h>
#include <stdint.h>

enum { GW_MAPPED_WRITER_MIN_BYTES = 16 << 20 }; /* A smaller file is written within a few milliseconds anyway. */

struct gw_mapped_writer;

/* Allocates and maps the whole file, which has that size. Returns NULL if the file or its file system is unsuitable. */
struct gw_mapped_writer *gw_mapped_writer_new(int fd, uint64_t size);
void gw_mapped_writer_free(struct gw_mapped_writer *w);

/* Returns whether the bytes are in the file. It is thread-safe, and w may be NULL. */
int gw_mapped_writer_put(const struct gw_mapped_writer *w, const void *p, size_t n, uint64_t at);

#endif
