"""The build that is measured, forked ranks, and the processor time that a process would need on a large host."""
import ctypes
import multiprocessing
import os
import re
import shlex
import signal
import struct
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from harness import BUILD, LIBC, Failed, check
from meter import processor_time
from model import must_run
from procs import PR_SET_PDEATHSIG

Counters = TypeVar("Counters", bound=tuple[Any, ...])


def make_variable(name: str) -> str:
    return str(re.findall(rf"(?m)^{name} = (.*)", (BUILD / "Makefile").read_text())[0])


@cache
def compiled(name: str, directory: Path, soname: str) -> Path:
    """Makes a shared library of a file beside this one, with the headers of the build."""
    source, library = make_variable("abs_top_srcdir"), directory / soname
    compiler = shlex.split(make_variable("CXX") + " -std=c++23" if name.endswith(".cc") else make_variable("CC"))
    must_run(*compiler, "-O2", "-fPIC", "-DGW_EMU", f"-I{source}", f"-I{source}/src", f"-I{BUILD}", "-c",
             Path(__file__).with_name(name), "-o", f"{library}.o")
    must_run(*compiler, "-shared", f"-Wl,-soname,{soname},-Bsymbolic", f"{library}.o", "-o", library)
    return library


def minus(after: Counters, before: Counters) -> Counters:
    return type(after)(*(a - b for a, b in zip(after, before)))


class Usage(NamedTuple):
    """The seconds of struct gw_pool_usage, which src/io/os/threads/pool.h explains."""

    cpu: float
    tasks: float
    span: float

    @property
    def serial(self) -> float:
        return self.cpu - self.tasks

    def parallel(self, cores: int) -> float:
        return max(self.span, self.tasks / cores)


def usage_reader(pid: int, program: Path) -> Callable[[], Usage]:
    """A rank and a daemon without a mesh have no ledger, so this reads the counters of their thread pools as a debugger would."""
    offsets = re.findall(r"(?m)^(\w+) 0+20 b usage$", must_run("nm", "-S", program))
    check(len(offsets) == 1, f"{program} does not show the counters of its thread pools; measure a build that is not stripped")
    first = next(line for line in Path(f"/proc/{pid}/maps").read_text().splitlines() if line.endswith(str(program.resolve())))

    def read() -> Usage:
        with open(f"/proc/{pid}/mem", "rb", 0) as memory:
            memory.seek(int(first.split("-")[0], 16) + int(offsets[0], 16))
            tasks, span = struct.unpack("8xQQ", memory.read(24))
        return Usage(processor_time(pid), tasks / 1e9, span / 1e9)

    return read


def staging_usage_reader(pid: int, program: Path) -> Callable[[], Usage]:
    """A daemon's other threads do not hold up staging, and their time grows with that on the wall clock."""
    read = usage_reader(pid, program)
    others = [Path(f"/proc/{pid}/task/{number}") for name, number in thread_times(pid) if name not in ("gw-worker", "gw-pool")]
    return lambda: minus(read(), Usage(sum(map(thread_time, others)), 0, 0))


def wait_until_asleep(pid: int) -> None:
    """A thread may wake another that was looked at before it, so all must be asleep twice without having run in between."""
    def look() -> list[str]:
        found = []
        for task in Path(f"/proc/{pid}/task").iterdir():
            with suppress(OSError):  # The thread has ended.
                name, state = re.findall(r"\((.*)\) (.)", (task / "stat").read_text())[0]
                found += [state + str(thread_time(task))] if name in ("gw-worker", "gw-pool", "gw-waiter") else []
        return found

    before = None
    while (now := look()) != before or any(thread[0] != "S" for thread in now):
        before = now
        time.sleep(0.005)


def own_usage_reader() -> Callable[[], Usage]:
    ctypes.CDLL(library := os.environ["GODWIT_LIBRARY"])
    return usage_reader(os.getpid(), Path(library))


def thread_time(task: Path) -> float:
    return int((task / "schedstat").read_text().split()[0]) / 1e9


def thread_times(pid: int) -> dict[tuple[str, str], float]:
    """The processor time of each thread, by its name and number."""
    times = {}
    for task in Path(f"/proc/{pid}/task").iterdir():
        with suppress(OSError):  # The thread has ended.
            times[(task / "comm").read_text().strip(), task.name] = thread_time(task)
    return times


def thread_times_since(pid: int, before: dict[tuple[str, str], float]) -> list[tuple[str, float]]:
    return [(thread[0], seconds - before.get(thread, 0)) for thread, seconds in thread_times(pid).items()]


def wait_until_idle(*pids: int) -> None:
    before = -1.0
    while (now := sum(map(processor_time, pids))) - before > 0.01:
        before = now
        time.sleep(0.4)


class Group:
    """Forked processes, each of which answers every message."""

    def __init__(self) -> None:
        self.pipes: list[Connection] = []
        self.pids: list[int] = []

    def answers(self) -> list[Any]:
        try:
            return [pipe.recv() for pipe in self.pipes]
        except (EOFError, ConnectionError):
            raise Failed("a rank has ended, and has printed its error above") from None

    def ask(self, *message: object) -> list[Any]:
        for pipe in self.pipes:
            pipe.send(message)
        return self.answers()


@contextmanager
def forked(count: int, serve: Callable[[int, Connection], None]) -> Iterator[Group]:
    """Each process sends a first message when it is ready."""
    def run(rank: int, pipe: Connection) -> None:
        LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
        serve(rank, pipe)

    group, processes = Group(), []
    try:
        for rank in range(count):
            ours, theirs = multiprocessing.Pipe()
            process = multiprocessing.get_context("fork").Process(target=run, args=(rank, theirs))
            process.start()
            theirs.close()
            processes.append(process)
            group.pipes.append(ours)
            group.pids.append(process.pid or 0)
        group.answers()
        yield group
    finally:
        for process in processes:
            process.kill()
            process.join()
