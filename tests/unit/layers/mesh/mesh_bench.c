#include "mesh_bench.h"

#include <string.h>

#include "base/num.h"

struct gw_member_record *bench_record(int i, const char *region, uint64_t stamp)
{
	struct gw_member_record r = {.stamp_ns = stamp,
				     .expires_ns = UINT64_MAX,
				     .dial = GW_DIAL_ANY,
				     .name = "n",
				     .region = region,
				     .island = "",
				     .raw = {(const uint8_t *)&stamp, sizeof stamp}};
	struct gw_member_record *out;

	gw_put_le32(r.identity, (uint32_t)i);
	gw_put_le32(r.curve, (uint32_t)i);
	ck_assert_int_eq(gw_member_record_new(&r, &out), 0);
	return out;
}

void bench_step(struct bench *b, struct gw_event *ev)
{
	ev->now_ns = b->now;
	ev->wall_ns = SECOND + b->now;
	gw_actions_reset(&b->out);
	ck_assert_int_eq(gw_mesh_step(b->m, ev, &b->out), 0);
}

void bench_tick(struct bench *b, uint64_t ns)
{
	struct gw_event ev = {.kind = GW_EV_TIMER, .key = GW_KEY(GW_KEY_MESH, 1)};

	b->now += ns;
	bench_step(b, &ev);
}

void bench_hear(struct bench *b, gw_host from, const struct gw_msg *msg)
{
	struct gw_event ev = {.kind = GW_EV_MSG, .host = from, .msg = msg};

	bench_step(b, &ev);
}

const struct gw_action *bench_find(const struct bench *b, enum gw_action_kind kind, gw_host host)
{
	for (size_t i = 0; i < b->out.n; i++)
		if (b->out.v[i].kind == kind && (host == GW_HOST_NONE || b->out.v[i].host == host))
			return &b->out.v[i];
	return NULL;
}

const struct gw_msg *bench_sent(const struct bench *b, gw_host to, enum gw_msg_type type)
{
	for (size_t i = 0; i < b->out.n; i++)
		if (b->out.v[i].kind == GW_ACT_SEND && b->out.v[i].host == to && b->out.v[i].msg->type == type)
			return b->out.v[i].msg;
	return NULL;
}

const struct gw_event *bench_told(const struct bench *b, enum gw_event_kind kind)
{
	for (size_t i = 0; i < b->out.n; i++)
		if (b->out.v[i].kind == GW_ACT_MEMBER && b->out.v[i].event.kind == kind)
			return &b->out.v[i].event;
	return NULL;
}

void bench_begin_with(struct bench *b, int others, const struct gw_notices *notices)
{
	struct gw_member_record *v[8] = {NULL};
	struct gw_mesh_config c = {.seed = 3, .bootstrap = v + 1, .bootstrap_count = (size_t)others};
	struct gw_event ev = {.kind = GW_EV_START};

	for (int i = 0; i <= others; i++)
		v[i] = bench_record(i, i % 2 ? "odd" : "even", 1);
	c.self = v[0];
	c.notices = notices;
	b->now = SECOND;
	gw_actions_init(&b->out);
	ck_assert_int_eq(gw_mesh_new(&c, &b->m), 0);
	for (int i = 0; i <= others; i++)
		gw_member_record_unref(v[i]);
	bench_step(b, &ev);
	ev.kind = GW_EV_LINK_UP;
	for (ev.host = 1; ev.host <= (gw_host)others; ev.host++)
		bench_step(b, &ev);
}

void bench_begin(struct bench *b, int others)
{
	bench_begin_with(b, others, NULL);
}

void bench_end(struct bench *b)
{
	gw_mesh_free(b->m);
	gw_actions_free(&b->out);
}

struct gw_msg bench_say(struct gw_r_member_news *n, int about, enum gw_member_state state, uint64_t incarnation)
{
	struct gw_msg m = {.type = GW_MSG_member_news};

	memset(n, 0, sizeof *n);
	gw_put_le32(n->identity, (uint32_t)about);
	n->state = (uint8_t)state;
	n->incarnation = incarnation;
	n->by[0] = 9;
	m.u.member_news.members.v = n;
	m.u.member_news.members.n = 1;
	return m;
}
