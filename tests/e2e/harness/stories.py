"""How a test runs its stories, waits, checks and ends."""
import functools
import os
import shutil
import socket
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, Callable, Sequence

from procs import Failed, end_on_signals, sleep_after_poll, wait_for
from wan.regions import Missing, enter_own_network

WAIT_S = 120.0


def until(what: str, check: Any, seconds: float = WAIT_S) -> Any:
    """The first true value of check(); asserts that one comes."""
    end = time.monotonic() + seconds
    while (polled_at := time.monotonic()) < end:
        value = check()
        if value:
            return value
        sleep_after_poll(min(0.1, 0.005 + (time.monotonic() - end + seconds) / 20), polled_at)
    raise AssertionError(f"waited {seconds} s for {what}")


def tell(stories: Sequence[tuple[str, Callable[[], object]]]) -> None:
    """Runs them one after the other, and says how long each took."""
    for name, story in stories:
        start = time.monotonic()
        print(name, flush=True)
        story()
        print(f"    ok, {time.monotonic() - start:.1f} s", flush=True)


def in_order(*steps: Callable[..., object], given: object = None) -> None:
    """Like tell(), for steps whose names say what they show. Each one gets `given` as its argument, if there is one."""
    tell([(f"- {step.__name__.replace('_', ' ')}", step if given is None else functools.partial(step, given)) for step in steps])


def check(holds: object, otherwise: str) -> None:
    if not holds:
        raise Failed(otherwise)


def expect(what: str, got: object, wanted: object) -> None:
    if got != wanted:
        raise Failed(f"{what}: {got!r}, expected {wanted!r}")


def keep_files_in_memory() -> None:
    """For tests that count the bytes at a border. If a host's disk stalls for half a second, as it may while other tests write,
    a neighbour rightly fetches that host's pieces too."""
    if shutil.disk_usage("/dev/shm").free > 1 << 30:
        os.environ["TMPDIR"] = "/dev/shm"


def together(*stories: Callable[[], None], at_once: int | None = None) -> None:
    """Runs all stories, or `at_once` of them, at the same time. Names given on the command line select some of them."""
    chosen = [s for s in stories if s.__name__ in sys.argv[1:]] or stories
    with ThreadPoolExecutor(at_once or len(chosen)) as pool:
        runs = [pool.submit(s) for s in chosen]
    for story, done in zip(chosen, runs):
        print(f"- {story.__name__.replace('_', ' ')}{': FAILED' if done.exception() else ''}")
    for done in runs:
        done.result()


def with_mount(script: str) -> list[str]:
    """What starts a command after the script has run in a mount namespace of its own."""
    return ["unshare", "--map-root-user", "--mount", "sh", "-ec", f'{script}; exec "$@"', "-"]


def apart(*stories: Callable[[], None], at_once: int | None = None) -> None:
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

    together(*map(isolate, stories), at_once=at_once)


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
