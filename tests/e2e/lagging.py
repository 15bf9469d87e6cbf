#!/usr/bin/python3
"""A host that is slow, or has missed too much, keeps advancing without help, and `health` says how it is doing."""

from __future__ import annotations

import itertools
import re
from pathlib import Path

from harness import POLICY, Fleet, Host, hosts_of, main, together, write
from exports import seed


def begin(fleet: Fleet, models_of_disk: float, **limits: str) -> tuple[Host, list[Path]]:
    """The host has the base, and serves version 0. A patch has about 25 kB."""
    fleet.synthesise("series", "--bytes", "4M", "--steps", "8", "--density", "0.01")
    versions = [fleet.root / "series" / f"v{i}" for i in range(9)]
    (host,) = fleet.islands
    fleet.trainer.set("limits", **limits)
    host.set("serve", checkpoint=str(versions[0]))
    host.set("limits", stall="6s", space=str(int(models_of_disk * sum(f.stat().st_size for f in versions[0].iterdir()))))
    fleet.start_serving(versions[0])
    return host, versions


def trouble(fleet: Fleet) -> str | None:
    troubles = [h["trouble"] for h in hosts_of(fleet.trainer.health(POLICY)).values()]
    return next((t["code"] for t in troubles if t and t["unhealthy"]), None)


def served_so_far(fleet: Fleet) -> list[int]:
    (engine,) = fleet.engines.values()
    return list(dict.fromkeys(map(int, re.findall(r"resume version (\d+)", engine.process.log.read_text()))))


def rewind(fleet: Fleet, directory: Path, version: int) -> str:
    fleet.folders[version] = directory
    return seed(fleet.trainer, "publish", directory, "--version", version, "--rewind")["run"]


def await_newest(fleet: Fleet, host: Host) -> None:
    newest = seed(fleet.trainer, "status")
    fleet.wait("the host serves the newest version", 55,  # Before it would give up on an object that merely seems slow.
               lambda: [host.must_status()["engine"][key] for key in ("run", "served")] == [newest["run"], newest["version"]])
    fleet.wait_served(newest["version"])
    fleet.prove(newest["version"])
    fleet.wait("health is content", 60, lambda: not trouble(fleet))


def a_thin_link_is_used_in_order() -> None:
    """The trainer gets further and further ahead. If a busy machine publishes too slowly for that, the link gets thinner."""
    with Fleet({"us": 1}) as fleet:
        host, versions = begin(fleet, 0.6, rate="40K")
        directories, troubles, thinner = itertools.cycle(versions[1:] + versions[-2::-1]), set(), ["4K", "8K", "16K"]

        def falls_behind() -> bool:
            for _ in range(min(4, 3 * (host.served() or 0) + 12 - max(fleet.folders))):
                fleet.publish(next(directories))
            if thinner and (served := host.served() or 0) >= 4 and 2 * served > max(fleet.folders):
                fleet.trainer.set("limits", rate=thinner.pop())
                fleet.trainer.write_conf()
                fleet.trainer.call("config", "reload")
            troubles.add(trouble(fleet))
            return "falling_behind" in troubles and len(served_so_far(fleet)) >= 5

        fleet.wait("the host advances, and is reported as falling behind", 120, falls_behind, every=0.3)
        fleet.trainer.stop()
        fleet.trainer.set("limits", rate="0")
        fleet.trainer.start()
        await_newest(fleet, host)
        fleet.never_back()


def a_host_without_room_for_an_anchor_goes_back_to_its_base() -> None:
    with Fleet({"us": 1}) as fleet:
        host, versions = begin(fleet, 0.6)
        for version in versions[1:4]:
            fleet.publish(version)
        fleet.wait_served(3)
        host.stop()
        rewind(fleet, versions[2], 2)
        for number in 3, 4, 5, 6:
            fleet.folders[number] = versions[number + 2]
            fleet.trainer.publish(POLICY, fleet.folders[number], anchor=number < 6)
        host.start()
        await_newest(fleet, host)
        assert not any(o["kind"] == "anchor" and o["have"] for o in host.objects(POLICY))


def a_host_follows_rewinds_whose_bridges_are_gone() -> None:
    """The trainer's store is too small for earlier runs, but their manifests are still known."""
    with Fleet({"us": 1}) as fleet:
        host, versions = begin(fleet, 0.6, disk="1")
        fleet.publish(versions[1])
        fleet.wait_served(1)
        host.stop()
        for version in versions[2:7]:
            fleet.publish(version)
        for number in 5, 4, 3:
            rewind(fleet, versions[number], number)
        fleet.wait("the trainer evicts the earlier runs", 60, lambda: not fleet.trainer.holds(POLICY, 6))
        host.start()
        await_newest(fleet, host)


def a_shortcut_that_is_lost_with_the_trainer_gives_way_to_the_patches() -> None:
    """For so small a model, an anchor is cheaper than four patches. The other host has the base, so it keeps no anchor."""
    with Fleet({"us": 1, "ap": 1}) as fleet:
        late, other = fleet.islands
        versions = [write(fleet.root / f"v{number}", number) for number in range(5)]
        other.set("serve", checkpoint=str(versions[0]))
        fleet.start_serving(versions[0])
        late.stop()
        for number in range(1, 5):
            fleet.folders[number] = versions[number]
            fleet.trainer.publish(POLICY, versions[number], anchor=number == 4)
            fleet.wait("the other host takes the patch", 60, lambda number=number: other.served() == number)
        fleet.trainer.kill()
        late.start()
        fleet.wait("the host serves the newest version", 55, lambda: late.served() == 4)
        fleet.prove(4)
        assert [o["have"] for o in late.objects(POLICY) if o["kind"] == "anchor" and o["to"] == 4] == [0]


if __name__ == "__main__":
    main(lambda: together(a_thin_link_is_used_in_order, a_host_without_room_for_an_anchor_goes_back_to_its_base,
                          a_host_follows_rewinds_whose_bridges_are_gone,
                          a_shortcut_that_is_lost_with_the_trainer_gives_way_to_the_patches))
