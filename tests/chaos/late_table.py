#!/usr/bin/python3
"""An island gets its anchor although half of the pieces are pushed long before the piece table that verifies them."""

from __future__ import annotations

import filecmp
import sys
from pathlib import Path

sys.path.insert(1, str(Path(__file__).resolve().parents[1] / "e2e"))

from harness import POLICY, Fleet, main


def fetch_anchor(memory, lanes):
    """The table's route leads through the first region by name, which serves another policy."""
    with Fleet(regions=("home", "east", "west"), policies=(POLICY, "other")) as fleet:
        bystander, island = fleet.add_host("bystander", "east", "bystander", "other"), fleet.add_island("island", "west")
        bystander.set("serve", relay="")
        island.set("limits", memory=memory)
        island.set("network", direct_lanes=lanes)
        fleet.synthesise("model", "--bytes", "64M", "--steps", "0")
        fleet.start_trainer()
        fleet.join(bystander, island)
        fleet.wait("the island knows all three regions", 60, lambda: island.log_has("event=costs_missing"))
        fleet.publish(source := fleet.root / "model/v0")
        names = sorted(path.name for path in source.iterdir())
        assert filecmp.cmpfiles(source, fleet.current(island), names, shallow=False)[0] == names
        assert not island.log_has("event=store_refuses"), "a piece was evicted while it waited for the table"
        print(f"A late piece table has arrived, with limits.memory = {memory} and network.direct_lanes = {lanes}.")


def test():
    for memory, lanes in ("256M", "yes"), ("16M", "yes"), ("16M", "no"):
        fetch_anchor(memory, lanes)


if __name__ == "__main__":
    main(test)
