#!/usr/bin/python3
"""A daemon grows while it fills up with the 320 versions that it keeps, and no further: 500 more take less than a KiB each.
The hosts that are judged only relay, so that no large job hides it."""
from typing import List

from common import BUILD, KEEP, main

from fleet import POLICY, Fleet
from mesh import Lab
from procs import Failed
from soak import VERSIONS, resident_kib

FULL, MORE = 400, 500


def publish(fleet: Fleet, count: int) -> List[int]:
    for _ in range(count):
        version = fleet.publish(VERSIONS[len(fleet.folders) % len(VERSIONS)])["version"]
    fleet.lab.wait(f"all have version {version}", 60, lambda: all(h.holds(POLICY, version) for h in fleet.there))
    sizes = [resident_kib(h) for h in fleet.there]
    print(f"KiB at version {version}:", *sizes)
    return sizes


def test() -> None:
    with Lab(BUILD, ["eu", "us"], [POLICY], KEEP) as lab:
        fleet = Fleet(lab, {"eu": 1, "us": 1})
        fleet.start_mesh()
        publish(fleet, 100)
        for h, before, after in zip(fleet.there, publish(fleet, FULL - 100), publish(fleet, MORE)):
            if after - before >= MORE:
                raise Failed(f"{h.name} goes on growing")


if __name__ == "__main__":
    main(test)
