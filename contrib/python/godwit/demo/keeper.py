"""Runs `godwit demo` or `godwit try` so that no process or file outlives the command, even if it is killed.

There are three processes. The user's process only passes on signals. Its child, the keeper, has a session of its own, so that it
survives a SIGKILL of the user's job, and adopts the daemons that `godwit up` detaches. The keeper's child does the work, and
is the one that the kernel would kill for lack of memory. When either of the other two ends, the keeper removes everything.
"""

from __future__ import annotations

import ctypes
import os
import shutil
import signal
import sys
import tempfile
import traceback
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

from . import DemoError, complain

_PR_SET_PDEATHSIG, _PR_SET_CHILD_SUBREAPER = 1, 36
_ENDINGS = {signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT}
_TEMPORARY_PATH_MAX = 30  # The hosts' sockets lie some levels further down, and the path of a socket must be short.


def _prctl(option: int, value: int) -> None:
    if ctypes.CDLL(None, use_errno=True).prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0))):
        raise OSError(ctypes.get_errno(), f"prctl {option} failed: {os.strerror(ctypes.get_errno())}")


def _fork(work: Callable[[], int], at_parents_death: signal.Signals, verb: str) -> int:
    """Runs `work` in a child process, which exits with its result. Returns the child's id."""
    parent = os.getpid()
    if child := os.fork():
        return child
    code = 1
    try:
        _prctl(_PR_SET_PDEATHSIG, at_parents_death)
        if os.getppid() == parent:
            code = work()
    except (DemoError, OSError) as error:
        code = complain(error, verb)
    except Exception:
        traceback.print_exc()
    finally:
        os._exit(code)


def process_status(pid: int) -> tuple[str, int]:
    """Returns the state of a process and the id of its parent. One that does not exist has the state X."""
    try:
        state, parent = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[:2]
    except (OSError, ValueError):
        return "X", 0
    return state.decode(), int(parent)


def _children(parent: int) -> list[int]:
    return [int(pid) for pid in os.listdir("/proc") if pid.isdigit() and process_status(int(pid))[1] == parent]


def _mapped_shared_memory(parent: int) -> set[int]:
    """Returns the inodes of the files in /dev/shm that a process's descendants have mapped."""
    inodes: set[int] = set()
    for child in _children(parent):
        with suppress(OSError):
            lines = Path(f"/proc/{child}/maps").read_bytes().splitlines()
            inodes.update(int(line.split()[4]) for line in lines if b" /dev/shm/" in line)
        inodes |= _mapped_shared_memory(child)
    return inodes


class Descendants:
    """Makes this process adopt the orphans among its descendants, so that it can end them all."""

    def __init__(self, verb: str) -> None:
        self._earlier_files = set(Path("/dev/shm").glob("*"))
        try:
            _prctl(_PR_SET_CHILD_SUBREAPER, 1)
        except OSError as error:  # qemu's user mode refuses it.
            print(f"godwit {verb}: this system has no subreapers ({error}), so daemons may outlive the command", file=sys.stderr)

    def kill(self) -> None:
        """The children of a process that is killed here are found in the next round. Their new files in /dev/shm go too."""
        mapped = _mapped_shared_memory(os.getpid())
        while children := _children(os.getpid()):
            for child in children:
                os.kill(child, signal.SIGKILL)
            for child in children:
                os.waitpid(child, 0)
        for file in set(Path("/dev/shm").glob("*")) - self._earlier_files:
            with suppress(OSError):
                if file.lstat().st_ino in mapped:
                    file.unlink()


def _make_directory(cleanup: ExitStack, verb: str, parent: str | None = None) -> Path:
    directory = Path(tempfile.mkdtemp(prefix=f"godwit-{verb}-", dir=parent)).resolve()
    cleanup.callback(shutil.rmtree, directory)
    return directory


def _keep(work: Callable[[Path, Path], int], verb: str) -> int:
    awaited = {*_ENDINGS, signal.SIGCHLD}
    os.setsid()
    descendants = Descendants(verb)
    signal.pthread_sigmask(signal.SIG_BLOCK, awaited)

    def start_work() -> int:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, awaited)
        return work(directory, short)

    with ExitStack() as cleanup:
        directory = _make_directory(cleanup, verb)
        short = directory if len(os.fsencode(directory.parent)) <= _TEMPORARY_PATH_MAX else _make_directory(cleanup, verb, "/tmp")
        cleanup.callback(descendants.kill)
        worker = _fork(start_work, signal.SIGKILL, verb)
        while signal.sigwait(awaited) == signal.SIGCHLD:
            ended, status = os.waitpid(worker, os.WNOHANG)
            if ended and os.WIFSIGNALED(status):
                hint = "; the machine may have run out of memory" if os.WTERMSIG(status) == signal.SIGKILL else ""
                raise DemoError(f"the process that does the work was killed by signal {os.WTERMSIG(status)}{hint}")
            if ended:
                return os.WEXITSTATUS(status)
        raise DemoError("interrupted", 130)


def run_and_clean_up(work: Callable[[Path, Path], int], verb: str = "demo") -> int:
    """Calls `work` in another process, and returns its exit code when nothing of it is left. It gets a directory in $TMPDIR,
    and one whose path is short enough for sockets. The two are usually the same."""
    def pass_on(*_: object) -> None:
        with suppress(ProcessLookupError):
            os.kill(keeper, signal.SIGTERM)

    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_BLOCK, _ENDINGS)
    keeper = _fork(lambda: _keep(work, verb), signal.SIGTERM, verb)
    for number in _ENDINGS:
        if signal.getsignal(number) is not signal.SIG_IGN:  # It is ignored under nohup, for example.
            signal.signal(number, pass_on)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _ENDINGS)
    code = os.waitstatus_to_exitcode(os.waitpid(keeper, 0)[1])
    return code if code >= 0 else complain(DemoError(f"the process that cleans up was killed by signal {-code}"), verb)
