/*
 * Copies a daemon's log file while it grows. The daemon rotates the log by renaming it to PATH.1 and making a new file,
 * and a restarted daemon appends to the same path. The reader keeps its file open, so a rotation loses no lines.
 */
#ifndef GW_TOOLS_HOST_LOG_READER_H
#define GW_TOOLS_HOST_LOG_READER_H

#include <stdint.h>
#include <sys/types.h>

#define LOG_ALL_LINES UINT64_MAX

struct log_reader {
	const char *path;
	int fd; /* It is -1 until the file has been opened. */
	off_t offset;
	bool names_levels; /* A word replaces journald's prefix, such as "<5>", at the start of each line. */
	bool is_within_line;
};

/* Begins at that offset of the current file, which need not exist yet. `path` must outlive the reader. */
void log_reader_init(struct log_reader *r, const char *path, off_t offset);
/* Makes a new reader begin so many lines before the end, which may be in the rotated file. Returns 0 or an errno. */
int log_reader_seek_last(struct log_reader *r, uint64_t lines);
/* Writes to `out` what has been logged since the last call. Returns 0, or the errno of a failed write. */
int log_reader_copy(struct log_reader *r, int out);
void log_reader_close(struct log_reader *r);

#endif
