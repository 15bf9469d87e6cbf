"""Finds libgodwit."""

import ctypes
import os


def open_library() -> ctypes.CDLL:
    try:
        return ctypes.CDLL(os.environ.get("GODWIT_LIBRARY", "libgodwit.so.0"))
    except OSError as error:
        raise OSError(f"{error}. Install Godwit and run ldconfig, or set GODWIT_LIBRARY to the path of libgodwit.so.0.") from None
