/*
 * Device memory between processes: what one of them says of a segment, so that another can open it and use it through
 * the same row of the device table (proto/ATTACH.md, "Segments"). A kind of device fills this table beside its row:
 * gpu/cuda.h.
 *
 * Errors: GW_EUNSUP without such devices here; GW_EINVAL where what is said is not so, and then *why names it;
 * GW_EIMPORT where the memory cannot be opened from this process, though nobody lied.
 */
#ifndef GW_PATCH_SHARE_H
#define GW_PATCH_SHARE_H

#include <stddef.h>
#include <stdint.h>

#include "base/err.h"
#include "patch/device/apply.h"

enum { GW_SHARE_UUID = 16, GW_SHARE_HANDLE = 64 };

/* As in eng_segment. */
enum gw_share_kind {
	GW_SHARE_MEMFD = 1,
	GW_SHARE_CUDA_IPC = 2, /* an allocation's handle */
	GW_SHARE_CUDA_FD = 3,  /* an allocation's descriptor */
	GW_SHARE_OWN = 4,      /* nobody else can open it */
};

/* A segment, or that part of it which lies in one allocation. */
struct gw_share {
	enum gw_share_kind kind;
	uint8_t device[GW_SHARE_UUID];
	uint8_t handle[GW_SHARE_HANDLE];
	int fd;
	uint64_t offset, allocation; /* bytes: where it begins in its allocation, and how many that has */
	uint64_t bytes;
};

/* A segment that was opened here. */
struct gw_taken {
	struct gw_dev_mem mem;
	enum gw_share_kind kind;
	uint64_t at, bytes; /* what is mapped, from its first allocation's start */
};

struct gw_share_ops {
	/* The device of that UUID; the one that an address of this process lies on. It must pass a self-test first. */
	int (*open)(struct gw_device *out, const uint8_t uuid[GW_SHARE_UUID], struct gw_diag *why);
	int (*open_at)(struct gw_device *out, uint64_t address, struct gw_diag *why);
	/* Describes memory of this process, allocation by allocation. A descriptor is closed after `each`, whose error
	 * ends it. GW_EINVAL where not all of it is memory of that device. */
	int (*give)(void *dev, uint64_t address, uint64_t bytes, int (*each)(void *ctx, const struct gw_share *part),
		    void *ctx, struct gw_diag *why);
	/* Opens what `give` described in another process. Descriptors stay the caller's. */
	int (*take)(void *dev, const struct gw_share *parts, size_t n, struct gw_taken *out, struct gw_diag *why);
	void (*drop)(void *dev, const struct gw_taken *t);
};

#endif
