/*
 * The packed lists in a host's status record (flows, adapters, a pool's islands and ledger entries), and the ledger
 * file, which holds the same entries (report/; proto/HEALTH.md, "Packed lists").
 *
 * Properties: whatever bytes the lists hold, the health and ledger documents are strict JSON without control
 * characters; every host is listed, with a bounded number of adapters; the flows of a region add up to the bytes that
 * crossed its border; the ledger shows no more versions than were asked for; and no time of a delivery is negative. A
 * ledger file is either refused, or its entries survive being written and read again, as a file and as a packed list.
 *
 * If the first input byte is odd, the rest is the body of a ledger file. Otherwise it selects the query, and each host
 * follows as a byte of flags and its three lists, each with a LEB128 length. Its flows are also its pool's table.
 */
#include "fuzz.h"

#include <assert.h>
#include <jansson.h>
#include <stdlib.h>
#include <string.h>

#include "base/map.h"
#include "base/num.h"
#include "report/delivery.h"
#include "report/ledger.h"
#include "report/record.h"
#include "report/report.h"

const char fuzz_name[] = "health";

enum { LEDGER_FILE = 1, ALL_ROWS = 2, LAST_SHIFT = 2 };
enum { SECOND_REGION = 1, FOR_ENGINES = 2, OTHER_RUN = 4, SERVED_SHIFT = 5 };
enum { HOSTS_MAX = 4, BORDER_BYTES = 1000 };

/* --- records --- */

/* Copies the list into an allocation of its exact size, so that the address sanitizer sees a read past its end. */
static struct gw_bytes read_list(struct gw_rd *input, size_t limit)
{
	uint64_t length = gw_rd_varint(input);
	size_t n = gw_min_u64(gw_min_u64(length, limit), gw_rd_left(input));
	uint8_t *copy = n ? malloc(n) : NULL;

	assert(copy || !n);
	if (n)
		gw_rd_copy(input, copy, n);
	return (struct gw_bytes){copy, n};
}

static void read_host(struct gw_rd *input, uint8_t number, struct gw_r_host_status *h)
{
	uint8_t flags = gw_rd_u8(input);

	*h = (struct gw_r_host_status){
		.identity = {number},
		.name = gw_text_of("host"),
		.region = gw_text_of(flags & SECOND_REGION ? "west" : "east"),
		.policy = gw_text_of("policy"),
		.release = gw_text_of("0.1.0"),
		.run = {flags & OTHER_RUN},
		.state = GW_HOST_SERVING,
		.served = flags >> SERVED_SHIFT,
		.for_engines = !!(flags & FOR_ENGINES),
		.border_rx_bytes = BORDER_BYTES,
	};
	h->flows = read_list(input, GW_RECORD_FLOWS_MAX);
	h->has_pool = 1;
	h->pool_table = h->pool_waits = h->flows;
	h->adapters = read_list(input, GW_RECORD_ADAPTERS_MAX);
	h->ledger = read_list(input, GW_RECORD_LEDGER_MAX);
}

static void assert_no_control_characters(json_t *value)
{
	for (const uint8_t *s = (const uint8_t *)json_string_value(value); s && *s; s++)
		assert(*s >= 0x20 && *s != 0x7f && !(s[0] == 0xc2 && s[1] < 0xa0));
	for (size_t i = 0; i < json_array_size(value); i++)
		assert_no_control_characters(json_array_get(value, i));
	for (void *member = json_object_iter(value); member; member = json_object_iter_next(value, member))
		assert_no_control_characters(json_object_iter_value(member));
}

static json_t *parse_document(const struct gw_report *report, int (*write)(const struct gw_report *, struct gw_wr *))
{
	struct gw_wr text;

	gw_wr_init(&text, GW_REPORT_BYTES_MAX);
	assert(!write(report, &text));
	json_t *document = json_loadb((const char *)text.p, text.n, JSON_REJECT_DUPLICATES, NULL);

	assert(document);
	assert_no_control_characters(document);
	gw_wr_free(&text);
	return document;
}

/* Returns the number of hosts in the region. They are all in one island, which has no name. */
static size_t check_region(const json_t *region)
{
	const json_t *flows = json_object_get(region, "flows");
	const json_t *hosts = json_object_get(json_array_get(json_object_get(region, "islands"), 0), "hosts");
	json_int_t bytes = 0;

	for (size_t i = 0; i < json_array_size(flows); i++)
		bytes += json_integer_value(json_object_get(json_array_get(flows, i), "bytes"));
	assert(bytes == BORDER_BYTES * (json_int_t)json_array_size(hosts));
	for (size_t i = 0; i < json_array_size(hosts); i++) {
		const json_t *adapters = json_object_get(json_array_get(hosts, i), "adapters");

		assert(json_is_array(adapters) && json_array_size(adapters) <= GW_HEAD_ADAPTERS_MAX);
	}
	return json_array_size(hosts);
}

/* Readers walk the islands by the sizes of the groups. */
static void check_fleet(const json_t *fleet)
{
	const json_t *groups = json_object_get(fleet, "groups");
	json_int_t islands = 0;

	for (size_t i = 0; i < json_array_size(groups); i++)
		islands += json_integer_value(json_object_get(json_array_get(groups, i), "islands"));
	assert(islands == (json_int_t)json_array_size(json_object_get(fleet, "islands")));
}

static void check_documents(const struct gw_report *report)
{
	json_t *health = parse_document(report, gw_report_health), *ledger = parse_document(report, gw_report_ledger);
	const json_t *regions = json_object_get(health, "regions"), *versions = json_object_get(ledger, "versions");
	size_t hosts = 0;

	for (size_t i = 0; i < json_array_size(regions); i++)
		hosts += check_region(json_array_get(regions, i));
	assert(hosts == report->count);
	check_fleet(json_object_get(health, "fleet"));
	assert(json_is_array(versions) && json_array_size(versions) <= report->last);
	json_decref(health);
	json_decref(ledger);
}

static void check_deliveries(const struct gw_report *report)
{
	struct gw_delivery d[] = {{.version = 1}, {.version = 4}, {.version = 5}};
	const struct gw_delivery_survey survey = {report->policy.policy, report->policy.run, report->records,
						  report->count};

	gw_deliveries_find(&survey, d, sizeof d / sizeof *d);
	for (size_t i = 0; i < sizeof d / sizeof *d; i++)
		assert(d[i].deliver_ns >= -1 && d[i].stage_ns >= -1 && d[i].pause_ns >= -1 &&
		       d[i].late_hosts <= report->count);
}

static void fuzz_records(uint8_t flags, struct gw_rd *input)
{
	struct gw_r_host_status hosts[HOSTS_MAX];
	struct gw_report report = {
		.policy = {.policy = gw_text_of("policy"), .newest = 5},
		.records = hosts,
		.last = 1u + (flags >> LAST_SHIFT),
		.all = !!(flags & ALL_ROWS),
	};

	do {
		read_host(input, (uint8_t)report.count, &hosts[report.count]);
	} while (++report.count < HOSTS_MAX && gw_rd_left(input));
	check_documents(&report);
	check_deliveries(&report);
	for (size_t i = 0; i < report.count; i++) {
		free((void *)hosts[i].flows.p);
		free((void *)hosts[i].adapters.p);
		free((void *)hosts[i].ledger.p);
	}
}

/* --- the ledger file --- */

/* The step times and the pause are left out, because the format rounds them to microseconds. */
static void assert_same_facts(const struct gw_ledger_facts *a, const struct gw_ledger_facts *b)
{
	assert(!memcmp(a->run, b->run, sizeof a->run) && a->version == b->version);
	assert(a->published_ns == b->published_ns && a->published_here == b->published_here && a->anchor == b->anchor);
	assert(a->patch_bytes == b->patch_bytes && a->border_bytes == b->border_bytes);
	assert(a->catch_up_bytes == b->catch_up_bytes && a->scrubs == b->scrubs);
	assert(a->checks_passed == b->checks_passed && a->checks_failed == b->checks_failed);
}

static void check_file_round_trip(const struct gw_ledger *ledger)
{
	struct gw_ledger again = {0};
	struct gw_wr file;

	gw_wr_init(&file, GW_LEDGER_FILE_MAX);
	gw_ledger_write(ledger, &file);
	assert(!file.err && !gw_ledger_read(&again, file.p, file.n) && again.n == ledger->n);
	for (const struct gw_ledger_entry *e = ledger->v; e < ledger->v + ledger->n; e++) {
		const struct gw_ledger_entry *copy = gw_ledger_find(&again, e->is.run, e->is.version);

		assert(copy && !strcmp(copy->policy, e->policy) && !strcmp(copy->error, e->error));
		assert_same_facts(&copy->is, &e->is);
	}
	gw_ledger_free(&again);
	gw_wr_free(&file);
}

/* The list for the policy of the newest entry starts with that entry, and can be read to its end. */
static void check_list_round_trip(const struct gw_ledger *ledger)
{
	const struct gw_ledger_entry *newest = &ledger->v[ledger->n - 1];
	const struct gw_m_status_gather query = {.policy = gw_text_of(newest->policy), .last = GW_REPORT_LAST};
	struct gw_ledger_facts facts;
	struct gw_text error;
	struct gw_wr list;
	struct gw_rd reader;

	gw_wr_init(&list, GW_RECORD_LEDGER_MAX);
	gw_ledger_pack(ledger, &query, ledger->v->is.run, &list);
	gw_rd_init(&reader, list.p, list.n);
	assert(!list.err && !gw_rd_u8(&reader) && gw_ledger_unpack(&reader, ledger->v->is.run, &facts, &error));
	assert_same_facts(&facts, &newest->is);
	assert(!gw_text_order(error, gw_text_of(newest->error)));
	while (gw_rd_left(&reader))
		assert(gw_ledger_unpack(&reader, ledger->v->is.run, &facts, &error));
	gw_wr_free(&list);
}

static void fuzz_ledger_file(const uint8_t *body, size_t n)
{
	static const char magic[] = "GWLEDG1\n";
	struct gw_ledger ledger = {0};
	struct gw_wr file;

	gw_wr_init(&file, GW_LEDGER_FILE_MAX);
	gw_wr_bytes(&file, magic, strlen(magic));
	gw_wr_bytes(&file, body, n);
	gw_wr_u64(&file, gw_siphash13(0, 0, file.p, file.n));
	if (gw_ledger_read(&ledger, file.p, file.n))
		assert(!ledger.n);
	if (ledger.n) {
		check_file_round_trip(&ledger);
		check_list_round_trip(&ledger);
	}
	gw_ledger_free(&ledger);
	gw_wr_free(&file);
}

int LLVMFuzzerTestOneInput(const uint8_t *p, size_t n)
{
	struct gw_rd input;

	gw_rd_init(&input, p, n);
	uint8_t flags = gw_rd_u8(&input);

	if (flags & LEDGER_FILE)
		fuzz_ledger_file(p + 1, n - 1);
	else
		fuzz_records(flags, &input);
	return 0;
}
