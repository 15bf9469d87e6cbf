/*
 * The edit of a request's body on a versioned route: `weight_version` goes out, the cache's name goes in, and every other
 * byte stays, number spelling, escapes, order and white space included. Strict about the structure of the object, and
 * careless about what scalars say: that is the engine's to judge.
 */
#ifndef GW_GATE_SPLICE_H
#define GW_GATE_SPLICE_H

#include <stddef.h>
#include <stdint.h>

#include "base/err.h"
#include "gate/want.h"
#include "wire/msg.h"

struct gw_splice_range {
	size_t from, to; /* from == to: there is none */
};

/* What is where in the body. */
struct gw_splice {
	struct gw_splice_range version;       /* the value of weight_version */
	struct gw_splice_range version_whole; /* the member with one comma that it takes along */
	struct gw_splice_range salt;          /* the value of the member that names the cache: a string or null */
	struct gw_splice_range model, lora;   /* the values of model and lora_path; of several the last, as engines read it */
	struct gw_splice_range prompt, id;    /* the values of the members that hold these, in whichever engine's words */
	size_t open;                          /* after the first '{' */
	int empty;                            /* no member is left once weight_version is out */
	int stream;                           /* "stream": true */
};

/* salt: the name of the member that names the cache, or NULL. GW_EMALFORMED with what the client is to be told; GW_EDUPLICATE
 * for a second weight_version or salt (escaped spellings are the same name). */
int gw_splice_scan(struct gw_splice *s, const uint8_t *body, size_t n, const char *salt, struct gw_diag *why);

/* The edited body as at most GW_SPLICE_PARTS_MAX pieces of `body` and of `text`. `name`: RUN:VERSION, put after a client's
 * own value and a '|'. */
enum { GW_SPLICE_PARTS_MAX = 8, GW_SPLICE_TEXT_MAX = 256 };
struct gw_splice_edit {
	struct gw_bytes parts[GW_SPLICE_PARTS_MAX];
	size_t part_n;
	uint64_t bytes; /* of all parts */
	char text[GW_SPLICE_TEXT_MAX];
};
void gw_splice_edit(struct gw_splice_edit *e, const struct gw_splice *s, const uint8_t *body, size_t n, const char *salt,
		    const char *name);

#endif
