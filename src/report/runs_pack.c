/*
 * The totals of runs as bytes and as JSON. Numbers and texts are packed as in proto/HEALTH.md.
 *
 * A row has the texts name and adapter, the run (16 bytes), the number of figures, and each figure. An answer to a
 * query is the byte 3 and the rows, newest first.
 *
 * The file is sealed (report/sealed.h) with "GWRUNS1\n". It has the number of rows, and the text policy and the row for
 * each, oldest first. Each reading follows with its key (8 bytes), started_ns, bytes and read_ns.
 */
#include <stdio.h>

#include "base/array.h"
#include "report/inside.h"
#include "report/runs.h"
#include "report/sealed.h"

enum { RUNS_MARK = 3 }; /* A packed ledger begins with 0 or 1, and a log of step records with 2. */
enum { ROW_MAX = 5 + GW_STEP_RUN_NAME_MAX + GW_ADAPTER_NAME_MAX + GW_RUN_BYTES + 10 * GW_RUN_FIGURES };
/* A run's row follows those of its adapters in an answer, so adapters may not take the last bytes. */
enum { WHOLE_RUNS_RESERVE = GW_RECORD_LEDGER_MAX / 4 };

static const char magic[] = "GWRUNS1\n";

static void pack_row(const struct gw_run_totals *t, size_t figures, struct gw_wr *w)
{
	gw_text_pack(w, gw_text_of(t->name));
	gw_text_pack(w, gw_text_of(t->adapter));
	gw_wr_bytes(w, t->run, sizeof t->run);
	gw_wr_varint(w, figures);
	for (size_t i = 0; i < figures; i++)
		gw_wr_varint(w, t->figures[i]);
}

/* Another release may have more or fewer figures. Returns whether the row is whole. */
static bool unpack_row(struct gw_rd *r, struct gw_run_totals *t)
{
	gw_name_unpack(r, t->name, sizeof t->name);
	gw_name_unpack(r, t->adapter, sizeof t->adapter);
	gw_rd_copy(r, t->run, sizeof t->run);
	memset(t->figures, 0, sizeof t->figures);
	for (uint64_t i = 0, figures = gw_rd_varint(r); i < figures && !r->err; i++) {
		const uint64_t value = gw_rd_varint(r);

		if (i < GW_RUN_FIGURES)
			t->figures[i] = value;
	}
	return !r->err;
}

void gw_runs_pack(const struct gw_runs *runs, struct gw_text policy, struct gw_wr *w)
{
	gw_wr_u8(w, RUNS_MARK);
	for (size_t i = runs->n; i-- > 0;) {
		const struct gw_run_totals *t = &runs->v[i];
		const size_t needed = t->adapter[0] ? ROW_MAX + WHOLE_RUNS_RESERVE : ROW_MAX;

		if (w->max - w->n >= needed && !gw_text_order(gw_text_of(t->policy), policy))
			pack_row(t, GW_RUN_COUNTED_SERIAL, w);
	}
}

/* --- the file --- */

void gw_runs_write(const struct gw_runs *runs, struct gw_wr *w)
{
	gw_wr_bytes(w, magic, strlen(magic));
	gw_wr_varint(w, runs->n);
	for (size_t i = 0; i < runs->n; i++) {
		gw_text_pack(w, gw_text_of(runs->v[i].policy));
		pack_row(&runs->v[i], GW_RUN_FIGURES, w);
	}
	for (size_t i = 0; i < runs->reading_n; i++) {
		gw_wr_u64(w, runs->readings[i].key);
		gw_wr_varint(w, runs->readings[i].started_ns);
		gw_wr_varint(w, runs->readings[i].bytes);
		gw_wr_varint(w, runs->readings[i].read_ns);
	}
	gw_sealed_end(w);
}

static int read_body(struct gw_runs *runs, struct gw_rd *r)
{
	for (const uint64_t rows = gw_rd_varint(r); runs->n < rows && !r->err; runs->n++) {
		if (GW_ARRAY_ROOM(runs->v, runs->n, runs->cap, 4))
			return GW_ENOMEM;
		gw_name_unpack(r, runs->v[runs->n].policy, sizeof runs->v->policy);
		(void)unpack_row(r, &runs->v[runs->n]);
	}
	for (; !r->err && gw_rd_left(r); runs->reading_n++) {
		struct gw_border_reading *reading;

		if (GW_ARRAY_ROOM(runs->readings, runs->reading_n, runs->reading_cap, 16))
			return GW_ENOMEM;
		reading = &runs->readings[runs->reading_n];
		reading->key = gw_rd_u64(r);
		reading->started_ns = gw_rd_varint(r);
		reading->bytes = gw_rd_varint(r);
		reading->read_ns = gw_rd_varint(r);
	}
	return r->err ? GW_EMALFORMED : 0;
}

int gw_runs_read(struct gw_runs *runs, const uint8_t *p, size_t n)
{
	struct gw_rd r;
	int err = gw_sealed_open(&r, magic, p, n);

	if (!err)
		err = read_body(runs, &r);
	if (err)
		gw_runs_free(runs);
	return err;
}

/* --- the document --- */

static void put_row(const struct gw_run_totals *t, struct gw_wr *w)
{
	static const char *const names[] = {"first_published_ns", "last_published_ns", "steps",
					    "abandoned_steps",	  "rollouts",	       "tokens"};
	char hours[32];

	static_assert(sizeof names / sizeof *names == GW_RUN_ISLAND_MS);
	gw_out(w, NULL, "{");
	gw_out_run(w, t->run);
	gw_out_text_or_null(w, "run_name", gw_text_of(t->name));
	gw_out_text_or_null(w, "adapter", gw_text_of(t->adapter));
	for (size_t i = 0; i < GW_RUN_ISLAND_MS; i++)
		gw_out_u64(w, names[i], t->figures[i]);
	if (!t->adapter[0]) {
		(void)snprintf(hours, sizeof hours, "%.7f", (double)t->figures[GW_RUN_ISLAND_MS] / 3600e3);
		gw_out(w, "island_hours", hours);
		gw_out_u64(w, "border_bytes", t->figures[GW_RUN_BORDER_BYTES]);
	}
	gw_out_end(w, "}");
}

/* Only the publisher's answer counts, since a host that published earlier has totals that are out of date. */
int gw_report_runs(const struct gw_report *r, struct gw_wr *w)
{
	for (const struct gw_r_host_status *h = r->records; h < r->records + r->count; h++) {
		struct gw_run_totals row;
		struct gw_rd rest;

		gw_rd_init(&rest, h->ledger.p, h->ledger.n);
		if (!h->publishes || gw_rd_u8(&rest) != RUNS_MARK)
			continue;
		gw_out(w, NULL, "{");
		gw_out(w, "runs", "[");
		while (gw_rd_left(&rest) && unpack_row(&rest, &row))
			put_row(&row, w);
		gw_out_end(w, "]}");
		return w->err;
	}
	gw_out(w, NULL, "{\"runs\": null}");
	return w->err;
}
