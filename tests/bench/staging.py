#!/usr/bin/python3
"""How much of staging is left when the last piece of a patch has arrived.

A real island receives patches at a limited rate, and its ledger gives the time from the last piece until the engine holds
the write lists, which is when the commit can begin. In turn with it, a standalone daemon stages the same changes from a
complete file into a second engine.

    staging.py        BYTES=1G of model, DENSITY=0.01, RATE=2M bytes per second, ROUNDS=6
"""

from __future__ import annotations

import os
import sys
import time
from pathlib import Path
from statistics import median

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "e2e"))
sys.dont_write_bytecode = True
from harness import Failed, Fleet, Host, Json, main, standalone_host

BYTES, DENSITY = os.environ.get("BYTES", "1G"), os.environ.get("DENSITY", "0.01")
RATE, ROUNDS = os.environ.get("RATE", "2M"), int(os.environ.get("ROUNDS", "6"))


def whole_staging_ms(host: Host, patch: Path, version: int) -> float:
    """Leaves out the pause, and the time to start the command, which is taken from a request that does no work."""
    began = time.monotonic()
    host.apply(patch, version - 1, version)
    served = time.monotonic()
    pause_ms: float = host.engine_status()["last_pause_ms"]
    return 1e3 * ((served - began) - (time.monotonic() - served)) - pause_ms


def receive(fleet: Fleet, folder: Path, version: int) -> Json:
    """The island's row of the ledger. Nobody asks the island while it works."""
    island = fleet.islands[0]
    fleet.publish(folder)
    fleet.wait(f"version {version} is served", 600, lambda: island.log_has("event=engine_serves", f" version={version} "), 0.2)
    ledger = island.json("ledger", "--version", str(version))
    row: Json = next(r for r in ledger["versions"][0]["hosts"] if r["name"] == island.name)
    return row


def test() -> None:
    with Fleet({"eu": 1}) as fleet:
        fleet.synthesise("s", "--bytes", BYTES, "--steps", "1", "--density", DENSITY)
        folders, patches = [fleet.root / "s/v0", fleet.root / "s/v1"], [fleet.root / "to-v0", fleet.root / "to-v1"]
        for to in 0, 1:
            fleet.tools.call("diff", str(folders[1 - to]), str(folders[to]), "-o", str(patches[to]), timeout=600)
        fleet.islands[0].set("limits", workers="")  # as many as the standalone daemon has
        fleet.start_mesh()
        fleet.publish(folders[0])
        fleet.start_engine(fleet.islands[0])
        fleet.wait_served(0, 600)
        fleet.trainer.set("limits", rate=RATE)
        fleet.trainer.write_conf()
        fleet.trainer.call("config", "reload")
        rows, whole = [], []
        with standalone_host(folders[0]) as host:
            host.start_engine(folders[0], 2).ready()
            host.serving(0)
            os.sync()
            for version in range(1, ROUNDS + 1):
                whole.append(whole_staging_ms(host, patches[version % 2], version))
                rows.append(receive(fleet, folders[version % 2], version))
        fleet.prove(ROUNDS)
    left = median(r["staged_ms"] - r["fetched_ms"] for r in rows)
    wire = median(r["fetched_ms"] - r["heard_ms"] for r in rows)
    if wire < median(whole):
        raise Failed(f"the transfer took {wire:.0f} ms and a whole staging {median(whole):.0f} ms; give a lower RATE")
    print(f"RESULT engine.stage.after_last_byte {left / median(whole):.2f} ratio left_ms={left:.0f} "
          f"whole_ms={median(whole):.0f} wire_ms={wire:.0f} pause_ms={median(r['pause_ms'] for r in rows):.0f}")


main(test)
