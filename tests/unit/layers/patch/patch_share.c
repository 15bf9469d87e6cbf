/* A rank's bodies leave while it encodes the rest of its share. */
#include <stdlib.h>
#include <string.h>

#include "patch/assemble/share.h"
#include "patch_file.h"

/* A rank's thread encodes one such tensor in a round. */
enum { TENSORS = 4, ROWS = 8192, COLUMNS = 2048, TENSOR_BYTES = 2 * ROWS * COLUMNS, CHANGED_EVERY = 23 };

struct rank {
	struct gw_pool pool;
	struct gw_share *share;
	struct gw_tensor tensor;
	struct gw_batch_writer writer;
	uint64_t sent_bytes, sent_before_round[2 * TENSORS];
	unsigned rounds;
	int is_coding;
};

static int count_batch(void *rank, struct gw_batch_writer *w)
{
	struct rank *r = rank;

	r->sent_bytes += r->is_coding ? w->n : 0;
	return 0;
}

static int run_round(struct gw_pool *pool, size_t n, int (*task)(void *arg, size_t i, unsigned worker), void *arg)
{
	struct rank *r = pool->ctx;
	struct gw_pool serial = gw_pool_serial();

	if (r->is_coding && n) {
		ck_assert_uint_lt(r->rounds, 2ull * TENSORS);
		r->sent_before_round[r->rounds++] = r->sent_bytes;
	}
	return serial.run(&serial, n, task, arg);
}

static void put_and_propose(struct rank *r, const uint8_t *bits)
{
	struct gw_box box;

	gw_box_whole(&box, &r->tensor);
	for (uint32_t i = 0; i < TENSORS; i++) {
		struct gw_copy *copy;

		ck_assert_int_eq(gw_share_add(r->share, i, &box, &copy), 0);
		ck_assert_int_eq(gw_share_compare(r->share, copy, bits, NULL, 0), 0);
	}
	ck_assert_int_eq(gw_share_claim(r->share, NULL, &r->writer, NULL), 0);
	ck_assert_int_eq(gw_share_propose(r->share, &(struct gw_share_repair){0}, &r->writer), 0);
	ck_assert_int_eq(gw_batch_flush(&r->writer), 0);
}

START_TEST(the_bodies_of_a_round_leave_before_the_next_round)
{
	static const uint64_t shape[] = {ROWS, COLUMNS};
	static uint8_t batch[GW_BATCH_MAX];
	struct rank r = {
		.pool = {&r, 1, run_round},
		.tensor = {.name = "weight", .dtype = GW_DT_BF16, .rank = 2, .shape = shape, .bytes = TENSOR_BYTES},
		.writer = {.p = batch, .send = count_batch, .ctx = &r}};
	uint8_t *bits = malloc(TENSOR_BYTES);

	ck_assert_ptr_nonnull(bits);
	memset(bits, 0x3c, TENSOR_BYTES);
	ck_assert_int_eq(gw_share_new(&r.share, TENSORS, &r.pool), 0);
	for (uint32_t i = 0; i < TENSORS; i++)
		ck_assert_int_eq(gw_share_describe(r.share, i, &r.tensor, 0, 0, 0), 0);
	put_and_propose(&r, bits);
	gw_share_end(r.share, 1, 0);
	for (size_t i = 0; i < TENSOR_BYTES / 2; i += CHANGED_EVERY)
		bits[2 * i] ^= (uint8_t)(i | 1);
	put_and_propose(&r, bits);

	r.is_coding = 1;
	ck_assert_int_eq(gw_share_code(r.share, &r.writer, NULL), 0);
	ck_assert_int_eq(gw_batch_flush(&r.writer), 0);
	ck_assert_uint_eq(r.rounds, TENSORS);
	ck_assert_uint_gt(r.sent_bytes / TENSORS, 2ull * GW_BATCH_MAX);
	for (unsigned i = 0; i < r.rounds; i++) /* Only a batch that is not full stays behind. */
		ck_assert_uint_ge(r.sent_before_round[i] + GW_BATCH_MAX, i * r.sent_bytes / TENSORS);
	gw_share_free(r.share);
	free(bits);
}
END_TEST

/* The bits of _i say which of three dimensions are cut, and give the width. */
START_TEST(a_place_numbers_the_units_as_the_box_does)
{
	const unsigned width = 1u << _i / 8, units = width == 8 ? 2 : 1;
	struct gw_box box = {.dims = 3, .whole = {5, 6, 7}};
	struct gw_found_place place;
	uint64_t left;

	for (unsigned d = 0; d < 3; d++) {
		box.start[d] = _i >> d & 1;
		box.size[d] = box.whole[d] - 2 * box.start[d];
	}
	ck_assert_int_eq(gw_box_settle(&box), 0);
	place = gw_found_place_of(&box, width);
	ck_assert_int_eq(place.run == 0, box.start[1] && box.start[2]);
	for (uint64_t i = 0; place.run && i < box.elements * width >> place.shift; i++)
		ck_assert_uint_eq(place.first + i / place.run * place.pitch + i % place.run,
				  gw_box_element(&box, i / units, &left) * units + i % units);
}
END_TEST

START_TEST(slabs_are_few_and_waste_little)
{
	enum { PARTS = 20000, PART_BYTES = 50000 };
	static struct gw_slab *slab_of[PARTS];
	struct gw_slabs slabs = {0};
	unsigned count = 0;

	for (unsigned i = 0; i < PARTS; i++) {
		ck_assert_ptr_nonnull(gw_slabs_take(&slabs, PART_BYTES, &slab_of[i]));
		count += !i || slab_of[i] != slab_of[i - 1];
	}
	ck_assert_uint_lt(count, 200);
	ck_assert_uint_lt(slabs.bytes, 1.1 * PARTS * PART_BYTES);
	for (unsigned i = 0; i < PARTS; i++)
		gw_slabs_give_back(&slabs, slab_of[i]);
	ck_assert(!slabs.bytes && !slabs.newest);
}
END_TEST

TCase *patch_share_case(void)
{
	TCase *t = tcase_create("share");

	tcase_set_timeout(t, 240);
	tcase_add_test(t, the_bodies_of_a_round_leave_before_the_next_round);
	tcase_add_loop_test(t, a_place_numbers_the_units_as_the_box_does, 0, 32);
	tcase_add_test(t, slabs_are_few_and_waste_little);
	return t;
}
