/* Where training frameworks put their versions, and how each says that one is complete: proto/FOLDERS.md, "Presets". */
#ifndef GW_TOOLS_PRESET_H
#define GW_TOOLS_PRESET_H

#include <limits.h>

#include "base/file.h"

#define PRESET_NAMES "hf, slime, miles, prime-rl, verl or areal"

struct preset {
	const char *name;
	const char *prefix;	    /* of a version's folder; its number follows */
	const char *inside[2];	    /* from there to the weights; the second counts only if it has some */
	const char *markers[2];	    /* files beside the weights, written after them; any will do */
	const char *tracker;	    /* or a file at the top with the number of the newest complete one */
	const char *adapter_inside[2]; /* where an adapter lies elsewhere than `inside` */
	const char *advice;	    /* for a user whose watcher can publish nothing */
	/* The user's word, where a framework has no sign: */
	int renamed;	    /* folders get their names when they are complete */
	uint64_t settle_ns; /* or are complete when nothing was written for so long; 0: not so */
};

struct preset_folder {
	char path[PATH_MAX]; /* of the weights */
	int complete;
	uint64_t stamp;	     /* changes with any of its files */
	uint64_t written_ns; /* when its weights last were, since the epoch; 0: it has none */
};

/* NULL where there is none of that name. */
const struct preset *preset_find(const char *name);
/* Whether that is the name of a version's folder. */
int preset_number(const struct preset *p, const char *name, uint64_t *number);
/* Whether a file of that name can say that a version is complete. */
int preset_is_sign(const struct preset *p, const char *name);
/* What cannot be read is not complete. */
void preset_look(const struct preset *p, struct gw_fs *fs, const char *top, const char *name,
		 struct preset_folder *out);

#endif
