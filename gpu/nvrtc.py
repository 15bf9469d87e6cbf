"""Compiles the kernels with NVRTC 12.8 from PyPI, which has no complete nvcc 12. Drivers before 580 cannot load the code
of CUDA 13, although engines that are built for CUDA 12 run on them.

    nvrtc.py --release      prints the release of CUDA
    nvrtc.py --check        only looks for errors in the source, which is much faster
    nvrtc.py OUTPUT         writes the fatbin
"""

import ctypes
import sys
from importlib import metadata
from pathlib import Path

TOP = Path(__file__).resolve().parent.parent
REQUIREMENTS = {"libnvrtc.so.12": "nvidia-cuda-nvrtc-cu12==12.8.*", "libnvfatbin.so.12": "nvidia-nvfatbin-cu12==12.8.*"}
ARCHITECTURES = ("80", "90", "100")  # as in configure.ac

# NVRTC has no standard headers. It defines size_t, ptrdiff_t, va_list and NULL itself.
HEADERS = {"stddef.h": "", "stdarg.h": "", "stdint.h": "#pragma once\n" + "".join(
    f"typedef signed {name} int{bits}_t;\ntypedef unsigned {name} uint{bits}_t;\n#define UINT{bits}_MAX {2 ** bits - 1}{suffix}\n"
    for bits, name, suffix in ((8, "char", ""), (16, "short", ""), (32, "int", "U"), (64, "long", "UL")))}


def load(name: str) -> ctypes.CDLL:
    try:
        files = metadata.files(REQUIREMENTS[name].partition("=")[0]) or []
        return ctypes.CDLL(next(str(file.locate()) for file in files if file.name == name))
    except (metadata.PackageNotFoundError, StopIteration, OSError) as error:
        sys.exit(f"Cannot load {name}: {error}. Run: {sys.executable} -m pip install {' '.join(map(repr, REQUIREMENTS.values()))}")


NVRTC, FATBIN = map(load, REQUIREMENTS)


def call(name: str, *arguments: object) -> None:
    if code := getattr(NVRTC if name.startswith("nvrtc") else FATBIN, name)(*arguments):
        sys.exit(f"Cannot compile the kernels, because {name} returned the error {code}.")


def strings(*texts: str) -> object:
    return (ctypes.c_char_p * len(texts))(*(text.encode() for text in texts))


def result_of(getter: str, handle: ctypes.c_void_p, sizer: str = "") -> bytes:
    size = ctypes.c_size_t()
    call(sizer or f"{getter}Size", handle, ctypes.byref(size))
    buffer = ctypes.create_string_buffer(size.value)
    call(getter, handle, buffer)
    return buffer.raw


def compile_for(architecture: str, *more_options: str) -> ctypes.c_void_p:
    program = ctypes.c_void_p()
    # The headers of the host's code declare functions that have no execution space.
    options = [f"-arch=sm_{architecture}", "-std=c++20", "-default-device", "-fmad=false", f"-I{TOP}", f"-I{TOP / 'src'}",
               *more_options]
    call("nvrtcCreateProgram", ctypes.byref(program), (TOP / "gpu/kernels.cu").read_bytes(), b"kernels.cu", len(HEADERS),
         strings(*HEADERS.values()), strings(*HEADERS))
    if NVRTC.nvrtcCompileProgram(program, len(options), strings(*options)):
        sys.exit(result_of("nvrtcGetProgramLog", program).rstrip(b"\0").decode(errors="replace"))
    return program


def build_fatbin() -> bytes:
    """Like the one from nvcc, it is not compressed, and has PTX for later architectures."""
    fatbin = ctypes.c_void_p()
    call("nvFatbinCreate", ctypes.byref(fatbin), strings("-compress=false"), ctypes.c_size_t(1))
    for architecture in ARCHITECTURES:
        program = compile_for(architecture)
        code = result_of("nvrtcGetCUBIN", program)
        call("nvFatbinAddCubin", fatbin, code, ctypes.c_size_t(len(code)), architecture.encode(), b"kernels")
    code = result_of("nvrtcGetPTX", program)
    call("nvFatbinAddPTX", fatbin, code, ctypes.c_size_t(len(code)), architecture.encode(), b"kernels", b"")
    return result_of("nvFatbinGet", fatbin, "nvFatbinSize")


if sys.argv[1:] == ["--release"]:
    major, minor = ctypes.c_int(), ctypes.c_int()
    call("nvrtcVersion", ctypes.byref(major), ctypes.byref(minor))
    print(f"{major.value}.{minor.value}")
elif sys.argv[1:] == ["--check"]:
    compile_for(ARCHITECTURES[0], "--fdevice-syntax-only")
elif len(sys.argv) == 2 and not sys.argv[1].startswith("-"):
    Path(sys.argv[1]).write_bytes(build_fatbin())
else:
    sys.exit(__doc__)
