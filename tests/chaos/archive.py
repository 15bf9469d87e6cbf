"""Exports and keeps past versions, among the faults and after them. Every export must equal the trainer's record."""

from __future__ import annotations

import json
import random
import shutil
import subprocess
from pathlib import Path
from typing import Any

import digests
from exports import tensors_in
from faults import PATIENCE_S
from harness import Failed, Json
from trainer import ADAPTER, Refused, Trainer, no_crash


def digest_of(directory: Path) -> str:
    return digests.of_weights(tensors_in(directory)) + digests.of_start_up_files(directory)


class Archive:
    """Its methods run in the trainer's thread."""

    def __init__(self, trainer: Trainer, seed: int) -> None:
        self.trainer, self.random = trainer, random.Random(f"{seed} archive")
        self.kept: list[tuple[str | None, Json]] = []  # Each is a precision, and a row of its list.

    def call(self, precision: str | None, *words: object) -> Any:
        machine, options = self.trainer.machine, ["--precision", precision] if precision else []
        done = subprocess.run([machine.godwit, *map(str, words), *options, "--json"], env=machine.env, capture_output=True,
                              text=True, timeout=PATIENCE_S)
        if no_crash(f"{words[0]}: {done.stderr}", done.returncode) in (2, 6):
            raise Failed(f"godwit {words} has failed: {done.stderr}")
        if done.returncode:
            raise Refused(done.stderr.strip() or done.stdout.strip())
        return json.loads(done.stdout)

    def recorded(self, row: Json) -> str | None:
        """The store may also have versions of which the trainer was never told."""
        record = self.trainer.record
        if row["adapter"]:
            return record.adapters[row["version"]].digest if row["adapter"] == ADAPTER else None
        return record.models.get((row["run"], row["version"]))

    def choose(self) -> tuple[str | None, Json]:
        precision = self.random.choice(self.trainer.fleet.precisions or (None,))
        if not (rows := [row for row in self.call(precision, "export", "--list")["versions"] if self.recorded(row)]):
            raise Refused("no version is stored")
        adapters = [row for row in rows if row["adapter"]]
        return precision, self.random.choice(adapters if adapters and self.random.random() < 0.3 else rows)

    def compare(self, precision: str | None, row: Json) -> None:
        directory = self.trainer.new_directory()
        self.call(precision, "export", row["label"] or row["version"], directory, "--run-id", row["run"])
        if (digests.of_adapter if row["adapter"] else digest_of)(directory) != self.recorded(row):
            raise Failed(f"{directory} differs from what the trainer has published as {row}")
        shutil.rmtree(directory)
        print(f"exported {row}")

    def export(self) -> None:
        """A version that is not kept may be evicted at any time, so each attempt chooses again."""
        self.trainer.insist("an export", lambda _: self.compare(*self.choose()))

    def keep(self) -> None:
        def attempt(_: bool) -> None:
            precision, row = self.choose()
            self.call(precision, "keep", row["label"] or row["version"], "--run-id", row["run"])
            self.kept.append((precision, row))
            print(f"kept {row}")

        self.trainer.insist("keeping a version", attempt)

    def check_kept(self) -> None:
        """Call it when the faults have ended. It first deletes all that may be deleted."""
        for status in self.trainer.insist("seed status", lambda _: self.trainer.statuses()):
            self.trainer.seed("gc", "--keep", 0, "--policy", status["policy"])
        for precision, row in self.kept:
            self.compare(precision, row)
