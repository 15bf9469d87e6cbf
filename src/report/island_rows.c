#include "report/island_rows.h"

#include <assert.h>

#include "base/num.h"
#include "report/record.h"

enum { ROW_MAX = 1024, LENGTH_MAX = 2, OTHER_RUN = 1, HAS_SERVED = 2, CONNECTED = 4, FAILS = 8 };

/* Sums over all rows of a list must not overflow. */
#define AMOUNT_MAX (INT64_C(1) << 40)

const char *gw_row_state_name(enum gw_row_state state)
{
	static const char *const names[GW_ROW_STATES] = {
		"queued",  "starting", "catching_up", "serving",    "held",	    "stuck",	 "leaving",
		"unknown", "down",     "drained",     "restarting", "disconnected", "long_step", "stopped"};

	assert(state < GW_ROW_STATES);
	return names[state];
}

void gw_island_rows_begin(struct gw_wr *w)
{
	assert(!w->n);
	gw_wr_u8(w, 0);
}

void gw_island_rows_add(struct gw_wr *w, const struct gw_island_row *row)
{
	const int64_t numbers[] = {row->version, row->tokens_per_s, row->requests, row->queue};
	struct gw_wr packed;

	if (w->err)
		return;
	gw_wr_init(&packed, ROW_MAX);
	gw_text_pack(&packed, row->name);
	gw_wr_varint(&packed, row->state);
	gw_text_pack(&packed, row->precision);
	gw_text_pack(&packed, row->reason);
	gw_wr_varint(&packed, (row->is_of_other_run ? OTHER_RUN : 0) | (row->has_served ? HAS_SERVED : 0) |
				      (row->is_connected ? CONNECTED : 0) | (row->fails ? FAILS : 0));
	for (size_t i = 0; i < sizeof numbers / sizeof *numbers; i++)
		gw_wr_varint(&packed, (uint64_t)numbers[i] + 1);
	if (packed.err || w->n + LENGTH_MAX + packed.n > w->max)
		w->p[0] = 1;
	else
		gw_text_pack(w, (struct gw_text){(const char *)packed.p, packed.n});
	gw_wr_free(&packed);
}

int gw_island_rows_open(struct gw_rd *r, struct gw_bytes list)
{
	gw_rd_init(r, list.p, list.n);
	return !gw_rd_u8(r) && !r->err;
}

static int64_t read_number(struct gw_rd *r, int64_t most)
{
	const uint64_t n = gw_rd_varint(r);

	return n ? (int64_t)gw_min_u64(n - 1, (uint64_t)most) : -1;
}

int gw_island_rows_next(struct gw_rd *r, struct gw_island_row *row)
{
	const struct gw_text packed = gw_text_unpack(r);
	struct gw_rd fields;
	uint64_t flags;

	gw_rd_init(&fields, packed.p, packed.n);
	row->name = gw_text_unpack(&fields);
	row->state = (enum gw_row_state)gw_min_u64(gw_rd_varint(&fields), GW_ROW_UNKNOWN);
	row->precision = gw_text_unpack(&fields);
	row->reason = gw_text_unpack(&fields);
	flags = gw_rd_varint(&fields);
	row->is_of_other_run = (flags & OTHER_RUN) != 0;
	row->has_served = (flags & HAS_SERVED) != 0;
	row->is_connected = (flags & CONNECTED) != 0;
	row->fails = (flags & FAILS) != 0;
	row->version = read_number(&fields, INT64_MAX);
	row->tokens_per_s = read_number(&fields, AMOUNT_MAX);
	row->requests = read_number(&fields, AMOUNT_MAX);
	row->queue = read_number(&fields, AMOUNT_MAX);
	return !fields.err;
}
