/*
 * Compares driver.h with the toolkit's cuda.h. Every build with nvcc compiles this file, and nothing of it is linked.
 */
#include <cstddef>
#include <string_view>
#include <type_traits>

#include <cuda.h>

extern "C" {
#include "gpu/driver.h"
}

/* --- functions --- */

/* Both are passed alike. A pointer to void stands for any pointer, and others point to things that are alike. */
template <class Ours, class Theirs> constexpr bool alike()
{
	if constexpr (std::is_pointer_v<Ours> != std::is_pointer_v<Theirs>)
		return false;
	else if constexpr (!std::is_pointer_v<Ours>)
		return sizeof(Ours) == sizeof(Theirs) && std::is_class_v<Ours> == std::is_class_v<Theirs>;
	else if constexpr (std::is_void_v<std::remove_pointer_t<Ours>>)
		return true;
	else
		return alike<std::remove_pointer_t<Ours>, std::remove_pointer_t<Theirs>>();
}

template <class... Ours, class... Theirs> constexpr bool same_arguments(int (*)(Ours...), CUresult (*)(Theirs...))
{
	if constexpr (sizeof...(Ours) == sizeof...(Theirs))
		return (alike<Ours, Theirs>() && ...);
	else
		return false;
}

#define X(name, symbol, arguments) constexpr std::string_view symbol_of_##name = symbol;
GW_CU_FUNCTIONS(X)
#undef X

/* cuda.h defines a function's documented name as a macro for its current symbol, such as cuMemAlloc_v2. */
#define TEXT(symbol) #symbol
#define SAME_FUNCTION(name, documented)                                                                                \
	static_assert(symbol_of_##name == TEXT(documented), #name ": cuda.h calls another symbol");                    \
	static_assert(same_arguments(decltype(gw_cu_driver::name)(), documented), #name ": other arguments");          \
	constexpr bool compared_with_cuda_h_##name = true;

/* Before CUDA 13, cuDeviceGetUuid is not a macro but an older function, which gives MIG instances their GPU's UUID. */
SAME_FUNCTION(driver_version, cuDriverGetVersion)
SAME_FUNCTION(init, cuInit)
SAME_FUNCTION(error_text, cuGetErrorString)
SAME_FUNCTION(device_count, cuDeviceGetCount)
SAME_FUNCTION(device_get, cuDeviceGet)
SAME_FUNCTION(device_name, cuDeviceGetName)
SAME_FUNCTION(device_memory, cuDeviceTotalMem)
SAME_FUNCTION(device_attribute, cuDeviceGetAttribute)
SAME_FUNCTION(context_retain, cuDevicePrimaryCtxRetain)
SAME_FUNCTION(context_release, cuDevicePrimaryCtxRelease)
SAME_FUNCTION(context_push, cuCtxPushCurrent)
SAME_FUNCTION(context_pop, cuCtxPopCurrent)
SAME_FUNCTION(module_load, cuModuleLoadData)
SAME_FUNCTION(module_unload, cuModuleUnload)
SAME_FUNCTION(module_function, cuModuleGetFunction)
SAME_FUNCTION(alloc, cuMemAlloc)
SAME_FUNCTION(release, cuMemFree)
SAME_FUNCTION(alloc_in_order, cuMemAllocAsync)
SAME_FUNCTION(release_in_order, cuMemFreeAsync)
SAME_FUNCTION(to_device, cuMemcpyHtoDAsync)
SAME_FUNCTION(to_host, cuMemcpyDtoHAsync)
SAME_FUNCTION(copy, cuMemcpyDtoDAsync)
SAME_FUNCTION(fill, cuMemsetD32Async)
SAME_FUNCTION(host_register, cuMemHostRegister)
SAME_FUNCTION(host_address, cuMemHostGetDevicePointer)
SAME_FUNCTION(host_unregister, cuMemHostUnregister)
SAME_FUNCTION(device_uuid, cuDeviceGetUuid_v2)
SAME_FUNCTION(pointer_attribute, cuPointerGetAttribute)
SAME_FUNCTION(address_range, cuMemGetAddressRange)
SAME_FUNCTION(ipc_get, cuIpcGetMemHandle)
SAME_FUNCTION(ipc_open, cuIpcOpenMemHandle)
SAME_FUNCTION(ipc_close, cuIpcCloseMemHandle)
SAME_FUNCTION(memory_of, cuMemRetainAllocationHandle)
SAME_FUNCTION(memory_export, cuMemExportToShareableHandle)
SAME_FUNCTION(memory_import, cuMemImportFromShareableHandle)
SAME_FUNCTION(memory_properties, cuMemGetAllocationPropertiesFromHandle)
SAME_FUNCTION(memory_release, cuMemRelease)
SAME_FUNCTION(range_reserve, cuMemAddressReserve)
SAME_FUNCTION(range_free, cuMemAddressFree)
SAME_FUNCTION(range_map, cuMemMap)
SAME_FUNCTION(range_unmap, cuMemUnmap)
SAME_FUNCTION(range_access, cuMemSetAccess)
SAME_FUNCTION(stream_new, cuStreamCreate)
SAME_FUNCTION(stream_free, cuStreamDestroy)
SAME_FUNCTION(stream_wait, cuStreamSynchronize)
SAME_FUNCTION(event_new, cuEventCreate)
SAME_FUNCTION(event_free, cuEventDestroy)
SAME_FUNCTION(event_record, cuEventRecord)
SAME_FUNCTION(event_wait, cuEventSynchronize)
SAME_FUNCTION(memory_left, cuMemGetInfo)
SAME_FUNCTION(capture_mode_swap, cuThreadExchangeStreamCaptureMode)
SAME_FUNCTION(launch, cuLaunchKernel)

#define X(name, symbol, arguments) static_assert(compared_with_cuda_h_##name);
GW_CU_FUNCTIONS(X)
#undef X

/* --- types --- */

#define SAME_TYPE(ours, theirs) static_assert(sizeof(ours) == sizeof(theirs) && alignof(ours) == alignof(theirs));
#define SAME_FIELD(ours, field, theirs, their_field)                                                                   \
	static_assert(offsetof(ours, field) == offsetof(theirs, their_field) &&                                        \
		      sizeof(ours::field) == sizeof(theirs::their_field));

SAME_TYPE(int, CUresult)
SAME_TYPE(gw_cu_ptr, CUdeviceptr)
SAME_TYPE(gw_cu_memory, CUmemGenericAllocationHandle)
SAME_TYPE(gw_cu_uuid, CUuuid)
SAME_TYPE(gw_cu_ipc_handle, CUipcMemHandle)
SAME_TYPE(gw_cu_location, CUmemLocation)
SAME_FIELD(gw_cu_location, type, CUmemLocation, type)
SAME_FIELD(gw_cu_location, id, CUmemLocation, id)
SAME_TYPE(gw_cu_access, CUmemAccessDesc)
SAME_FIELD(gw_cu_access, to, CUmemAccessDesc, location)
SAME_FIELD(gw_cu_access, how, CUmemAccessDesc, flags)
SAME_TYPE(gw_cu_properties, CUmemAllocationProp)
SAME_FIELD(gw_cu_properties, type, CUmemAllocationProp, type)
SAME_FIELD(gw_cu_properties, handle_types, CUmemAllocationProp, requestedHandleTypes)
SAME_FIELD(gw_cu_properties, location, CUmemAllocationProp, location)
SAME_FIELD(gw_cu_properties, none, CUmemAllocationProp, win32HandleMetaData)
SAME_FIELD(gw_cu_properties, flags, CUmemAllocationProp, allocFlags)

/* --- values --- */

#define SAME_VALUE(ours, theirs) static_assert(int(ours) == int(theirs));

SAME_VALUE(GW_CU_OUT_OF_MEMORY, CUDA_ERROR_OUT_OF_MEMORY)
SAME_VALUE(GW_CU_NO_DEVICE, CUDA_ERROR_NO_DEVICE)
SAME_VALUE(GW_CU_NO_BINARY, CUDA_ERROR_NO_BINARY_FOR_GPU)
SAME_VALUE(GW_CU_LAZY_PEERS, CU_IPC_MEM_LAZY_ENABLE_PEER_ACCESS)
SAME_VALUE(GW_CU_BY_DESCRIPTOR, CU_MEM_HANDLE_TYPE_POSIX_FILE_DESCRIPTOR)
SAME_VALUE(GW_CU_READ_WRITE, CU_MEM_ACCESS_FLAGS_PROT_READWRITE)
SAME_VALUE(GW_CU_MULTIPROCESSORS, CU_DEVICE_ATTRIBUTE_MULTIPROCESSOR_COUNT)
SAME_VALUE(GW_CU_CAPABILITY_MAJOR, CU_DEVICE_ATTRIBUTE_COMPUTE_CAPABILITY_MAJOR)
SAME_VALUE(GW_CU_CAPABILITY_MINOR, CU_DEVICE_ATTRIBUTE_COMPUTE_CAPABILITY_MINOR)
SAME_VALUE(GW_CU_HAS_POOLS, CU_DEVICE_ATTRIBUTE_MEMORY_POOLS_SUPPORTED)
SAME_VALUE(GW_CU_NO_TIMING, CU_EVENT_DISABLE_TIMING)
SAME_VALUE(GW_CU_CAPTURE_RELAXED, CU_STREAM_CAPTURE_MODE_RELAXED)
SAME_VALUE(GW_CU_MAP_TO_DEVICE, CU_MEMHOSTREGISTER_DEVICEMAP)
SAME_VALUE(GW_CU_IS_DEVICE, CU_MEM_LOCATION_TYPE_DEVICE)
SAME_VALUE(GW_CU_ORDINAL_OF, CU_POINTER_ATTRIBUTE_DEVICE_ORDINAL)
SAME_VALUE(GW_CU_HAS_IPC_HANDLE, CU_POINTER_ATTRIBUTE_IS_LEGACY_CUDA_IPC_CAPABLE)
GW_CU_UNSUPPORTED(SAME_VALUE)
#if CUDA_VERSION >= 12080 /* Older releases lack some of them. */
GW_CU_STICKY(SAME_VALUE)
#endif
