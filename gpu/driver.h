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

enum { GW_CU_OUT_OF_MEMORY = 2, GW_CU_NO_DEVICE = 100, GW_CU_NO_BINARY = 209 };
enum { GW_CU_LAZY_PEERS = 1, GW_CU_BY_DESCRIPTOR = 1, GW_CU_READ_WRITE = 3 };
enum { GW_CU_MULTIPROCESSORS = 16, GW_CU_CAPABILITY_MAJOR = 75, GW_CU_CAPABILITY_MINOR = 76, GW_CU_HAS_POOLS = 115 };
enum { GW_CU_NO_TIMING = 2, GW_CU_CAPTURE_RELAXED = 2, GW_CU_MAP_TO_DEVICE = 2 };
enum { GW_CU_IS_DEVICE = 1 };				  /* CUmemLocation.type */
enum { GW_CU_ORDINAL_OF = 9, GW_CU_HAS_IPC_HANDLE = 10 }; /* attributes of a pointer, int each */

/* Results that say that this host's driver or GPU cannot run the kernels. */
#define GW_CU_UNSUPPORTED(X)                                                                                           \
	X(34, CUDA_ERROR_STUB_LIBRARY)                                                                                 \
	X(100, CUDA_ERROR_NO_DEVICE)                                                                                   \
	X(200, CUDA_ERROR_INVALID_IMAGE)                                                                               \
	X(209, CUDA_ERROR_NO_BINARY_FOR_GPU)                                                                           \
	X(218, CUDA_ERROR_INVALID_PTX)                                                                                 \
	X(221, CUDA_ERROR_JIT_COMPILER_NOT_FOUND)                                                                      \
	X(222, CUDA_ERROR_UNSUPPORTED_PTX_VERSION)                                                                     \
	X(223, CUDA_ERROR_JIT_COMPILATION_DISABLED)                                                                    \
	X(803, CUDA_ERROR_SYSTEM_DRIVER_MISMATCH)                                                                      \
	X(804, CUDA_ERROR_COMPAT_NOT_SUPPORTED_ON_DEVICE)

/* Sticky errors: after one of them, a process cannot use CUDA until it is restarted. */
#define GW_CU_STICKY(X)                                                                                                \
	X(214, CUDA_ERROR_ECC_UNCORRECTABLE)                                                                           \
	X(220, CUDA_ERROR_NVLINK_UNCORRECTABLE)                                                                        \
	X(226, CUDA_ERROR_CONTAINED)                                                                                   \
	X(700, CUDA_ERROR_ILLEGAL_ADDRESS)                                                                             \
	X(702, CUDA_ERROR_LAUNCH_TIMEOUT)                                                                              \
	X(709, CUDA_ERROR_CONTEXT_IS_DESTROYED)                                                                        \
	X(710, CUDA_ERROR_ASSERT)                                                                                      \
	X(714, CUDA_ERROR_HARDWARE_STACK_ERROR)                                                                        \
	X(715, CUDA_ERROR_ILLEGAL_INSTRUCTION)                                                                         \
	X(716, CUDA_ERROR_MISALIGNED_ADDRESS)                                                                          \
	X(717, CUDA_ERROR_INVALID_ADDRESS_SPACE)                                                                       \
	X(718, CUDA_ERROR_INVALID_PC)                                                                                  \
	X(719, CUDA_ERROR_LAUNCH_FAILED)                                                                               \
	X(721, CUDA_ERROR_TENSOR_MEMORY_LEAK)                                                                          \
	X(810, CUDA_ERROR_MPS_CLIENT_TERMINATED)                                                                       \
	X(911, CUDA_ERROR_EXTERNAL_DEVICE)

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

/* name, the driver's symbol, arguments; all return CUresult, 0 for success. driver_check.cc lists them too. */
#define GW_CU_FUNCTIONS(X)                                                                                             \
	X(driver_version, "cuDriverGetVersion", (int *version))                                                        \
	X(init, "cuInit", (unsigned flags))                                                                            \
	X(error_text, "cuGetErrorString", (int error, const char **text))                                              \
	X(device_count, "cuDeviceGetCount", (int *n))                                                                  \
	X(device_get, "cuDeviceGet", (int *device, int ordinal))                                                       \
	X(device_name, "cuDeviceGetName", (char *name, int bytes, int device))                                         \
	X(device_memory, "cuDeviceTotalMem_v2", (size_t * bytes, int device))                                          \
	X(device_attribute, "cuDeviceGetAttribute", (int *out, int attribute, int device))                             \
	X(context_retain, "cuDevicePrimaryCtxRetain", (gw_cu_context * context, int device))                           \
	X(context_release, "cuDevicePrimaryCtxRelease_v2", (int device))                                               \
	X(context_push, "cuCtxPushCurrent_v2", (gw_cu_context context))                                                \
	X(context_pop, "cuCtxPopCurrent_v2", (gw_cu_context * context))                                                \
	X(module_load, "cuModuleLoadData", (gw_cu_module * module, const void *image))                                 \
	X(module_unload, "cuModuleUnload", (gw_cu_module module))                                                      \
	X(module_function, "cuModuleGetFunction", (gw_cu_function * f, gw_cu_module module, const char *name))         \
	X(alloc, "cuMemAlloc_v2", (gw_cu_ptr * p, size_t bytes))                                                       \
	X(release, "cuMemFree_v2", (gw_cu_ptr p))                                                                      \
	X(alloc_in_order, "cuMemAllocAsync", (gw_cu_ptr * p, size_t bytes, gw_cu_stream stream))                       \
	X(release_in_order, "cuMemFreeAsync", (gw_cu_ptr p, gw_cu_stream stream))                                      \
	X(to_device, "cuMemcpyHtoDAsync_v2", (gw_cu_ptr to, const void *from, size_t bytes, gw_cu_stream stream))      \
	X(to_host, "cuMemcpyDtoHAsync_v2", (void *to, gw_cu_ptr from, size_t bytes, gw_cu_stream stream))              \
	X(copy, "cuMemcpyDtoDAsync_v2", (gw_cu_ptr to, gw_cu_ptr from, size_t bytes, gw_cu_stream stream))             \
	X(fill, "cuMemsetD32Async", (gw_cu_ptr at, unsigned value, size_t words, gw_cu_stream stream))                 \
	X(host_register, "cuMemHostRegister_v2", (void *p, size_t bytes, unsigned flags))                              \
	X(host_address, "cuMemHostGetDevicePointer_v2", (gw_cu_ptr * address, void *p, unsigned flags))                \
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

/* Says which release of CUDA the driver supports, and which one compiled the kernels. */
void gw_cu_versions(const struct gw_cu_driver *d, struct gw_diag *text);
/* GW_EUNSUP, and why, if the driver is too old for the kernels. */
int gw_cu_check_version(const struct gw_cu_driver *d, struct gw_diag *why);

int gw_cu_is_unsupported(int result);
/* Remembers the result if it is this process's first sticky error. Any thread may call these two. */
void gw_cu_note(int result);
/* The name of that error, or NULL. */
const char *gw_cu_fault(void);

#endif
