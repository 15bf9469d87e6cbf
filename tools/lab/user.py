"""A user with a home directory of their own, who types the commands of `godwit up` and its relatives."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Self

from procs import Failed, is_gone, wait_for

INHERITED_NEVER = ("XDG_STATE_HOME", "XDG_CONFIG_HOME", "GODWIT_RUN", "GODWIT_CLUSTER")


def output_of(done: subprocess.CompletedProcess[str], code: int | None) -> str:
    if code is not None and done.returncode != code:
        raise Failed(f"godwit {' '.join(done.args[1:])} exited with {done.returncode} instead of {code}:\n{done.stdout}")
    return done.stdout


class User:
    """For use in a `with` statement, which stops all of the user's hosts and commands in the end."""

    def __init__(self, godwit: Path, env: Mapping[str, str] | None = None, below: str = "") -> None:
        self._scratch = tempfile.TemporaryDirectory(prefix="gw-user-")
        self.home, self.godwit = Path(self._scratch.name, below), godwit
        self.home.mkdir(exist_ok=True)
        self.env = {name: value for name, value in os.environ.items() if name not in INHERITED_NEVER}
        self.env |= {"HOME": str(self.home), **(env or {})}
        self._started: list[subprocess.Popen[bytes]] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for process in self._started:
            process.terminate()
            process.wait()
        self.run("down", "--all")
        for link in self.home.glob(".local/state/godwit/*/run"):
            if link.exists() and self.home.resolve() not in link.resolve().parents:
                shutil.rmtree(link.resolve())
        self._scratch.cleanup()

    def run(self, *words: object, code: int | None = 0, stdin: str = "") -> str:
        """Returns both outputs, and raises if the exit code is another. None allows any."""
        return output_of(self._call(*words, stdin=stdin), code)

    def health(self, *options: object, code: int | None = 0) -> str:
        """Like run(), but it waits for a report in which every host has answered or is known to be down."""
        def full_report() -> subprocess.CompletedProcess[str] | None:
            done = self._call("health", *options)
            return None if "did not answer in time" in done.stdout else done

        return output_of(wait_for("every host answers", 120, full_report), code)

    def _call(self, *words: object, stdin: str = "") -> subprocess.CompletedProcess[str]:
        return subprocess.run([self.godwit, *map(str, words)], env=self.env, cwd=self.home, input=stdin, text=True,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=600, check=False)

    def supervisors(self, name: str) -> list[int]:
        """The processes that would start the daemon of this user's host again."""
        found = []
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if ((process / "cmdline").read_bytes() == f"godwit\0supervise\0{name}\0".encode()
                        and f"HOME={self.home}".encode() in (process / "environ").read_bytes().split(b"\0")):
                    found.append(int(process.name))
        return found

    def end_supervision(self, name: str) -> None:
        """The host's daemon then stays dead if it is killed."""
        pids = wait_for(f"the supervisor of {name}", 60, lambda: self.supervisors(name))
        for pid in pids:
            os.kill(pid, signal.SIGKILL)
        wait_for(f"the end of the supervisor of {name}", 60, lambda: all(map(is_gone, pids)))

    def json(self, *words: object, code: int | None = 0) -> Any:
        output = self.run(*words, "--json", code=code)
        return json.loads(output[output.index("{"):])

    def start(self, log: Path, *words: object) -> subprocess.Popen[bytes]:
        with log.open("ab") as out:
            self._started.append(subprocess.Popen([self.godwit, *map(str, words)], env=self.env, cwd=self.home,
                                                  stdin=subprocess.DEVNULL, stdout=out, stderr=out))
        return self._started[-1]
