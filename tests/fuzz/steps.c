/*
 * A log of step records, as another host sends it and as STATE/steps holds it (report/steps_pack.c).
 *
 * Properties: a log is either refused, or it keeps the invariants of report/steps.h, each of its records is strict JSON
 * that fits a message, and it survives being packed and read again. It also takes enough further records to be merged,
 * and a rewind, and can be added to the totals.
 *
 * If the first input byte is odd, the rest is the body of a file. Otherwise the input is one packed log.
 */
#include "fuzz.h"

#include <assert.h>
#include <jansson.h>
#include <math.h>
#include <string.h>

#include "base/map.h"
#include "report/runs.h"

const char fuzz_name[] = "steps";

static void check_record(const struct gw_step_log *log, const struct gw_step_record *record)
{
	struct gw_wr text;
	json_t *doc;

	assert(record->steps && record->serial <= log->last_serial);
	assert(record == log->v || record[-1].serial < record->serial);
	for (size_t i = 0; i < GW_STEP_FIGURES; i++)
		assert(isnan(record->figures[i]) || record->figures[i] >= 0);
	gw_wr_init(&text, GW_STEP_JSON_MAX);
	gw_step_record_json(record, &text);
	doc = text.err ? NULL : json_loadb((const char *)text.p, text.n, JSON_REJECT_DUPLICATES, NULL);
	assert(json_is_object(doc));
	json_decref(doc);
	gw_wr_free(&text);
}

static void check_round_trip(const struct gw_step_log *log)
{
	static struct gw_step_log again;
	struct gw_wr packed;

	gw_wr_init(&packed, GW_STEPS_FILE_MAX);
	gw_step_log_pack(log, &packed);
	assert(!packed.err && gw_step_log_unpack(&again, (struct gw_bytes){packed.p, packed.n}));
	assert(again.n == log->n && again.last_serial == log->last_serial && !strcmp(again.run_name, log->run_name));
	for (size_t i = 0; i < log->n; i++) {
		const struct gw_step_record *a = &log->v[i], *b = &again.v[i];

		assert(a->version == b->version && a->serial == b->serial && a->published_ns == b->published_ns);
		assert(!memcmp(a->run, b->run, sizeof a->run));
		assert(a->steps == b->steps && a->is_complete == b->is_complete && !strcmp(a->adapter, b->adapter));
	}
	gw_wr_free(&packed);
}

static void check_log(struct gw_step_log *log)
{
	struct gw_runs runs = {0};

	for (size_t i = 0; i < log->n; i++)
		check_record(log, &log->v[i]);
	check_round_trip(log);
	for (uint64_t version = log->n; version <= GW_STEPS_MAX; version++)
		(void)gw_step_log_add(log, "further", version, 0);
	(void)gw_step_log_add(log, "", 1, 0);
	for (size_t i = 0; i < log->n; i++)
		check_record(log, &log->v[i]);
	gw_runs_count_steps(&runs, log);
	gw_runs_free(&runs);
}

static void fuzz_file(const uint8_t *body, size_t n)
{
	static const char magic[] = "GWSTEP1\n";
	struct gw_step_logs logs = {0};
	struct gw_wr file;

	gw_wr_init(&file, GW_STEPS_FILE_MAX);
	gw_wr_bytes(&file, magic, strlen(magic));
	gw_wr_bytes(&file, body, n);
	gw_wr_u64(&file, gw_siphash13(0, 0, file.p, file.n));
	if (gw_step_logs_read(&logs, file.p, file.n))
		assert(!logs.n);
	for (size_t i = 0; i < logs.n; i++)
		check_log(logs.v[i]);
	gw_step_logs_free(&logs);
	gw_wr_free(&file);
}

int LLVMFuzzerTestOneInput(const uint8_t *p, size_t n)
{
	static struct gw_step_log log;

	if (n && p[0] & 1)
		fuzz_file(p + 1, n - 1);
	else if (gw_step_log_unpack(&log, (struct gw_bytes){p, n}))
		check_log(&log);
	else
		assert(!log.n);
	return 0;
}
