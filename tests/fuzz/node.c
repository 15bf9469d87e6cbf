/*
 * Whole hosts in the simulator (tests/sim) while one of them lies and things go wrong: whatever is said and happens,
 * the invariants of tests/sim hold after every event, and where the last byte is odd the others serve the newest
 * version in the end. The input is steps: a byte that says what, one that says who, then what it takes. A message is a
 * frame behind its length; ids and signed bytes in it that are short stand for those of this world, so that it is about
 * something that exists.
 */
#include "fuzz.h"

#include <assert.h>
#include <string.h>

#include "../sim/whole.h"
#include "wire/codec.h"

const char fuzz_name[] = "node";

enum { HOSTS = 4, TRAINER = 0, LIAR = 3, STEPS_MAX = 48 };

static struct sim *begin(void)
{
	struct sim_config c = {
		.seed = 1, .hosts = HOSTS, .regions = 2, .eager_max_bytes = 128 << 10, .ops = &sim_node_ops};
	struct sim *s = sim_new(&c);

	s->quiet = 1; /* a liar may have a host held dead, until that says that it lives */
	s->hosts[LIAR].liar = SIM_SCRIPTED;
	sim_boot(s);
	(void)sim_publish(s, TRAINER, GW_KIND_ANCHOR, 0, 0, 2);
	return s;
}

/* --- messages about this world --- */

static void put_id(const struct sim *s, uint8_t id[32])
{
	size_t which = id[0] % (HOSTS + s->object_count);

	for (size_t i = 1; i < 32; i++)
		if (id[i])
			return;
	if (which < HOSTS)
		sim_identity((int)which, id);
	else
		memcpy(id, s->objects[which - HOSTS]->manifest.id.b, 32);
}

static void put_signed(const struct sim *s, struct gw_bytes *b)
{
	size_t which, at = 0;
	const struct gw_map_entry *e;

	if (b->n != 1)
		return;
	which = b->p[0] % (HOSTS + gw_map_count(&s->signed_records));
	if (which < HOSTS) {
		*b = s->hosts[which].record->raw;
		return;
	}
	while ((e = gw_map_next(&s->signed_records, &at)) && which-- > HOSTS)
		;
	if (e)
		*b = ((const struct gw_event *)e->value)->raw;
}

static void put_real(const struct sim *s, const struct gw_shape *shape, uint8_t *base)
{
	for (const struct gw_field *f = shape->fields; f->kind != GW_FIELD_END; f++) {
		uint8_t *at = base + f->offset;

		if (f->kind == GW_FIELD_FIXED && f->limit == 32)
			put_id(s, at);
		else if (f->kind == GW_FIELD_FIXED && f->limit == 16)
			memset(at, 0x77, 16); /* the run */
		else if (f->kind == GW_FIELD_BYTES)
			put_signed(s, (struct gw_bytes *)(void *)at);
		for (size_t i = 0; f->kind == GW_FIELD_LIST && i < ((struct gw_any_list *)(void *)at)->n; i++)
			put_real(s, f->record, (uint8_t *)((struct gw_any_list *)(void *)at)->v + i * f->record->size);
	}
}

static void lie(struct sim *s, int to, const uint8_t *p, size_t n)
{
	struct gw_event ev = {.kind = GW_EV_MSG, .host = sim_handle(s, &s->hosts[to], LIAR)};
	struct gw_arena arena;
	struct gw_msg m;

	if (to == LIAR || ev.host == GW_HOST_NONE)
		return;
	gw_arena_init(&arena, 1 << 20);
	if (!gw_msg_decode(p, n, &arena, &m)) {
		put_real(s, gw_msg_shape((unsigned)m.type), (uint8_t *)&m.u);
		ev.msg = &m;
		sim_feed(s, to, &ev);
	}
	gw_arena_reset(&arena);
}

/* --- what goes wrong --- */

static int apart(const struct sim *s, int host)
{
	return s->hosts[host].region;
}

static void publish(struct sim *s, uint8_t pieces)
{
	uint64_t to = (uint64_t)s->head_version + 1;

	if (s->hosts[TRAINER].running && s->object_count < 8)
		(void)sim_publish(s, TRAINER, GW_KIND_TRANSITION, to - 1, to, 1 + pieces % 4);
}

static void happen(struct sim *s, uint8_t what, int host, uint8_t how)
{
	int runs = s->hosts[host].running;

	switch (what) {
	case 0:
		if (runs && host != TRAINER)
			sim_crash(s, host, how & 1);
		break;
	case 1:
		if (!runs)
			sim_restart(s, host);
		break;
	case 2:
		sim_freeze(s, host, how * 10 * MS);
		break;
	case 3:
		sim_partition(s, apart);
		break;
	case 4:
		sim_heal(s);
		break;
	default:
		publish(s, how);
		break;
	}
}

static int honest_serve(struct sim *s, void *ctx)
{
	(void)ctx;
	for (int i = 0; i < LIAR; i++)
		if (s->hosts[i].served != s->head_version)
			return 0;
	return 1;
}

/* Everything that went wrong is over, and nobody lies any more. */
static void check_end(struct sim *s)
{
	sim_heal(s);
	for (int i = 0; i < HOSTS; i++)
		if (!s->hosts[i].running)
			sim_restart(s, i);
	SIM_CHECK(s, NULL, !sim_run_until(s, 180 * SECOND, honest_serve, NULL), "version %lld is not served by all",
		  (long long)s->head_version);
}

int LLVMFuzzerTestOneInput(const uint8_t *p, size_t n)
{
	struct sim *s = begin();
	struct gw_rd r;

	gw_rd_init(&r, p, n);
	for (int i = 0; i < STEPS_MAX && gw_rd_left(&r) > 2; i++) {
		uint8_t what = gw_rd_u8(&r), host = gw_rd_u8(&r) % HOSTS, how = gw_rd_u8(&r);
		size_t len = how < gw_rd_left(&r) ? how : gw_rd_left(&r);

		if (what % 16 < 6)
			happen(s, what % 16, host, how);
		else if (what % 16 < 8)
			sim_run(s, how * 4 * MS);
		else
			lie(s, host, gw_rd_bytes(&r, len), len);
	}
	if (n && p[n - 1] & 1)
		check_end(s);
	sim_free(s);
	return 0;
}
