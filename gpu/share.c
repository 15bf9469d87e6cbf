/*
 * CUDA memory between processes. Memory of cuMemAlloc has a handle that other processes open; memory of cuMemCreate is
 * mapped there from a descriptor, if it was made with leave to export it. The driver knows each allocation's size and
 * device: it is asked on both sides, as a kernel that reads beyond an allocation ends its process's context.
 *
 * The CUDA Driver API reference, "Memory Management" and "Virtual Memory Management", is the source of the rules.
 */
#include <string.h>
#include <unistd.h>

#include "base/num.h"
#include "gpu/cuda.h"
#include "gpu/inside.h"
#include "gpu/verify/selftest.h"

/* --- finding devices --- */

static int has_uuid(const struct gw_cu_driver *d, int ordinal, const uint8_t uuid[GW_SHARE_UUID])
{
	struct gw_cu_uuid is;
	int device;

	return !d->device_get(&device, ordinal) && !d->device_uuid(&is, device) && !memcmp(is.b, uuid, sizeof is.b);
}

static int find_uuid(const struct gw_cu_driver *d, const uint8_t uuid[GW_SHARE_UUID], int *ordinal, struct gw_diag *why)
{
	int n = 0, err = gw_cuda_said(d, d->device_count(&n), "counting devices", why);

	for (int i = 0; !err && i < n; i++)
		if (has_uuid(d, i, uuid)) {
			*ordinal = i;
			return 0;
		}
	return err ? err
		   : gw_diag_set(why, GW_EIMPORT,
				 "CUDA: the shared memory is on a GPU that is not among the %d visible to this "
				 "process", n);
}

static int find_address(const struct gw_cu_driver *d, uint64_t address, int *ordinal, struct gw_diag *why)
{
	if (d->pointer_attribute(ordinal, GW_CU_ORDINAL_OF, address))
		return gw_diag_set(why, GW_EINVAL, "CUDA: address 0x%llx is not in the memory of any GPU",
				   (unsigned long long)address);
	return 0;
}

static int open_tested(struct gw_device *out, int ordinal, struct gw_diag *why)
{
	struct gw_device dev;
	int err = gw_device_cuda(&dev, ordinal, why);

	if (err)
		return err;
	err = gw_cuda_self_test(dev, why);
	if (err)
		dev.ops->close(dev.dev);
	else
		*out = dev;
	return err;
}

/* A device is numbered by a driver that is loaded for that alone. */
static int open_found(struct gw_device *out, const uint8_t *uuid, uint64_t address, struct gw_diag *why)
{
	struct gw_cu_driver d;
	int ordinal = 0, err = gw_cu_driver_load(&d, GW_CU_LIBRARY, why);

	if (err)
		return err;
	err = gw_cuda_said(&d, d.init(0), "initializing the driver", why);
	if (!err)
		err = uuid ? find_uuid(&d, uuid, &ordinal, why) : find_address(&d, address, &ordinal, why);
	gw_cu_driver_unload(&d);
	return err ? err : open_tested(out, ordinal, why);
}

static int share_open(struct gw_device *out, const uint8_t uuid[GW_SHARE_UUID], struct gw_diag *why)
{
	return open_found(out, uuid, 0, why);
}

static int share_open_at(struct gw_device *out, uint64_t address, struct gw_diag *why)
{
	return open_found(out, NULL, address, why);
}

/* --- giving --- */

/* 0 where the allocation cannot be exported. */
static int export_descriptor(const struct gw_cuda *c, uint64_t address, int *fd)
{
	gw_cu_memory m;
	int result = c->driver.memory_of(&m, (void *)(uintptr_t)address);

	if (result)
		return 0;
	result = c->driver.memory_export(fd, m, GW_CU_BY_DESCRIPTOR, 0);
	(void)c->driver.memory_release(m);
	return !result;
}

static int give_part(struct gw_cuda *c, uint64_t base, struct gw_share *s,
		     int (*each)(void *ctx, const struct gw_share *part), void *ctx)
{
	struct gw_cu_ipc_handle handle;
	int has_handle = 0, err;

	s->kind = GW_SHARE_OWN;
	s->fd = -1;
	(void)c->driver.pointer_attribute(&has_handle, GW_CU_HAS_IPC_HANDLE, base);
	if (has_handle && !c->driver.ipc_get(&handle, base)) {
		s->kind = GW_SHARE_CUDA_IPC;
		memcpy(s->handle, handle.b, sizeof s->handle);
	} else if (!has_handle && export_descriptor(c, base, &s->fd)) {
		s->kind = GW_SHARE_CUDA_FD;
	}
	err = each(ctx, s);
	if (s->fd >= 0)
		(void)close(s->fd);
	return err;
}

static int give_all(struct gw_cuda *c, uint64_t address, uint64_t end,
		    int (*each)(void *ctx, const struct gw_share *part), void *ctx, struct gw_diag *why)
{
	struct gw_share s = {0};
	struct gw_cu_uuid uuid;
	int err = gw_cuda_said(&c->driver, c->driver.device_uuid(&uuid, c->device), "reading the device's UUID", why);

	memcpy(s.device, uuid.b, sizeof s.device);
	for (uint64_t at = address; !err && at < end; at += s.bytes) {
		gw_cu_ptr base;
		size_t bytes;

		if (!gw_cuda_has(c, at) || c->driver.address_range(&base, &bytes, at) || at < base || at - base >= bytes)
			return gw_diag_set(why, GW_EINVAL, "CUDA: address 0x%llx is not in the memory of this GPU",
					   (unsigned long long)at);
		s.offset = at - base;
		s.allocation = bytes;
		s.bytes = gw_min_u64(end - at, bytes - s.offset);
		err = give_part(c, base, &s, each, ctx);
	}
	return err;
}

static int share_give(void *dev, uint64_t address, uint64_t bytes, int (*each)(void *ctx, const struct gw_share *part),
		      void *ctx, struct gw_diag *why)
{
	struct gw_cuda *c = dev;
	uint64_t end;
	int err;

	if (!bytes || gw_add_u64(address, bytes, &end))
		return gw_diag_set(why, GW_EINVAL, "CUDA: the range of %llu bytes at 0x%llx is empty or overflows",
				   (unsigned long long)bytes,
				   (unsigned long long)address);
	err = gw_cuda_enter(c);
	if (err)
		return err;
	err = give_all(c, address, end, each, ctx, why);
	gw_cuda_leave(c);
	return err;
}

/* --- taking --- */

static int cannot(const struct gw_cuda *c, int result, const char *what, struct gw_diag *why)
{
	int err = gw_cuda_said(&c->driver, result, what, why);

	return err ? GW_EIMPORT : 0;
}

/* What the driver says of an opened allocation, against what its owner says. */
static int check_handle(struct gw_cuda *c, const struct gw_share *s, gw_cu_ptr at, struct gw_diag *why)
{
	gw_cu_ptr base;
	size_t bytes;
	int err = cannot(c, c->driver.address_range(&base, &bytes, at), "querying the allocation's size", why);

	if (err)
		return err;
	if (at < base || at - base > bytes || bytes - (at - base) < s->allocation)
		return gw_diag_set(why, GW_EINVAL, "the GPU allocation has %zu bytes, but %llu were declared", bytes,
				   (unsigned long long)s->allocation);
	return gw_cuda_has(c, at) ? 0 : gw_diag_set(why, GW_EINVAL,
						"the GPU allocation is not on the device that was declared");
}

static int take_handle(struct gw_cuda *c, const struct gw_share *s, struct gw_taken *out, struct gw_diag *why)
{
	struct gw_cu_ipc_handle handle;
	gw_cu_ptr at;
	int err;

	memcpy(handle.b, s->handle, sizeof handle.b);
	err = cannot(c, c->driver.ipc_open(&at, handle, GW_CU_LAZY_PEERS), "opening another process's memory", why);
	if (err)
		return err;
	err = check_handle(c, s, at, why);
	if (err) {
		(void)c->driver.ipc_close(at);
		return err;
	}
	*out = (struct gw_taken){{at + s->offset, s->bytes}, s->kind, at, s->allocation};
	return 0;
}

static int map_descriptor(struct gw_cuda *c, const struct gw_share *s, gw_cu_ptr at, struct gw_diag *why)
{
	struct gw_cu_properties is = {0};
	gw_cu_memory m;
	int result, err = cannot(c, c->driver.memory_import(&m, (void *)(intptr_t)s->fd, GW_CU_BY_DESCRIPTOR),
				 "opening another process's memory", why);

	if (err)
		return err;
	result = c->driver.memory_properties(&is, m);
	if (result)
		err = cannot(c, result, "querying the allocation's device", why);
	else if (is.location.type != GW_CU_IS_DEVICE || is.location.id != c->ordinal)
		err = gw_diag_set(why, GW_EINVAL, "the GPU allocation is not on the device that was declared");
	/* Beyond an allocation's end nothing can be mapped. */
	else if (c->driver.range_map(at, s->allocation, 0, m, 0))
		err = gw_diag_set(why, GW_EINVAL,
				  "the GPU allocation is smaller than the %llu bytes that were declared",
				  (unsigned long long)s->allocation);
	(void)c->driver.memory_release(m); /* the mapping keeps it */
	return err;
}

static int take_descriptors(struct gw_cuda *c, const struct gw_share *parts, size_t n, uint64_t bytes, uint64_t all,
			    struct gw_taken *out, struct gw_diag *why)
{
	struct gw_cu_access use = {{GW_CU_IS_DEVICE, c->ordinal}, GW_CU_READ_WRITE};
	uint64_t mapped = 0;
	gw_cu_ptr at;
	int err = cannot(c, c->driver.range_reserve(&at, all, 0, 0, 0), "reserving an address range", why);

	if (err)
		return err;
	for (size_t i = 0; !err && i < n; i++) {
		err = map_descriptor(c, &parts[i], at + mapped, why);
		mapped += err ? 0 : parts[i].allocation;
	}
	if (!err)
		err = cannot(c, c->driver.range_access(at, all, &use, 1), "making memory accessible", why);
	if (!err) {
		*out = (struct gw_taken){{at + parts[0].offset, bytes}, parts[0].kind, at, all};
		return 0;
	}
	if (mapped)
		(void)c->driver.range_unmap(at, mapped);
	(void)c->driver.range_free(at, all);
	return err;
}

/* The parts lie inside their allocations, and each begins where the one before ends. */
static int check_parts(const struct gw_share *parts, size_t n, uint64_t *bytes, uint64_t *all, struct gw_diag *why)
{
	*bytes = *all = 0;
	for (size_t i = 0; i < n; i++) {
		const struct gw_share *s = &parts[i];
		uint64_t end;

		if (s->kind != parts[0].kind || (s->kind == GW_SHARE_CUDA_IPC && n > 1) || !s->bytes ||
		    gw_add_u64(s->offset, s->bytes, &end) || end > s->allocation || (i && s->offset) ||
		    (i + 1 < n && end != s->allocation) || gw_add_u64(*all, s->allocation, all))
			return gw_diag_set(why, GW_EINVAL,
					   "invalid part of a segment: %llu bytes at offset %llu in an allocation of "
					   "%llu bytes",
					   (unsigned long long)s->bytes, (unsigned long long)s->offset,
					   (unsigned long long)s->allocation);
		*bytes += s->bytes;
	}
	return 0;
}

static int share_take(void *dev, const struct gw_share *parts, size_t n, struct gw_taken *out, struct gw_diag *why)
{
	struct gw_cuda *c = dev;
	uint64_t bytes, all;
	int err = check_parts(parts, n, &bytes, &all, why);

	if (!err)
		err = gw_cuda_enter(c);
	if (err)
		return err;
	if (parts[0].kind == GW_SHARE_CUDA_IPC)
		err = take_handle(c, parts, out, why);
	else
		err = take_descriptors(c, parts, n, bytes, all, out, why);
	gw_cuda_leave(c);
	return err;
}

static void share_drop(void *dev, const struct gw_taken *t)
{
	struct gw_cuda *c = dev;

	if (!t->bytes || gw_cuda_enter(c))
		return;
	if (t->kind == GW_SHARE_CUDA_IPC) {
		(void)c->driver.ipc_close(t->at);
	} else {
		(void)c->driver.range_unmap(t->at, t->bytes);
		(void)c->driver.range_free(t->at, t->bytes);
	}
	gw_cuda_leave(c);
}

const struct gw_share_ops gw_cuda_share = {share_open, share_open_at, share_give, share_take, share_drop};
