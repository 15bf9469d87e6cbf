/*
 * A device for torch, under its PrivateUse1 key. __init__.py describes its behaviour and builds this file.
 *
 * The device's memory is mapped in the process, so an operator is run by giving the CPU's kernel a host tensor for the
 * same bytes. Everything is in one file, because torch's headers take most of the time of a build.
 */
#include <ATen/EmptyTensor.h>
#include <ATen/core/LegacyTypeDispatch.h>
#include <ATen/core/dispatch/Dispatcher.h>
#include <ATen/detail/PrivateUse1HooksInterface.h>
#include <ATen/ops/_reshape_alias_native.h>
#include <ATen/ops/as_strided_native.h>
#include <ATen/ops/is_set_to_native.h>
#include <ATen/ops/unfold_native.h>
#include <ATen/ops/view_native.h>
#include <c10/core/CPUAllocator.h>
#include <c10/core/impl/DeviceGuardImplInterface.h>
#include <torch/library.h>

#include <cstring>
#include <deque>
#include <dlfcn.h>
#include <map>
#include <mutex>
#include <pthread.h>

namespace
{

using at::IntArrayRef;
using at::Tensor;
using c10::IValue;

const c10::Device DEVICE(c10::kPrivateUse1, 0);
const c10::DispatchKeySet DEVICE_KEYS(c10::DispatchKey::PrivateUse1);

/* --- memory --- */

/* Allocates from a CUDA driver. As in torch's allocator, small blocks share segments and are never given back. */
class DriverMemory
{
	static constexpr size_t ALIGNMENT = 512, SMALL_MAX = 1 << 20, SEGMENT_BYTES = 2 << 20;

	void *library, *context = nullptr;
	std::mutex mutex;
	std::map<char *, size_t> sizes;
	std::map<size_t, std::vector<char *>> unused;
	char *segment = nullptr;
	size_t segment_left = 0;

	template <class... Arguments> void call(const char *name, Arguments... arguments)
	{
		auto function = reinterpret_cast<int (*)(Arguments...)>(dlsym(library, name));

		TORCH_CHECK(function, "the driver has no ", name);
		int error = function(arguments...);
		TORCH_CHECK(!error, name, " has failed with the error ", error);
	}

	template <class... Arguments> void call_in_context(const char *name, Arguments... arguments)
	{
		void *popped;

		call("cuCtxPushCurrent_v2", context);
		call(name, arguments...);
		call("cuCtxPopCurrent_v2", &popped);
	}

	char *allocate_small(size_t bytes)
	{
		if (auto &blocks = unused[bytes]; !blocks.empty()) {
			char *block = blocks.back();

			blocks.pop_back();
			return block;
		}
		if (segment_left < bytes) {
			call_in_context("cuMemAlloc_v2", &segment, SEGMENT_BYTES);
			segment_left = SEGMENT_BYTES;
		}
		segment_left -= bytes;
		return std::exchange(segment, segment + bytes);
	}

      public:
	explicit DriverMemory(const char *path) : library(dlopen(path, RTLD_NOW))
	{
		int device;

		TORCH_CHECK(library, dlerror());
		call("cuInit", 0U);
		call("cuDeviceGet", &device, 0);
		call("cuDevicePrimaryCtxRetain", &context, device);
	}

	void *allocate(size_t bytes)
	{
		std::lock_guard lock(mutex);
		char *block;

		bytes = (bytes + ALIGNMENT - 1) / ALIGNMENT * ALIGNMENT;
		if (bytes <= SMALL_MAX)
			block = allocate_small(bytes);
		else
			call_in_context("cuMemAlloc_v2", &block, bytes);
		sizes[block] = bytes;
		return block;
	}

	void release(void *address)
	{
		std::lock_guard lock(mutex);
		auto block = sizes.extract(static_cast<char *>(address));

		if (!block) /* It is the parent's. */
			return;
		if (block.mapped() <= SMALL_MAX)
			unused[block.mapped()].push_back(block.key());
		else
			call_in_context("cuMemFree_v2", address);
	}

	/* The driver's memory is shared with a child of fork, which must not hand out what its parent uses. */
	void forget()
	{
		sizes.clear();
		unused.clear();
		segment_left = 0;
	}
};

DriverMemory *driver;

struct DeviceAllocator final : c10::Allocator {
	c10::DataPtr allocate(size_t bytes) override
	{
		if (!bytes)
			return {nullptr, DEVICE};
		if (driver) {
			void *block = driver->allocate(bytes);

			return {block, block, [](void *address) { driver->release(address); }, DEVICE};
		}
		c10::DataPtr data = c10::GetDefaultCPUAllocator()->allocate(bytes);

		data.unsafe_set_device(DEVICE);
		return data;
	}

	void copy_data(void *to, const void *from, size_t bytes) const override
	{
		default_copy_data(to, from, bytes);
	}
} device_allocator;

/* Ordinary host memory, whose ranges are remembered for Tensor.is_pinned. */
struct PinnedAllocator final : c10::Allocator {
	static inline std::mutex mutex;
	static inline auto &ends = *new std::map<const char *, const char *>;

	static void release(void *address)
	{
		std::lock_guard lock(mutex);

		ends.erase(static_cast<char *>(address));
		c10::GetDefaultCPUAllocator()->raw_deallocate(address);
	}

	static bool has(const char *address)
	{
		std::lock_guard lock(mutex);
		auto next = ends.upper_bound(address);

		return next != ends.begin() && address < std::prev(next)->second;
	}

	c10::DataPtr allocate(size_t bytes) override
	{
		std::lock_guard lock(mutex);
		auto *block = static_cast<char *>(c10::GetDefaultCPUAllocator()->raw_allocate(bytes));

		ends[block] = block + bytes;
		return {block, block, release, c10::kCPU};
	}

	void copy_data(void *to, const void *from, size_t bytes) const override
	{
		default_copy_data(to, from, bytes);
	}
} pinned_allocator;

void resize_storage(const c10::Storage &storage, size_t bytes)
{
	c10::DataPtr data = device_allocator.allocate(bytes);

	if (size_t kept = std::min(bytes, storage.nbytes()))
		memcpy(data.get(), storage.data(), kept);
	storage.set_data_ptr_noswap(std::move(data));
	storage.set_nbytes(bytes);
}

size_t bytes_needed(const Tensor &tensor)
{
	return at::detail::computeStorageNbytes(tensor.sizes(), tensor.strides(), tensor.itemsize(),
						tensor.storage_offset());
}

void grow_storage(const Tensor &tensor)
{
	if (bytes_needed(tensor) > tensor.storage().nbytes())
		resize_storage(tensor.storage(), bytes_needed(tensor));
}

/* A tensor in `storage` with the shape and the dtype of `like`. */
Tensor view_of(c10::Storage storage, c10::DispatchKeySet keys, const Tensor &like)
{
	Tensor view = at::detail::make_tensor<c10::TensorImpl>(std::move(storage), keys, like.dtype());

	view.unsafeGetTensorImpl()->set_sizes_and_strides(like.sizes(), like.strides(), like.storage_offset());
	view._set_conj(like.is_conj());
	view._set_neg(like.is_neg());
	return view;
}

/* A host tensor for the same bytes, which it keeps alive. If a kernel enlarges it, it moves to host memory. */
Tensor on_host(const Tensor &tensor)
{
	if (!tensor.is_privateuseone())
		return tensor;
	const c10::Storage &storage = tensor.storage();
	auto let_go = [](void *owner) { delete static_cast<c10::Storage *>(owner); };

	TORCH_CHECK(bytes_needed(tensor) <= storage.nbytes(), "the memory of a tensor on the device has been freed");
	c10::DataPtr data(storage.mutable_data(), new c10::Storage(storage), let_go, c10::kCPU);
	return view_of(
		{c10::Storage::use_byte_size_t(), storage.nbytes(), std::move(data), c10::GetCPUAllocator(), true},
		c10::DispatchKeySet(c10::DispatchKey::CPU), tensor);
}

/* --- the stream --- */

/* All work is done at once, except for the copies to the host that nobody has waited for. They are numbered from 1. */
class UnfinishedCopies
{
	struct Copy {
		Tensor to, values;
	};

	std::recursive_mutex mutex;
	std::deque<Copy> copies;
	uintptr_t finished = 0;

      public:
	/* Until the copy is finished, all bits of the destination are set. That is a NaN in most floating-point types.
	 */
	void begin(const Tensor &to, const Tensor &from)
	{
		Tensor values = at::detail::empty_cpu(to.sizes(), to.scalar_type());
		Tensor garbage = at::detail::empty_cpu({}, to.scalar_type());
		Tensor plain = view_of(to.storage(), c10::DispatchKeySet(c10::DispatchKey::CPU), to);

		values.copy_(from);
		memset(garbage.data_ptr(), to.scalar_type() == at::kBool ? 1 : 0xff, garbage.nbytes());
		plain.copy_(garbage);
		std::lock_guard lock(mutex);
		copies.push_back({plain, values});
	}

	uintptr_t last()
	{
		std::lock_guard lock(mutex);

		return finished + copies.size();
	}

	/* The last unfinished copy into the tensor's storage, or 0. */
	uintptr_t last_into(const Tensor &tensor)
	{
		std::lock_guard lock(mutex);

		for (size_t i = copies.size(); i > 0; i--)
			if (copies[i - 1].to.is_alias_of(tensor))
				return finished + i;
		return 0;
	}

	size_t count()
	{
		std::lock_guard lock(mutex);

		return copies.size();
	}

	void finish_through(uintptr_t number)
	{
		/* The dispatch modes of the thread that waits have nothing to do with these copies. */
		c10::impl::ExcludeDispatchKeyGuard no_modes(c10::python_ks |
							    c10::autograd_dispatch_keyset_with_ADInplaceOrView);
		std::deque<Copy>
			done; /* Freeing a tensor may take Python's lock, so it happens after ours is released. */
		std::lock_guard lock(mutex);

		for (; finished < number; finished++) {
			done.push_back(std::move(copies.front()));
			copies.pop_front();
			done.back().to.copy_(done.back().values);
		}
	}

	void finish_all()
	{
		finish_through(last());
	}
};

UnfinishedCopies &unfinished = *new UnfinishedCopies;

/* An event is the number of the last copy before it, plus one, because torch takes 0 for an event never recorded. */
struct Guard final : c10::impl::NoOpDeviceGuardImpl<c10::kPrivateUse1> {
	c10::Device getDevice() const override
	{
		return DEVICE;
	}

	c10::Device exchangeDevice(c10::Device) const override
	{
		return DEVICE;
	}

	c10::Stream getStream(c10::Device) const noexcept override
	{
		return c10::Stream(c10::Stream::DEFAULT, DEVICE);
	}

	c10::Stream getDefaultStream(c10::Device) const override
	{
		return getStream(DEVICE);
	}

	c10::Stream getNewStream(c10::Device, int) const override
	{
		return getStream(DEVICE);
	}

	c10::Stream getStreamFromGlobalPool(c10::Device, bool) const override
	{
		return getStream(DEVICE);
	}

	c10::Stream exchangeStream(c10::Stream) const noexcept override
	{
		return getStream(DEVICE);
	}

	void record(void **event, const c10::Stream &, c10::DeviceIndex, c10::EventFlag) const override
	{
		*event = reinterpret_cast<void *>(unfinished.last() + 1);
	}

	/* A stream that waits for an event does not make the host wait. */
	void block(void *, const c10::Stream &) const override {}

	void synchronizeEvent(void *event) const override
	{
		if (event)
			unfinished.finish_through(reinterpret_cast<uintptr_t>(event) - 1);
	}

	void synchronizeStream(const c10::Stream &) const override
	{
		unfinished.finish_all();
	}

	void synchronizeDevice(c10::DeviceIndex) const override
	{
		unfinished.finish_all();
	}

	/* Asking finishes the work, since a loop that polls would otherwise never end. */
	bool queryEvent(void *event) const override
	{
		synchronizeEvent(event);
		return true;
	}

	bool queryStream(const c10::Stream &stream) const override
	{
		synchronizeStream(stream);
		return true;
	}
};

struct Hooks final : at::PrivateUse1HooksInterface {
	bool isBuilt() const override
	{
		return true;
	}

	bool isAvailable() const override
	{
		return true;
	}

	bool hasPrimaryContext(c10::DeviceIndex) const override
	{
		return true;
	}

	c10::DeviceIndex deviceCount() const override
	{
		return 1;
	}

	c10::DeviceIndex getCurrentDevice() const override
	{
		return DEVICE.index();
	}

	c10::Allocator *getPinnedMemoryAllocator() const override
	{
		return &pinned_allocator;
	}

	bool isPinnedPtr(const void *address) const override
	{
		return PinnedAllocator::has(static_cast<const char *>(address));
	}

	void resizePrivateUse1Bytes(const c10::Storage &storage, size_t bytes) const override
	{
		resize_storage(storage, bytes);
	}
};

/* --- operators that make or move memory --- */

Tensor empty(IntArrayRef sizes, std::optional<at::ScalarType> dtype, std::optional<at::Layout>,
	     std::optional<at::Device>, std::optional<bool> pinned, std::optional<at::MemoryFormat> format)
{
	TORCH_CHECK(!pinned.value_or(false), "only host memory can be pinned");
	return at::detail::empty_generic(sizes, &device_allocator, DEVICE_KEYS, c10::dtype_or_default(dtype), format);
}

Tensor empty_strided(IntArrayRef sizes, IntArrayRef strides, std::optional<at::ScalarType> dtype,
		     std::optional<at::Layout>, std::optional<at::Device>, std::optional<bool> pinned)
{
	TORCH_CHECK(!pinned.value_or(false), "only host memory can be pinned");
	return at::detail::empty_strided_generic(sizes, strides, &device_allocator, DEVICE_KEYS,
						 c10::dtype_or_default(dtype));
}

const Tensor &resize(const Tensor &tensor, IntArrayRef sizes, std::optional<at::MemoryFormat> format)
{
	if (tensor.sizes() != sizes)
		tensor.unsafeGetTensorImpl()->set_sizes_contiguous(sizes);
	if (format)
		tensor.unsafeGetTensorImpl()->empty_tensor_restride(*format);
	grow_storage(tensor);
	return tensor;
}

Tensor &set_to_part(Tensor &tensor, at::Storage storage, int64_t offset, IntArrayRef sizes, IntArrayRef strides)
{
	c10::TensorImpl *impl = tensor.unsafeGetTensorImpl();

	TORCH_CHECK(storage.device() == tensor.device(), "cannot give a tensor on ", tensor.device(), " a storage on ",
		    storage.device());
	impl->set_storage_keep_dtype(std::move(storage));
	if (strides.size() == sizes.size())
		impl->set_sizes_and_strides(sizes, strides);
	else
		impl->set_sizes_contiguous(sizes);
	impl->set_storage_offset(offset);
	grow_storage(tensor);
	return tensor;
}

Tensor &set_to_storage(Tensor &tensor, at::Storage storage)
{
	return set_to_part(tensor, storage, 0, {static_cast<int64_t>(storage.nbytes() / tensor.itemsize())}, {1});
}

Tensor &set_to_tensor(Tensor &tensor, const Tensor &source)
{
	return set_to_part(tensor, source.storage(), source.storage_offset(), source.sizes(), source.strides());
}

Tensor &set_to_nothing(Tensor &tensor)
{
	return set_to_storage(tensor, {c10::Storage::use_byte_size_t(), 0, &device_allocator, true});
}

Tensor &copy(Tensor &to, const Tensor &from, bool non_blocking)
{
	at::AutoDispatchBelowADInplaceOrView plain;

	/* A blocking copy between the host and the device waits for the stream. Any other still runs in its order. */
	if (from.is_cpu() != to.is_cpu() && !non_blocking)
		unfinished.finish_all();
	else if (from.is_cpu())
		unfinished.finish_through(unfinished.last_into(from));

	if (to.is_cpu() && non_blocking)
		unfinished.begin(to, on_host(from));
	else
		on_host(to).copy_(on_host(from));
	return to;
}

/* As between the host and CUDA, `tensor.data = other` may move a tensor. Module.to relies on that. */
bool may_take_data(const Tensor &tensor, const Tensor &other)
{
	return !tensor.is_meta() && !other.is_meta() && tensor.layout() == other.layout();
}

void record_stream(Tensor &, c10::Stream) {}

/* --- all other operators --- */

/* Replaces each tensor in a value, which may be a list or a list of lists. */
IValue map_tensors(const IValue &value, const std::function<Tensor(const Tensor &)> &replace)
{
	if (value.isTensor())
		return value.toTensor().defined() ? IValue(replace(value.toTensor())) : value;
	if (!value.isList())
		return value;
	c10::impl::GenericList list = value.toList().copy();

	for (size_t i = 0; i < list.size(); i++)
		list.set(i, map_tensors(list.get(i), replace));
	return list;
}

/* CUDA's rules for a host tensor among the arguments of an operator that runs on the device. */
bool may_be_on_host(const c10::FunctionSchema &schema, size_t position, const IValue &argument, const Tensor &tensor)
{
	const c10::Argument &declared = schema.arguments()[position];

	if (declared.alias_info() && declared.alias_info()->isWrite())
		return false;
	if (declared.name() == "indices" && argument.isList()) /* as in tensor[indices] */
		return true;
	return argument.isTensor() && tensor.dim() == 0; /* It is passed by value. */
}

/* These give the host a value, or a size that depends on values. */
bool waits_for_stream(const std::string &name)
{
	return name == "aten::_local_scalar_dense" || name == "aten::equal" || name == "aten::nonzero" ||
	       name == "aten::masked_select";
}

/* The tensors of one call of a CPU kernel, and the device tensors that they stand for. */
class Aliases
{
	struct Pair {
		Tensor device, host;
	};

	std::vector<Pair> pairs;

      public:
	Tensor to_host(const Tensor &tensor)
	{
		for (const Pair &pair : pairs)
			if (pair.device.is_same(tensor))
				return pair.host;
		pairs.push_back({tensor, on_host(tensor)});
		return pairs.back().host;
	}

	/* A kernel may give an output argument another shape, and with it other memory. */
	void follow_resizes()
	{
		for (const auto &[device, host] : pairs) {
			if (device.sizes() != host.sizes() || device.strides() != host.strides()) {
				device.unsafeGetTensorImpl()->set_sizes_and_strides(host.sizes(), host.strides());
				grow_storage(device);
			}
			if (device.storage().data() != host.storage().data())
				on_host(device).copy_(host);
		}
	}

	/* A result is an argument, a view of one, or new. */
	Tensor to_device(const Tensor &result)
	{
		for (const Pair &pair : pairs)
			if (pair.host.is_same(result))
				return pair.device;
		for (const Pair &pair : pairs)
			if (pair.host.is_alias_of(result))
				return view_of(pair.device.storage(), DEVICE_KEYS, result);
		size_t bytes = result.storage().nbytes();
		c10::Storage storage(c10::Storage::use_byte_size_t(), bytes, &device_allocator, true);

		if (bytes)
			memcpy(storage.mutable_data(), result.storage().data(), bytes);
		return view_of(std::move(storage), DEVICE_KEYS, result);
	}
};

void run_on_host(const c10::OperatorHandle &op, torch::jit::Stack *stack)
{
	const c10::FunctionSchema &schema = op.schema();
	const size_t first = stack->size() - schema.arguments().size();
	at::AutoDispatchBelowADInplaceOrView plain;
	Aliases aliases;

	for (size_t i = first; i < stack->size(); i++) {
		IValue &argument = (*stack)[i];

		if (argument.isDevice())
			argument = c10::Device(c10::kCPU);
		argument = map_tensors(argument, [&](const Tensor &tensor) {
			if (tensor.is_privateuseone())
				return aliases.to_host(tensor);
			TORCH_CHECK(may_be_on_host(schema, i - first, argument, tensor),
				    "Expected all tensors to be on the same device, but ", schema.name(),
				    " has its argument ", schema.arguments()[i - first].name(), " on ", tensor.device(),
				    " and others on ", DEVICE);
			return tensor;
		});
	}
	if (waits_for_stream(schema.name()))
		unfinished.finish_all();
	op.redispatchBoxed(c10::DispatchKeySet(c10::DispatchKey::CPU), stack);
	aliases.follow_resizes();
	for (size_t i = first; i < stack->size(); i++)
		(*stack)[i] = map_tensors((*stack)[i], [&](const Tensor &result) { return aliases.to_device(result); });
}

torch::CppFunction on_host_kernel()
{
	return torch::CppFunction::makeFromBoxedFunction<&run_on_host>();
}

/* Torch warns whenever a kernel is replaced. */
struct Silence final : c10::WarningHandler {
	void process(const c10::Warning &) override {}
};

void use_driver(std::string path)
{
	TORCH_CHECK(!driver, "the device has a driver already");
	driver = new DriverMemory(path.c_str());
	pthread_atfork(nullptr, nullptr, [] { driver->forget(); });
}

} // namespace

TORCH_LIBRARY(second_device, m)
{
	c10::SetAllocator(c10::kPrivateUse1, &device_allocator);
	c10::impl::registerDeviceGuard(c10::kPrivateUse1, new Guard);
	at::RegisterPrivateUse1HooksInterface(new Hooks);
	m.def("use_driver", use_driver);
}

TORCH_LIBRARY_IMPL(aten, PrivateUse1, m)
{
	m.impl("empty.memory_format", empty);
	m.impl("empty_strided", empty_strided);
	m.impl("resize_", resize);
	m.impl("set_", set_to_nothing);
	m.impl("set_.source_Storage", set_to_storage);
	m.impl("set_.source_Storage_storage_offset", set_to_part);
	m.impl("set_.source_Tensor", set_to_tensor);
	m.impl("copy_", copy);
	m.impl("_has_compatible_shallow_copy_type", may_take_data);
	m.impl("record_stream", record_stream);
	m.impl("as_strided", at::native::as_strided_tensorimpl);
	m.impl("view", at::native::view);
	m.impl("_reshape_alias", at::native::_reshape_alias);
	m.impl("unfold", at::native::unfold);
	m.impl("is_set_to", at::native::is_set_to);
	m.impl("convolution", on_host_kernel());
	m.impl("convolution_backward", on_host_kernel());
}

/* For CUDA, dispatch modes do not see this question. */
TORCH_LIBRARY_IMPL(aten, AutogradPrivateUse1, m)
{
	m.impl("_has_compatible_shallow_copy_type", may_take_data);
}

/* Gloo knows nothing of the device, so the collectives get host tensors too. */
TORCH_LIBRARY_IMPL(c10d, PrivateUse1, m)
{
	Silence silence;
	c10::WarningUtils::WarningHandlerGuard quiet(&silence);

	for (const c10::OperatorName &op : c10::Dispatcher::singleton().getAllOpNames())
		if (op.getNamespace() == "c10d")
			m.impl(c10::toString(op).c_str(), on_host_kernel());
}

TORCH_LIBRARY_IMPL(_, PrivateUse1, m)
{
	m.fallback(on_host_kernel());
}

/* These are not operators, because a dispatch mode or a profiler should not see them. */
extern "C" void second_device_synchronize()
{
	unfinished.finish_all();
}

extern "C" size_t second_device_unfinished_copies()
{
	return unfinished.count();
}
