#!/usr/bin/python3
"""Precisions, holds and launches pass between this build and a release that has them. OLD names it, as in upgrade.py."""

from __future__ import annotations

import os

import pool_precisions
import put_restart
from harness import Tools, ask, body_of, main
from harness.publishing import Weights, trainer_host
from upgrade import old_build

from godwit import Publisher

LAUNCHES = "case_torchrun_restart", "case_torchrun_child_for_each_step", "case_srun_restart", "case_srun_for_each_rank"


def precisions_and_holds_are_stored(old: Tools) -> None:
    """Each build makes a hold and publishes past it. All hosts then change to the other build, which must keep and end it."""
    with pool_precisions.Story() as s:
        def install(tools: Tools) -> None:
            for host in s.bf16, s.fp8, s.trainer:
                host.restart(tools)
            for host in s.gates:
                s.wait_open(host)

        for reader in old, s.tools:
            held, run = s.version, s.generate("bf16").headers["policy-run"]
            s.call("/hold", precision="fp8")
            assert "1 of 1" in s.update()
            install(reader)
            s.wait_ready(1)
            assert "1 of 1" in s.update()
            evaluation = ask(s.port, body_of(""), f"exact={held}")
            assert (pool_precisions.precision_of(evaluation), evaluation.stamp()) == ("fp8", (held, held)), evaluation
            assert [(h["island"], h["version"]) for h in s.trainer.json("hold", "--list")["holds"]] == [("fp8", held)]
            s.trainer.call("hold", "--release")
            s.wait_ready(2)
            assert "2 of 2" in s.update()
            for name in pool_precisions.SERVED:
                # The release ends the ID of a further precision's run with other digits.
                reply, digits = s.generate(name), 24 if reader is old and name != "bf16" else 32
                assert (reply.headers["policy-run"][:digits], reply.stamp()) == (run[:digits], (s.version, s.version)), reply
            print(f"- the {'release' if reader is old else 'new build'} continues the other's precisions and hold")


def launches_are_understood(old: Tools) -> None:
    """A job's nodes may have different libraries, which must then give their launch the same name."""
    released = str(old.build / ".libs/libgodwit.so.0")

    class Worker(put_restart.Worker):
        released_ranks: tuple[int, ...] = ()

        def connect(self, **variables: str) -> put_restart.Worker:
            if self.options["rank"] in self.released_ranks:
                variables["GODWIT_LIBRARY"] = released
            return super().connect(**variables)

    put_restart.Worker = Worker
    with trainer_host() as host:
        Publisher(checkpoint=Weights({"a": ("F32", (4,)), "b": ("F32", (4,))}).save(host.fleet.root / "v0")).close()
        cases = put_restart.Cases(host)
        for daemon, mixes in (host.fleet.tools, [(0, 1), (0,), (1,)]), (old, [(), (0,), (1,)]):
            host.restart(daemon)
            for Worker.released_ranks in mixes:
                for name in LAUNCHES:
                    getattr(cases, name)()
                print(f"- the {'released' if daemon is old else 'new'} daemon tells launches apart, with the released library in "
                      f"the ranks {list(Worker.released_ranks)}")
        for worker in cases.workers:
            worker.process.communicate()


def test() -> None:
    old = Tools(old_build(os.environ.get("OLD", "")))
    precisions_and_holds_are_stored(old)
    launches_are_understood(old)


if __name__ == "__main__":
    main(test)
