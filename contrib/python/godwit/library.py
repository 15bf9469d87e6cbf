"""Finds libgodwit: the one that GODWIT_LIBRARY names, or else the wheel's own, or else the system's."""

import contextlib
import ctypes
import os

SONAME = "libgodwit.so.0"
BUNDLED = os.path.join(os.path.dirname(os.path.abspath(__file__)), "lib", SONAME)


def open_library() -> ctypes.CDLL:
    try:
        library = ctypes.CDLL(os.environ.get("GODWIT_LIBRARY") or (BUNDLED if os.path.exists(BUNDLED) else SONAME))
    except OSError as error:
        raise OSError(f"{error}. Install Godwit's wheel, which contains the library, or install Godwit on the system and run "
                      f"ldconfig, or set GODWIT_LIBRARY to the path of {SONAME}.") from None
    if not hasattr(library, "godwit_publisher_put_from_gpu"):  # Release 0.6.0 added it.
        raise OSError(f"{library._name} is not libgodwit 0.6.0 or later. Upgrade Godwit, or set GODWIT_LIBRARY to a newer {SONAME}.")
    return library


def library_file() -> str:
    """The path of the library that `open_library` loads."""
    address = ctypes.cast(open_library().godwit_engine_notice, ctypes.c_void_p).value or 0
    with open("/proc/self/maps", errors="surrogateescape") as maps:
        for span, *rest in (line.rstrip("\n").split(maxsplit=5) for line in maps):
            start, end = (int(number, 16) for number in span.split("-"))
            if start <= address < end:
                return rest[-1]
    return ""


# Ray starts workers in advance, so a worker's job begins when it loads the library (proto/PUBLISH.md, "Jobs"). If that waited for
# the publisher, a rank 0 that makes its own late would seem to be of a later job than the other ranks.
if "RAY_RAYLET_PID" in os.environ:
    with contextlib.suppress(OSError):  # Its first use reports the error.
        open_library()
