/*
 * What a gate does to its engine by itself, over the engine's own HTTP interface: it asks whether the engine is well
 * and computes, and after a commit says the new version and drops caches that no salt splits. One table by kind of
 * engine; pausing for a commit is not among it, since adapters do that (contrib/engines).
 *
 *     gw_engine_control_serves   a commit is over: from now on the engine is looked after
 *     gw_engine_control_changes  one is under way, or nothing is served: it is left alone
 *     gw_engine_control_probes   no engine is attached: it is only asked whether a server answers there
 *     gw_engine_control_next     what to ask the engine now            gw_engine_control_reply  what it said
 *
 * One request at a time. Whoever asks waits for GW_ENGINE_PATIENCE rounds at most, and gives status 0 for no answer
 * and for one that is no HTTP. To an engine that stays silent, or paused though no commit is under way, no requests
 * should be sent: they would hang. A pause that a commit left behind is ended; any other is somebody else's and only
 * told.
 *
 * An engine may also answer /health and generate nothing. When it has requests and no reply advances, it is asked for
 * its token counters and for /health_generate, or else for one token. It is stalled if none of that shows progress.
 */
#ifndef GW_GATE_CONTROL_H
#define GW_GATE_CONTROL_H

#include <stddef.h>
#include <stdint.h>

#include "base/stall.h"
#include "gate/route.h"

enum { GW_ENGINE_PATIENCE = 5 };

enum gw_engine_control_state { GW_ENGINE_WELL, GW_ENGINE_SILENT, GW_ENGINE_PAUSED, GW_ENGINE_STALLED };

struct gw_engine_control_ask {
	const char *method, *path;
	char body[96]; /* JSON, or empty */
};

/* The owner updates this before it passes on a reply. */
struct gw_engine_work {
	uint64_t stall_ns;	       /* limits.stall */
	uint64_t progress;	       /* rises with each part of a reply, and with the engine's token counters */
	uint32_t requests, unanswered; /* at the engine; those of them whose reply has not begun */
	int has_counters;
};

struct gw_engine_control {
	enum gw_engine_kind kind;
	uint64_t every_ns; /* a round */
	enum gw_engine_control_state state;
	uint64_t next_ns; /* of the next round */

	uint8_t rests;	    /* no commit is under way */
	uint8_t probes;	    /* no engine is attached */
	uint8_t committed;  /* one was, since the engine was last seen to compute */
	uint8_t resume;	    /* its pause is to be ended */
	uint8_t mute;	    /* it does not tell whether it is paused */
	uint8_t wants_metrics; /* The owner sets this to have each round end with /metrics. */
	uint8_t lacks_metrics;
	uint8_t has_answered; /* since the engine attached */
	uint32_t silent;    /* rounds without an answer */
	uint64_t paused_ns; /* since when it is seen paused, or 0 */
	uint64_t found_ns;  /* since when a server answers the probes, or 0 */
	uint64_t version, said_version;
	uint32_t tasks; /* a bit for each row of the table that a commit asks for */
	uint32_t at;	/* the row that comes next */
	int asked;	/* the one before is not answered yet */

	struct gw_engine_work work;
	struct gw_stall stall;
	uint64_t watched_ns, replied_ns; /* the stall's clock, which stands while nobody looks; its last reading */
	uint64_t signs_of_life;
	uint8_t is_in_doubt, lacks_health_generate;
	uint8_t has_failed_round; /* A round has ended in doubt, so the engine has had its chance to answer. */
};

void gw_engine_control_init(struct gw_engine_control *c, enum gw_engine_kind kind, uint64_t every_ns);
void gw_engine_control_serves(struct gw_engine_control *c, uint64_t now_ns, uint64_t version);
void gw_engine_control_changes(struct gw_engine_control *c);
void gw_engine_control_probes(struct gw_engine_control *c);
/* Whether a part of a reply has more than white space and comments, which servers send to keep a connection open. */
int gw_engine_output_is_work(const uint8_t *p, size_t n);
/* The request for one token, which the pool sends too. */
void gw_engine_control_token_ask(enum gw_engine_kind kind, struct gw_engine_control_ask *ask);
/* 1 and what to ask; 0: nothing now. */
int gw_engine_control_next(struct gw_engine_control *c, uint64_t now_ns, struct gw_engine_control_ask *ask);
/* body: the first bytes of it. */
void gw_engine_control_reply(struct gw_engine_control *c, uint64_t now_ns, unsigned status, const char *body, size_t n);

#endif
