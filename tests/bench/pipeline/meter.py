"""Samples what the processes of each host use, so that the cost of any interval can be looked up afterwards."""
import bisect
import re
import resource
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

SAMPLE_SECONDS, QUIET_SECONDS, QUIET_SHARE, BLOCK_BYTES = 0.01, 0.3, 0.03, 512
WRITTEN, MEMORY = re.compile(rb"\nwrite_bytes: (\d+)"), re.compile(rb"Rss(?:Anon|Shmem):\s*(\d+)")


@dataclass(frozen=True)
class Cost:
    """Seconds and bytes. Memory is a peak, and excludes the page cache."""

    wall: float = 0
    cpu: float = 0
    written: float = 0
    private: float = 0
    shared: float = 0

    def per(self, count: int) -> "Cost":
        return Cost(self.wall / count, self.cpu / count, self.written / count, self.private, self.shared)


def processor_time(pid: int) -> float:
    return time.clock_gettime(~pid << 3 | 2)  # This is what clock_getcpuclockid returns on Linux.


def read(pid: int) -> Cost:
    """The totals of a process since it started, and its memory now."""
    cpu = processor_time(pid)
    with open(f"/proc/{pid}/io", "rb", 0) as io, open(f"/proc/{pid}/status", "rb", 0) as status:
        written, (private, shared) = WRITTEN.findall(io.read(4096))[0], MEMORY.findall(status.read(4096))
    return Cost(0, cpu, int(written), 1024 * int(private), 1024 * int(shared))


def children() -> Cost:
    """The totals of all child processes that were waited for."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return Cost(cpu=usage.ru_utime + usage.ru_stime, written=BLOCK_BYTES * usage.ru_oublock)


class Account:
    """The processes of one host. Times are seconds since the epoch, as in the ledger."""

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.running: dict[int, Cost] = {}
        self.ended = Cost()
        self.samples = [Cost(time.time())]

    def watch(self, pid: int, from_now: bool = False) -> None:
        with self.lock:
            self.running[pid] = so_far = read(pid) if from_now else Cost()
            self.ended = Cost(cpu=self.ended.cpu - so_far.cpu, written=self.ended.written - so_far.written)

    @contextmanager
    def reaping(self, pid: int) -> Iterator[None]:
        """The block waits for this process and no other, which yields its exact totals."""
        before = children()
        yield
        after = children()
        with self.lock:
            del self.running[pid]
            self.ended = Cost(cpu=self.ended.cpu + after.cpu - before.cpu, written=self.ended.written + after.written - before.written)

    def sample(self) -> float:
        with self.lock:
            for pid, last in self.running.items():
                try:
                    self.running[pid] = read(pid)
                except (OSError, ValueError):  # It has exited.
                    self.running[pid] = Cost(cpu=last.cpu, written=last.written)
            parts = [self.ended, *self.running.values()]
            self.samples.append(Cost(time.time(), sum(p.cpu for p in parts), sum(p.written for p in parts),
                                     sum(p.private for p in parts), max(p.shared for p in parts)))
            return self.samples[-1].wall

    def index(self, moment: float) -> int:
        return min(max(bisect.bisect(self.samples, moment, key=lambda s: s.wall), 1), len(self.samples) - 1)

    def at(self, moment: float) -> Cost:
        i = self.index(moment)
        a, b = self.samples[i - 1:i + 1]
        share = min(max((moment - a.wall) / (b.wall - a.wall), 0), 1)
        return Cost(moment, a.cpu + share * (b.cpu - a.cpu), a.written + share * (b.written - a.written))

    def between(self, start: float, end: float) -> Cost:
        a, b, seen = self.at(start), self.at(end), self.samples[self.index(start) - 1:self.index(end) + 1]
        return Cost(end - start, b.cpu - a.cpu, b.written - a.written, max(s.private for s in seen), max(s.shared for s in seen))

    def blocked(self) -> bool:
        """Whether a thread waits for the disk or for a core, which takes no processor time and yet is work."""
        try:
            return any(stat.read_text().rpartition(") ")[2][0] in "DR"
                       for pid in list(self.running) for stat in Path(f"/proc/{pid}/task").glob("*/stat"))
        except (OSError, IndexError):  # A thread has just ended.
            return True


class Meter:
    """A thread that samples both hosts for as long as the `with` block lasts."""

    def __init__(self) -> None:
        self.trainer, self.island = Account(), Account()
        self.stop = threading.Event()
        self.thread = threading.Thread(target=self.run)

    def __enter__(self) -> "Meter":
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop.set()
        self.thread.join()

    def run(self) -> None:
        while not self.stop.wait(SAMPLE_SECONDS):
            self.now()

    def now(self) -> float:
        self.trainer.sample()
        return self.island.sample()

    def idle_since(self) -> float | None:
        """Watches both hosts for a moment, and returns when that moment began if they did nothing in it."""
        start = self.now()
        time.sleep(QUIET_SECONDS)
        end = self.now()
        busy = any(a.between(start, end).cpu > QUIET_SHARE * (end - start) or a.blocked() for a in (self.trainer, self.island))
        return None if busy else start
