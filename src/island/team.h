/*
 * The engines of one host as one member of its island: what stands between flip (island/flip.h) and their machines
 * (engine/engine.h). To flip they are one engine, which reports when all have reported, has adopted when all have, and is over a
 * commit when all are.
 *
 * Those that compute do so with one version; where none does, those that wait with the latest are the *front*: flip hears of the
 * front, and its commits are theirs. An engine that comes while others compute begins as soon as it holds their version and
 * nothing is being committed; until then it waits, and its owner brings it forward.
 *
 * One that fails or is gone before the host has reported makes the attempt fail, and the next is made without it. Afterwards the
 * rest carry on. Engines that attach in doubt, after their daemon was lost, are told what flip finds out; those in doubt about
 * another attempt wait in line.
 *
 * Pure, and without memory of its own. Everything is in one block without pointers.
 */
#ifndef GW_ENGINE_TEAM_H
#define GW_ENGINE_TEAM_H

#include "island/flip.h"

enum { GW_TEAM_MAX = 16, GW_TEAM_ACTIONS_MAX = 3 * GW_TEAM_MAX + 8 };

enum gw_team_event_kind {
	GW_TE_LOCAL,    /* engine, local: it changed, and is in no commit */
	GW_TE_REPORTED, /* engine: the three answers of an engine to COMMIT and DECIDE, as flip wants them */
	GW_TE_ADOPTED,
	GW_TE_OVER,     /* … err; after LOCAL */
	GW_TE_DOUBT,    /* engine, attempt, version */
	GW_TE_FLIP,     /* flip: what the island says: COMMIT, DECIDE, GO, WAIT or POISON */
};

struct gw_team_event {
	enum gw_team_event_kind kind;
	uint32_t engine; /* below GW_TEAM_MAX */
	struct gw_flip_local local;
	struct gw_attempt attempt;
	uint64_t version;
	int err;
	const struct gw_flip_action *flip;
};

/* In order. */
struct gw_team_action {
	int up;                     /* flip is to hear `event`; else the engine is to do what `flip` says */
	struct gw_flip_event event;
	uint32_t engine;
	struct gw_flip_action flip;
};
struct gw_team_actions {
	size_t n;
	struct gw_team_action v[GW_TEAM_ACTIONS_MAX];
};

enum gw_team_part { GW_TEAM_RESTS, GW_TEAM_COMMITS, GW_TEAM_REPORTED, GW_TEAM_ADOPTED, GW_TEAM_IN_LINE };

struct gw_team {
	struct gw_team_engine {
		struct gw_flip_local local;
		enum gw_team_part part;
		struct gw_attempt doubt; /* in line */
		uint64_t doubt_to;
	} v[GW_TEAM_MAX];
	uint8_t instance[16];     /* the member's name: that of the engine that was first */
	struct gw_attempt attempt;
	int busy;                 /* engines are in a commit */
	int reported;             /* flip has heard so, and they are bound to what it says */
	int failed;               /* why it comes to nothing; 0 */
};

void gw_team_init(struct gw_team *t);
void gw_team_step(struct gw_team *t, const struct gw_team_event *ev, struct gw_team_actions *out);

/* Whether the engine is of the front. */
int gw_team_is_front(const struct gw_team *t, uint32_t engine);
/* What the front holds; 0 where no engine holds a known version. */
int gw_team_holds(const struct gw_team *t, uint8_t run[16], uint64_t *version);
/* Whether it has yet to begin to compute with it. */
int gw_team_waits(const struct gw_team *t);

#endif
