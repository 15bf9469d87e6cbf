"""What the end-to-end tests share: where build and data are, and how a test ends."""
import functools
import os
import shutil
import socket
import sys
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Callable

TOP = Path(os.environ.get("top_srcdir", Path(__file__).parents[2])).resolve()
BUILD = Path(os.environ.get("top_builddir", TOP / "build")).resolve()
DATA = TOP / "tests" / "data"
KEEP = bool(os.environ.get("KEEP"))  # the temporary folder with all logs
sys.path.insert(0, str(TOP / "tools" / "lab"))

from procs import Failed, end_on_signals, is_gone, wait_for  # noqa: E402, F401
from wan.regions import Missing, enter_own_network  # noqa: E402


def series(name: str, versions: int) -> "list[Path]":
    return [DATA / name / f"v{i}" for i in range(versions)]


def expect(what: str, got: object, wanted: object) -> None:
    if got != wanted:
        raise Failed(f"{what}: {got!r}, expected {wanted!r}")


def keep_files_in_memory() -> None:
    """For tests that count the bytes at a border. If a host's disk stalls for half a second, as it may while other tests write,
    a neighbour rightly fetches that host's pieces too."""
    if shutil.disk_usage("/dev/shm").free > 1 << 30:
        os.environ["TMPDIR"] = "/dev/shm"


def together(*stories: Callable[[], None]) -> None:
    """Runs stories that mostly wait at the same time. Names given on the command line select some of them."""
    chosen = [s for s in stories if s.__name__ in sys.argv[1:]] or stories
    with ThreadPoolExecutor(len(chosen)) as pool:
        runs = [pool.submit(s) for s in chosen]
    for story, done in zip(chosen, runs):
        print(f"- {story.__name__.replace('_', ' ')}{': FAILED' if done.exception() else ''}")
    for done in runs:
        done.result()


def with_mount(script: str) -> list[str]:
    """What starts a command after the script has run in a mount namespace of its own."""
    return ["unshare", "--map-root-user", "--mount", "sh", "-ec", f'{script}; exec "$@"', "-"]


def apart(*stories: Callable[[], None]) -> None:
    """Like together(), for stories that let Godwit choose ports. Such a port is free while its daemon restarts, and any other
    story could take it, so each gets a network namespace. Where there are none, all such stories on the machine take turns."""
    try:
        enter_own_network()  # A user namespace, if one is needed, can only be entered before there are threads.
        has_namespaces = True
    except Missing as e:
        print(f"The stories run one at a time, because: {e}")
        has_namespaces = False

    def isolate(story: Callable[[], None]) -> Callable[[], None]:
        @functools.wraps(story)
        def isolated() -> None:
            with socket.socket(socket.AF_UNIX) as turn:
                def take_turn() -> bool:
                    with suppress(OSError):
                        turn.bind("\0godwit-test-ports")
                    return bool(turn.getsockname())

                if has_namespaces:
                    enter_own_network()  # This affects only the calling thread, and what it starts.
                else:
                    wait_for("the turn to choose ports", 3600, take_turn)
                story()

        return isolated

    together(*map(isolate, stories))


def main(test: Callable[[], None]) -> None:
    """Exit status 0, or 1 with what failed; Ctrl-C and SIGTERM clean up as well."""
    end_on_signals()
    sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]
    try:
        test()
    except Failed as e:
        print(f"FAILED: {e}")
        sys.exit(1)
    except KeyboardInterrupt:
        sys.exit(130)
    except Exception:  # a fault of the test itself: said as loudly
        traceback.print_exc()
        sys.exit(1)
