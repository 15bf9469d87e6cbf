/*
 * The version rules of one engine's gate: which requests the engine may see now, and when its version may change. The words
 * are in proto/GATE.md, "A commit".
 *
 *     engine:   down ─ SERVES ─> open ─ PREPARE ─> draining ─ none is bound ─ READY ─> changing ─ SERVES ─> open
 *     request:  ASK ─> admitted ─ END                       (ENDED first, where a version ends under it)
 *                   ─> waiting ─> admitted, or refused
 *                   ─> refused
 *
 * At any time the engine computes with a version from `low` to `high` of one run, or with none: the owner sees to it that it
 * is told PREPARE and has answered READY before the engine is let go to another version, and gives SERVES when that is over.
 * Each admitted request keeps the hull of these bounds over its life, which is what its reply is stamped with: read
 * gw_admit_span before END.
 *
 * A request is a slot that the owner numbers, 0 to slots − 1. ADMIT and REFUSE answer ASK once, in the same step or a later
 * one; after REFUSE the slot is free. A slot that was admitted, or waits, is given back by END, at any time. ENDED asks for
 * that: whatever the engine still sends for it must not reach the client; it counts as bound until END comes.
 *
 * Waiting requests are admitted in the order in which they came. Whoever waits for a version beyond the one served makes the
 * machine say WAKE, once for each version and at most once in GW_ADMIT_WAKE_NS otherwise.
 *
 * Everything is in one block; a copy of it (gw_admit_size bytes) is a second machine, which the model check uses.
 */
#ifndef GW_GATE_ADMIT_H
#define GW_GATE_ADMIT_H

#include <stddef.h>
#include <stdint.h>

#include "gate/want.h"

#define GW_ADMIT_WAKE_NS 1000000000ull

enum gw_admit_event_kind {
	GW_AE_SERVES,  /* run, version: the engine computes with that one and no other */
	GW_AE_DOWN,    /* down: nothing is served; halted: the engine computes nothing and what it has begun is lost */
	GW_AE_PREPARE, /* run, version: a change to that one is to begin; again, to another one, before SERVES */
	GW_AE_SILENT,  /* silent: the engine takes no requests, whatever it serves */
	GW_AE_NEWEST,  /* run, version, stale, eta_ns (0: not known): the newest version known, and when it may be served */
	GW_AE_ASK,     /* slot, want */
	GW_AE_END,     /* slot */
	GW_AE_TIMER,
	GW_AE_DRAINED, /* drained: out of service by order; nobody is admitted, and nobody waits */
};

enum gw_admit_down { GW_DOWN_ENGINE, GW_DOWN_UNPROVEN, GW_DOWN_WAITING, GW_DOWN_POISONED, GW_DOWN_SILENT, GW_DOWN_DRAINED };

struct gw_admit_event {
	enum gw_admit_event_kind kind;
	uint64_t now_ns;
	uint32_t slot;
	const struct gw_want *want;
	uint8_t run[16];
	uint64_t version, eta_ns;
	enum gw_admit_down down;
	int halted, stale, silent, drained;
};

enum gw_denial {
	GW_REFUSE_NOT_YET,  /* the version may come */
	GW_REFUSE_NEVER,    /* it is past, or of another run than that served and the newest */
	GW_REFUSE_DOWN,
	GW_REFUSE_STALE,
	GW_REFUSE_FULL,
};

enum gw_admit_action_kind {
	GW_AA_ADMIT,  /* slot, lag (behind the newest of its run, or GW_WANT_ANY): gw_admit_span tells the version to name */
	GW_AA_REFUSE, /* slot, refusal, target (the version waited for, or GW_WANT_ANY), retry_ns */
	GW_AA_ENDED,  /* slot */
	GW_AA_READY,  /* run, version: the engine may change to it from now on */
	GW_AA_WAKE,   /* version: somebody waits for it */
	GW_AA_TIMER,  /* at_ns: replaces the one before */
};

struct gw_admit_action {
	enum gw_admit_action_kind kind;
	uint32_t slot;
	enum gw_denial refusal;
	uint8_t run[16];
	uint64_t version, target, lag, retry_ns, at_ns;
};

/* Grown by the machine, emptied by the caller between steps. */
struct gw_admit_actions {
	struct gw_admit_action *v;
	size_t n, cap;
	int err; /* sticky GW_ENOMEM */
};

struct gw_admit_config {
	uint32_t slots;     /* requests at a time */
	uint32_t waiting;   /* of them that may wait */
	uint64_t wait_ns;   /* how long one waits that does not say, and at most … */
	uint64_t wait_max_ns;
	uint64_t drain_ns;  /* how long a commit waits for bound requests */
	int refuse_stale;
};

struct gw_admit;

int gw_admit_new(struct gw_admit **out, const struct gw_admit_config *cfg);
void gw_admit_free(struct gw_admit *a);
size_t gw_admit_size(const struct gw_admit *a);
/* 0, or GW_ENOMEM: the actions must be dropped and the process should restart. */
int gw_admit_step(struct gw_admit *a, const struct gw_admit_event *ev, struct gw_admit_actions *out);

/* The bounds of an admitted request so far. */
struct gw_admit_span {
	uint8_t run[16];
	uint64_t start, end;
};
void gw_admit_span(const struct gw_admit *a, uint32_t slot, struct gw_admit_span *out);

/* Whether READY was said for that version, and nothing since took it back. */
int gw_admit_is_ready(const struct gw_admit *a, const uint8_t run[16], uint64_t version);

struct gw_admit_view {
	int serves;            /* a request without constraints would be admitted */
	enum gw_denial why;   /* else */
	enum gw_admit_down down;
	uint8_t run[16];
	uint64_t low, high;    /* GW_WANT_ANY where nothing is served */
	uint64_t newest;       /* of the run served, GW_WANT_ANY where not known */
	int stale;
	uint32_t admitted, bound, waiting;
};
void gw_admit_view(const struct gw_admit *a, struct gw_admit_view *out);
/* What ASK would be answered now, without waiting: 0 admitted, else 1 and the refusal. Changes nothing. */
int gw_admit_would(const struct gw_admit *a, const struct gw_want *want, uint64_t now_ns, struct gw_admit_action *refusal);

/* All that a pool needs in order to judge requests as this gate does. */
struct gw_admit_rules {
	uint8_t takes_requests, changing, any_newest;
	uint8_t run[16], to_run[16], newest_run[16];
	uint64_t served, to, newest;
};
void gw_admit_rules(const struct gw_admit *a, struct gw_admit_rules *out);
int gw_admit_rules_same(const struct gw_admit_rules *a, const struct gw_admit_rules *b);
/* Like gw_admit_would and gw_admit_view, for a gate with these rules. */
int gw_admit_rules_judge(const struct gw_admit_rules *r, const struct gw_want *want, struct gw_admit_action *refusal);
void gw_admit_rules_view(const struct gw_admit_rules *r, struct gw_admit_view *out);

#endif
