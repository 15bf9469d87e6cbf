/*
 * The hosts of an island flip together: the machine of one host, coordinator and member in one. Protocol, words, and why it
 * is safe: proto/ISLAND.md.
 *
 *     member:       none ─ PROPOSE ─> begun ─ REPORTED ─> reported ─ told new ─> adopting ─ ADOPTED ─> adopted
 *                        ─ all others have ─> going ─ OVER ─> none
 *                   begun, reported ─ told old ─> going back ─ OVER ─> none
 *                   reported for doubt_max: POISON
 *                   alone ─> solo ─ OVER ─> none (as a host without an island commits; with several engines it is an attempt)
 *     coordinator:  open ─ all have reported, PERSIST ─> new; ─ one gave up, is gone or late ─> old
 *
 * This is two-phase commit with presumed abort (Mohan, Lindsay, Obermarck, "Transaction management in the R* distributed
 * database management system", 1986) and cooperative termination, after Bernstein, Hadzilacos, Goodman, "Concurrency control and
 * recovery in database systems", 7.4. The durable record of a member is its commit page (engine/commit.h), which lives as long as
 * the memory that it is about; that of a coordinator is the slot that PERSIST writes.
 *
 * An engine that attached waits until the machine lets it compute, which it does when all others compute with the same
 * version or none: two rounds of questions, so that no attempt under way leaves it out. One that is behind is stopped.
 *
 * The machine tells what to do with the engine of this host and hears what came of it. What it tells is told again while nothing
 * came of it, so that the owner may drop it where it must (PERSIST failed: whatever relies on it). GO of an engine that waited is
 * told once, and answered by LOCAL. A member is (host, instance); island/team.h makes a host's engines one member.
 *
 * Limits: GW_FLIP_HOSTS_MAX other hosts in an island: beyond them nothing is proposed. Everything is in one block without
 * pointers.
 */
#ifndef GW_ENGINE_FLIP_H
#define GW_ENGINE_FLIP_H

#include <stddef.h>
#include <stdint.h>

#include "base/buf.h"
#include "engine/commit.h"
#include "wire/msg.h"

#ifndef GW_FLIP_HOSTS_MAX
enum { GW_FLIP_HOSTS_MAX = 255, GW_FLIP_RECORDS_MAX = 64, GW_FLIP_OUTCOMES_MAX = 16 };
#endif
enum { GW_FLIP_SLOT_MAX = 24 + 8 * 64 };

enum gw_flip_event_kind {
	GW_FE_HOST_UP,   /* host: of this island, alive */
	GW_FE_HOST_DOWN, /* host: dead or left */
	GW_FE_MSG,       /* host, msg: 32 to 36 */
	GW_FE_LOCAL,     /* local: the engine of this host changed */
	GW_FE_REPORTED,  /* answers COMMIT held: new is there, checked, and the page says reported */
	GW_FE_ADOPTED,   /* answers DECIDE new: the page says so, and GO is waited for */
	GW_FE_OVER,      /* the commit is over: err 0 all computes with the new version; else it was undone, or the engine is gone */
	GW_FE_DOUBT,     /* attempt, version: an engine attached whose page says reported; DECIDE is waited for */
	GW_FE_TIMER,
};

/* What the engine of this host serves and has staged; versions GW_VERSION_NONE where there is none. */
struct gw_flip_local {
	uint8_t instance[16]; /* zero: none is attached */
	uint8_t run[16], staged_run[16];
	uint64_t served, staged;
	uint8_t poisoned;
	uint8_t stages;       /* more is being staged, or about to be, perhaps over what is: nothing is begun here */
	uint8_t unready;      /* what is staged cannot be committed yet: requests are under way that it would break */
	uint8_t several;      /* several engines, which need a decision that outlives the daemon also where no other host does */
	uint8_t waits;        /* it holds what it is said to serve, and GO is waited for before it computes */
	uint8_t unsure;       /* there may be one that computes, or is in doubt, and is not attached or proven: nothing is begun */
};

struct gw_flip_event {
	enum gw_flip_event_kind kind;
	uint64_t now_ns; /* monotonic */
	const uint8_t *host;
	const struct gw_msg *msg;
	struct gw_flip_local local;
	struct gw_attempt attempt;
	uint64_t version;
	int err;
};

enum gw_flip_action_kind {
	GW_FA_SEND,    /* host, msg */
	GW_FA_PERSIST, /* data: durable before any later action of this step and of later ones */
	GW_FA_COMMIT,  /* what is staged: held, as that attempt, or else alone */
	GW_FA_DECIDE,  /* decision, err (for old) */
	GW_FA_GO,      /* the others have adopted; or the engine waited, and may compute */
	GW_FA_WAIT,    /* others serve a later version: it must not compute until GO */
	GW_FA_POISON,  /* nobody knows what was decided */
	GW_FA_TIMER,   /* at_ns */
};

struct gw_flip_action {
	enum gw_flip_action_kind kind;
	uint8_t host[32];
	struct gw_msg msg; /* lists lie in the machine until the next step */
	struct gw_attempt attempt;
	int held, err;
	enum gw_decision decision;
	uint64_t at_ns;
	struct gw_bytes data; /* in the machine until the next step */
};

/* Grown by the machine, emptied by the caller between steps. */
struct gw_flip_actions {
	struct gw_flip_action *v;
	size_t n, cap;
	int err; /* sticky GW_ENOMEM */
};

struct gw_flip_config {
	uint8_t self[32];
	struct gw_bytes stored; /* the slot, or empty */
	uint64_t first;         /* a number that no other life of this host had, of the time of day; without a slot the attempts' first */
	uint64_t report_max_ns; /* how long a coordinator waits for reports; 0: 10 s */
	uint64_t doubt_max_ns;  /* 0: 60 s */
};

struct gw_flip;

/* GW_EMALFORMED where the slot is damaged: a decision must not be lost silently. */
int gw_flip_new(struct gw_flip **out, const struct gw_flip_config *cfg, struct gw_diag *why);
void gw_flip_free(struct gw_flip *f);
/* 0, or GW_ENOMEM: the actions must be dropped and the process should restart. */
int gw_flip_step(struct gw_flip *f, const struct gw_flip_event *ev, struct gw_flip_actions *out);

enum gw_flip_phase {
	GW_FLIP_NONE,
	GW_FLIP_SOLO,
	GW_FLIP_BEGUN,
	GW_FLIP_REPORTED,
	GW_FLIP_ADOPTING,
	GW_FLIP_ADOPTED,
	GW_FLIP_GOING,
	GW_FLIP_GOING_BACK,
};

/* For people: how far it is, and since when; versions GW_VERSION_NONE where there is none. */
struct gw_flip_view {
	enum gw_flip_phase phase;
	uint64_t since_ns, to, staged;
	int behind, waits;
};
void gw_flip_view(const struct gw_flip *f, struct gw_flip_view *v);
/* Whether it is that host on which this depends. */
int gw_flip_waits_for(struct gw_flip *f, const uint8_t host[32]);

/* Hosts of the island that are alive, this one aside. */
size_t gw_flip_others(const struct gw_flip *f);
/* Whether a further version is to be staged over what is, rather than to be waited for until all have that: another has gone further,
 * or one has not begun. So what comes while one host is away goes in one commit, and none is waited for by hosts that move on. */
int gw_flip_may_stage(const struct gw_flip *f);
/* Whether all of them that compute have that version staged, ready or not, or serve it: it is time to get ready for it. */
int gw_flip_all_have(const struct gw_flip *f, const uint8_t run[16], uint64_t version);
/* Whether one of them serves, or waits to, a later version than the engine of this host: then it is to be brought forward. */
int gw_flip_is_behind(const struct gw_flip *f);
/* Whether one of them computes with that version, or with a later one of the same run. */
int gw_flip_has_reached(const struct gw_flip *f, const uint8_t run[16], uint64_t version);
/* Whether the engine of this host may stop computing, to load that version or a later one from a folder: the island goes on
 * without it. Of several that must, the one of the lowest identity leaves last. */
int gw_flip_may_leave(const struct gw_flip *f, const uint8_t run[16], uint64_t version);

#endif
