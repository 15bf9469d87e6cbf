"""What a worker tells `godwit health` about itself."""

from __future__ import annotations

import contextlib
import logging
import select
import threading
from collections.abc import Callable, Iterable
from typing import Any

import godwit

__all__ = ["Notices", "wait_for_input"]

log = logging.getLogger("godwit")

_EVERY_S = 2
"""The daemon forgets a notice after 10 s."""
_HARMLESS = {godwit.Notice.FALLBACK, godwit.Notice.HOOK_MISSING, godwit.Notice.COST}


def wait_for_input(files: Iterable[Any], seconds: float) -> bool:
    """select() would refuse descriptors above 1023, which a worker with hundreds of open shards has."""
    poll = select.poll()
    for file in files:
        poll.register(file, select.POLLIN)
    return bool(poll.poll(1000 * seconds))


class Notices:
    """Repeats each notice for as long as it is true, also to a daemon that starts later. `check` is called before each round."""

    def __init__(self, socket: str, check: Callable[[], None] = lambda: None) -> None:
        self._socket, self._check = socket, check
        self._texts: dict[godwit.Notice, str] = {}
        self._closed = threading.Event()
        threading.Thread(target=self._repeat, name="godwit-notices", daemon=True).start()

    def set(self, code: godwit.Notice, text: str) -> None:
        """Programs act on the code (proto/ATTACH.md), so the text is free. An empty text withdraws the notice."""
        if text == self._texts.get(code, ""):
            return
        self._texts = self._texts | {code: text}
        if text:
            log.log(logging.WARNING if code in _HARMLESS else logging.ERROR, "godwit: %s", text)
            self._send()

    def close(self) -> None:
        self._closed.set()

    def _send(self) -> None:
        for code, text in self._texts.items():
            if text:
                with contextlib.suppress(godwit.GodwitError):  # No daemon may be listening yet.
                    godwit.notice(self._socket, code, text)

    def _repeat(self) -> None:
        while not self._closed.wait(_EVERY_S):
            self._check()
            self._send()
