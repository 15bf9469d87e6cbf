#!/usr/bin/python3
"""`godwit ledger` lists the runs with totals that never fall, and reads an earlier run's steps (proto/HEALTH.md, "Runs")."""

from __future__ import annotations

import time

from harness import Fleet, Json, ask, body_of, in_order, main, write

TOKENS = 5
TOTALS = "steps", "abandoned_steps", "rollouts", "tokens", "island_hours", "border_bytes"


class Story(Fleet):
    def __init__(self) -> None:
        super().__init__(regions=["eu", "asia", "us"])
        self.began = time.monotonic()
        self.east, self.west = self.add_gated("east", "asia"), self.add_gated("west", "us")
        self.add_pool()
        self.engine_options = ["--metrics"]
        self.start_trainer()
        assert self.trainer.json("ledger")["runs"] in (None, []) and "runs" not in self.trainer.call("ledger")
        self.send_version(0, "--run-name", "first")
        for host in self.islands:
            self.start_island(host)
        self.wait_ready(2)
        self.shown: dict[tuple[str, str], float] = {}

    def send_version(self, version: int, *options: object) -> None:
        if not (directory := self.root / f"v{version}").exists():
            write(directory, version)
        self.version = self.trainer.json("seed", "publish", directory, "--version", version, *options)["version"]

    def step(self) -> None:
        assert ask(self.port, body_of("", TOKENS), f"min={self.version}").status == 200
        self.send_version(self.version + 1)

    def runs(self) -> dict[str, Json]:
        """Every look checks that no total has fallen."""
        runs = {run["run_name"]: run for run in self.west.json("ledger", ok=(0, 8))["runs"] or ()}
        totals = {(name, figure): run[figure] for name, run in runs.items() for figure in TOTALS}
        assert not runs or all(totals[key] >= before for key, before in self.shown.items()), (self.shown, runs)
        self.shown |= totals
        return runs

    def await_totals(self, name: str, **wanted: int) -> Json:
        self.wait(f"the run {name} has {wanted}", 60, lambda: wanted.items() <= self.runs().get(name, {}).items(), every=0.5)
        return self.runs()[name]

    def received(self) -> int:
        """What the running daemons have got from other regions since they started."""
        return int(self.trainer.json("health", ok=(0, 4, 8))["summary"]["border_rx_bytes"])

    def await_served(self) -> None:
        self.wait("the records are complete", 60, lambda: all(r["complete"] for r in self.trainer.json("ledger", "--steps")["steps"]))

    def a_run_has_totals(self) -> None:
        for _ in range(4):
            self.step()
        self.await_served()
        run = self.await_totals("first", steps=4, abandoned_steps=0, rollouts=4, tokens=4 * TOKENS, border_bytes=self.received())
        assert run["border_bytes"] > 0 and 0 < run["island_hours"] * 3600 < 2 * (time.monotonic() - self.began), run
        header, row = (line.split() for line in self.west.call("ledger").splitlines()[-2:])
        assert header[:2] == ["RUN", "NAME"] and row[:2] + row[4:8] == [run["run"][:8], "first", "4", "0", "4", "20"], (header, row)

    def a_host_that_dies_or_restarts_takes_no_bytes_along(self) -> None:
        before = self.runs()["first"]["border_bytes"]
        self.kill_island(self.east)
        left = self.received()
        assert left < before
        self.step()
        self.start_island(self.east)
        self.wait_ready(2)
        self.step()
        self.await_served()
        self.await_totals("first", steps=6, border_bytes=before + self.received() - left)

    def the_totals_outlast_the_daemon(self) -> None:
        before = self.runs()["first"]["border_bytes"]
        self.trainer.kill()
        assert not self.runs() and "trainer's host did not answer" in self.west.command("ledger", ok=(0, 8)).stdout
        self.trainer.start()
        self.wait_ready(2)
        self.await_totals("first", steps=6, tokens=6 * TOKENS, border_bytes=before)

    def a_rewind_abandons_steps_of_the_same_run(self) -> None:
        self.send_version(2, "--rewind")
        self.await_served()
        self.step()
        run = self.await_totals("first", steps=7, abandoned_steps=4, tokens=7 * TOKENS)
        assert list(self.runs()) == ["first"] and run["run"] == self.trainer.json("ledger")["run"], run

    def an_earlier_run_stays_readable(self) -> None:
        steps = self.west.json("ledger", "--steps")
        self.send_version(0, "--run-name", "second")
        self.await_totals("second", steps=0)
        self.trainer.restart()
        self.await_totals("first", steps=7)
        assert list(self.runs()) == ["second", "first"] and len(self.west.json("ledger", "--steps")["steps"]) == 1
        assert (earlier_id := steps["abandoned"][0]["run"]) != steps["run"]
        for name in "first", steps["run"][:8], earlier_id[:8]:
            assert self.west.json("ledger", "--steps", "--run-name", name) == steps
        assert [record["version"] for record in steps["abandoned"]] == [3, 4, 5, 6], steps
        assert "no run has the name" in self.west.command("ledger", "--steps", "--run-name", "third", ok=(1,)).stderr
        assert "needs --steps" in self.west.command("ledger", "--run-name", "first", ok=(2,)).stderr
        print(self.west.call("ledger") + self.west.call("ledger", "--steps", "--run-name", "first"))


def test() -> None:
    with Story() as s:
        in_order(s.a_run_has_totals, s.a_host_that_dies_or_restarts_takes_no_bytes_along, s.the_totals_outlast_the_daemon,
                 s.a_rewind_abandons_steps_of_the_same_run, s.an_earlier_run_stays_readable)


if __name__ == "__main__":
    main(test)
