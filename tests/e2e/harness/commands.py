"""Runs the `godwit` command, either from a build or as a user who has a home directory."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, TypeVar

from procs import Failed, run, tail, wait_for

from .paths import GODWIT

NEVER_INHERITED = ("XDG_STATE_HOME", "XDG_CONFIG_HOME", "GODWIT_RUN", "GODWIT_CLUSTER")
Json = dict[str, Any]
AnyUser = TypeVar("AnyUser", bound="User")


def with_status(done: subprocess.CompletedProcess[str], ok: Sequence[int] | None) -> subprocess.CompletedProcess[str]:
    if ok is not None and done.returncode not in ok:
        raise Failed(f"godwit {' '.join(done.args[1:])} exited with {done.returncode} instead of {' or '.join(map(str, ok))}:\n"
                     f"{done.stdout}{done.stderr or ''}")
    return done


def godwit(*words: object, ok: Sequence[int] | None = (0,), timeout: float = 120, program: Path | str = GODWIT,
           env: dict[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    """Its exit status must be in `ok`, unless that is None."""
    return with_status(run([str(program), *map(str, words)], timeout, env), ok)


class Tools:
    """The programs of a build."""

    def __init__(self, build: Path) -> None:
        self.build = build.resolve()
        self.godwit, self.godwitd = str(self.build / "tools/godwit"), str(self.build / "src/daemon/godwitd")
        self.forward, self.synth = str(self.build / "tools/lab/forward"), str(self.build / "tools/lab/synth")
        self.engine = str(self.build / "tools/demo_engine")
        for path in self.godwit, self.godwitd, self.forward, self.engine, self.synth:
            if not os.access(path, os.X_OK):
                raise Failed(f"{path} does not exist; run make in {build} first")

    def call(self, *words: object, ok: Sequence[int] = (0,), timeout: float = 120) -> str:
        return godwit(*words, ok=ok, timeout=timeout, program=self.godwit).stdout

    def json(self, *words: object, ok: Sequence[int] = (0,)) -> Json:
        return json.loads(self.call(*words, "--json", ok=ok))

    def refused(self, code: int, named: str, *args: str) -> str:
        """Returns the message of a command that must fail in this way."""
        done = run([self.godwit, *args])
        if done.returncode != code or named not in done.stderr:
            raise Failed(f"godwit {' '.join(args)}: must be refused with status {code} and name '{named}', but got "
                         f"{done.returncode}: {done.stdout}{done.stderr}")
        return done.stderr.strip()


class User:
    """The end of its `with` statement stops all of the user's hosts and commands."""

    def __init__(self, godwit: Path = GODWIT, env: Mapping[str, str] | None = None, below: str = "") -> None:
        self._scratch = tempfile.TemporaryDirectory(prefix="gw-user-")
        self.home, self.godwit = Path(self._scratch.name, below), godwit
        self.home.mkdir(exist_ok=True)
        self.env = {name: value for name, value in os.environ.items() if name not in NEVER_INHERITED}
        self.env |= {"HOME": str(self.home), **(env or {})}
        self._started: list[subprocess.Popen[bytes]] = []

    def __enter__(self: AnyUser) -> AnyUser:
        return self

    def __exit__(self, _kind: object = None, error: BaseException | None = None, *_: object) -> None:
        if isinstance(error, Exception):  # The logs are about to be deleted, and may be all that explains the failure.
            for log in *self.home.glob("*.log"), *self.home.glob(".local/state/godwit/*/godwitd.log"):
                print(f"--- {log}\n{tail(log, 60)}")
        for process in self._started:
            process.terminate()
            process.wait()
        self.run("down", "--all")
        for link in self.home.glob(".local/state/godwit/*/run"):
            if link.exists() and self.home.resolve() not in link.resolve().parents:
                shutil.rmtree(link.resolve())
        self._scratch.cleanup()

    def _call(self, *words: object, stdin: str = "") -> subprocess.CompletedProcess[str]:
        return subprocess.run([self.godwit, *map(str, words)], env=self.env, cwd=self.home, input=stdin, text=True,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=600, check=False)

    def run(self, *words: object, code: int | None = 0, stdin: str = "") -> str:
        """Returns both outputs. The exit status must be `code`, unless that is None."""
        return with_status(self._call(*words, stdin=stdin), None if code is None else [code]).stdout

    def json(self, *words: object, code: int | None = 0) -> Any:
        output = self.run(*words, "--json", code=code)
        return json.loads(output[output.index("{"):])

    def health(self, *options: object, code: int | None = 0) -> str:
        """Like run(), but it waits for a report in which every host has answered or is known to be down."""
        def full_report() -> subprocess.CompletedProcess[str] | None:
            done = self._call("health", *options)
            return None if "did not answer in time" in done.stdout else done

        return with_status(wait_for("every host answers", 120, full_report), None if code is None else [code]).stdout

    def start(self, log: Path, *words: object) -> subprocess.Popen[bytes]:
        with log.open("ab") as out:
            self._started.append(subprocess.Popen([self.godwit, *map(str, words)], env=self.env, cwd=self.home,
                                                  stdin=subprocess.DEVNULL, stdout=out, stderr=out))
        return self._started[-1]
