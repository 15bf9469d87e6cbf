#include "gpu/verify/selftest.h"

#include "base/num.h"
#include "gpu/inside.h"
#include "gpu/verify/compare.h"
#include "patch/codec/tile.h"

struct scratch {
	struct gw_cuda *c;
	unsigned turn;
};

/* Allocations are aligned, but segments may begin and end inside a word. So each copy begins up to 3 bytes later. */
static int put(void *ctx, const void *p, size_t n, uint64_t *at)
{
	struct scratch *s = ctx;
	struct gw_cuda_room room = {0, 0};
	const unsigned shift = s->turn++ % 4;
	int err = gw_cuda_enter(s->c);

	if (err)
		return err;
	err = gw_cuda_room(s->c, &room, n + shift, 0);
	*at = room.at + shift;
	if (!err)
		err = gw_cuda_finish(s->c, gw_cuda_to_device(s->c, *at, p, n));
	if (err)
		gw_cuda_room_free(s->c, &room);
	gw_cuda_leave(s->c);
	return err;
}

static int get(void *ctx, void *p, uint64_t at, size_t n)
{
	struct gw_cuda *c = ((struct scratch *)ctx)->c;
	int err = gw_cuda_enter(c);

	if (err)
		return err;
	err = gw_cuda_finish(c, gw_cuda_to_host(c, p, at, n));
	gw_cuda_leave(c);
	return err;
}

static void drop(void *ctx, uint64_t at, size_t n)
{
	struct gw_cuda *c = ((struct scratch *)ctx)->c;
	struct gw_cuda_room room = {at - at % 4, n + at % 4};

	if (gw_cuda_enter(c))
		return;
	gw_cuda_room_free(c, &room);
	gw_cuda_leave(c);
}

/* A brief plan's few small tiles would each have a slot, and end in the first round, unless both are made smaller. */
static int compare(struct gw_device dev, const struct gw_compare_plan *plan, struct gw_diag *why)
{
	enum { BRIEF_DECODERS = 2, BRIEF_ROUND_WORK = 5 };
	struct gw_cuda *c = dev.dev;
	const uint32_t decoders = c->decoders, round_work = c->round_work;
	struct scratch s = {c, 0};
	int err;

	c->decoders = plan->is_brief ? BRIEF_DECODERS : decoders;
	c->round_work = plan->is_brief ? BRIEF_ROUND_WORK : round_work;
	err = gw_compare(dev, &(const struct gw_scratch){&s, put, get, drop}, plan, why);
	c->decoders = decoders;
	c->round_work = round_work;
	dev.ops->rest(dev.dev);
	return err;
}

static int test_essentials(struct gw_device dev, struct gw_diag *why)
{
	static const struct gw_compare_plan plan = {
		.seed = 1, .records = 600, .windows = 4, .tile_elements = 336, .is_brief = 1};
	struct gw_cuda *c = dev.dev;
	int err = compare(dev, &plan, why);

	/* The fault is that of one kernel only if it comes and goes with that kernel, time after time. */
	for (int round = 1; err == GW_EDEVICE; round++) {
		c->gathers_singly = round % 2;
		if (compare(dev, &plan, NULL) != (c->gathers_singly ? 0 : GW_EDEVICE))
			break;
		if (round == 5)
			return 0;
	}
	return err;
}

/* A device that cannot keep changes returns them to the host, which is slower and gives the same bits. */
static int test_keeping(struct gw_device dev, struct gw_diag *why)
{
	static const struct gw_compare_plan plan = {.seed = 2, .tile_elements = 200, .is_brief = 1, .keeps = 1};
	struct gw_cuda *c = dev.dev;

	c->cannot_keep = 0;
	c->cannot_keep = compare(dev, &plan, NULL) != 0;
	return c->cannot_keep ? test_essentials(dev, why) : 0; /* The fault may have been the device's. */
}

int gw_cuda_self_test(struct gw_device dev, struct gw_diag *why)
{
	int err = test_essentials(dev, why);

	if (!err)
		err = test_keeping(dev, why);
	return err ? gw_diag_wrap(why, err, "CUDA: the GPU failed its self-test") : 0;
}

int gw_cuda_test_finding(struct gw_device dev, struct gw_diag *why)
{
	const int err = compare(dev, &(const struct gw_compare_plan){.seed = 3, .is_brief = 1, .find_side = 48}, why);

	return err ? gw_diag_wrap(why, err, "CUDA: the GPU failed its self-test") : 0;
}

int gw_cuda_compare(struct gw_device dev, unsigned round, struct gw_diag *why)
{
	const unsigned size = (unsigned)gw_min_u64(round, 6);
	const struct gw_compare_plan plan = {.seed = 100 + round,
					     .records = (size_t)1000 << size,
					     .windows = 8 + 8 * size,
					     .tile_elements = GW_TILE_ELEMENTS_MAX >> (6 - size),
					     .find_side = 20 + 60 * size};
	const struct gw_compare_plan keeping = {.seed = plan.seed, .tile_elements = plan.tile_elements, .keeps = 1};
	struct gw_cuda *c = dev.dev;
	int err;

	c->gathers_singly = c->cannot_keep = 0;
	err = compare(dev, &plan, why);
	return err ? err : compare(dev, &keeping, why);
}
