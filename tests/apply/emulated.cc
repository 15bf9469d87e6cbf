/*
 * The CUDA row as a whole against row 0, without CUDA: gpu/cuda.c over the driver of driver.h, which runs the kernels
 * of gpu/overwrite.cu on the CPU.
 */
#include "driver.h"

#include <algorithm>

#include <sys/wait.h>

extern "C" {
#include "base/err.h"
#include "gpu/cuda.h"
#include "gpu/inside.h"
#include "gpu/verify/compare.h"
#include "gpu/verify/selftest.h"
#include "lists.h"
#include "patch/device/layout_codec.h"
}

/* Copies end at a page that faults, or up to 3 bytes before it, as devices' memory may begin and end inside a word: so
 * the bytes around are fenced off. */
static std::map<uint64_t, unsigned> short_of;
static std::map<uint64_t, size_t> given; /* what a test has put there, and its bytes */

static int put(void *, const void *p, size_t n, uint64_t *out)
{
	unsigned by = (unsigned)(fake.seed++ % 4);
	uint8_t *copy = lists_guarded(n + by);
	uintptr_t at = (uintptr_t)copy;

	memcpy(copy, p, n);
	short_of[at] = by;
	given[at] = n;
	emu::fences().push_back({at - 8, at});
	emu::fences().push_back({at + n, at + n + 8});
	*out = at;
	return 0;
}

static int get(void *, void *p, uint64_t at, size_t n)
{
	memcpy(p, (const void *)at, n);
	return 0;
}

static void drop(void *, uint64_t at, size_t n)
{
	auto &fences = emu::fences();

	fences.erase(std::remove_if(fences.begin(), fences.end(),
				    [=](const emu::range &r) { return r.to == at || r.from == at + n; }),
		     fences.end());
	lists_guarded_free((uint8_t *)at, n + short_of[at]);
	short_of.erase(at);
	given.erase(at);
}

static void compare(struct gw_device dev, const struct gw_compare_plan &plan)
{
	static const struct gw_scratch memory = {nullptr, put, get, drop};
	struct gw_diag why = {""};

	if (!gw_compare(dev, &memory, &plan, &why))
		return;
	fprintf(stderr, "%s\n", why.text);
	abort();
}

#define CHECK(truth)                                                                                                   \
	do {                                                                                                           \
		if (!(truth)) {                                                                                        \
			fprintf(stderr, "line %d: %s\n", __LINE__, #truth);                                            \
			abort();                                                                                       \
		}                                                                                                      \
	} while (0)

static void ck_nothing_left()
{
	CHECK(!fake_memory() && fake.pinned.empty() && !depth);
	CHECK(!fake.contexts && !fake.modules);
}

static void agrees_with_row0(uint64_t seed)
{
	struct gw_cu_driver driver = fake_driver();
	struct gw_device dev;

	for (int i = 0; i < 4; i++) {
		CHECK(!gw_device_cuda_with(&dev, &driver, "image", i % TEST_DEVICES, nullptr));
		CHECK(!strcmp(dev.ops->name, "cuda"));
		fake.is_eager = i == 2;
		/* The last round has room for small things only: the list comes in lots, windows in pieces. */
		fake.no_room_for = i == 3 ? 300000 : SIZE_MAX;
		compare(dev, {seed + (uint64_t)i, i == 3 ? 50000 : 400 * (size_t)i, 20, 0, 0, 0, 0, 0});
		CHECK(fake.pinned.size() == (i > 0) + (i == 3 ? 1u : 0u)); /* the results of a list, and its lots */
		dev.ops->close(dev.dev);
		ck_nothing_left();
	}
	fake.no_room_for = SIZE_MAX;
}

static void the_self_test_passes()
{
	struct gw_cu_driver driver = fake_driver();
	struct gw_device dev;

	CHECK(!gw_device_cuda_with(&dev, &driver, "image", 0, nullptr));
	gw_cuda_limit(dev, 1 << 20);
	CHECK(!gw_cuda_self_test(dev, nullptr));
	CHECK(fake.pinned.size() == 2); /* The results and what decoding has pinned stay for the next step. */
	gw_cuda_limit(dev, 0);
	setenv("FAKE_CUDA_WRONG", "gather_many", 1); /* That kernel is in use, until the self-test falls back on single gathers. */
	CHECK(gw_cuda_compare(dev, 0, nullptr) == GW_EDEVICE && !gw_cuda_self_test(dev, nullptr));
	compare(dev, {1, 0, 8, 2000, 0, 0, 0, 0});
	for (const char *wrong : {"sum_kept", "check_kept", "write_kept", "kept_halves", ""}) {
		const struct gw_dev_keeping nothing = {};

		setenv("FAKE_CUDA_WRONG", wrong, 1); /* The device then returns its changes instead of keeping them. */
		CHECK(!gw_cuda_self_test(dev, nullptr));
		CHECK(dev.ops->keep(dev.dev, &nothing, nullptr, 0, nullptr, 0, {}, nullptr) == (*wrong ? GW_EUNSUP : 0));
	}
	unsetenv("FAKE_CUDA_WRONG");
	dev.ops->close(dev.dev);
	ck_nothing_left();
}

static void tiles_are_decoded(uint64_t seed)
{
	struct gw_cu_driver driver = fake_driver();
	struct gw_device dev;

	CHECK(!gw_device_cuda_with(&dev, &driver, "image", 0, nullptr));
	compare(dev, {seed, 0, 0, 20000, 0, 0, 0, 0});
	compare(dev, {seed, 0, 0, 20000, 0, 0, 1, 0});
	((struct gw_cuda *)dev.dev)->decoders = 3; /* Slots take several tiles, each in many rounds. */
	((struct gw_cuda *)dev.dev)->round_work = 7;
	gw_cuda_limit(dev, 3 << 20); /* A request makes several blocks. */
	compare(dev, {seed + 1, 0, 0, 10000, 0, 0, 1, 0});
	gw_cuda_limit(dev, 1 << 20); /* A few tiles make a batch. */
	compare(dev, {seed + 1, 0, 0, 20000, 0, 0, 0, 0});
	dev.ops->close(dev.dev);
	ck_nothing_left();
}

static void changes_are_found(uint64_t seed)
{
	struct gw_cu_driver driver = fake_driver();
	struct gw_compare_plan plan = {};
	struct gw_device dev;

	CHECK(!gw_device_cuda_with(&dev, &driver, "image", 0, nullptr));
	plan.seed = seed;
	plan.find_side = 24;
	compare(dev, plan);
	plan.is_brief = 1;
	plan.find_side = 170;
	compare(dev, plan);
	for (const char *wrong : {"find", "peaks", ""}) {
		setenv("FAKE_CUDA_WRONG", wrong, 1);
		CHECK(gw_cuda_test_finding(dev, nullptr) == (*wrong ? GW_EDEVICE : 0));
	}
	unsetenv("FAKE_CUDA_WRONG");
	dev.ops->close(dev.dev);
	ck_nothing_left();
}

/* An engine writes its weights while tiles are decoded against them. */
static void weights_may_change_meanwhile(uint64_t seed)
{
	struct gw_cu_driver driver = fake_driver();
	std::mt19937_64 random(seed);
	struct gw_device dev;

	CHECK(!gw_device_cuda_with(&dev, &driver, "image", 0, nullptr));
	emu::others() = [&] {
		if (random() % 64 || given.empty())
			return;
		auto to = std::next(given.begin(), (ptrdiff_t)(random() % given.size()));

		*(uint8_t *)(to->first + random() % to->second) = (uint8_t)random();
	};
	compare(dev, {seed, 0, 0, 5000, 0, 1, 0, 0});
	emu::others() = nullptr;
	dev.ops->close(dev.dev);
	ck_nothing_left();
}

static void failures_are_reported(uint64_t seed)
{
	struct gw_cu_driver driver = fake_driver();
	struct gw_device dev;
	struct gw_list_found found;
	struct gw_diag why = {""};
	struct lists l;

	CHECK(gw_device_cuda_with(&dev, &driver, "image", TEST_DEVICES, &why) == GW_EINVAL);
	CHECK(strstr(why.text, "no device 2; the driver finds 2"));
	why.text[0] = 0;
	for (int result : {200, 209, 218, 222}) {
		why.text[0] = 0;
		fake.no_binary = result;
		CHECK(gw_device_cuda_with(&dev, &driver, "image", 0, &why) == GW_EUNSUP);
		CHECK(strstr(why.text, "loading the kernels") && strstr(why.text, "the driver supports CUDA 99.0"));
	}
	fake.no_binary = 0;
	if (gw_gpu_image_cuda) {
		const int version = fake.version, major = gw_gpu_image_cuda / 1000;
		char text[128];

		(void)snprintf(text, sizeof text, "supports CUDA %d.8, and Godwit's kernels were compiled with CUDA %d.",
			       major - 1, major);
		why.text[0] = 0;
		fake.version = (major - 1) * 1000 + 80;
		CHECK(gw_device_cuda_with(&dev, &driver, "image", 0, &why) == GW_EUNSUP && strstr(why.text, text));
		fake.version = major * 1000;
		CHECK(!gw_device_cuda_with(&dev, &driver, "image", 0, nullptr));
		dev.ops->close(dev.dev);
		fake.version = version;
	}
	fake.no_room_for = 1;
	CHECK(gw_device_cuda_with(&dev, &driver, "image", 0, nullptr) == GW_ENOMEM);
	fake.no_room_for = SIZE_MAX;
	ck_nothing_left();

	lists_make(&l, seed, 50);
	CHECK(!gw_device_cuda_with(&dev, &driver, "image", 0, nullptr));
	fake.fail_launch = 1;
	CHECK(dev.ops->check(dev.dev, l.h, l.mem, LISTS_SEGMENTS, &found) == GW_EDEVICE);
	CHECK(dev.ops->write(dev.dev, l.h, l.mem, LISTS_SEGMENTS, 1, &found) == GW_EDEVICE);
	fake.fail_launch = 0;
	CHECK(!dev.ops->check(dev.dev, l.h, l.mem, LISTS_SEGMENTS, &found) && found.old_n == l.n);
	dev.ops->close(dev.dev);
	lists_free(&l);
	ck_nothing_left();
}

/* --- memory of other processes --- */

struct parts {
	struct gw_share v[4];
	size_t n;
};

/* Descriptors that a test holds on to. */
static int keep(void *ctx, const struct gw_share *s)
{
	struct parts *p = (struct parts *)ctx;

	CHECK(p->n < 4);
	p->v[p->n] = *s;
	if (s->fd >= 0)
		p->v[p->n].fd = dup(s->fd);
	p->n++;
	return 0;
}

static void close_parts(struct parts *p)
{
	for (size_t i = 0; i < p->n; i++)
		if (p->v[i].fd >= 0)
			close(p->v[i].fd);
	p->n = 0;
}

/* What `take` says when one thing that it is told is not so. */
static void is_refused(void *dev, struct parts p, int err, const char *text)
{
	struct gw_diag why = {""};
	struct gw_taken t;

	CHECK(gw_cuda_share.take(dev, p.v, p.n, &t, &why) == err && strstr(why.text, text));
}

static void lies_are_refused(const struct parts *p, const struct gw_device *here, const struct gw_device *other)
{
	struct parts q = *p;

	is_refused(other->dev, *p, GW_EINVAL, "not on the device that was declared");
	q.v[p->n - 1].allocation += 4096;
	is_refused(here->dev, q, GW_EINVAL, "were declared");
	q = *p;
	q.v[p->n - 1].bytes = q.v[p->n - 1].allocation - q.v[p->n - 1].offset + 1;
	is_refused(here->dev, q, GW_EINVAL, "in an allocation of");
	q = *p;
	q.v[0].offset = UINT64_MAX;
	is_refused(here->dev, q, GW_EINVAL, "in an allocation of");
	q = *p;
	q.v[0].handle[0] ^= 0x80;
	q.v[0].fd = open("/dev/null", O_RDWR);
	is_refused(here->dev, q, GW_EIMPORT, "opening another process's memory");
	close(q.v[0].fd);
}

/* In another process: the same bytes are there, and what is written there is seen here. */
static void is_usable_elsewhere(const struct parts *p, uint8_t *here, size_t bytes)
{
	struct gw_cu_driver driver = fake_driver();
	uint8_t was = *here;
	pid_t pid = fork();
	int status;

	CHECK(pid >= 0);
	if (!pid) {
		struct gw_device dev[2];
		struct gw_taken t;
		uint8_t got[64];
		struct gw_dev_window w = {};

		for (int i = 0; i < 2; i++)
			CHECK(!gw_device_cuda_with(&dev[i], &driver, "image", i, nullptr));
		lies_are_refused(p, &dev[1], &dev[0]);
		CHECK(!gw_cuda_share.take(dev[1].dev, p->v, p->n, &t, nullptr) && t.mem.bytes == bytes);
		w.width = 1;
		w.base = bytes - sizeof got;
		w.rows = w.row_pitch = w.col_pitch = 1;
		w.cols = w.tensor_cols = sizeof got;
		CHECK(!dev[1].ops->gather(dev[1].dev, &w, &t.mem, 1, got));
		CHECK(!memcmp(got, here + w.base, sizeof got));
		*(uint8_t *)t.mem.addr ^= 0xff;
		gw_cuda_share.drop(dev[1].dev, &t);
		for (int i = 0; i < 2; i++)
			dev[i].ops->close(dev[i].dev);
		CHECK(fake.contexts == 1 && streams.size() == 1); /* the parent's */
		_exit(0);
	}
	CHECK(waitpid(pid, &status, 0) == pid && !status);
	CHECK(*here == (uint8_t)~was);
}

static void fill(uint64_t at, size_t n)
{
	for (size_t i = 0; i < n; i++)
		((uint8_t *)at)[i] = (uint8_t)(i * 7 + i / 251);
}

static void allocations_have_handles(struct gw_device *dev, const struct gw_cu_driver *d)
{
	struct parts p = {};
	struct gw_diag why = {""};
	gw_cu_ptr at, far;

	CHECK(!d->context_push((gw_cu_context)11) && !d->alloc(&at, 10000) && !d->context_pop(nullptr));
	CHECK(!d->context_push((gw_cu_context)10) && !d->alloc(&far, 100) && !d->context_pop(nullptr));
	fill(at, 10000);
	CHECK(!gw_cuda_share.give(dev->dev, at + 100, 9000, keep, &p, &why) && p.n == 1);
	CHECK(p.v[0].kind == GW_SHARE_CUDA_IPC && p.v[0].offset == 100 && p.v[0].allocation == 10000);
	CHECK(p.v[0].device[0] == 11);
	is_refused(dev->dev, p, GW_EIMPORT, "invalid device context"); /* by who gave it */
	is_usable_elsewhere(&p, (uint8_t *)at + 100, 9000);
	CHECK(gw_cuda_share.give(dev->dev, at + 100, 9901, keep, &p, &why) == GW_EINVAL &&
	      strstr(why.text, "not in the memory of this GPU"));
	CHECK(gw_cuda_share.give(dev->dev, far, 100, keep, &p, &why) == GW_EINVAL);
	CHECK(gw_cuda_share.give(dev->dev, 4096, 100, keep, &p, &why) == GW_EINVAL);
	CHECK(!d->context_push((gw_cu_context)11) && !d->release(at) && !d->release(far) && !d->context_pop(nullptr));
}

/* Memory as expandable segments have it: several allocations side by side. */
static void mapped_memory_has_descriptors(struct gw_device *dev, const struct gw_cu_driver *d, int exported)
{
	struct gw_cu_properties like = {1, exported, {GW_CU_IS_DEVICE, 1}, nullptr, {}};
	struct gw_cu_access use = {{GW_CU_IS_DEVICE, 1}, GW_CU_READ_WRITE};
	static const size_t bytes[3] = {8192, 4096, 12288};
	size_t mapped = 0;
	struct parts p = {};
	gw_cu_ptr at;

	CHECK(!d->range_reserve(&at, 24576, 0, 0, 0));
	for (size_t n : bytes) {
		gw_cu_memory m;

		CHECK(!fake_memory_create(&m, n, &like, 0) && !d->range_map(at + mapped, n, 0, m, 0));
		CHECK(!d->memory_release(m));
		mapped += n;
	}
	CHECK(!d->range_access(at, mapped, &use, 1));
	fill(at, mapped);
	CHECK(!gw_cuda_share.give(dev->dev, at + 5000, 15000, keep, &p, nullptr) && p.n == 3);
	CHECK(p.v[0].offset == 5000 && p.v[0].bytes == 3192 && p.v[1].bytes == 4096 && p.v[2].bytes == 7712);
	for (size_t i = 0; i < 3; i++)
		CHECK(p.v[i].kind == (exported ? GW_SHARE_CUDA_FD : GW_SHARE_OWN));
	if (exported)
		is_usable_elsewhere(&p, (uint8_t *)at + 5000, 15000);
	close_parts(&p);
	CHECK(!d->range_unmap(at, mapped) && !d->range_free(at, mapped));
}

static void memory_is_shared()
{
	struct gw_cu_driver driver = fake_driver();
	struct gw_device dev;

	CHECK(!gw_device_cuda_with(&dev, &driver, "image", 1, nullptr));
	allocations_have_handles(&dev, &driver);
	mapped_memory_has_descriptors(&dev, &driver, 1);
	mapped_memory_has_descriptors(&dev, &driver, 0);
	dev.ops->close(dev.dev);
	ck_nothing_left();
}

/* All f16 values, and all that differ from them in one bit. */
static void f16_is_converted_alike()
{
	for (uint32_t h = 0; h < 65536; h++) {
		uint32_t f = gw_codec_f16_to_f32((uint16_t)h), odd = 0;

		CHECK(f16_of_f32(f, &odd) == h && !odd);
		for (int bit = 0; bit < 32; bit++) {
			uint32_t other = f ^ 1u << bit, got;
			uint16_t want;
			int err = gw_codec_f32_to_f16(other, &want);

			odd = 0;
			got = f16_of_f32(other, &odd);
			CHECK(err ? odd : !odd && got == want);
		}
	}
}

/* Without CUDA here the row declines, and says why. */
static void declines_cleanly()
{
	struct gw_device dev;
	struct gw_cu_driver d;
	struct gw_diag why = {""};
	int err = gw_device_cuda(&dev, 0, &why);

	if (!err)
		dev.ops->close(dev.dev);
	else
		CHECK(err == GW_EUNSUP && why.text[0]);
	why.text[0] = 0;
	CHECK(gw_cu_driver_load(&d, "libno-such-driver.so.1", &why) == GW_EUNSUP && strstr(why.text, "no driver"));
	why.text[0] = 0;
	CHECK(gw_cu_driver_load(&d, "libm.so.6", &why) == GW_EUNSUP && strstr(why.text, "lacks the function cuDriverGetVersion"));
}

int main()
{
	const char *s = getenv("SEED");
	uint64_t seed = s ? strtoull(s, nullptr, 0) : 20260614;

	printf("SEED=%llu\n", (unsigned long long)seed);
	declines_cleanly();
	changes_are_found(seed);
	failures_are_reported(seed);
	f16_is_converted_alike();
	memory_is_shared();
	the_self_test_passes();
	tiles_are_decoded(seed);
	weights_may_change_meanwhile(seed);
	agrees_with_row0(seed);
	printf("the CUDA row agrees with row 0 under emulation\n");
	return 0;
}
