/*
 * The model behind island_test.c: hosts of an island, each with the machine of island/flip.h and an engine reduced to what matters to
 * it, and messages on their way. island_host.c is how one host answers, island_happen.c what may happen and what must hold after it.
 */
#ifndef GW_SIM_ISLAND_H
#define GW_SIM_ISLAND_H

enum { GW_FLIP_HOSTS_MAX = 2, GW_FLIP_RECORDS_MAX = 4, GW_FLIP_OUTCOMES_MAX = 4 }; /* fewer, so that states are small */
#define GW_FLIP_HOSTS_MAX GW_FLIP_HOSTS_MAX
#include "island/flip_inside.h"

enum { HOSTS = 3, OLD = 1, NEW = 2, NONE = 255, NET_MAX = 96, ATTEMPTS = 24, REPORT_MAX = 10, DOUBT_MAX = 20, PATH_MAX_STEPS = 64 };

enum engine_at {
	GONE,     /* no engine */
	FREE,     /* runs, no daemon knows it */
	REST,     /* attached, computes or is poisoned */
	WRITES,   /* paused, old and new bits mixed */
	WRITES_SOLO,
	HELD,     /* paused, all new, page reported */
	ADOPTED,  /* the page says new */
	DOUBTS,   /* attached in doubt */
	WAITS,    /* attached, all bits proven, not computing */
	POISONED, /* to be proven */
};

struct engine {
	uint8_t at, instance, computes, memory; /* computes: OLD, NEW or 0; memory: OLD, NEW or 0 for a mixture */
	uint8_t coordinator, number;            /* of the attempt in its page, when at is WRITES to DOUBTS, or FREE and in doubt */
	uint8_t staged, doubt;                  /* doubt: FREE and paused, page reported */
};

struct message {
	uint8_t type, from, to;
	uint8_t v[12];
};

struct host_state {
	uint8_t up, unsure; /* unsure: the daemon has just started */
	struct engine engine;
	uint8_t slot_n;
	uint8_t slot[56];
	struct gw_flip flip;
};

/* What came of an attempt, for the check. */
struct result {
	uint8_t coordinator, number, is_new, is_old; /* bit i: host i came out of it with that */
};

struct world {
	uint8_t n, faults, crashed; /* crashed: anything but the network failed */
	uint8_t parted;             /* a host was taken for dead whose engine may compute */
	uint8_t down[HOSTS];        /* bit j of down[i]: i takes j for dead */
	struct host_state h[HOSTS];
	struct result results[ATTEMPTS];
	uint32_t net_n;
	struct message net[NET_MAX];
};

/* How the search came to a state; not part of it. */
struct path {
	uint16_t n;
	struct {
		uint8_t what, host, type, from;
	} v[PATH_MAX_STEPS];
};

enum what {
	STAGE, WRITTEN, WRITE_FAILS, PROVEN, ATTACH, SURE, CATCH_UP, DELIVER, TICK, START_DAEMON, START_ENGINE, SEE_DOWN, SEE_UP,
	/* faults */
	LOSE, DOUBLE, KILL_DAEMON, KILL_ENGINE, MISTAKE, LATE_REPORT, LATE_DOUBT,
};

struct choice {
	uint8_t what, host, arg;
};

/* What does not hold; NULL while all does. */
extern const char *island_bad;
void island_fails(const char *what);

/* island_host.c */
extern uint8_t island_several; /* hosts have several engines */
void island_id_of(unsigned host, uint8_t id[32]);
void island_lengthen(const struct message *s, struct gw_msg *m, struct gw_r_island_member *members);
struct result *island_result_of(struct world *w, const struct engine *e);
/* The engine computes again, out of an attempt or by itself. */
void island_computes(struct world *w, struct engine *e, uint8_t version, int attempt);
void island_tell_local(struct world *w, unsigned host, int err, int over);
void island_went_back(struct world *w, unsigned host);
void island_went_on(struct world *w, unsigned host);
void island_step(struct world *w, unsigned host, struct gw_flip_event ev);

/* island_happen.c */
extern int island_states_linger; /* what hosts say about themselves stays on its way, too */
unsigned island_choices(const struct world *w, int faults, struct choice *v);
void island_happen(struct world *w, struct choice c);
void island_start_daemon(struct world *w, unsigned host);
void island_attach(struct world *w, unsigned host);
void island_host_event(struct world *w, unsigned host, unsigned other, enum gw_flip_event_kind kind);
void island_deliver(struct world *w, uint32_t i, int keep);
/* The numbers under which a host asks whether its engine may compute grow for ever, and nothing but their order matters: with
 * `give` they become 1, 2, 3 … Returns how high they are. */
uint8_t island_questions(struct world *w, unsigned host, int give);

#endif
