/* What the files of a generation share. */
#ifndef GW_POOL_GENERATION_INSIDE_H
#define GW_POOL_GENERATION_INSIDE_H

#include "pool/generation.h"
#include "pool/reply_fields.h"

enum { GW_HELD_EVENTS_MAX = 32 };

enum gw_generation_buffer {
	/* These are needed only for another attempt, and are freed when there can be none. */
	GW_KEPT_STOPS,	/* the stop strings, each followed by a NUL */
	GW_KEPT_PROMPT, /* the token ids of a prompt that is text, without brackets */
	GW_KEPT_IDS,	/* those of the output, or a chat's steps, each after a comma */
	GW_KEPT_LAST,	/* the latest object as the client sees it */
	GW_KEPT_TEXT,	/* the UTF-8 of this attempt's events */
	/* These are needed for the rest of this attempt. */
	GW_KEPT_FIRST,
	GW_KEPT_BEFORE_SEAM, /* GW_KEPT_LAST when this attempt began */
	GW_KEPT_SPANS,
	GW_KEPT_OWED_TEXT,
	GW_KEPT_PARTS, /* the stamp's objects for the parts that are over, with commas between them */
	GW_KEPT_ADAPTER,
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

/* The state of one attempt. */
struct gw_generation_part {
	int is_lookup; /* It only asks SGLang for the token ids of a prompt that is text. */
	int has_events, has_text, has_ended, holds_malformed, reports_steps;
	int is_unjoinable; /* Its reply cannot follow an earlier part. */
	char island[65];
	uint64_t start, end;   /* the bounds on its versions */
	uint64_t admitted;     /* the version at its beginning, which is after `start` if it has a kept cache */
	uint64_t seen_tokens;  /* including those of held events */
	size_t seen_text;      /* the length of the last cumulative event's escaped text */
	size_t ids_from;       /* where its token ids begin in GW_KEPT_IDS */
	size_t released;       /* The held events begin here in GW_KEPT_EVENTS. It is 0 between calls. */
	size_t scanned;	       /* No further event ends in GW_KEPT_EVENTS before this. */
	size_t sent_text;      /* The client has GW_KEPT_TEXT up to here, */
	size_t text_of_tokens; /* and has the tokens that make it up to here. */
	struct gw_bytes error;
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
	size_t prompt_at, prompt_bytes; /* of its token ids, without brackets */

	uint64_t tokens;      /* that the client has, or that are kept for it */
	int has_sent;	      /* A part of the stream has been written, */
	int is_between_seams; /* and another engine could not go on from its end. */
	int is_held;	      /* It has been written to GW_KEPT_OUTPUT, and not to the client. */
	enum gw_stream_mode mode;
	uint8_t run[16];
	uint64_t start, end; /* the bounds on the versions of the parts that are over */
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

/* generation.c */
/* Memory is freed only here, so that nothing vanishes in the middle of a call. */
void gw_generation_trim(struct gw_generation *g);
/* Returns 0, and gives up, if an object of the reply cannot be joined with another part. NULL is a malformed one. */
int gw_generation_can_join(struct gw_generation *g, const struct gw_fields *f);
/* Keeps what another attempt would need. `joined` is the object as the client sees it. */
void gw_generation_keep(struct gw_generation *g, const struct gw_fields *f, struct gw_bytes joined);
/* Returns 0, and gives up, unless the engine reports a step of a chat completion that follows the kept tokens. */
int gw_generation_can_join_step(struct gw_generation *g, struct gw_bytes step);
void gw_generation_keep_step(struct gw_generation *g, struct gw_bytes step);
/* Whether a stop string could begin in this text and end after it. */
int gw_generation_may_stop(const struct gw_generation *g, struct gw_bytes text);
/* Writes the stamp's list of parts. The present one is the last, and ends after `tokens` tokens in all. */
void gw_generation_write_parts(const struct gw_generation *g, uint64_t tokens, struct gw_wr *out);

#endif
