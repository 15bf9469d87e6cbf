"""The part `host`, in which an island's engine has NVFP4 in host memory.

It compares the processor time of the island's daemon and engine for a whole step with a loop that already knows the changed bytes,
and only reads and then writes them.
"""
import ctypes
import mmap
import statistics
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import numpy as np
from course import Course
from experts import Experts
from harness import BUILD, Fleet, Tools
from meter import Account, Meter, processor_time
from processes import compiled
from results import result
from ways import Directory, Publisher, Ranks

WAYS = {"directory": Directory, "publisher": Publisher, "ranks": Ranks}


def bare_loop(model: Experts, library: Path) -> Callable[[], float]:
    """Returns a function that times the loop. Like an engine's, its weights are in shared memory."""
    loop, shards = ctypes.CDLL(str(library)).read_then_write, []
    for file in model.folder(0).glob("*.safetensors"):
        old, new = (np.memmap(model.folder(version) / file.name, "u1", "r") for version in (0, 1))
        weights, at = np.frombuffer(mmap.mmap(-1, len(old)), "u1"), np.flatnonzero(old != new).astype("u4")
        weights[:] = old
        shards.append((weights, at, old[at], new[at]))

    def run() -> float:
        start = time.thread_time()
        for arrays in shards:
            loop(*(ctypes.c_void_p(array.ctypes.data) for array in arrays), ctypes.c_size_t(len(arrays[1])))
        return time.thread_time() - start

    return run


def measure(root: Path, name: str, ways: list[str], steps: int) -> None:
    with tempfile.TemporaryDirectory(dir=root) as place, Fleet() as fleet, Meter() as meter:
        model = Experts(Tools(BUILD), Path(place), name)
        model.tools = fleet.tools
        course, time_loop = Course(fleet, meter, model), bare_loop(model, compiled("bare_loop.c", root, "bare_loop.so"))
        course.publish(Directory(model, course.trainer, Account()))
        for way_name in ways:
            samples = []
            with closing(WAYS[way_name](model, course.trainer, Account())) as way:
                for _ in range(1 + steps):
                    course.version += 1
                    before, passage = processor_time(course.island.engine.pid), course.publish(way)
                    island = passage.island["total"].cpu + processor_time(course.island.engine.pid) - before
                    samples.append((island, time_loop(), passage.trainer["total"].cpu, passage.island["total"].private))
                    if course.version == 1:  # After an even number of steps, an engine that ignored them would pass the last check.
                        course.island.verify(model, 1)
            island, loop, trainer, memory = map(statistics.median, zip(*samples[1:]))
            result("host.island", island / loop, "of_bare_loop", model=name, way=way_name, core_s=island, loop_s=loop,
                   trainer_core_s=trainer, bytes_per_tensor=round(memory / model.tensors))
        course.island.verify(model, course.version)
