/*
 * A gate between two sides that the test plays: clients, and the engine. Bytes are compared as they stand; whatever
 * does not come within seconds has failed.
 */
#ifndef GW_TESTS_UNIT_PROXY_WORLD_H
#define GW_TESTS_UNIT_PROXY_WORLD_H

#include "daemon/gate/gate.h"

enum { PROXY_PATIENCE_MS = 10000 };

struct proxy_world {
	struct gw_gate *gate;
	int engine; /* listens */
	int place;  /* bound, so that no other process gets the gate's port meanwhile */
	char address[32], behind[32];
	struct gw_gate_config cfg;
};

extern struct proxy_world proxy;

/* What a test may change before proxy_start. */
void proxy_config(void);
/* It serves version 5 of run 1f3a…. */
void proxy_start(void);
void proxy_stop(void);
void proxy_tell(enum gw_admit_event_kind kind, uint64_t version);

/* A connection to the gate; from it. */
int proxy_client(void);
int proxy_engine(void);
/* Whether another connection to the engine is asked for within a moment. */
int proxy_engine_waits(void);

void proxy_say(int fd, const char *text);
/* Says that much of one character; 0 where the other side closed or takes no more for a while, else the bytes that went. */
size_t proxy_flood(int fd, char c, size_t n);
/* Exactly these bytes come next. */
void proxy_hear(int fd, const char *text);
/* Reads up to and with that text; what came, until the next call. */
const char *proxy_hear_until(int fd, const char *text);
/* n of one character come next. */
void proxy_hear_many(int fd, char c, size_t n);
/* The other side closes, and sends nothing before; proxy_hear_reset: not in good order. */
void proxy_hear_end(int fd);
void proxy_hear_reset(int fd);
void proxy_quiet(int fd);

struct proxy_counts {
	uint64_t admitted, held_bytes;
	uint32_t clients;
};
struct proxy_counts proxy_counts(void);

#endif
