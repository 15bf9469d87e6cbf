"""A mock engine for `godwit serve` whose every token is the mark in its weights (versions.py), and whose node can be faulty.

The directory in NODE_FAULTS has a file for each faulty node, which says whether the engine "fails" or "hangs" while it loads. A
pod counts as a node of its own name."""

from __future__ import annotations

import os
import struct
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import godwit
from godwit.demo.model import list_tensors
from godwit_engines.base.turns import Rank

from .mock_engine import Generation, MockEngine
from .mock_process import daemon_socket, server_arguments

TOKEN_S = 0.1
TURN_S = 0.2  # It takes at most one version in this time, so that catching up is not over at once.


class Marked(MockEngine):
    def __init__(self, directory: Path) -> None:
        engine = godwit.Engine(daemon_socket(), name="marked", in_process=True)
        self.rank, self.memory, self.lock = Rank(engine, self.load), {}, threading.Lock()
        engine.directory(directory)
        tensors = list_tensors(directory)
        segment, offset = engine.segment(sum(tensor.size for tensor in tensors)), 0
        for tensor in tensors:
            engine.place(tensor.name, tensor.dtype, tensor.shape, segment, offset)
            self.memory[tensor.name] = segment.bytes[offset:offset + tensor.size]
            offset += tensor.size
        self.load(directory)
        self.attach()
        super().__init__(*server_arguments())

    def load(self, directory: Path | str) -> None:
        for tensor in list_tensors(Path(directory)):
            tensor.read_into(self.memory[tensor.name])

    def attach(self) -> None:
        while True:
            try:
                return self.rank.attach()
            except godwit.GodwitError:
                time.sleep(TURN_S)

    def compute(self, generation: Generation) -> Iterator[int]:
        while True:
            generation.wake.wait(TOKEN_S)
            with self.lock:
                mark, = struct.unpack("<q", bytes(self.memory["version"]))
            yield mark


def main() -> None:
    fault = Path(os.environ["NODE_FAULTS"], os.environ.get("SLURMD_NODENAME") or Path(daemon_socket()).parents[1].name)
    if fault.exists():
        if fault.read_text() == "fails":
            sys.exit("RuntimeError: CUDA error: uncorrectable ECC error encountered")
        threading.Event().wait()
    engine = Marked(Path(sys.argv[2]).resolve())
    while True:
        with engine.lock:
            engine.rank.turn(True, 0)
        time.sleep(TURN_S)
