/* One mesh machine, told things by hand; what it answers is in `out` until it is told the next. */
#ifndef GW_TESTS_MESH_BENCH_H
#define GW_TESTS_MESH_BENCH_H

#include "tests/unit/support/unit.h"
#include "mesh/mesh.h"

#define SECOND GW_MESH_SECOND

struct bench {
	struct gw_mesh *m;
	struct gw_actions out;
	uint64_t now;
};

struct gw_member_record *bench_record(int i, const char *region, uint64_t stamp);
void bench_step(struct bench *b, struct gw_event *ev);
void bench_tick(struct bench *b, uint64_t ns);
void bench_hear(struct bench *b, gw_host from, const struct gw_msg *msg);
const struct gw_action *bench_find(const struct bench *b, enum gw_action_kind kind, gw_host host);
const struct gw_msg *bench_sent(const struct bench *b, gw_host to, enum gw_msg_type type);
const struct gw_event *bench_told(const struct bench *b, enum gw_event_kind kind);
/* A host that knows 1 … others, with links up to all of them. */
void bench_begin_with(struct bench *b, int others, const struct gw_notices *notices);
void bench_begin(struct bench *b, int others);
void bench_end(struct bench *b);
struct gw_msg bench_say(struct gw_r_member_news *n, int about, enum gw_member_state state, uint64_t incarnation);

TCase *mesh_churn_case(void);
TCase *mesh_clones_case(void);
TCase *mesh_many_case(void);
TCase *mesh_notices_case(void);

#endif
