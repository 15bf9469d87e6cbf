#!/usr/bin/python3
"""With publish.compact, steps are smaller and engines get the same bits, also from a cumulative patch that was made of
compact steps, and after the trainer's host has loaded its base from them."""

from common import BUILD, KEEP, main
from putting import check

from drift import Drift
from fleet import POLICY, Fleet
from mesh import Lab

EMPTY_TABLE = 20


def test():
    with Lab(BUILD, ["eu"], [POLICY], KEEP) as lab:
        model, fleet = Drift(lab.tools, lab.root / "model", "8M", 0.02), Fleet(lab, {"eu": 1})
        trainer = fleet.trainer
        trainer.set("publish", compact="yes")
        fleet.start_mesh()
        fleet.publish(model.folder)
        fleet.start_engine(fleet.islands[0])
        for version in range(1, 12):
            step = fleet.publish(model.step())
            check(step["object_bytes"] == step["patch_bytes"] + EMPTY_TABLE, f"the step is not compact: {step}")
            if version == 2:
                trainer.stop()
                trainer.start()
        lab.wait("a cumulative patch is published", 60, lambda: trainer.log_has("event=skip_published"))
        late = fleet.add_island("late", "eu")
        fleet.join(late)
        fleet.start_engine(late)
        fleet.wait_served(version)
        fleet.prove(version)


main(test)
