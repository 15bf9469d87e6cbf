/* Which buffers of replies are kept, for whom, and for how long. */
#include <stdlib.h>

#include "daemon/front/spare_buffers.h"
#include "tests/unit/support/unit.h"

#define MIB ((size_t)1 << 20)

static struct gw_spare_buffers spares;

static void put(size_t bytes, uint64_t now_ns)
{
	struct gw_gate_bytes sent = {malloc(bytes), bytes, bytes, bytes};

	ck_assert(sent.p);
	gw_spare_buffers_put(&spares, &sent, now_ns);
	ck_assert(!sent.p && !sent.n);
}

/* Returns how many bytes were reused. */
static size_t take(size_t bytes)
{
	struct gw_gate_bytes buffer = {0};
	const size_t reused = gw_spare_buffers_take(&spares, &buffer, bytes);

	ck_assert(buffer.p && buffer.cap == bytes && !buffer.at && !buffer.n);
	gw_gate_bytes_free(&buffer);
	return reused;
}

static void free_all(void)
{
	gw_spare_buffers_trim(&spares, 0, 0);
	ck_assert(!spares.count && !spares.bytes);
}

START_TEST(a_reply_gets_the_nearest_buffer_unless_most_of_it_would_be_lost)
{
	put(MIB, 0);
	put(10 * MIB, 0);
	put(50 * MIB, 0);
	put(20 * MIB, 0);
	ck_assert_uint_eq(take(7 * MIB), 0);
	ck_assert_uint_eq(take(18 * MIB), 18 * MIB);
	ck_assert_uint_eq(take(24 * MIB), 10 * MIB);
	ck_assert_uint_eq(take(24 * MIB), 0);
	ck_assert_uint_eq(take(60 * MIB), 50 * MIB);
	ck_assert_uint_eq(spares.count, 0);
}
END_TEST

START_TEST(the_oldest_buffers_leave_with_time_and_when_memory_is_short)
{
	for (uint64_t i = 0; i <= GW_SPARE_BUFFERS_MAX; i++)
		put(8 * MIB, i);
	ck_assert_uint_eq(spares.count, GW_SPARE_BUFFERS_MAX);
	gw_spare_buffers_trim(&spares, 30 * MIB, GW_SPARE_BUFFERS_MAX);
	ck_assert_uint_eq(spares.bytes, 24 * MIB);
	gw_spare_buffers_trim(&spares, 30 * MIB, GW_SPARE_BUFFERS_MAX + GW_SPARE_LASTS_NS - 1);
	ck_assert_uint_eq(spares.bytes, 8 * MIB);
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("spare_buffers");
	TCase *t = tcase_create("all");

	tcase_set_timeout(t, 120);
	tcase_add_checked_fixture(t, NULL, free_all);
	tcase_add_test(t, a_reply_gets_the_nearest_buffer_unless_most_of_it_would_be_lost);
	tcase_add_test(t, the_oldest_buffers_leave_with_time_and_when_memory_is_short);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
