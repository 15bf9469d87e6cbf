"""`godwit demo` runs a trainer and several engines on loopback, and compares their weights. __main__.py has the steps."""

import sys
from contextlib import suppress


class DemoError(Exception):
    """The demo cannot continue. `exit_code` is one of those that `godwit help exit-codes` lists."""

    def __init__(self, text: str, exit_code: int = 1) -> None:
        super().__init__(text)
        self.exit_code = exit_code


def complain(error: Exception, verb: str = "demo") -> int:
    """Reports an error, and returns the exit code for it."""
    with suppress(OSError):  # The terminal may be gone.
        print(f"godwit {verb}: {error}", file=sys.stderr, flush=True)
    return error.exit_code if isinstance(error, DemoError) else 1


def human_bytes(size: float) -> str:
    for unit in ("B", "kB", "MB", "GB"):
        if size < 999.95:
            return f"{size:.{0 if unit == 'B' else 1}f} {unit}"
        size /= 1000
    return f"{size:.1f} TB"
