#!/usr/bin/python3
"""Three regions 40 ms apart, each behind a border of its own (tools/lab/wan): both hosts of a region get a version bit for bit,
and it enters the region once. Skipped, saying why, where the kernel lets nobody make networks.
"""
import sys

from harness import POLICY, Failed, Host, keep_files_in_memory, main
from noise import checkpoint
from wan.lab import WanFleet
from wan.regions import Missing, enter_own_network

SIZE = 4 << 20
MOST = 1.05 * SIZE + (256 << 10)  # headers, and what hosts say to each other meanwhile


def has_neighbour(host: Host) -> bool:
    return any(region["name"] == host.region and region["links"] for region in host.json("health", ok=(0, 4, 8))["regions"])


def play(fleet: WanFleet) -> None:
    trainer = fleet.trainer
    islands = [fleet.add_host(f"{region}-{i}", region, f"island-{region}-{i}", POLICY) for region in ("us", "ap") for i in (1, 2)]
    fleet.start_first(trainer)
    fleet.join(*islands)
    # A daemon answers before its neighbour has heard of it, and until then each of them would fetch everything for itself.
    fleet.wait("the hosts of each region are connected", 60, lambda: all(map(has_neighbour, islands)))
    before, folder = fleet.far.crossed(), checkpoint(fleet.root / "v0", SIZE).parent
    trainer.publish(POLICY, folder)
    for h in islands:
        current = fleet.current(h)
        if (current / "model.safetensors").read_bytes() != (folder / "model.safetensors").read_bytes():
            raise Failed(f"{h.name} has other bits than were published")
    print("- all hosts have what was published, bit for bit")
    for region, now in fleet.far.crossed().items():
        came = now.into - before[region].into
        if region != "eu" and not SIZE <= came <= MOST:
            raise Failed(f"{came} bytes entered region {region}, for {SIZE} published")
        print(f"- {came / SIZE:.3f} of it entered {region}")


def test() -> None:
    keep_files_in_memory()
    try:
        enter_own_network()
        with WanFleet(regions=["eu", "us", "ap"], mbit=200, round_trip_ms=40) as fleet:
            play(fleet)
    except Missing as e:
        print(f"SKIP: no networks can be made here: {e}")
        sys.exit(77)


main(test)
