"""What the tests of trainers share: weights of every dtype, a trainer host, and islands whose memory is looked at."""
import json
import logging
import os
import secrets
import struct
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Callable, Dict, Iterator, List, Mapping, Sequence, Tuple, TypeVar

import numpy as np
from procs import Failed
from sanitizer import preload_runtime

from .fleet import POLICY, Fleet
from .host import Host
from .paths import BUILD, TOP
from .stories import check

os.environ.setdefault("GODWIT_LIBRARY", str(BUILD / ".libs/libgodwit.so.0"))
preload_runtime(os.environ["GODWIT_LIBRARY"])
sys.path.insert(0, str(TOP / "contrib/python"))
# A busy machine can make any rank wait, so those lines go to stderr instead of the handlers with which tests read the log.
logging.getLogger("godwit.waits").propagate = False

import example  # noqa: E402
import godwit  # noqa: E402

PORT = 17604
Specs = Dict[str, Tuple[str, Tuple[int, ...]]]
T = TypeVar("T")


class Weights(Dict[str, Any]):
    """The trainer's view: random bits, NaNs among them, as unsigned integers. Shapes are in storage elements."""

    def __init__(self, specs: Specs, seed: int = 1) -> None:
        self.specs, self.rng = specs, np.random.default_rng(seed)
        for name, (dtype, shape) in specs.items():
            width = np.dtype(godwit._NUMPY[dtype]).itemsize
            self[name] = self.rng.integers(0, 256**width, shape, f"u{width}")

    def step(self, share: float = 0.004) -> "Weights":
        for bits in self.values():
            flat = bits.reshape(-1)
            flat[self.rng.integers(0, max(flat.size, 1), int(np.ceil(flat.size * share)))] += flat.dtype.type(1)
        return self

    def save(self, folder: Path) -> Path:
        header, at = {}, 0
        for name, (dtype, shape) in self.specs.items():
            shape = (*shape[:-1], 2 * shape[-1]) if dtype == "F4" else shape
            header[name] = {"dtype": dtype, "shape": shape, "data_offsets": [at, at + self[name].nbytes]}
            at += self[name].nbytes
        text = json.dumps(header).encode()
        folder.mkdir(exist_ok=True)
        (folder / "config.json").write_text("{}")
        (folder / "model.safetensors").write_bytes(
            struct.pack("<Q", len(text)) + text + b"".join(bits.tobytes() for bits in self.values()))
        return folder


class Island:
    """A host that joins now, with an engine in this process that starts from what the mesh gave it."""

    def __init__(self, trainer: Host, gate: bool = False, policy: str = "") -> None:
        fleet, name = trainer.fleet, f"island-{len(trainer.fleet.hosts)}"
        self.host = fleet.add_host(name, "eu", name, policy or fleet.policy)
        if gate:
            self.host.open_gate()
        self.host.join(trainer)
        folder, at = fleet.current(self.host).resolve(), 0
        self.engine = fleet.at_end.enter_context(godwit.Engine(str(self.host.sockets / "godwitd.sock")))
        memory = example.load(self.engine, folder).bytes
        self.bits = {}
        for tensor, _, _, bits in example.checkpoint(folder):
            self.bits[tensor] = memory[at:at + len(bits)]
            at += (len(bits) + 63) // 64 * 64
        self.engine.attach(timeout=60)

    def follow(self, version: int, run: str) -> None:
        end = time.monotonic() + 60
        while self.engine.version != version or (run and self.engine.run.hex() != run):
            check(time.monotonic() < end, f"{self.host.name} is at {self.engine.version}, not {version}")
            for event in self.engine.events(timeout=0.02):
                if event.kind is godwit.Kind.PAUSE:
                    self.engine.paused()
                elif event.kind is godwit.Kind.RESUME:
                    self.engine.resumed()
                elif event.kind is godwit.Kind.RELOAD:
                    for name, _, _, bits in example.checkpoint(Path(event.text)):
                        self.bits[name][:] = bits
                    self.engine.reloaded()

    def equals(self, version: int, weights: Mapping[str, Any], run: str = "") -> None:
        self.follow(version, run)
        wrong = [name for name in {*weights, *self.bits} if weights[name].tobytes() != self.bits[name].tobytes()]
        check(not wrong, f"version {version} on {self.host.name} differs from the trainer's view in {wrong}")


@contextmanager
def trainer_host(further: Sequence[str] = (), /, **publish: str) -> Iterator[Host]:
    """It is the daemon that publishers find by default. Its release key may also sign the `further` precisions."""
    with Fleet(regions=["eu", "us"], policies=[POLICY, *(f"{POLICY}.{name}" for name in further)]) as fleet:
        host = fleet.trainer
        host.publishes = [POLICY]
        host.set("publish", listen=f"{host.address}:{PORT}", secret=str(secret(fleet.root / "secret")), **publish)
        fleet.start_trainer()
        os.environ["GODWIT_RUN"] = str(host.sockets)
        yield host
        host.stop()


def secret(path: Path) -> Path:
    path.touch(0o600)
    path.write_bytes(secrets.token_bytes(32))
    return path


def from_afar(host: Host) -> Dict[str, Any]:
    """Arguments of a publisher on another host."""
    return {"daemon": f"{host.address}:{PORT}", "secret": host.fleet.root / "secret"}


def together(ranks: Sequence[godwit.Publisher], work: Callable[[int, godwit.Publisher], T]) -> List[T]:
    with ThreadPoolExecutor(len(ranks)) as pool:
        return list(pool.map(work, range(len(ranks)), ranks))


def flip(path: Path, at: int = -2000) -> None:
    """The file keeps its size and its time of modification."""
    before = path.stat()
    with path.open("r+b") as file:
        file.seek(at, os.SEEK_END)
        byte = file.read(1)[0]
        file.seek(at, os.SEEK_END)
        file.write(bytes([byte ^ 1]))
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


@contextmanager
def refused(*words: str) -> Iterator[None]:
    try:
        yield
    except godwit.GodwitError as e:
        check(all(w in str(e) for w in words), f"refused without naming {words}: {e}")
    else:
        raise Failed(f"not refused: {words}")
