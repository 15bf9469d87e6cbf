/* What the files of a generation share. */
#ifndef GW_POOL_GENERATION_INSIDE_H
#define GW_POOL_GENERATION_INSIDE_H

#include "pool/generation.h"
#include "pool/reply_fields.h"

enum { GW_HELD_EVENTS_MAX = 32 };

enum gw_generation_buffer {
	/* These are needed only for another attempt, and are freed when there can be none. */
	GW_KEPT_STOPS,	    /* the stop strings, each followed by a NUL */
	GW_KEPT_PROMPT,	    /* the packed token ids of a prompt that is text */
	GW_KEPT_IDS,	    /* Those of the output. A chat's steps begin with their numbers of tokens and characters. */
	GW_KEPT_FIRST_STEP, /* as the engine wrote it; it is not in GW_KEPT_IDS */
	GW_KEPT_LAST,	    /* gw_fields_keep() of the latest object */
	GW_KEPT_TEXT,	    /* the UTF-8 of this attempt's latest events */
	GW_KEPT_VERSIONS,   /* the engine's list of the versions of this attempt's tokens, as far as it is known */
	/* These are needed for the rest of this attempt. */
	GW_KEPT_FIRST,
	GW_KEPT_BEFORE_SEAM, /* GW_KEPT_LAST when this attempt began */
	GW_KEPT_SPANS,
	GW_KEPT_OWED_TEXT,
	GW_KEPT_PARTS, /* the stamp's objects for the parts that are over, with commas between them */
	GW_KEPT_ADAPTER,
	GW_KEPT_DEFAULTS, /* the sampling parameters that the first engine has supplied, if it has said so */
	GW_KEPT_ERROR,
	GW_KEPT_EVENTS, /* those that are held back, and then the beginning of the next one */
	GW_KEPT_OUTPUT, /* what the client is to get of a stream that is held */
	GW_KEPT_BUFFERS
};

/* SGLang's servers have a flag for this, and a stream shows it in its second event. */
enum gw_stream_mode { GW_MODE_UNKNOWN, GW_MODE_INCREMENTAL, GW_MODE_CUMULATIVE };

struct gw_held_event {
	size_t end, text_end; /* from the first held event, and in GW_KEPT_TEXT */
	uint64_t tokens;      /* It is 0 for an event that ends the generation. */
};

/* What the engine reports about a step of a chat completion. */
struct gw_chat_step {
	struct gw_bytes all, start, token_ids, characters, is_last;
};

/* The state of one attempt. */
struct gw_generation_part {
	int is_lookup; /* It only asks SGLang for the token ids of a prompt that is text. */
	int has_events, has_text, has_ended, holds_malformed, reports_steps, reports_defaults;
	int is_unlike;	   /* Its head shows that its engine would not go on as the earlier ones did. */
	int is_unjoinable; /* Its reply cannot follow an earlier part. */
	char island[65];
	uint64_t start, end;   /* the bounds on its versions */
	uint64_t admitted;     /* the version at its beginning, which is after `start` if it has a kept cache */
	uint64_t seen_tokens;  /* including those of held events */
	size_t seen_text;      /* the length of the last cumulative event's escaped text */
	struct gw_bytes input; /* during a call: GW_KEPT_EVENTS, or the caller's bytes if that is empty */
	size_t released;       /* The held events begin here in the input. It is 0 between calls. */
	size_t uncopied;       /* during a call: The output begins with so many bytes of GW_KEPT_EVENTS. */
	size_t scanned;	       /* No further event ends in the input before this. */
	size_t sent_text;      /* The client has GW_KEPT_TEXT up to here, */
	size_t text_of_tokens; /* and has the tokens that make it up to here. */
	unsigned held_n;
	struct gw_held_event held[GW_HELD_EVENTS_MAX];
};

struct gw_generation {
	enum gw_generation_route route;
	enum gw_engine_kind kind; /* of the latest attempt */
	char obstacle[128];	  /* why it cannot be continued, or "" */
	struct gw_wr kept[GW_KEPT_BUFFERS];

	/* From the request: */
	struct gw_want want;
	uint64_t max_tokens, min_tokens; /* The maximum is UINT64_MAX if the request sets none. */
	uint64_t text_lag;		 /* the characters by which vLLM's text follows its tokens */
	int wants_token_ids;
	const char *needs_report;	/* why only an engine that reports its defaults may be continued, or NULL */
	size_t prompt_at, prompt_bytes; /* of its token ids, without brackets */

	uint64_t tokens;       /* that the client has, or that are kept for it */
	uint64_t final_tokens; /* of a stream that has been followed to its end, or else 0 */
	int has_sent;	       /* A part of the stream has been written, */
	int is_between_seams;  /* and another engine could not go on from its end. */
	int is_held;	       /* It has been written to GW_KEPT_OUTPUT, and not to the client. */
	enum gw_stream_mode mode;
	uint8_t run[16];
	uint64_t end; /* the upper bound on the versions of the parts that are over */
	struct gw_seam seam;
	struct gw_generation_part part;
};

static inline int gw_generation_knows_prompt(const struct gw_generation *g)
{
	return g->prompt_bytes || g->kept[GW_KEPT_PROMPT].n;
}

static inline int gw_generation_can_restart(const struct gw_generation *g)
{
	return !g->has_sent || g->is_held;
}

/* generation_request.c */
void gw_generation_read_request(struct gw_generation *g, struct gw_bytes body);
/* Takes Policy-Defaults. Gives up if the rest of the generation would not be sampled like its start. */
void gw_generation_read_defaults(struct gw_generation *g, struct gw_bytes report);

/* generation.c */
/* Memory is freed only here, so that nothing vanishes in the middle of a call. */
void gw_generation_trim(struct gw_generation *g);
/* Returns 0, and gives up, if an object of the reply cannot be joined with another part. NULL is a malformed one. */
int gw_generation_can_join(struct gw_generation *g, const struct gw_fields *f);
/* Keeps what another attempt would need. */
void gw_generation_keep(struct gw_generation *g, const struct gw_fields *f);
/* Takes the engine's `weight_versions` for this attempt, unless the list is empty. */
void gw_generation_keep_versions(struct gw_generation *g, struct gw_bytes list);
struct gw_chat_step gw_generation_read_step(struct gw_bytes object);
/* Returns 0, and gives up, unless a step with this start follows the kept tokens. */
int gw_generation_can_join_step(struct gw_generation *g, struct gw_bytes start);
void gw_generation_keep_step(struct gw_generation *g, const struct gw_chat_step *step);
/* Whether a stop string could begin in this text and end after it. */
int gw_generation_may_stop(const struct gw_generation *g, struct gw_bytes text);
/* Writes the stamp's list of parts. The present one is the last, and ends after `tokens` tokens in all. */
void gw_generation_write_parts(const struct gw_generation *g, uint64_t tokens, struct gw_wr *out);

#endif
