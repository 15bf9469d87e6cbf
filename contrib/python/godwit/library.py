"""Finds libgodwit: the one that GODWIT_LIBRARY names, or else the wheel's own, or else the system's."""

import ctypes
import os

SONAME = "libgodwit.so.0"
BUNDLED = os.path.join(os.path.dirname(os.path.abspath(__file__)), "lib", SONAME)


def open_library() -> ctypes.CDLL:
    try:
        return ctypes.CDLL(os.environ.get("GODWIT_LIBRARY") or (BUNDLED if os.path.exists(BUNDLED) else SONAME))
    except OSError as error:
        raise OSError(f"{error}. Install Godwit's wheel, which contains the library, or install Godwit on the system and run "
                      f"ldconfig, or set GODWIT_LIBRARY to the path of {SONAME}.") from None
