/* The pool's table of islands as it travels in a health record (proto/HEALTH.md, "Packed lists"). */
#ifndef GW_REPORT_ISLAND_ROWS_H
#define GW_REPORT_ISLAND_ROWS_H

#include "base/buf.h"
#include "wire/msg.h"

/* The numbers are those of pool/fleet.h. */
enum gw_row_state {
	GW_ROW_QUEUED,
	GW_ROW_STARTING,
	GW_ROW_CATCHING_UP,
	GW_ROW_SERVING,
	GW_ROW_HELD,
	GW_ROW_STUCK,
	GW_ROW_LEAVING,
	GW_ROW_UNKNOWN, /* Its hosts have not answered, or a later release has named a new state. */
	/* The table calls these `starting`, so only report/fleet_view.h has them, and they do not travel: */
	GW_ROW_DOWN,
	GW_ROW_DRAINED,
	GW_ROW_RESTARTING,
	GW_ROW_DISCONNECTED, /* Its hosts say that it serves, but the pool has lost it. */
	GW_ROW_LONG_STEP,    /* It waits for its engine's step to end, and then takes the new version. */
	GW_ROW_STOPPED,	     /* Its engine was stopped on purpose, and none is being started. */
	GW_ROW_STATES
};

struct gw_island_row {
	struct gw_text name, precision, reason;
	enum gw_row_state state;
	int is_of_other_run, has_served, is_connected;
	int fails;					/* The pool has taken an engine out of service. */
	int64_t version, tokens_per_s, requests, queue; /* -1 if it is not known */
};

const char *gw_row_state_name(enum gw_row_state state);

/* Begins a list in an empty writer. */
void gw_island_rows_begin(struct gw_wr *w);
/* If the row does not fit into w->max, the list says that it is incomplete. */
void gw_island_rows_add(struct gw_wr *w, const struct gw_island_row *row);

/* Begins to read a list, and returns whether it is complete. */
int gw_island_rows_open(struct gw_rd *r, struct gw_bytes list);
/* Returns 0 at the end, or at a malformed row. The texts point into the list, and may have any bytes. */
int gw_island_rows_next(struct gw_rd *r, struct gw_island_row *row);

#endif
