#!/usr/bin/python3
"""A policy is trained anew: the trainer host begins a run, which has its versions from 0 on. Islands that serve version 0 of the
run before come to version 0 of this one: an island of two hosts both at once, one that was a version ahead, and one whose engine
must load what changes."""
import shutil
import signal
import time
from pathlib import Path
from typing import Dict

from common import BUILD, KEEP, main, series

from fleet import POLICY, Fleet
from mesh import Host, Lab
from procs import Failed

TENSOR = "model.layers.0.self_attn.q_proj.weight"


class Trained(Fleet):
    def add_island(self, name: str, region: str) -> Host:
        return self.lab.add_host(name, region, "one" if region == "us" else f"island-{name}", POLICY)

    def run_of(self, h: Host) -> str:
        run: str = h.must_status()["engine"]["run"]
        return run

    def begin_run(self) -> None:
        """As it is told where the record is damaged."""
        self.trainer.stop()
        (self.trainer.state / "slots" / f"publish-{POLICY}").unlink()
        shutil.rmtree(self.trainer.state / "publish", ignore_errors=True)
        self.trainer.start()
        self.folders.clear()

    def wait_run(self, before: Dict[str, str], version: int) -> None:
        for h in self.there:
            self.lab.wait(f"{h.name} serves version {version} of the new run", 60,
                          lambda: self.run_of(h) != before[h.name] and h.served() == version)

    def miss_a_run(self, h: Host, missed: Path, then: Path) -> None:
        """Its engine hangs while one run begins, and is away while the next does."""
        engine = self.engines[h.name]
        assert engine.process.popen
        engine.process.popen.send_signal(signal.SIGSTOP)
        for folder in missed, then:
            before = self.current(h).resolve()
            self.begin_run()
            run = self.publish(folder)["run"]
            self.lab.wait(f"{h.name} has the run's folder", 60, lambda: self.current(h).resolve() != before)
            time.sleep(0.5)
            engine.kill()
        engine.start()
        for other in self.there:
            self.lab.wait(f"{other.name} serves the newest run", 60, lambda: self.run_of(other) == run and other.served() == 0)


def test() -> None:
    versions = series("lr1e-6/bf16", 4)
    with Lab(BUILD, ["eu", "us"], [POLICY], KEEP) as lab:
        fleet = Trained(lab, {"us": 2, "eu": 2})
        fleet.start_mesh()
        fleet.publish(versions[0])
        for h in fleet.islands:
            fleet.start_engine(h, opaque=TENSOR if h is fleet.islands[2] else "")
        fleet.wait_served(0)
        for ahead in (0, 1):
            for v in range(1, ahead + 1):
                fleet.publish(versions[v])
            fleet.wait_served(ahead)
            before = {h.name: fleet.run_of(h) for h in fleet.islands}
            begin = time.monotonic()
            fleet.begin_run()
            fleet.publish(versions[3 - ahead])
            fleet.wait_run(before, 0)
            fleet.prove(0)
            if len({fleet.run_of(h) for h in fleet.islands}) != 1:
                raise Failed("the islands serve different runs")
            print(f"all serve version 0 of the new run in place of version {ahead}, {time.monotonic() - begin:.1f} s after it began")
        fleet.publish(versions[3])
        fleet.wait_served(1)
        fleet.prove(1)
        print("and follow it")
        fleet.miss_a_run(fleet.islands[3], versions[0], versions[1])
        fleet.publish(versions[2])
        fleet.wait_served(1)
        fleet.prove(1)
        print("also one that never got to a run in between")


if __name__ == "__main__":
    main(test)
