#!/usr/bin/python3
"""Sticky CUDA errors, over the driver of tests/apply: the gate closes, no reply has a wrong version, and the host serves again."""

from __future__ import annotations

import contextlib
import json
import os
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import BUILD, DemoEngine, Failed, Fleet, Process, main, series
from gated import Gated

KERNELS = {"staging": "any", "commit": "gw_kernel_write", "scrub": "any"}
ERROR = "CUDA context has failed with CUDA_ERROR_ILLEGAL_ADDRESS"
WAIT_S = 60


def one_tensor(source: Path, to: Path) -> Path:
    """A checkpoint with only one of the source's tensors, because emulated kernels are slow."""
    name, data = "model.layers.0.self_attn.q_proj.weight", (source / "model.safetensors").read_bytes()
    start = 8 + int.from_bytes(data[:8], "little")
    row = json.loads(data[8:start])[name]
    first, end = row["data_offsets"]
    header = json.dumps({name: row | {"data_offsets": [0, end - first]}}).encode()
    to.mkdir()
    (to / "model.safetensors").write_bytes(len(header).to_bytes(8, "little") + header + data[start + first:start + end])
    return to


class Story:
    def __init__(self, fleet: Fleet) -> None:
        self.fleet, self.faults = fleet, fleet.root / "faults"
        self.versions = [one_tensor(source, fleet.root / source.name) for source in series("lr1e-6/bf16", 4)]
        self.faults.mkdir()
        os.environ.update(LD_LIBRARY_PATH=f"{BUILD}/tests/apply/.libs", FAKE_CUDA_FAULTS=str(self.faults))
        self.host = self.fleet.islands[0]
        self.host.open_gate()
        self.fleet.start_mesh()
        self.newest = self.fleet.publish(self.versions[0])["version"]
        self.engine = DemoEngine(self.host, self.fleet.current(self.host), ranks=2)
        self.start_engine("--memory", "gpu")
        self.gate = Gated(self.fleet, self.host, self.engine, print)
        fleet.at_end.callback(self.gate.front.end)

    def start_engine(self, *options: str) -> None:
        self.engine.kill()
        self.engine.options = list(options)
        self.engine.start()
        self.wait_served()

    def wait_served(self) -> None:
        self.fleet.wait(f"version {self.newest} is served", WAIT_S, lambda: self.host.served() == self.newest)

    def serves(self) -> None:
        self.wait_served()
        self.fleet.wait("the gate opens", WAIT_S, self.gate.is_ready)
        assert self.gate.computed(self.gate.ask(1)) == [(self.newest, 1)]

    def publish(self) -> None:
        self.newest = self.fleet.publish(self.versions[(self.newest + 1) % 4])["version"]

    def fault(self, process: Process, when: str) -> None:
        order = self.faults / f"{process.pid}.{KERNELS[when]}"
        order.touch()
        if when == "scrub":
            self.host.call("scrub", ok=range(1, 9))
        else:
            self.publish()
        self.fleet.wait(f"a fault during {when}", WAIT_S, lambda: not order.exists())

    @contextlib.contextmanager
    def requests(self) -> Iterator[None]:
        """They may be refused or broken off. Any reply must have been computed by the versions that it names."""
        replies, asking = [], True

        def ask() -> None:
            while asking:
                with contextlib.suppress(Failed):
                    replies.append(self.gate.ask(2))

        with ThreadPoolExecutor(1) as pool:
            asker = pool.submit(ask)
            try:
                self.fleet.wait("a first reply", WAIT_S, lambda: bool(replies))
                assert replies[0].status == 200, replies[0]
                yield
            finally:
                asking = False
            asker.result()
        assert [self.gate.computed(reply) for reply in replies if reply.status == 200]

    def closes_and_says(self, words: str) -> None:
        def says() -> bool:
            return words in " ".join(self.host.call("health", ok=(0, 4)).split())

        self.fleet.wait(f"health says: {words}", WAIT_S, says)
        self.fleet.wait("the gate closes", WAIT_S, lambda: not self.gate.is_ready())
        assert self.gate.ask(1, wait_ms=0).status == 503

    def in_the_daemon(self, when: str) -> None:
        """Neither process is restarted: the engine side restores its weights, and writes them from then on."""
        engine, before = self.engine.process, self.newest
        assert engine.popen
        seen = len(engine.log.read_text())
        if when == "commit":
            with self.requests():
                self.fault(self.host.process, when)
                self.serves()
            assert f"resume version {before}" in engine.log.read_text()[seen:], "the engine side did not undo the write"
        else:
            engine.send(signal.SIGSTOP)  # so that it cannot attach again before the gate has been seen
            self.fault(self.host.process, when)
            self.closes_and_says(f"the daemon's {ERROR}")
            engine.popen.send_signal(signal.SIGCONT)
            self.serves()
        said = engine.log.read_text()[seen:]
        assert "cannot use GPUs until it is restarted" in said and "poisoned" not in said, said
        self.publish()
        self.serves()
        self.host.stop()
        self.engine.kill()
        self.host.start()
        self.host.wait_up()
        self.start_engine("--memory", "gpu")
        self.serves()

    def in_the_engine(self, when: str) -> None:
        self.start_engine("--memory", "gpu", "--in-process")
        self.serves()
        seen = len(self.engine.process.log.read_text())
        # Outside a pause, a request could meet the fault first, and the engine would then abort before Godwit reports it.
        with self.requests() if when == "commit" else contextlib.nullcontext():
            self.fault(self.engine.process, when)
            self.fleet.wait("the engine ends with an error", WAIT_S, self.engine.refused)
        assert f"poisoned: The engine's {ERROR}" in self.engine.process.log.read_text()[seen:]
        self.closes_and_says(f"The engine's {ERROR}")
        self.start_engine("--memory", "gpu", "--in-process")
        self.serves()


def test() -> None:
    with Fleet({"us": 1}) as fleet:
        s = Story(fleet)
        for step in (s.in_the_daemon, s.in_the_engine):
            for when in KERNELS:
                step(when)
                print(f"- a fault {step.__name__.replace('_', ' ')} during {when}", flush=True)


if __name__ == "__main__":
    main(test)
