"""What a publisher asks of a GPU to quantise matrices to NVFP4. It needs PyTorch, and prints the sums as JSON.

    device_work.py ROWSxCOLUMNS[,ROWSxCOLUMNS] ...

Each argument lists the matrices that share a global scale. The sums under "peaks" are those of the hooks' pass that finds it.
The real operations run, and each counts with all the memory that it reads and writes, as if the GPU had no cache.
The host's time is that of the same operations on a tiny matrix, and of checking a row of the real size.
"""
import json
import sys
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest import mock

import torch
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

sys.path[:0] = [str(Path(__file__).resolve().parents[3] / "contrib" / package) for package in ("python", "trainers")]
from godwit._nvfp4 import Arithmetic
from godwit._quantising import has_right_sample
from godwit._version import Slicing
from godwit.library import open_library
from godwit_trainers.shares import Replicas, _Share

SECTOR_BYTES, GLOBAL_SCALE, REPEATS = 32, 2.0**-14, 200


def bytes_moved(tensor: torch.Tensor) -> int:
    """Memory moves whole sectors, so a gap that is shorter than one moves too."""
    run, count = tensor.itemsize, 1
    for stride, size in sorted(zip(tensor.stride(), tensor.shape, strict=True)):
        if count == 1 and stride * tensor.itemsize < run + SECTOR_BYTES:
            run += (size - 1) * stride * tensor.itemsize
        else:
            count *= size
    return count * -(-run // SECTOR_BYTES) * SECTOR_BYTES


class Counting(TorchDispatchMode):
    def __init__(self, sums: Counter[str]) -> None:
        super().__init__()
        self.sums = sums

    def __torch_dispatch__(self, operator: Any, _: Any, args: Any = (), kwargs: Any = None) -> Any:
        out = operator(*args, **kwargs or {})
        if not operator.is_view:
            self.sums["launches"] += 1
            self.sums["device_bytes"] += sum(bytes_moved(t) for t in tree_leaves((args, kwargs, out)) if isinstance(t, torch.Tensor))
        return out


def processor_seconds(work: Callable[[], object]) -> float:
    work()
    start = time.thread_time()
    for _ in range(REPEATS):
        work()
    return (time.thread_time() - start) / REPEATS


def add_matrix(sums: Any, rows: int, columns: int) -> None:
    on_meta, masters = Arithmetic("meta"), torch.empty(rows, columns, device="meta")
    with Counting(sums):
        result = on_meta.quantise(masters, GLOBAL_SCALE)
    sums.update(launches=1, waits=1, bus_bytes=result.packed.nbytes + result.summary.nbytes)
    lib, on_host, tiny = open_library(), Arithmetic("cpu"), torch.full((1, 16), 0.01)
    row = on_host.quantise(0.02 * torch.randn(1, columns), GLOBAL_SCALE).packed.numpy()
    with torch.inference_mode():
        sums["dispatching_s"] += processor_seconds(lambda: on_host.quantise(tiny, GLOBAL_SCALE))
    sums["checking_s"] += processor_seconds(lambda: has_right_sample(lib, row, (1, columns), GLOBAL_SCALE, None))


def find_peak(matrices: list[torch.Tensor]) -> None:
    share, slicing = _Share(mock.sentinel.version, Replicas(0, 1), True, None), Slicing(None, 1, 16, 0, len(matrices))
    for number, matrix in enumerate(matrices):
        pieces = [(matrix, (0, 0))]
        list(share._under_one_scale(str(number), slicing, matrix, pieces, pieces, ()))


def add_peak(sums: Any, shapes: list[tuple[int, ...]]) -> None:
    matrices, tiny = [torch.zeros(shape) for shape in shapes], [torch.zeros(1, 16) for _ in shapes]
    with Counting(sums):  # The meta device has no values for tolist().
        find_peak(matrices)
    sums.update(launches=1, waits=1, bus_bytes=4)
    sums["dispatching_s"] += processor_seconds(lambda: find_peak(tiny))


if __name__ == "__main__":
    torch.set_num_threads(1)
    totals: dict[str, Counter[str]] = {"peaks": Counter(), "quantising": Counter()}
    for argument in sys.argv[1:]:
        fused = [tuple(map(int, shape.split("x"))) for shape in argument.split(",")]
        add_peak(totals["peaks"], fused)
        for shape in fused:
            add_matrix(totals["quantising"], *shape)
    print(json.dumps(totals))
