#!/usr/bin/python3
"""Ranks encode the tiles that they hold, and the daemon holds only those that straddle them."""
from __future__ import annotations

import contextlib
import mmap
import os
import re
import signal
import socket
import struct
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
from harness import POLICY, Host, check, main
from harness.publishing import PORT, Island, Specs, Weights, from_afar, refused, together, trainer_host

from godwit import Published, Publisher

SPECS: Specs = {
    "embed_tokens.weight": ("BF16", (4800, 512)),  # Its tiles are ranges of rows.
    "lm_head.weight": ("BF16", (4800, 512)),
    "l.down_proj.weight": ("U8", (1200, 4096)),  # Its tiles lie side by side, and depend on those of the scales.
    "l.down_proj.weight_scale": ("U8", (1200, 512)),
    "l.experts.down_proj": ("BF16", (12, 192, 256)),
}
MODEL_BYTES = 16_500_000
Layout = Callable[[str], "tuple[int, int] | None"]
"""Along which axis a tensor is cut, and by how many ranks the slices are rotated. None means that no rank puts it."""


def whole_tiles(name: str) -> tuple[int, int] | None:
    return None if name == "lm_head.weight" else (int("down_proj" in name), 0)


def by_rows(name: str) -> tuple[int, int] | None:
    return None if name == "lm_head.weight" else (0, 0)


def scales_elsewhere(name: str) -> tuple[int, int] | None:
    return (1, 1) if name.endswith("scale") else whole_tiles(name)


class Relay:
    """Passes the ranks' connections on to the daemon, and counts the bytes in both directions."""

    def __init__(self, host: Host) -> None:
        self.host, self.sizes = host, [0]
        self.connections = self.resets = self._countdown = 0
        self.listener = socket.create_server((host.address, 0))
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        while True:
            rank = self.listener.accept()[0]
            self.connections += 1
            with contextlib.suppress(OSError):
                daemon = socket.create_connection((self.host.address, PORT))
                for end, other in (rank, daemon), (daemon, rank):
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    threading.Thread(target=self._copy, args=(end, other), daemon=True).start()
            del rank

    def reset_after(self, count: int) -> None:
        """The connection that carries that chunk from now on is reset instead."""
        self._countdown = count

    def _copy(self, source: socket.socket, target: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 20):
                self.sizes.append(len(data))
                self._countdown -= 1
                if not self._countdown:
                    self.resets += 1
                    for end in source, target:
                        end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                    break
                target.sendall(data)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)

    def ranks(self, count: int, **options: Any) -> list[Publisher]:
        where = from_afar(self.host) | {"daemon": f"{self.host.address}:{self.listener.getsockname()[1]}"}
        self.sizes.clear()
        return [Publisher(rank=rank, ranks=count, **where, **options) for rank in range(count)]


def step(w: Weights) -> Weights:
    w.step()
    w["lm_head.weight"] = w["embed_tokens.weight"].copy()
    return w


def put_share(version: Any, rank: int, ranks: int, w: Weights, layout: Layout) -> None:
    for name, bits in w.items():
        if cut := layout(name):
            axis, share = cut[0], (rank + cut[1]) % ranks
            first, end = (bits.shape[axis] * i // ranks for i in (share, share + 1))
            version.put(name, bits.take(range(first, end), axis), [first * (a == axis) for a in range(bits.ndim)])


def put(p: Publisher, w: Weights, layout: Layout, number: int | None = None, **flags: bool) -> None:
    with p.version(number, wait=False, **flags) as version:
        put_share(version, p.rank, p.ranks, w, layout)


def publish(ranks: list[Publisher], w: Weights, layout: Layout, number: int | None = None, **flags: bool) -> Published:
    """One thread serves all ranks, so none may wait for another's next call."""
    for p in ranks:
        put(p, w, layout, number, **flags)
    answers = {p.wait() for p in reversed(ranks)}
    check(len(answers) == 1, f"the ranks were told {answers}")
    return answers.pop()


def held_bytes(host: Host) -> int:
    """The memory that the daemon's base has taken."""
    held = 0
    for descriptor in Path(f"/proc/{host.process.pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):  # Another descriptor has been closed meanwhile.
            held += 512 * descriptor.stat().st_blocks if "godwit-base" in os.readlink(descriptor) else 0
    return held


def owners(host: Host, w: Weights, island: Island, relay: Relay) -> None:
    ranks = relay.ranks(4, checkpoint=host.fleet.root / "v0")
    for _ in range(2):
        done = publish(ranks, step(w), whole_tiles)
        check(not held_bytes(host), f"the daemon holds {held_bytes(host)} bytes, although the ranks own all tiles")
        island.equals(done.version, w)
    check(sum(relay.sizes) < 3 * done.patch_bytes, f"ranks with the checkpoint exchanged {sum(relay.sizes)} bytes for {done}")
    for layout in scales_elsewhere, by_rows, whole_tiles:
        for _ in range(2):
            island.equals(publish(ranks, step(w), layout).version, w)
        held = held_bytes(host)
        check(not held if layout is whole_tiles else 0 < held < MODEL_BYTES / 2, f"{layout.__name__}: the daemon holds {held} bytes")


def restarts(host: Host, w: Weights, island: Island, relay: Relay) -> None:
    for options in {}, {"checkpoint": host.fleet.root / "v0"}:
        ranks = relay.ranks(2, **options)
        check(publish(ranks, w, whole_tiles, ranks[0].newest).already, "ranks that hold the newest version changed it")
        check(sum(relay.sizes) < MODEL_BYTES / 100, f"they exchanged {sum(relay.sizes)} bytes to prove that")
        island.equals(publish(ranks, step(w), whole_tiles).version, w)
    ranks = relay.ranks(3)
    island.equals(publish(ranks, step(w), by_rows).version, w)
    check(sum(relay.sizes) > MODEL_BYTES / 2, "ranks with later weights did without old bits")
    ranks = relay.ranks(4)
    island.equals(publish(ranks, step(w), whole_tiles).version, w)
    relay.sizes.clear()
    step(w)
    for p in ranks[:3]:
        put(p, w, whole_tiles)
    with ranks[3].version(wait=False) as version:
        host.kill()
        host.start()
        for name, bits in w.items():
            if cut := whole_tiles(name):
                version.put(name, np.split(bits, 4, cut[0])[3], [n * 3 // 4 * (a == cut[0]) for a, n in enumerate(bits.shape)])
    island.equals(min(p.wait().version for p in ranks), w)
    check(sum(relay.sizes) < MODEL_BYTES / 10, f"the copies did not outlive the daemon: {sum(relay.sizes)} bytes")


def shared_base(host: Host) -> None:
    """One model is in memory, however many publishers hold each weight."""
    def private_bytes() -> int:
        return 1024 * int(Path("/proc/self/status").read_text().split("RssAnon:")[1].split()[0])

    w, kept = Weights({"large": ("I16", (4096, 6144))}), []
    model_bytes = w["large"].nbytes
    for counts in [4], [1, 1, 1]:  # Replicas, and the workers of a pool that take turns.
        with Publisher(f"shared-{len(counts)}", checkpoint=w.save(host.fleet.root / "shared")) as first:
            first.publish(w.step())
        check(not held_bytes(host), "the daemon holds a base for a single rank")
        before = private_bytes()
        for count in counts:
            kept += (ranks := [Publisher(rank=r, ranks=count) for r in range(count)])
            w.step()
            together(ranks, lambda _, p: p.publish(w))
        check(private_bytes() - before < model_bytes, f"{counts} ranks have taken {private_bytes() - before} bytes")
        check(model_bytes <= held_bytes(host) < 1.2 * model_bytes, f"the daemon holds {held_bytes(host)} bytes")
        check(host.publish(POLICY, w.save(host.fleet.root / "shared"))["already"], "other bits were published than were put")
        kept.clear()


def dead_rank(host: Host, w: Weights, island: Island) -> None:
    """The rank has ended the version in the background, and the daemon still needs its tiles."""
    ready, ended = os.pipe()
    step(w)
    if not (child := os.fork()):
        try:
            put(rank := Publisher(rank=1, ranks=2, **from_afar(host)), w, whole_tiles, background=True)
            os.write(ended, b"x")
            rank.wait()
        finally:
            os._exit(1)
    os.close(ended)
    with refused("rank 1 disconnected"), Publisher(rank=0, ranks=2).version() as version:
        put_share(version, 0, 2, w, whole_tiles)
        os.read(ready, 1)
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)
    island.equals(publish([Publisher(rank=r, ranks=2) for r in range(2)], w, whole_tiles).version, w)


def damage_copies(bits: Any) -> None:
    """Flips a bit wherever private memory has the first MiB of these bits, aligned like a rank's copy. To the weights
    themselves that is only another change, and the island's engine has its weights in shared memory."""
    start, copies = bits.tobytes()[:1 << 20], []
    spans = re.findall(r"^(\w+)-(\w+) rw-p \w+ 00:00 0 *(?:\[heap\])?$", Path("/proc/self/maps").read_text(), re.M)
    with open("/proc/self/mem", "r+b", buffering=0) as memory:
        def read(at: int, size: int) -> bytes:
            try:
                return os.pread(memory.fileno(), size, at)
            except OSError:  # The page has been unmapped since.
                return b""

        # Larger ranges are a sanitizer's shadow.
        for at, end in ((int(a, 16), int(b, 16)) for a, b in spans if int(b, 16) - int(a, 16) < 1 << 33):
            while at < end:
                data = read(at, min(end - at, 1 << 16))
                places = (at + found.start() for found in re.finditer(re.escape(start[:64]), data))
                copies += [address for address in places if address % 64 == 0 and read(address, len(start)) == start]
                at += len(data) or mmap.PAGESIZE
        check(copies, "the rank's copy was not found")
        flipped = bytes([start[512] ^ 1])
        for address in copies:
            with contextlib.suppress(OSError):
                os.pwrite(memory.fileno(), flipped, address + 512)


def damaged_copy(host: Host, w: Weights, island: Island, name: str, of_second_rank: Any) -> None:
    ranks = [Publisher(rank=0, ranks=2), Publisher(rank=1, ranks=2, **from_afar(host))]
    publish(ranks, step(w), whole_tiles)
    damage_copies(w[name][of_second_rank])
    step(w)

    def fails(_: int, p: Publisher) -> None:
        with refused(f"copy of the previous {name} is damaged"):
            put(p, w, whole_tiles)
            p.wait()

    together(ranks, fails)
    island.equals(publish(ranks, w, whole_tiles).version, w)


def packed_ties(host: Host) -> None:
    """The embeddings' bodies depend on the embeddings' scales, so they would not decode as the head's."""
    w = Weights({f"{name}.weight{part}": ("U8", (64, columns)) for name in ("embed_tokens", "lm_head")
                 for part, columns in (("", 512), ("_scale", 64))})
    w["lm_head.weight"] = w["embed_tokens.weight"].copy()
    with Publisher("packed", checkpoint=w.save(host.fleet.root / "packed")) as p:
        step(w)
        with refused("tied to lm_head.weight"):
            p.publish({name: bits for name, bits in w.items() if name.startswith("embed")}, partial=True)
        check(p.publish(w).changed, "the complete version changed nothing")


def many_tensors(host: Host) -> None:
    """Workers write the tables in sections, of which some are empty. The tensor table takes several blocks of the object."""
    w = Weights({f"{i:04}.{'long' * 150}.{'weight' if i % 4 else 'frozen'}": ("U8", (8, 64)) for i in range(3000)})
    with Publisher("many", checkpoint=w.save(host.fleet.root / "many"), keep="*.frozen") as p:
        trained = {name: bits for name, bits in w.items() if name.endswith("weight")}
        for name in (changed := [name for name in trained if not "0400" < name < "1700"]):
            w[name] += w.rng.integers(1, 256, (8, 64), "u1")
        done = p.publish(trained)
    check(done.changed == 512 * len(changed), f"it is {done}")
    host.stop()
    host.start()
    check(host.publish(POLICY, w.save(host.fleet.root / "many"))["already"], "the store has other bits than were put")


def sizes_by_order(host: Host, run: str, *ways: dict[str, bool]) -> list[int]:
    """The ranks' tensors change at different rates. Each step flips the same bits, and the ranks end it in another order."""
    rates, sizes = (0.001, 0.002, 0.004, 0.005, 0.006), []
    w = Weights({f"layers.{rank}.weight": ("U8", (1024, 1024)) for rank in range(len(rates))})
    flips = [w.rng.random((1024, 1024)) < rate for rate in rates]
    where = from_afar(host)
    Publisher(run=run, checkpoint=w.save(host.fleet.root / run)).close()

    def send(rank: int, p: Publisher) -> Published:
        with p.version(wait=False, **flags) as version:
            all_begun.wait(60)
            time.sleep(0.03 * order.index(str(rank)))
            version.put(*list(w.items())[rank])
        return p.wait()

    for flags in ways:  # noqa: B007
        ranks, all_begun = [Publisher(rank=r, ranks=len(rates), **where) for r in range(len(rates))], threading.Barrier(len(rates))
        for order in "01234", "43210", "04132", "12340", "30421":  # noqa: B007
            for bits, flip in zip(w.values(), flips):
                bits[flip] ^= 1
            sizes.append(together(ranks, send)[0].patch_bytes)
    return sizes


def orders(host: Host) -> None:
    sizes = sizes_by_order(host, "orders", {}, {"background": True})
    # A rank that is held up for a second in the first version is not awaited, so that version's size depends on the clock.
    check(max(sizes[1:]) < 1.01 * min(sizes), f"the order of the ranks changes the size of a patch: {sizes}")
    print(f"in any order of the ranks, a patch has {min(sizes)} to {max(sizes)} bytes")


def dense_bands(host: Host) -> None:
    """A band with so many changes is divided among a rank's threads, whether its tiles lie side by side or in a row."""
    w = Weights({f"l.{name}_proj.weight": ("BF16", (2048, 2048)) for name in ("down", "up")})
    for bits in w.values():
        bits[:] = bits & 0x81ff | 0x3c00
    with Publisher("dense", checkpoint=w.save(host.fleet.root / "dense"), **from_afar(host)) as publisher:
        published = [publisher.publish(w.step(share)) for share in (0.05, 0.12, 0.5)][-1]
    (island := Island(host)).equals(published.version, w, published.run)
    island.host.stop()


def test() -> None:
    with trainer_host() as host:
        w = step(Weights(SPECS))
        Publisher(checkpoint=w.save(host.fleet.root / "v0")).close()
        island, relay = Island(host), Relay(host)
        owners(host, w, island, relay)
        print("the daemon holds only tiles that straddle ranks, or whose scales are elsewhere")
        restarts(host, w, island, relay)
        print("new ranks prove their weights or get the old bits, and copies outlive the daemon")
        dead_rank(host, w, island)
        damaged_copy(host, w, island, "embed_tokens.weight", np.s_[2400:])
        damaged_copy(host, w, island, "l.down_proj.weight", np.s_[:, 2048:])
        print("a dead rank and a damaged copy fail one version")
        island.host.stop()
        orders(host)
        many_tensors(host)
        packed_ties(host)
        dense_bands(host)
        shared_base(host)
        print("replicas and short-lived processes on the daemon's host share its base")


if __name__ == "__main__":
    main(test)
