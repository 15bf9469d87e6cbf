/*
 * The part of the CUDA driver's interface that Godwit uses, found in libcuda.so.1 at run time: nothing is linked and
 * no CUDA header is needed. Names and meanings as in the CUDA Driver API reference; tests put their own functions here.
 */
#ifndef GW_GPU_DRIVER_H
#define GW_GPU_DRIVER_H

#include <stddef.h>
#include <stdint.h>

#include "base/err.h"

typedef void *gw_cu_context;
typedef void *gw_cu_module;
typedef void *gw_cu_function;
typedef void *gw_cu_stream;
typedef void *gw_cu_event;
typedef uint64_t gw_cu_ptr;    /* CUdeviceptr */
typedef uint64_t gw_cu_memory; /* CUmemGenericAllocationHandle */

enum { GW_CU_OUT_OF_MEMORY = 2, GW_CU_NO_DEVICE = 100, GW_CU_NO_BINARY = 209, GW_CU_UNSUPPORTED_PTX = 222 };
enum { GW_CU_LAZY_PEERS = 1, GW_CU_BY_DESCRIPTOR = 1, GW_CU_READ_WRITE = 3 };
enum { GW_CU_NO_TIMING = 2, GW_CU_CAPTURE_RELAXED = 2 };
enum { GW_CU_IS_DEVICE = 1 };				  /* CUmemLocation.type */
enum { GW_CU_ORDINAL_OF = 9, GW_CU_HAS_IPC_HANDLE = 10 }; /* attributes of a pointer, int each */

#define GW_CU_LIBRARY "libcuda.so.1"

struct gw_cu_uuid {
	uint8_t b[16];
};
struct gw_cu_ipc_handle {
	uint8_t b[64];
};
struct gw_cu_location {
	int type, id;
};
struct gw_cu_access { /* CUmemAccessDesc */
	struct gw_cu_location to;
	int how;
};
struct gw_cu_properties { /* CUmemAllocationProp */
	int type, handle_types;
	struct gw_cu_location location;
	void *none;
	uint8_t flags[8];
};

/* name, the driver's symbol, arguments; all return CUresult, 0 for success */
#define GW_CU_FUNCTIONS(X)                                                                                             \
	X(init, "cuInit", (unsigned flags))                                                                            \
	X(error_text, "cuGetErrorString", (int error, const char **text))                                              \
	X(device_count, "cuDeviceGetCount", (int *n))                                                                  \
	X(device_get, "cuDeviceGet", (int *device, int ordinal))                                                       \
	X(context_retain, "cuDevicePrimaryCtxRetain", (gw_cu_context * context, int device))                           \
	X(context_release, "cuDevicePrimaryCtxRelease_v2", (int device))                                               \
	X(context_push, "cuCtxPushCurrent_v2", (gw_cu_context context))                                                \
	X(context_pop, "cuCtxPopCurrent_v2", (gw_cu_context * context))                                                \
	X(module_load, "cuModuleLoadData", (gw_cu_module * module, const void *image))                                 \
	X(module_unload, "cuModuleUnload", (gw_cu_module module))                                                      \
	X(module_function, "cuModuleGetFunction", (gw_cu_function * f, gw_cu_module module, const char *name))         \
	X(alloc, "cuMemAlloc_v2", (gw_cu_ptr * p, size_t bytes))                                                       \
	X(release, "cuMemFree_v2", (gw_cu_ptr p))                                                                      \
	X(to_device, "cuMemcpyHtoDAsync_v2", (gw_cu_ptr to, const void *from, size_t bytes, gw_cu_stream stream))      \
	X(to_host, "cuMemcpyDtoHAsync_v2", (void *to, gw_cu_ptr from, size_t bytes, gw_cu_stream stream))              \
	X(host_register, "cuMemHostRegister_v2", (void *p, size_t bytes, unsigned flags))                              \
	X(host_unregister, "cuMemHostUnregister", (void *p))                                                           \
	X(device_uuid, "cuDeviceGetUuid_v2", (struct gw_cu_uuid * uuid, int device))                                   \
	X(pointer_attribute, "cuPointerGetAttribute", (void *out, int attribute, gw_cu_ptr p))                         \
	X(address_range, "cuMemGetAddressRange_v2", (gw_cu_ptr * base, size_t * bytes, gw_cu_ptr p))                   \
	X(ipc_get, "cuIpcGetMemHandle", (struct gw_cu_ipc_handle * handle, gw_cu_ptr p))                               \
	X(ipc_open, "cuIpcOpenMemHandle_v2", (gw_cu_ptr * p, struct gw_cu_ipc_handle handle, unsigned flags))          \
	X(ipc_close, "cuIpcCloseMemHandle", (gw_cu_ptr p))                                                             \
	X(memory_of, "cuMemRetainAllocationHandle", (gw_cu_memory * m, void *address))                                 \
	X(memory_export, "cuMemExportToShareableHandle",                                                               \
	  (void *out, gw_cu_memory m, int handle_type, unsigned long long flags))                                      \
	X(memory_import, "cuMemImportFromShareableHandle", (gw_cu_memory * m, void *handle, int handle_type))          \
	X(memory_properties, "cuMemGetAllocationPropertiesFromHandle",                                                 \
	  (struct gw_cu_properties * out, gw_cu_memory m))                                                             \
	X(memory_release, "cuMemRelease", (gw_cu_memory m))                                                            \
	X(range_reserve, "cuMemAddressReserve",                                                                        \
	  (gw_cu_ptr * p, size_t bytes, size_t alignment, gw_cu_ptr wish, unsigned long long flags))                   \
	X(range_free, "cuMemAddressFree", (gw_cu_ptr p, size_t bytes))                                                 \
	X(range_map, "cuMemMap", (gw_cu_ptr p, size_t bytes, size_t offset, gw_cu_memory m, unsigned long long flags)) \
	X(range_unmap, "cuMemUnmap", (gw_cu_ptr p, size_t bytes))                                                      \
	X(range_access, "cuMemSetAccess", (gw_cu_ptr p, size_t bytes, const struct gw_cu_access *a, size_t n))         \
	X(stream_new, "cuStreamCreate", (gw_cu_stream * stream, unsigned flags))                                       \
	X(stream_free, "cuStreamDestroy_v2", (gw_cu_stream stream))                                                    \
	X(stream_wait, "cuStreamSynchronize", (gw_cu_stream stream))                                                   \
	X(event_new, "cuEventCreate", (gw_cu_event * event, unsigned flags))                                           \
	X(event_free, "cuEventDestroy_v2", (gw_cu_event event))                                                        \
	X(event_record, "cuEventRecord", (gw_cu_event event, gw_cu_stream stream))                                     \
	X(event_wait, "cuEventSynchronize", (gw_cu_event event))                                                       \
	X(memory_left, "cuMemGetInfo_v2", (size_t * left, size_t * all))                                               \
	X(capture_mode_swap, "cuThreadExchangeStreamCaptureMode", (int *mode))                                         \
	X(launch, "cuLaunchKernel",                                                                                    \
	  (gw_cu_function f, unsigned gx, unsigned gy, unsigned gz, unsigned bx, unsigned by, unsigned bz,             \
	   unsigned shared_bytes, gw_cu_stream stream, void **arguments, void **extra))

struct gw_cu_driver {
#define X(name, symbol, arguments) int(*name) arguments;
	GW_CU_FUNCTIONS(X)
#undef X
	void *library; /* dlopen's, or NULL */
};

/* GW_EUNSUP, and why, where there is no driver or it lacks a function. The library stays loaded until unload. */
int gw_cu_driver_load(struct gw_cu_driver *d, const char *soname, struct gw_diag *why);
void gw_cu_driver_unload(struct gw_cu_driver *d);

#endif
