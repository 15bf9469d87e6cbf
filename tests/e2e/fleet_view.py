#!/usr/bin/python3
"""`godwit health`, the status page and the pool show the same fleet, from every host: with three precisions, load, a hold, a
rewind, without the pool, and with a precision that the trainer has dropped."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from browser import Browser
from harness import Asked, Fleet, Host, Json, ask, body_of, hosts_of, in_order, main, write

RUN_NAME = "grpo <b>7"
PRECISIONS = {"plain": "bf16", "small": "fp8", "rounding": "fp8-from-bf16"}
Rows = dict[str, tuple[str, "str | None", "int | None"]]


def rows_of(fleet: list[Json]) -> Rows:
    return {row.get("name") or row["island"]: (row["state"], row["precision"], row["version"]) for row in fleet}


class Story(Fleet):
    def __init__(self) -> None:
        super().__init__(policies=["p", "p.fp8"])
        self.trainer.publishes = ["p"]
        self.trainer.set("publish", precisions="bf16,fp8")
        self.plain, self.small, self.rounding = map(self.add_gated, PRECISIONS)
        self.small.serves = "p.fp8"
        self.add_pool(root=str(self.root), update_share="100")
        for host in self.hosts:
            host.set("monitor", listen=host.monitor)
        self.browser = Browser(self.root)
        self.at_end.callback(self.browser.close)
        self.start_trainer()
        self.version = 0
        self.trainer.call("seed", "publish", self.checkpoint(0), "--policy", "p", "--run-name", RUN_NAME)
        self.join(*self.islands)
        for host in self.islands:
            self.start_scripted(host, "--metrics", "--slots", "2", *["--converts-to", "fp8"] * (host is self.rounding))
        self.wait_ready(3)

    def checkpoint(self, version: int) -> Path:
        """The matrix gets the name of one that is quantised."""
        if (self.root / f"v{version}").exists():
            return self.root / f"v{version}"
        file = write(self.root / f"v{version}", version) / "model.safetensors"
        data = file.read_bytes()
        length = int.from_bytes(data[:8], "little") + 16
        file.write_bytes(length.to_bytes(8, "little") + data[8:].replace(b'0.weight"', b'0.mlp.up_proj.weight"    ', 1))
        return file.parent

    def call(self, path: str, method: str = "POST", **body: object) -> Any:
        reply = ask(self.port, json.dumps(body).encode(), path=path, method=method)
        assert reply.status == 200, (path, reply)
        return reply.json()

    def update(self, **more: object) -> None:
        self.version += 1
        self.call("/update_weights_from_disk", model_path=str(self.checkpoint(self.version)), **more)

    def health(self, host: Host) -> Json:
        return host.json("health", ok=(0, 4, 8))

    def all_show(self, askers: list[Host] | None = None, **but: tuple[str, str | None, int | None]) -> Json:
        """Islands that are not named serve the newest version. Returns the document of the first host's page."""
        expected = {name: ("serving", precision, self.version) for name, precision in PRECISIONS.items()} | but
        seen: list[Json] = []

        def agree() -> bool:
            seen[:] = [doc for host in askers or self.hosts for doc in (host.get("/health.json").json(), self.health(host))]
            return all(rows_of(doc["fleet"]["islands"]) == expected and doc["policy"] == "p" for doc in seen)

        try:
            self.wait(f"all show {expected}", 60, agree, every=0.2)
        except Exception:
            print(*(rows_of(doc["fleet"]["islands"]) for doc in seen), sep="\n")
            raise
        return seen[0]

    def says(self, host: Host, status: int = 0) -> list[str]:
        text = host.call("health", ok=(status,))
        print(text)
        assert max(map(len, text.splitlines())) <= 100
        return [" ".join(line.split()) for line in text.splitlines()]

    def page_says(self, verdict: str, name: str, views: int = 1) -> list[list[str]]:
        """Returns the rows of islands on the page of the host that serves the further precision."""
        self.browser.open(self.small.monitor)
        self.browser.wait("h1", verdict)
        self.browser.look(name, views)
        return [row[:5] for row in self.browser.rows("#islands")]

    # The steps, in order.

    def every_host_shows_every_precision(self) -> None:
        self.update()
        doc = self.all_show()
        assert (doc["run_name"], doc["fleet"]["pool"], doc["summary"]["serving_head"]) == (RUN_NAME, "trainer", 3), doc
        assert self.says(self.small)[:2] == [f"run {RUN_NAME} ({doc['run'][:8]}) of policy p: the newest version is 1",
                                             "3 islands: 3 serving the newest version"]
        assert self.page_says("Version 1 is served everywhere", "precisions") == [
            [name, "eu", "serving", precision, "v1"] for name, precision in PRECISIONS.items()]
        assert self.browser.texts("#run b") == [RUN_NAME] and self.browser.texts("#policies a") == ["p"]
        assert [row["name"] for row in self.small.health("p.fp8")["fleet"]["islands"]] == ["small"]

    def keepalives_are_not_rollouts(self) -> None:
        self.wait("the tunnels have carried keepalives", 60, lambda: self.metric("wire_bytes_total") > 2000)
        assert ask(self.port, body_of("")).status == 200

        def counted() -> Json | None:
            pool: Json = hosts_of(self.health(self.trainer))["trainer"]["pool"]
            return pool if pool["rollout_bytes"] else None

        pool = self.wait("the request is counted", 60, counted)
        assert 0 < pool["wire_bytes"] < pool["rollout_bytes"] + 500, pool

    def load_shows_at_its_island(self) -> None:
        """Two of the three requests have a slot, and each of these gets 100 tokens a second."""
        requests = [Asked(self.port, body_of("rate=100", 10**6), more_headers={"Policy-Precision": "fp8"}) for _ in range(3)]

        def shows_load() -> bool:
            fleet = self.health(self.plain)["fleet"]
            load = {row["name"]: (row["requests"], row["queue"], row["tokens_per_s"]) for row in fleet["islands"]}
            return bool(load["plain"] == load["rounding"] == (0, 0, 0) and load["small"][:2] == (3, 1)
                        and 20 < load["small"][2] == fleet["summary"]["tokens_per_s"] < 250)

        self.wait("the island's load is shown", 60, shows_load, every=0.2)
        for request in requests:
            request.leave()

    def a_hold_outlasts_a_rewind(self) -> None:
        self.trainer.call("hold", "--precision", "fp8")
        self.update()
        earlier = self.all_show(small=("held", "fp8", 1))["run"]
        self.browser.open(self.trainer.monitor)
        self.browser.wait("#delivery", "slowest host, v2")
        self.browser.wait("#pools", ", and holds need 1 more.")
        self.version = -1
        self.update(weight_version="0", rewind=True)
        self.update()
        doc = self.all_show(small=("held", "fp8", 1))
        held = doc["fleet"]["islands"][0]
        assert (held["name"], held["other_run"], held["lag"]) == ("small", True, None), held
        assert doc["healthy"] and doc["run_name"] == RUN_NAME, doc
        assert any(line.startswith("small eu held fp8 1* -") for line in self.says(self.plain))
        rows = self.page_says("served by 2 of 3 islands; 1 is held", "hold", 4)
        assert rows[0] == ["small", "eu", "held", "fp8", "v1 (earlier run)"]
        assert self.browser.texts("#map .island.held text") == ["small", "v1 of an earlier run, held"]
        assert not self.browser.texts("#map .busy")
        versions = self.browser.texts("#pauses .row > :first-child, #pauses .run")
        assert versions == ["v1", "v0", f"Earlier run {earlier[:8]}", "v2", "v1", "v0"]
        self.call("/hold", method="DELETE")

    def the_page_plots_the_records_of_real_steps(self) -> None:
        """One of the last step's two rollouts has begun a version earlier."""
        engine, b = self.scripted[self.plain], self.browser
        self.wait_ready(3)
        engine.tell("holds 1")
        slow = Asked(self.port, body_of("hold=1", 2), more_headers={"Policy-Precision": "bf16"})
        engine.heard("held")
        self.update()
        engine.tell("holds 0")
        assert slow.reply().status == ask(self.port, body_of("")).status == 200
        self.call("/report_step", step_seconds=1, waited_seconds=0.01)
        self.update()
        self.wait("the record is complete", 60, lambda: any(
            (step["version"], step["complete"]) == (3, True) for step in self.small.get("/steps.json").json()["steps"]))
        b.open(self.small.monitor)
        b.wait("#staleness .reading", "v3: 0.5 mean, 1 largest")
        b.wait("#size .reading", "now: 3 serving")
        b.wait("#times", "The update to v3 had")
        b.look("steps", 1)
        assert b.texts("#times .row > :first-child")[:3] == ["v3", "v2", "v1"] and b.texts("#throughput .series")

    def an_outage_is_a_trouble_and_lost_islands_are_not_starting(self) -> None:
        """Nothing is wrong with drained islands, nor with a monitor's probe, until a rollout is refused."""
        for host in self.islands:
            host.call("drain")
        drained: Rows = {name: ("drained", precision, None) for name, precision in PRECISIONS.items()}
        assert ask(self.port, path="/health", method="GET").status == 503
        assert self.all_show([self.trainer], **drained)["healthy"]
        assert ask(self.port, body_of(""), "wait=0s").status == 503
        code, text = self.wait("the outage is shown", 60, self.pool_trouble)
        assert code == "no_island" and text.startswith("a rollout has failed") and text.endswith("are drained"), (code, text)
        assert "3 islands: 0 serving the newest version, 3 drained" in self.says(self.trainer, 4)
        self.page_says("1 host needs attention", "outage")
        for host in self.islands:
            host.call("drain", "--undo")
        assert self.wait("the trouble ends", 60, lambda: not self.pool_trouble()) and self.all_show([self.trainer])["healthy"]
        self.scripted.pop(self.plain).stop()
        self.all_show([self.trainer], plain=("down", "bf16", None))
        self.start_scripted(self.plain)

    def jobs_that_only_the_pool_knows_are_islands_too(self) -> None:
        """The pool takes the list even while it is too young to answer a scaler, or to send unneeded jobs away."""
        self.trainer.restart()
        jobs = {f"rented-{i}": "queued" if i < 60 else "running" for i in range(61)}
        body = json.dumps({"jobs": [{"island": name, "state": state} for name, state in jobs.items()]}).encode()
        assert ask(self.port, body, path="/demand?cluster=rented&max=64").status in (200, 503)
        self.all_show(**{name: ("queued" if state == "queued" else "starting", None, None) for name, state in jobs.items()})
        lines = self.says(self.plain)
        assert lines[1] == "64 islands: 3 serving the newest version, 1 starting, 60 queued" and len(lines) < 20

    def hosts_speak_for_themselves_without_a_pool(self) -> None:
        self.trainer.set("pool", listen="", policy="", root="")
        self.trainer.restart()
        doc = self.all_show()
        assert (doc["fleet"]["pool"], doc["fleet"]["summary"]["tokens_per_s"]) == (None, None)
        assert doc["healthy"] and doc["run_name"] == RUN_NAME, doc

    def a_dropped_precision_is_a_trouble(self) -> None:
        self.trainer.set("publish", precisions="")
        self.trainer.restart()
        self.all_show(small=("stuck", "fp8", self.version))
        assert any(line.startswith("precision_dropped (small)") for line in self.says(self.plain, 4))
        self.trainer.set("publish", precisions="bf16,fp8")
        self.trainer.restart()
        assert self.all_show([self.plain])["healthy"]


def test() -> None:
    with Story() as s:
        in_order(s.every_host_shows_every_precision, s.keepalives_are_not_rollouts, s.load_shows_at_its_island,
                 s.a_hold_outlasts_a_rewind, s.the_page_plots_the_records_of_real_steps,
                 s.an_outage_is_a_trouble_and_lost_islands_are_not_starting,
                 s.jobs_that_only_the_pool_knows_are_islands_too, s.hosts_speak_for_themselves_without_a_pool,
                 s.a_dropped_precision_is_a_trouble)


if __name__ == "__main__":
    main(test)
