#include "demo_device.h"

#include <assert.h>
#include <dlfcn.h>
#include <string.h>

enum { PIECE = 2 << 20, PINNED = 1, ON_DEVICE = 1, BY_DESCRIPTOR = 1, READ_WRITE = 3 };

struct location {
	int type, id;
};
struct access {
	struct location to;
	int how;
};
struct properties {
	int type, handle_types;
	struct location location;
	void *none;
	uint8_t flags[8];
};

/* Of the CUDA driver's interface. */
static struct {
	int (*init)(unsigned flags);
	int (*device)(int *device, int ordinal);
	int (*retain)(void **context, int device);
	int (*use)(void *context);
	int (*alloc)(uint64_t *p, size_t bytes);
	int (*reserve)(uint64_t *p, size_t bytes, size_t alignment, uint64_t wish, unsigned long long flags);
	int (*create)(uint64_t *memory, size_t bytes, const struct properties *p, unsigned long long flags);
	int (*map)(uint64_t p, size_t bytes, size_t offset, uint64_t memory, unsigned long long flags);
	int (*allow)(uint64_t p, size_t bytes, const struct access *a, size_t n);
	int (*put)(uint64_t to, const void *from, size_t bytes);
	int (*get)(void *to, uint64_t from, size_t bytes);
} cuda;

static int find(void *library, const char *name, void *slot)
{
	void *f = dlsym(library, name);

	memcpy(slot, &f, sizeof f);
	return f ? 0 : GW_EUNSUP;
}

static int start(struct gw_diag *why)
{
	void *library, *context;
	int device, err = 0;

	if (cuda.get)
		return 0;
	library = dlopen("libcuda.so.1", RTLD_NOW);
	if (!library)
		return gw_diag_set(why, GW_EUNSUP, "cannot load CUDA: %s", dlerror());
	err |= find(library, "cuInit", &cuda.init);
	err |= find(library, "cuDeviceGet", &cuda.device);
	err |= find(library, "cuDevicePrimaryCtxRetain", &cuda.retain);
	err |= find(library, "cuCtxPushCurrent_v2", &cuda.use);
	err |= find(library, "cuMemAlloc_v2", &cuda.alloc);
	err |= find(library, "cuMemAddressReserve", &cuda.reserve);
	err |= find(library, "cuMemCreate", &cuda.create);
	err |= find(library, "cuMemMap", &cuda.map);
	err |= find(library, "cuMemSetAccess", &cuda.allow);
	err |= find(library, "cuMemcpyHtoD_v2", &cuda.put);
	err |= find(library, "cuMemcpyDtoH_v2", &cuda.get);
	if (err)
		return gw_diag_set(why, err, "the CUDA driver is too old");
	if (cuda.init(0) || cuda.device(&device, 0) || cuda.retain(&context, device) || cuda.use(context))
		return gw_diag_set(why, GW_EDEVICE, "no CUDA device can be used");
	return 0;
}

static int map_pieces(uint64_t at, uint64_t bytes, int exported)
{
	struct properties like = {PINNED, exported ? BY_DESCRIPTOR : 0, {ON_DEVICE, 0}, NULL, {0}};
	struct access use = {{ON_DEVICE, 0}, READ_WRITE};
	uint64_t memory;

	for (uint64_t i = 0; i < bytes; i += PIECE)
		if (cuda.create(&memory, PIECE, &like, 0) || cuda.map(at + i, PIECE, 0, memory, 0))
			return GW_ENOMEM;
	return cuda.allow(at, bytes, &use, 1) ? GW_EDEVICE : 0;
}

int demo_device_alloc(enum demo_memory kind, uint64_t bytes, uint64_t *address, struct gw_diag *why)
{
	uint64_t all = (bytes + PIECE - 1) / PIECE * PIECE;
	int err = start(why);

	if (err)
		return err;
	if (kind == DEMO_GPU)
		err = cuda.alloc(address, bytes) ? GW_ENOMEM : 0;
	else
		err = cuda.reserve(address, all, 0, 0, 0) ? GW_ENOMEM : map_pieces(*address, all, kind == DEMO_GPU_MAPPED);
	return err ? gw_diag_set(why, err, "cannot allocate %llu bytes of GPU memory", (unsigned long long)bytes) : 0;
}

void demo_device_put(uint64_t address, const void *p, uint64_t n)
{
	int failed = cuda.put(address, p, n);

	assert(!failed);
}

void demo_device_get(void *p, uint64_t address, uint64_t n)
{
	int failed = cuda.get(p, address, n);

	assert(!failed);
}
