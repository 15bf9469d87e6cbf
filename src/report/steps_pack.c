/*
 * The bytes of a log of step records, in an answer to a query and in their file. Numbers and texts are packed as in
 * proto/HEALTH.md.
 *
 * A log is the byte 2, the run (16 bytes), the text run_name, last_serial and the number of figures. Its records
 * follow, newest first. Each has:
 *
 * - a byte of flags: 1 if it is complete, 2 if its adapter differs from that of the later record, 4 if its run does,
 *   8 if it is a rewind, and 16 if it is abandoned;
 * - the text adapter and the run, if they differ;
 * - version and steps;
 * - the later record's serial (for the newest, last_serial + 1) less its own;
 * - its serial less published_ns;
 * - each figure: 0 if it is not known, or else 1 plus its value in the units of scale_of().
 */
#include <math.h>

#include "base/num.h"
#include "report/sealed.h"
#include "report/steps.h"

enum { LOG_MARK = 2 }; /* A packed ledger begins with 0 or 1. */
enum { IS_COMPLETE = 1, HAS_NAME = 2, HAS_RUN = 4, IS_REWIND = 8, IS_ABANDONED = 16 };
enum { RECORD_MAX = 3 + GW_ADAPTER_NAME_MAX + GW_RUN_BYTES + 10 * (5 + GW_STEP_FIGURES) };
#define CODE_MAX (UINT64_C(1) << 53)

/* How many of the packed units make one of the figure's own. */
static double scale_of(enum gw_step_figure figure)
{
	if (figure == GW_STEP_PATCH_BYTES || figure == GW_STEP_STALENESS_MAX || figure == GW_STEP_TOKENS)
		return 1;
	return figure <= GW_STEP_STEP_S ? 1e6 : 1e3;
}

static void pack_record(const struct gw_step_record *r, const struct gw_step_record *later, struct gw_wr *w)
{
	const int has_name = strcmp(r->adapter, later->adapter) != 0;
	const int has_run = memcmp(r->run, later->run, sizeof r->run) != 0;

	gw_wr_u8(w, (uint8_t)(r->is_complete * IS_COMPLETE | has_name * HAS_NAME | has_run * HAS_RUN |
			      r->is_rewind * IS_REWIND | r->is_abandoned * IS_ABANDONED));
	if (has_name)
		gw_text_pack(w, gw_text_of(r->adapter));
	if (has_run)
		gw_wr_bytes(w, r->run, sizeof r->run);
	gw_wr_varint(w, r->version);
	gw_wr_varint(w, r->steps);
	gw_wr_varint(w, later->serial - r->serial);
	gw_wr_varint(w, r->serial - r->published_ns);
	for (enum gw_step_figure figure = 0; figure < GW_STEP_FIGURES; figure++) {
		const double units = r->figures[figure] * scale_of(figure);

		gw_wr_varint(w, isnan(units) ? 0 : 1 + (uint64_t)gw_min_double(units + 0.5, (double)CODE_MAX));
	}
}

void gw_step_log_pack(const struct gw_step_log *log, struct gw_wr *w)
{
	struct gw_step_record end = {.serial = log->last_serial + 1};
	const struct gw_step_record *later = &end;

	memcpy(end.run, log->run, sizeof end.run);
	gw_wr_u8(w, LOG_MARK);
	gw_wr_bytes(w, log->run, sizeof log->run);
	gw_text_pack(w, gw_text_of(log->run_name));
	gw_wr_varint(w, log->last_serial);
	gw_wr_varint(w, GW_STEP_FIGURES);
	for (size_t i = log->n; i-- > 0 && w->max - w->n >= RECORD_MAX; later = &log->v[i])
		pack_record(&log->v[i], later, w);
}

/* `record` begins as a copy of the later one. Another release may have more or fewer figures. */
static void unpack_record(struct gw_rd *r, uint64_t figures, struct gw_step_record *record)
{
	const uint8_t flags = gw_rd_u8(r);
	uint64_t gap;

	record->is_complete = (flags & IS_COMPLETE) != 0;
	record->is_rewind = (flags & IS_REWIND) != 0;
	record->is_abandoned = (flags & IS_ABANDONED) != 0;
	if (flags & HAS_NAME)
		gw_name_unpack(r, record->adapter, sizeof record->adapter);
	if (flags & HAS_RUN)
		gw_rd_copy(r, record->run, sizeof record->run);
	record->version = gw_rd_varint(r);
	record->steps = gw_rd_varint(r);
	gap = gw_rd_varint(r);
	if (!gap || gap > record->serial || !record->steps || record->steps > CODE_MAX)
		gw_rd_fail(r, GW_EMALFORMED);
	record->serial -= gap;
	record->published_ns = record->serial - gw_min_u64(gw_rd_varint(r), record->serial);
	for (size_t i = 0; i < GW_STEP_FIGURES; i++)
		record->figures[i] = NAN;
	for (uint64_t i = 0; i < figures && !r->err; i++) {
		const uint64_t code = gw_rd_varint(r);

		if (code && i < GW_STEP_FIGURES)
			record->figures[i] = (double)gw_min_u64(code - 1, CODE_MAX) / scale_of((enum gw_step_figure)i);
	}
}

int gw_step_log_unpack(struct gw_step_log *log, struct gw_bytes packed)
{
	struct gw_step_record record = {0};
	size_t first = GW_STEPS_MAX;
	uint64_t figures;
	struct gw_rd r;

	log->n = 0;
	gw_rd_init(&r, packed.p, packed.n);
	if (gw_rd_u8(&r) != LOG_MARK)
		return 0;
	gw_rd_copy(&r, log->run, sizeof log->run);
	gw_name_unpack(&r, log->run_name, sizeof log->run_name);
	log->last_serial = gw_rd_varint(&r);
	figures = gw_rd_varint(&r);
	record.serial = log->last_serial + 1;
	memcpy(record.run, log->run, sizeof record.run);
	while (!r.err && gw_rd_left(&r) && first) {
		unpack_record(&r, figures, &record);
		log->v[--first] = record;
	}
	if (r.err || log->last_serial > INT64_MAX)
		return 0;
	log->n = GW_STEPS_MAX - first;
	memmove(log->v, log->v + first, log->n * sizeof *log->v);
	return 1;
}

bool gw_step_log_fits_answer(const struct gw_step_log *log)
{
	struct gw_wr w;
	bool fits;

	gw_wr_init(&w, GW_STEPS_FILE_MAX);
	gw_step_log_pack(log, &w);
	fits = w.n + (4 * (size_t)RECORD_MAX) <= GW_RECORD_LEDGER_MAX;
	gw_wr_free(&w);
	return fits;
}
