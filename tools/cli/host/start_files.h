/* The directory or stream that an engine is started from, and whether the host's checkpoint still has the same files.
 */
#ifndef GW_TOOLS_HOST_START_FILES_H
#define GW_TOOLS_HOST_START_FILES_H

#include "tools/cli/host/first_load.h"
#include "tools/cli/host/supervise.h"

struct start_files {
	const struct serve *s;
	struct first_load load;
	char current[PATH_MAX]; /* the link to the newest checkpoint */
	int lock;		/* on the checkpoint directories while the engine loads one, or -1 */
	/* The rest is about the last start. */
	char given[PATH_MAX];	    /* to the engine: `current`, the base or a stream's directory */
	char loaded[PATH_MAX];	    /* the real path of that, or "" */
	struct gw_startup files;    /* that it had */
	char compared[PATH_MAX];    /* the directory that they were last compared with */
	char changed[256];	    /* the file that differs there, or "" */
	char passed_over[PATH_MAX]; /* what CURRENT led to when the engine was given a stream, or "" */
};

void start_files_open(struct start_files *f, const struct serve *s);
void start_files_close(struct start_files *f);
/* Call this between two engines until it has found a source, which `given` then names. */
enum start_source start_files_find(struct start_files *f, const struct base_status *base, enum gw_stream_wish wish);
/* Reads the files of that source. Fails if the engine would start without a tokenizer, although its model needs one. */
int start_files_read(struct start_files *f);
/* Adds what has become of them to a look at a running engine. */
void start_files_look(struct start_files *f, const struct supervisor *m, const struct base_status *base,
		      struct look *l);
void start_files_unlock(struct start_files *f);

#endif
