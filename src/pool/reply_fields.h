/*
 * The members of a generation's reply, or of one of its events, that depend on where the generation began. vLLM and
 * SGLang use each name in one sense only, so a member is known by its name at whatever depth it is. Some occur
 * twice in a chat completion that has SGLang's `meta_info`.
 */
#ifndef GW_POOL_REPLY_FIELDS_H
#define GW_POOL_REPLY_FIELDS_H

#include "pool/token_ids.h"

enum gw_reply_field {
#define GW_FIELD(name, rule) GW_FIELD_##name,
#include "pool/reply_fields.def"
#undef GW_FIELD
	GW_FIELDS
};

/* Points into the bytes that were read. */
struct gw_fields {
	struct gw_bytes all;
	struct gw_bytes value[GW_FIELDS]; /* of the first member with that name, or empty */
	struct gw_bytes unjoinable;	  /* the name of a member that cannot be joined with that of another part */
	struct gw_bytes token_ids;	  /* those that this part has generated, with their brackets */
	uint64_t tokens;		  /* their number */
	unsigned found_n;
	struct gw_found_field {
		enum gw_reply_field field;
		struct gw_bytes value;
	} found[2 * GW_FIELDS];
};

/* Which members of an object a later part needs. */
enum gw_field_set { GW_FIELDS_OF_PROMPT, GW_FIELDS_OF_OUTPUT, GW_FIELDS_OF_OFFSETS };

/* What came before the part whose reply is being rewritten. */
struct gw_seam {
	uint64_t tokens;
	uint64_t start;	       /* the lower bound on the versions of all parts */
	struct gw_bytes spans; /* the elements of the engine's `weight_versions` */
	struct gw_bytes text;  /* escaped text of earlier tokens that the client has not got yet */
	int is_bound;	       /* There are earlier tokens, or the client has the head of an earlier attempt. */
	int is_cumulative;     /* Each object repeats all output so far, as a whole reply does. */
	int is_resumed;	       /* The engine counts the earlier tokens as output, and not as a part of the prompt. */
	int has_prompt_once;   /* Only the first event has the prompt's token ids. */
	int hides_token_ids;   /* The pool has asked for them, and the client has not. */
	struct gw_bytes first[GW_FIELDS]; /* what is kept of the generation's first object, */
	struct gw_bytes last[GW_FIELDS];  /* and of the last one before the seam */
};

/* Reads a JSON object, which may follow "data:". Returns 0 if it is malformed or has several choices. */
int gw_fields_read(struct gw_fields *f, struct gw_bytes object);
/* The same, but faster if `f` has a similar object, whose bytes must still exist. If it has none, `all` is empty. */
int gw_fields_read_next(struct gw_fields *f, struct gw_bytes object);
/* Writes the object as it would be if one engine had computed the whole generation. */
void gw_fields_join(const struct gw_fields *f, const struct gw_seam *seam, struct gw_wr *out);
/* Replaces `kept` with some of the members that gw_fields_join() writes. The prompt's ids are never among them. */
void gw_fields_keep(const struct gw_fields *f, const struct gw_seam *seam, enum gw_field_set set, struct gw_wr *kept);
void gw_fields_restore(struct gw_bytes values[GW_FIELDS], struct gw_bytes kept);
/* Writes the list of the versions of the first n tokens, given this part's. A span without an end reaches the next. */
void gw_fields_join_spans(struct gw_bytes list, const struct gw_seam *seam, uint64_t n, struct gw_wr *out);

#endif
