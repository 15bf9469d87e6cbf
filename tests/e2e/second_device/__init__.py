"""A second torch device for tests on a machine without a GPU. It follows CUDA's rules, and computes with the CPU's kernels.

    device = second_device.install()
    weight = torch.ones(4, device=device)

- An operator refuses to mix its tensors with the host's, except for scalars and indices. NumPy cannot have its memory.
- A copy to the host with `non_blocking=True` leaves garbage in its destination until the host waits. It waits by synchronising the
  device, a stream or a later event, by a blocking copy in either direction, or by asking for a value, as `Tensor.item` does.
  All other work is done when its call returns, and all streams are the same one.
- It is torch's accelerator, so `torch.accelerator` and pinned memory work. `torch.second` has the usual part of `torch.cuda`.
- Autograd, DTensor and FSDP2 work. A process group with the backend "gloo" takes the tensors of both devices.

The first use with each release of torch compiles device.cc into the build directory. check.py tests it.
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import functools
import hashlib
import os
import subprocess
from pathlib import Path
from types import ModuleType

import torch
import torch.distributed as dist
from harness.paths import BUILD

TYPE = "second"
SOURCE = Path(__file__).with_name("device.cc")


def build() -> Path:
    """Returns the library for this torch. Of several processes that need it at once, one compiles it."""
    home = Path(torch.__file__).parent
    key = hashlib.sha256(f"{home} {torch.__version__} {torch.version.git_version}".encode() + SOURCE.read_bytes()).hexdigest()[:16]
    library = BUILD / "second-device" / f"{key}.so"
    library.parent.mkdir(exist_ok=True)
    with library.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not library.exists():
            unfinished = library.with_suffix(".tmp")
            subprocess.run([*os.environ.get("CXX", "g++").split(), "-std=c++23", "-Wall", "-shared", "-fPIC", SOURCE, "-o", unfinished,
                            "-isystem", home / "include", f"-L{home}/lib", "-lc10", "-ltorch_cpu", "-ldl"], check=True)
            unfinished.rename(library)
    return library


@functools.cache
def _library() -> ctypes.CDLL:
    library = ctypes.CDLL(str(build()))
    library.second_device_unfinished_copies.restype = ctypes.c_size_t
    return library


def synchronize(device=None) -> None:
    _library().second_device_synchronize()


def unfinished_copies() -> int:
    """The number of copies to the host that nobody has waited for."""
    return _library().second_device_unfinished_copies()


def _device_module(device: torch.device) -> ModuleType:
    module = ModuleType(f"torch.{TYPE}")
    answers = {"is_available": True, "is_initialized": True, "_is_in_bad_fork": False, "device_count": 1, "current_device": 0,
               "get_amp_supported_dtype": [torch.bfloat16, torch.float16], "set_device": None, "set_stream": None, "empty_cache": None,
               "manual_seed": None, "manual_seed_all": None}  # Random numbers come from the host's generator.
    vars(module).update({name: lambda *args, answer=answer, **kwargs: answer for name, answer in answers.items()})
    module.synchronize = synchronize
    module.Stream = module.current_stream = module.default_stream = lambda *args, **kwargs: torch.Stream(device)
    module.Event = lambda *args, **kwargs: torch.Event(device)
    module.stream = module.device = lambda which: contextlib.nullcontext()
    module.get_rng_state = lambda device=None: torch.get_rng_state()
    module.set_rng_state = lambda state, device=None: torch.set_rng_state(state)
    return module


@functools.cache
def install() -> torch.device:
    """Adds the device to torch for the rest of the process's life. It must precede the first backward pass and process group."""
    _library()
    torch.utils.rename_privateuse1_backend(TYPE)
    device = torch.device(TYPE, 0)
    torch._register_device_module(TYPE, _device_module(device))
    torch.utils.generate_methods_for_privateuse1_backend(for_storage=True)
    dist.Backend.backend_capability["gloo"].append(TYPE)
    dist.Backend.default_device_backend_map[TYPE] = "gloo"
    return device


def use_driver(library: Path) -> None:
    """From now on, memory comes from that libcuda, so that libgodwit takes it for a GPU's. The host must be able to read it."""
    install()
    torch.ops.second_device.use_driver(str(library))
