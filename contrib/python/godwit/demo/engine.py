"""The demo's inference engine. It holds weights in memory and follows versions as a real engine does, but computes nothing."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import numpy as np

from .. import Engine, GodwitError, Kind
from . import DemoError
from .model import Bytes, list_tensors

_TIMED_OUT = -10
_ALIGNMENT = 64
_COMPARED_AT_ONCE = 1 << 22


class DemoEngine(Engine):
    def __init__(self, host: str, sockets: Path) -> None:
        super().__init__(str(sockets / "godwitd.sock"), name="demo")
        self.host = host
        self.memory: dict[str, Bytes] = {}

    def load(self, checkpoint: Path) -> None:
        """Loads the checkpoint that the host's daemon wrote into memory that is shared with that daemon."""
        tensors = list_tensors(checkpoint.resolve())
        segment, offset = self.segment(sum(tensor.size + _ALIGNMENT for tensor in tensors)), 0
        for tensor in tensors:
            self.place(tensor.name, tensor.dtype, tensor.shape, segment, offset)
            self.memory[tensor.name] = segment.bytes[offset:offset + tensor.size]
            tensor.read_into(self.memory[tensor.name])
            offset += tensor.size + -tensor.size % _ALIGNMENT

    def try_to_attach(self) -> bool:
        """Waits only briefly for the daemon to verify the weights, so that the caller notices if that daemon dies."""
        try:
            self.attach(timeout=0.2)
        except GodwitError as error:
            if error.code != _TIMED_OUT:
                raise
            return False
        return True

    def handle_events(self) -> None:
        for event in self.events():
            if event.kind is Kind.PAUSE:
                self.paused()
            elif event.kind is Kind.RESUME:
                self.resumed()
            elif event.kind is Kind.RELOAD:
                for tensor in list_tensors(Path(event.text)):
                    tensor.read_into(self.memory[tensor.name])
                self.reloaded()
            elif event.kind in (Kind.POISONED, Kind.REFUSED):
                raise DemoError(f"Godwit stopped the engine on {self.host}: {event.text or 'its weights failed a check'}", 6)

    def first_difference(self, expected: Mapping[str, Bytes]) -> str | None:
        """Compares every byte, without relying on Godwit's fingerprints. Returns None if all are equal."""
        for name in sorted({*expected, *self.memory}):
            ours, theirs = self.memory.get(name), expected.get(name)
            if ours is None or theirs is None or ours.size != theirs.size:
                return f"the tensor {name} is missing on one side, or has another size"
            for start in range(0, ours.size, _COMPARED_AT_ONCE):
                differs = ours[start:start + _COMPARED_AT_ONCE] != theirs[start:start + _COMPARED_AT_ONCE]
                if differs.any():
                    at = start + int(np.argmax(differs))
                    return f"byte {at} of {name} is {ours[at]:#04x} instead of {theirs[at]:#04x}"
        return None
