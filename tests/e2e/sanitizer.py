"""Lets a test load a library of a build with sanitizers into its own Python process."""

import os
import re
import subprocess
import sys
from pathlib import Path

NO_LEAK_CHECK = ":detect_leaks=0"


def runtimes_of(library: str | Path) -> str:
    linked = subprocess.run(["ldd", "-r", library], capture_output=True, text=True).stdout
    if re.search(r"undefined symbol: __(a|t|ub)san_", linked):
        print(f"SKIP: Python cannot load {library}, because the compiler did not link it with a shared sanitizer runtime")
        sys.exit(77)
    return " ".join(re.findall(r"=> (\S*/lib(?:a|t|ub)san\.so\S*)", linked))


def environment_for(library: str | Path) -> dict[str, str]:
    """Returns the variables with which another Python process loads the library."""
    runtimes = runtimes_of(library)
    preload = {"LD_PRELOAD": runtimes, "ASAN_OPTIONS": os.environ.get("ASAN_OPTIONS", "") + NO_LEAK_CHECK}
    return {"GODWIT_LIBRARY": str(library)} | (preload if runtimes else {})


def preload_runtime(library: str | Path) -> None:
    """Restarts this script with the sanitizer runtimes that the library needs. It does nothing in an ordinary build.

    The runtime must be loaded before the C library to watch the heap. Leaks are not checked in this process, because Python
    does not free its memory at exit. Child processes get the original environment, and so keep their leak check.
    """
    runtimes = runtimes_of(library)
    if not runtimes:
        return
    options = os.environ.get("ASAN_OPTIONS", "")
    if os.environ.get("LD_PRELOAD") != runtimes:
        os.execve(sys.executable, sys.orig_argv, dict(os.environ, LD_PRELOAD=runtimes, ASAN_OPTIONS=options + NO_LEAK_CHECK))
    del os.environ["LD_PRELOAD"]
    os.environ["ASAN_OPTIONS"] = options.removesuffix(NO_LEAK_CHECK)
