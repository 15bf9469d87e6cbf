#!/usr/bin/python3
"""What crosses a border when jobs resume and start again, and when hosts of a region have the run's base."""

import json
import shutil
from collections.abc import Iterator
from contextlib import contextmanager

from harness import BUILD, POLICY, Fleet, Host, Json, check, main, together
from exports import await_anchor, seed

SIZE = 6_000_000
OPAQUE = "model.layers.0.self_attn.q_proj.weight"


class Jobs(Fleet):
    def make_series(self, steps: int, density: float) -> None:
        top = self.root / "series"
        self.synthesise("series", "--bytes", str(SIZE), "--steps", str(steps), "--density", str(density))
        self.series = [top / f"v{i}" for i in range(steps + 1)]
        for folder in self.series:
            (folder / "config.json").write_text('{"rope_theta": 100}')
            (folder / "README.md").write_text("The hosts' copies of the base lack this file.\n")
        self.run = ""

    def put(self, step: int, version: int, *options: str) -> Json:
        args = ["seed", "publish", str(self.series[step]), "--version", str(version), "--run", str(self.trainer.sockets)]
        done = self.tools.json(*args, *options)
        self.folders[version], self.run, self.version = self.series[step], done["run"], version
        return done

    def arrive(self, *hosts: Host) -> None:
        def is_there(h: Host) -> bool:
            engine = h.must_status()["engine"]
            return bool((engine["state"], engine["run"], engine["served"]) == ("serving", self.run, self.version))

        for h in hosts:
            self.wait(f"{h.name} serves version {self.version} of run {self.run[:8]}", 60, lambda h=h: is_there(h))
            self.check_answer(self.engines[h.name])

    def give_base(self, h: Host) -> None:
        base = shutil.copytree(self.series[0], self.root / f"base-{h.name}", ignore=shutil.ignore_patterns("README.md"))
        h.set("serve", checkpoint=str(base))
        self.join(h)
        self.start_engine(h, checkpoint=base, ranks=1)

    def entered(self, region: str) -> int:
        return sum(n for (_, to), n in self.forwarder.settled().items() if to == region)

    @contextmanager
    def costs(self, what: str, region: str, most: float) -> Iterator[None]:
        """`most` is in models. An anchor has about two thirds of one."""
        before = self.entered(region)
        yield
        models = (self.entered(region) - before) / SIZE
        print(f"- {what}: {models:.3f} models entered {region}")
        check(models <= most, f"{what}: {models:.3f} models entered {region}, and at most {most} should")

    def holds_anchor(self, h: Host) -> bool:
        return any(o["kind"] == "anchor" and o["run"] == self.run and o["have"] == o["pieces"] for o in h.objects(POLICY))


def new_runs_cost_a_patch() -> None:
    with Jobs({"us": 3}) as fleet:
        patched, reloading, newcomer = fleet.islands
        fleet.make_series(4, 0.005)
        fleet.start_trainer()
        fleet.put(0, 0, "--run-name", "job")
        for h in patched, reloading:
            fleet.join(h)
            fleet.start_engine(h, opaque=OPAQUE if h is reloading else "")
        for step in 1, 2, 3:
            fleet.put(step, step)
        fleet.arrive(patched, reloading)

        with fleet.costs("a job resumes from an earlier step", "us", 0.05):
            fleet.put(2, 2, "--rewind")
            fleet.arrive(patched, reloading)
            fleet.put(4, 3)
            fleet.arrive(patched, reloading)
            await_anchor(fleet.trainer)
        ledger = json.loads(fleet.trainer.call("ledger", "--json", "--version", "2"))
        (rewound,) = [version for version in ledger["versions"] if version["run"] == fleet.run]
        check(0 < rewound["patch_bytes"] < SIZE / 20 and rewound["border_bytes"] > 0, f"the ledger hides the bridge: {rewound}")
        listed = fleet.trainer.call("status")
        check(listed.count("transition") == 2 and f"run {fleet.run[:8]}: 1 transition, version 3" in listed, listed)
        with fleet.costs("the next job starts from the same base", "us", 0.05):
            fleet.trainer.kill()
            fleet.trainer.start()
            fleet.put(0, 0, "--run-name", "next")
            fleet.arrive(patched, reloading)
            for h in patched, reloading:
                fleet.wait(f"{h.name} has rebuilt the anchor", 60, lambda h=h: fleet.holds_anchor(h))
                fleet.wait(f"{h.name} has the new run on disk", 60, lambda h=h: fleet.run in fleet.current(h).resolve().name)
        check("reload" not in fleet.engines[patched.name].process.log.read_text(), "the engine was not patched in place")

        with fleet.costs("a host that was away catches up over two runs", "us", 0.1):
            fleet.engines[patched.name].kill()
            patched.stop()
            fleet.put(1, 1)
            fleet.put(2, 2)
            fleet.put(1, 1, "--rewind")
            await_anchor(fleet.trainer)
            fleet.put(3, 2)
            fleet.put(4, 2, "--rewind")
            await_anchor(fleet.trainer)
            fleet.arrive(reloading)
            reloading.stop()
            patched.start()
            fleet.start_engine(patched)
            fleet.arrive(patched)
        with fleet.costs("a new host starts from the rebuilt anchor", "us", 0.02):
            fleet.wait(f"{patched.name} has rebuilt the anchor", 60, lambda: fleet.holds_anchor(patched))
            fleet.join(newcomer)
            fleet.start_engine(newcomer)
            fleet.arrive(newcomer)


def one_base_supplies_its_region() -> None:
    with Jobs({"us": 3}) as fleet:
        based, *others = fleet.islands
        fleet.make_series(2, 0.005)
        fleet.start_trainer()
        fleet.give_base(based)
        fleet.join(others[0])
        with fleet.costs("a run begins", "us", 0.02):
            fleet.put(0, 0)
            fleet.start_engine(others[0])
            fleet.arrive(based, others[0])
        check((fleet.current(others[0]) / "README.md").exists(), "the anchor lacks a file that the base lacks")
        with fleet.costs("the publisher adds an anchor, and a host joins", "us", 0.05):
            fleet.put(1, 1, "--anchor")
            fleet.arrive(based, others[0])
            others[0].stop()
            fleet.join(others[1])
            fleet.start_engine(others[1])
            fleet.arrive(others[1])


def a_late_host_starts_from_the_base() -> None:
    with Jobs({"us": 2, "ap": 1}) as fleet:
        based, other, later = fleet.islands
        fleet.make_series(8, 0.3)
        fleet.start_trainer()
        for step in range(7):
            fleet.put(step, step)
        fleet.put(7, 7, "--anchor")
        fleet.put(8, 8, "--anchor")
        fleet.trainer.kill()
        fleet.trainer.start()
        bridge = max(o["bytes"] for o in fleet.trainer.objects(POLICY) if o["kind"] == "bridge" and o["to"] == 8) / SIZE
        check(bridge < 0.5, f"the bridge has {bridge:.2f} models, and cannot be told from an anchor")
        with fleet.costs("a late host with the base, and then one without", "us", bridge + 0.02):
            fleet.give_base(based)
            fleet.arrive(based)
            check(not any(o["kind"] == "anchor" and o["have"] for o in based.objects(POLICY)), "the host has an anchor")
            fleet.join(other)
            fleet.start_engine(other)
            fleet.arrive(other)
        fleet.put(7, 7, "--rewind")
        await_anchor(fleet.trainer)
        with fleet.costs("a host with the base joins a resumed job", "ap", bridge + 0.02):
            fleet.give_base(later)
            fleet.arrive(later, based, other)


def an_engine_starts_from_the_base_of_several_runs() -> None:
    """It is taken for version 0 of the first run, whose patches nobody has any more. They lead to the bridge from the base."""
    def stop_and_evict(h: Host, run: str | None = None) -> None:
        evicted = [o["manifest"] for o in h.objects(POLICY) if run in (None, o["run"])]
        h.stop()
        for name in evicted:
            for file in "data", "have", "fresh":
                (h.state / "objects" / name / file).unlink(missing_ok=True)

    with Jobs({"us": 1}) as fleet:
        (host,) = fleet.islands
        fleet.make_series(9, 0.05)
        fleet.start_trainer()
        first = fleet.put(0, 0, "--run-name", "first")["run"]
        fleet.give_base(host)
        for name in "first", "second":
            for step in range(name == "first", 10):
                fleet.put(step, step, "--run-name", name)
            fleet.arrive(host)
        fleet.put(8, 8, "--rewind")
        fleet.arrive(host)
        await_anchor(fleet.trainer)
        fleet.engines[host.name].kill()
        stop_and_evict(host)
        shutil.rmtree(host.state / "checkpoints")
        for table in (host.state / "versions").iterdir():
            if not table.name.startswith(first):
                table.unlink()
        stop_and_evict(fleet.trainer, first)
        host.start()
        fleet.start_engine(host, checkpoint=fleet.root / f"base-{host.name}", ranks=1)
        fleet.wait("the engine's version is known", 60, lambda: host.must_status()["engine"]["served"] == 0)
        check(host.must_status()["engine"]["run"] == first, "the engine was not taken for a version of the first run")
        fleet.trainer.start()
        fleet.arrive(host)


def nobody_waits_for_the_anchor() -> None:
    """The trainer's disk first hangs, and then is full, for files as large as an anchor."""
    def set_disk(state: int) -> None:
        with faults.open("r+b", 0) as f:
            f.write(bytes(8) + bytes([state]))

    def step_without_anchor(step: int, version: int, *options: str) -> None:
        fleet.put(step, version, *options)
        fleet.arrive(*serving)
        check(not seed(trainer, "status")["anchors"], "an anchor was written, so this proves nothing")

    with Jobs({"us": 3}) as fleet:
        trainer, (patched, based, newcomer) = fleet.trainer, fleet.islands
        serving, faults = [patched], fleet.root / "faults"
        fleet.make_series(4, 0.005)
        faults.write_bytes(bytes(32))
        trainer.before = ["env", f"LD_PRELOAD={BUILD / 'tests/e2e/.libs/faults.so'}", f"GW_FAULTS={faults}",
                          f"GW_FULL_BYTES={SIZE // 4}"]
        trainer.set("publish", head_renew="1s")
        fleet.start_trainer()
        fleet.put(0, 0, "--run-name", "job")
        fleet.join(patched)
        fleet.start_engine(patched)
        for step in 1, 2, 3:
            fleet.put(step, step, *["--anchor"] * (step == 2))
        fleet.arrive(patched)

        set_disk(2)
        step_without_anchor(1, 1, "--rewind")
        trainer.call("wait", "--version", "1", "--timeout", "50")
        step_without_anchor(4, 2)
        fleet.wait("the trainer's host counts as up to date", 60, lambda: trainer.must_status()["policies"][0]["fetched"] == 2)
        fleet.give_base(based)
        serving.append(based)
        fleet.arrive(based)

        trainer.kill()
        set_disk(1)
        trainer.start()
        seed(trainer, "gc", "--keep", 0)
        step_without_anchor(3, 3)
        step_without_anchor(2, 2, "--rewind")
        trainer.kill()
        trainer.start()
        step_without_anchor(3, 3)
        fleet.join(newcomer)

        set_disk(0)
        await_anchor(trainer)
        check([a["to"] for a in seed(trainer, "status")["anchors"]] == [2], "the anchor is not that of the rewound version")
        fleet.wait("the anchor has a bridge from the base", 60, lambda: any(
            (o["kind"], o["run"], o["from"]) == ("bridge", fleet.run, 0) for o in trainer.objects(POLICY)))
        fleet.start_engine(newcomer)
        serving.append(newcomer)
        fleet.arrive(*serving)

        set_disk(2)
        step_without_anchor(0, 0, "--run-name", "next")
        step_without_anchor(4, 1)
        set_disk(0)
        await_anchor(trainer)
        fleet.arrive(*serving)


def test() -> None:
    stories = [new_runs_cost_a_patch, one_base_supplies_its_region, a_late_host_starts_from_the_base,
               an_engine_starts_from_the_base_of_several_runs, nobody_waits_for_the_anchor]
    together(*stories)


if __name__ == "__main__":
    main(test)
