#!/usr/bin/python3
"""Checkpoint folders that are here already count. An engine that started from the files which the trainer began with, and one whose
host lost its anchor but not the folder made of it, come to the newest version by its steps: the anchor would take half a minute."""
import shutil
import time

from common import BUILD, KEEP, main, series

from demo import Engine
from fleet import POLICY, Fleet
from mesh import Host, Lab
from procs import Failed


class Known(Fleet):
    def anchor_is_here(self, h: Host) -> bool:
        return any(o["kind"] == "anchor" and o["have"] == o["pieces"] for o in h.objects(POLICY))

    def must_come_first(self, h: Host, version: int, begin: float) -> None:
        self.lab.wait(f"{h.name} serves version {version}", 60, lambda: h.served() == version)
        if self.anchor_is_here(h):
            raise Failed(f"{h.name} has fetched an anchor before it served version {version}")
        self.check_answer(self.engines[h.name])
        print(f"- {h.name} serves version {version} after {time.monotonic() - begin:.1f} s, without an anchor")

    def from_its_own_files(self, h: Host) -> None:
        snapshot = self.lab.root / "snapshot"
        (snapshot / ".cache").mkdir(parents=True)
        for file in self.folders[0].iterdir():
            (snapshot / file.name).symlink_to(file.resolve())
        h.set("serve", checkpoint=str(snapshot))
        begin = time.monotonic()
        self.join(h)
        e = self.engines[h.name] = Engine(h, self.folders[0], ranks=1, opaque="")
        self.lab.at_end.callback(e.kill)
        self.lab.others.append(e.process)
        e.start()
        self.must_come_first(h, 2, begin)

    def from_the_folder_of_an_anchor(self, h: Host) -> None:
        self.trainer.set("limits", border_rate="")
        self.trainer.stop()
        self.trainer.start()
        self.join(h)
        self.start_engine(h)
        self.lab.wait(f"{h.name} serves version 2", 60, lambda: h.served() == 2)
        self.engines[h.name].kill()
        h.stop()
        for o in (h.state / "objects").iterdir():
            shutil.rmtree(o)
        self.cap()
        begin = time.monotonic()
        h.start()
        self.engines[h.name].start()
        self.must_come_first(h, 2, begin)

    def cap(self) -> None:
        self.trainer.set("limits", border_rate="200K")
        self.trainer.stop()
        self.trainer.start()


def test() -> None:
    versions = series("lr1e-6/bf16", 3)
    with Lab(BUILD, ["eu", "us", "ap"], [POLICY], KEEP) as lab:
        fleet = Known(lab, {"us": 1, "ap": 1})
        lab.start_forwarder()
        lab.start_first(fleet.trainer)
        for v in versions:
            fleet.publish(v)
        fleet.cap()
        fleet.from_its_own_files(fleet.islands[0])
        fleet.islands[0].stop()
        fleet.engines.pop(fleet.islands[0].name).kill()
        fleet.from_the_folder_of_an_anchor(fleet.islands[1])


if __name__ == "__main__":
    main(test)
