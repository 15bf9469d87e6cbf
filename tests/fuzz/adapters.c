/*
 * Whatever heads list, engines answer and requests say: a request gets only an adapter that is verified, within its
 * base, and nothing is unloaded or forgotten under it. Input: the engine's kind, then steps: what, a length, so many
 * bytes.
 */
#include "fuzz.h"

#include <assert.h>
#include <stdio.h>
#include <string.h>

#include "base/buf.h"
#include "gate/adapter_report.h"

const char fuzz_name[] = "adapters";

static const uint8_t run[GW_RUN_BYTES];
static struct gw_adapter_table table;
static struct gw_adapter_row *held;
static char held_label[GW_ADAPTER_LABEL_BYTES];

/* A byte an adapter: its version, its one base, and whether it is verified. */
static void offer(struct gw_bytes b)
{
	struct gw_adapter listed[4];
	size_t n = 0;

	for (; n < b.n && n < 4; n++) {
		listed[n] = (struct gw_adapter){.version = b.p[n] & 15u,
						.from = b.p[n] >> 4 & 3u,
						.to = b.p[n] >> 4 & 3u,
						.ready = b.p[n] < 128};
		(void)snprintf(listed[n].label, sizeof listed[n].label, "%c@%u.0", "abcd"[n], b.p[n] & 15u);
	}
	gw_adapter_table_offer(&table, listed, n);
}

static void engine(uint64_t now_ns, uint64_t base, unsigned status, struct gw_bytes body)
{
	struct gw_adapter_ask ask;
	const struct gw_adapter_row *r;

	if (!gw_adapter_table_next(&table, now_ns, run, base, &ask))
		return;
	r = gw_adapter_table_find(&table, ask.label);
	assert(!strpbrk(ask.label, "/\"\\"));
	assert(ask.verb != GW_ADAPTER_UNLOAD || r != held);
	assert(ask.verb != GW_ADAPTER_LOAD || (r->is.ready && r->is.from == base));
	gw_adapter_table_reply(&table, now_ns, &ask, status, body);
}

static void request(struct gw_bytes body)
{
	struct gw_splice_range word;
	struct gw_splice s;
	struct gw_want want;

	if (held)
		held->users--;
	held = NULL;
	gw_want_any(&want);
	if (gw_splice_scan(&s, body.p, body.n, NULL, NULL) ||
	    gw_adapter_table_take(&table, &s, body.p, &want, &word, &held, NULL) || !held)
		return;
	assert(held->is.ready && want.min == held->is.from && want.max == held->is.to && want.run_digits == 32);
	assert(word.from < word.to && word.to < body.n && body.p[word.from] == held->is.label[0]);
	memcpy(held_label, held->is.label, sizeof held_label);
}

/* Any bytes may be a report, and the table's own always fits. */
static void report(struct gw_bytes b)
{
	struct gw_adapter_report read = {0};
	struct gw_wr w;

	gw_adapter_report_unpack(&read, b);
	gw_wr_init(&w, GW_ADAPTER_REPORT_MAX);
	gw_adapter_report_pack(&table, &w);
	gw_adapter_report_unpack(&read, (struct gw_bytes){w.p, w.n});
	assert(!w.err && read.n <= table.n);
	gw_wr_free(&w);
	gw_adapter_report_free(&read);
}

int LLVMFuzzerTestOneInput(const uint8_t *p, size_t n)
{
	struct gw_rd r;

	gw_rd_init(&r, p, n);
	table = (struct gw_adapter_table){.kind = gw_rd_u8(&r) % 2 ? GW_KIND_SGLANG : GW_KIND_VLLM, .dir = "/d"};
	held = NULL;
	for (uint64_t now_ns = 1;; now_ns += 50000000) {
		unsigned what = gw_rd_u8(&r);
		struct gw_bytes b = {.n = gw_rd_u8(&r)};

		if (!(b.p = gw_rd_bytes(&r, b.n)) || r.err)
			return 0;
		if (what % 4 == 0)
			offer(b);
		else if (what % 4 == 1)
			request(b);
		else
			engine(now_ns, what < 128 ? what / 4 % 4 : GW_WANT_ANY, what % 4 == 2 ? 200 : 500, b);
		report(b);
		assert(!held || gw_adapter_table_find(&table, held_label) == held);
	}
}
