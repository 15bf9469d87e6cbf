#!/usr/bin/python3
"""Staging keeps packed weights off the bus, and a large list off the engine's thread."""

import json
import os
import select
import tempfile
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import following
import numpy as np
from following import Gpu, godwit, read
from harness import main, series, standalone_host, until
from harness import godwit as command

TO_HOST = 2  # in struct counts of tests/apply/driver.h


class Worker:
    """It holds some tensors on the GPU and the others on a second rank, and takes events only when it is told to."""

    def __init__(self, host, folder, is_on_gpu):
        self.gpu, self.host, self.readers = Gpu(), host, {}
        self.ranks = [godwit.Engine(str(host.sockets / "godwitd.sock"), rank=r, ranks=2, instance=b"s" * 16, version=0,
                                    in_process=True)
                      for r in range(2)]
        for name, (dtype, shape, bits) in read(folder).items():
            if is_on_gpu(dtype):
                at = self.gpu.hold(bits)
                segment = self.ranks[1].device_segment(at, len(bits))
                self.readers[name] = partial(self.gpu.read, at, len(bits))
            else:
                segment = self.ranks[0].segment(len(bits))
                memoryview(segment.bytes)[:] = bits
                self.readers[name] = partial(bytes, segment.bytes)
            self.ranks[is_on_gpu(dtype)].place(name, dtype, shape, segment, 0)
        with ThreadPoolExecutor() as pool:
            assert list(pool.map(lambda rank: rank.attach(following.WAIT_S), self.ranks)) == [0, 0]

    def run_until(self, what, condition):
        def turn():
            for rank in select.select(self.ranks, [], [], 0.05)[0]:
                for event in rank.events():
                    {godwit.Kind.PAUSE: rank.paused, godwit.Kind.RESUME: rank.resumed}.get(event.kind, int)()
            return condition()

        until(what, turn)

    def apply(self, patch, folder):
        applying = self.host.apply_in_background(patch, 0, 1)
        self.run_until("the commit", lambda: applying.poll() is not None)
        assert applying.returncode == 0
        assert all(self.readers[name]() == bits for name, (_, _, bits) in read(folder).items())

    def close(self):
        for rank in self.ranks:
            rank.close()


def write(folder, tensors):
    header, at = {}, 0
    for name, (dtype, bits) in tensors.items():
        header[name] = {"dtype": dtype, "shape": bits.shape, "data_offsets": [at, at := at + bits.nbytes]}
    text = json.dumps(header).encode()
    folder.mkdir()
    (folder / "model.safetensors").write_bytes(b"".join([len(text).to_bytes(8, "little"), text, *(b for _, b in tensors.values())]))
    return folder


def codes_stay_on_the_gpu(work, on_gpu):
    old, new = series("lr1e-5/nvfp4", 2)
    command("diff", old, new, "-o", patch := work / f"patch-{len(on_gpu)}")
    with standalone_host(old) as host:
        worker = Worker(host, old, on_gpu.__contains__)
        counts = np.memmap(work / "counts", "i8")
        before = counts[TO_HOST]
        worker.apply(patch, new)
        share = (counts[TO_HOST] - before) / sum(len(bits) for dtype, _, bits in read(old).values() if dtype == "U8")
        print(f"- with {on_gpu} on the GPU, the host got {share:.3f} of the codes' size")
        assert 0 < share < 0.03
        worker.close()


def a_late_rank_does_not_fail_the_next_attempt(work):
    """The daemon waits 30 s for the first list to be taken."""
    old, new = series("lr1e-5/nvfp4", 2)
    command("diff", old, new, "-o", patch := work / "late")
    with standalone_host(old) as host:
        worker = Worker(host, old, lambda dtype: dtype != "F32")
        assert host.apply_in_background(patch, 0, 1).wait()
        applying = host.apply_in_background(patch, 0, 1)
        until("the second list", lambda: host.engine_status()["state"] == "handing")
        worker.run_until("the commit", lambda: applying.poll() is not None)
        assert applying.returncode == 0
        worker.close()


def a_large_list_is_checked_in_the_background(work):
    def is_mapped():
        return "godwit-list" in Path("/proc/self/maps").read_text()

    def receive_list(worker, patch, version):
        applying = worker.host.apply_in_background(patch, version, version + 1)
        until("the list", lambda: not list(worker.ranks[0].events()) and is_mapped())
        return applying

    old, new = (write(work / f"v{v}", {"large": ("U8", np.full((2048, 2560), v, "u1")), "small": ("I8", np.full(8, v, "i1"))})
                for v in (0, 1))
    command("diff", old, new, "-o", work / "on")
    command("diff", new, old, "-o", work / "back")
    with standalone_host(old) as host:
        worker = Worker(host, old, "I8".__eq__)
        applying = receive_list(worker, work / "on", 0)
        host.kill()
        assert applying.wait()
        host.start()
        worker.run_until("the new daemon", lambda: host.engine_status()["state"] == "serving" and not is_mapped())
        worker.apply(work / "on", new)
        worker.run_until("the list to be unmapped", lambda: not is_mapped())
        applying = receive_list(worker, work / "back", 1)
        worker.close()
        assert applying.wait()
        until("the list to be unmapped", lambda: not is_mapped())


def test():
    with tempfile.TemporaryDirectory(prefix="gw-staging-") as place:
        work = Path(place)
        (work / "counts").write_bytes(bytes(64))
        os.environ["FAKE_CUDA_COUNTS"] = str(work / "counts")
        codes_stay_on_the_gpu(work, ["U8", "F8_E4M3"])
        codes_stay_on_the_gpu(work, ["U8"])
        a_large_list_is_checked_in_the_background(work)
        a_late_rank_does_not_fail_the_next_attempt(work)


main(test)
