"""Holds a worker at one moment of a commit, so that a test can act exactly there.

While the file PROBE_HOLD contains `paused` or `resumed`, a worker that is about to tell its daemon so creates the same name with
the suffix `.reached`, and waits until the file is gone.
"""

from __future__ import annotations

import contextlib
import functools
import os
import time
from pathlib import Path


def register() -> None:
    import godwit

    file = Path(os.environ["PROBE_HOLD"])

    def held(tell):
        @functools.wraps(tell)
        def hold_and_tell(engine: godwit.Engine) -> None:
            with contextlib.suppress(FileNotFoundError):
                while file.read_text() == tell.__name__:
                    file.with_suffix(".reached").touch()
                    time.sleep(0.01)
            tell(engine)
        return hold_and_tell

    godwit.Engine.paused, godwit.Engine.resumed = held(godwit.Engine.paused), held(godwit.Engine.resumed)
