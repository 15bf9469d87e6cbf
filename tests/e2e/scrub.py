#!/usr/bin/python3
"""The periodic scrub finishes across steps, never takes a step for damage, and finds a flipped bit in its last slice."""

import os
from pathlib import Path

from common import BUILD, KEEP, main
from putting import Weights, check

from demo import Engine
from fleet import POLICY, Fleet
from mesh import Lab

TENSORS = {f"layers.{i:04}.weight": ("I16", (4, 32)) for i in range(9000)}  # A slice has 4,096.
ENGINES = [[], ["--in-process"]]  # The daemon writes the weights of the first, and the second writes its own.
STEPS = 6


def scrubs(fleet, host):
    ledger = fleet.lab.tools.json("ledger", "--run", str(host.sockets), ok=(0, 4, 8))
    return sum(row["checks"]["scrubs"] for version in ledger["versions"] for row in version["hosts"] if row["name"] == host.name)


def flip_last_tensor(engine, bits):
    files = [fd for fd in Path(f"/proc/{engine.process.popen.pid}/fd").iterdir() if "godwit-weights" in os.path.realpath(fd)]
    with max(files, key=lambda fd: fd.stat().st_size).open("r+b") as memory:
        memory.seek(memory.read().index(bits.tobytes()))
        memory.write(bytes([bits.tobytes()[0] ^ 1]))


def test():
    with Lab(BUILD, ["eu"], [POLICY], KEEP) as lab:
        fleet, model = Fleet(lab, {"eu": len(ENGINES)}), Weights(TENSORS)
        for host in fleet.islands:
            host.set("serve", scrub_every="20ms")
        fleet.start_mesh()
        fleet.publish(model.save(lab.root / "v0"))
        for host, options in zip(fleet.islands, ENGINES):
            engine = fleet.engines[host.name] = Engine(host, lab.root / "v0", ranks=1)
            engine.options = options
            lab.at_end.callback(engine.kill)
            fleet.current(host)
            engine.start()
        for version in range(1, STEPS + 1):
            fleet.wait_served(version - 1)
            fleet.publish(model.step().save(lab.root / f"v{version}"))
        fleet.wait_served(STEPS)
        for host in fleet.islands:
            lab.wait(f"{host.name} finishes a scrub", 60, lambda host=host: scrubs(fleet, host) > 0)
            check(not host.log_has("event=scrub_failed"), f"{host.name} took a step for damage")
        host, last = fleet.islands[0], max(TENSORS)
        flip_last_tensor(fleet.engines[host.name], model[last])
        lab.wait("the scrub names the tensor", 60, lambda: host.log_has("event=scrub_failed", last))


main(test)
