#!/usr/bin/python3
"""Step records have the figures that the test has brought about, wherever they are asked for (proto/HEALTH.md)."""

from __future__ import annotations

import json
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from pathlib import Path
from typing import Any

import numpy as np
from exports import write_shard
from harness import JOIN, Asked, Fleet, Host, Json, apart, ask, body_of, free_port, in_order, main, write
from harness.publishing import PORT, Island, Weights, from_afar, godwit, secret, trainer_host

TOKENS = 6
TIMES = "encode_s", "deliver_s", "stage_s", "pause_s", "served_s", "update_wait_s", "step_s"
OF_POOL = "rollouts", "staleness_mean", "staleness_max", "rollout_wait_s", "tokens", "tokens_per_s", "islands", "wanted_islands"


def staleness(record: Json) -> tuple[Any, ...]:
    return record["rollouts"], record["staleness_mean"], record["staleness_max"]


def records_of(host: Host) -> list[Json]:
    return list(host.json("ledger", "--steps")["steps"])


def await_records(fleet: Fleet, publisher: godwit.Publisher, count: int) -> list[Json]:
    got: list[Json] = []
    fleet.wait(f"the trainer has {count} records", 60, lambda: got.extend(publisher.step_records()) or len(got) >= count)
    assert all(record["complete"] for record in got), got
    return got


class Pooled(Fleet):
    """Each island has the name of its precision."""

    def __init__(self) -> None:
        super().__init__(policies=["p", "p.fp8"])
        self.trainer.publishes = ["p"]
        self.trainer.set("publish", precisions="bf16,fp8")
        self.bf16, self.fp8 = map(self.add_gated, ("bf16", "fp8"))
        self.fp8.serves = "p.fp8"
        self.fp8.set("monitor", listen=self.fp8.monitor)
        self.add_pool(root=str(self.root), update_share="100")
        self.engine_options = ["--metrics"]
        self.start_trainer()
        assert self.steps() == {"policy": "p", "run": "", "run_name": None, "steps": [], "abandoned": []}
        assert "has not heard of any version" in self.trainer.command("ledger", "--version", 3, ok=None).stderr
        self.version = self.trainer.json("seed", "publish", self.checkpoint(0), "--run-name", "first")["version"]
        self.bf16.join(self.trainer)
        self.start_scripted(self.bf16)
        self.start_island(self.fp8)
        self.wait_ready(2)

    def checkpoint(self, version: int) -> Path:
        """The matrix gets the name of one that is quantised."""
        if not (directory := self.root / f"v{version}").exists():
            data = (file := write(directory, version) / "model.safetensors").read_bytes()
            length = int.from_bytes(data[:8], "little") + 16
            file.write_bytes(length.to_bytes(8, "little") + data[8:].replace(b'0.weight"', b'0.mlp.up_proj.weight"    ', 1))
        return directory

    def call(self, path: str, status: int = 200, method: str = "POST", **body: object) -> Any:
        reply = Asked(self.port, json.dumps(body).encode(), path=path, method=method, timeout=120).reply()
        assert reply.status == status, (path, reply)
        return reply.json()

    def steps(self, query: str = "") -> Json:
        return dict(self.call(f"/steps{query}", method="GET"))

    def newest_record(self) -> Json:
        self.wait("all records are complete", 60, lambda: all(record["complete"] for record in self.steps()["steps"]))
        return dict(self.steps()["steps"][-1])

    def update(self, **more: object) -> Json:
        self.version += 1
        self.call("/update_weights_from_disk", model_path=str(self.checkpoint(self.version)), weight_version=self.version, **more)
        assert (record := self.newest_record())["version"] == self.version, record
        return record

    def send(self, prompt: str = "", precision: str = "fp8", accept: str = "", stream: bool = False, **more: Any) -> Asked:
        body = body_of(prompt, TOKENS, stream, **more)
        return Asked(self.port, body, accept, timeout=120, more_headers={"Policy-Precision": precision})

    def begin_slow_rollout(self, prompt: str = "", precision: str = "fp8", **more: Any) -> Asked:
        engine = self.scripted[self.fp8 if precision == "fp8" else self.bf16]
        engine.tell("holds 1")
        before = len(engine.lines())
        rollout = self.send(f"{prompt} hold=3", precision, **more)
        engine.heard("held", before)
        return rollout

    def finish(self, *rollouts: Asked) -> None:
        for engine in self.scripted.values():
            engine.tell("holds 0")
        assert all(rollout.reply().status == 200 for rollout in rollouts)

    def the_trainer_waits_for_all_precisions(self, record: Json) -> None:
        further = self.trainer.json("ledger", "--policy", "p.fp8", "--host", "trainer", "--version", record["version"])["versions"][0]
        later_s = (further["published_ns"] - record["published_ns"]) / 1e9
        assert record["served_s"] + 1e-5 > record["update_wait_s"] > record["encode_s"] + later_s and later_s > 0, (record, further)

    def a_step_has_all_its_times(self) -> None:
        self.finish(self.send(), self.send(precision="bf16"), self.send("a prompt", stream=True))
        assert ask(self.port, path="/v1/models", method="GET").status == ask(self.port, path="/health", method="GET").status == 200
        began = time.time()
        record = self.update()
        assert record["tokens"] == 3 * TOKENS, record
        assert staleness(record) == (3, 0, 0) and record["islands"] == 2 and record["steps"] == 1, record
        assert all(record[name] is not None for name in TIMES) and began < record["published_ns"] / 1e9 < time.time(), record
        assert 0 < record["encode_s"] <= record["served_s"] <= time.time() - began, record
        assert record["encode_s"] <= record["update_wait_s"] and abs(record["update_wait_s"] - record["served_s"]) < 1e-5, record
        assert 0 < record["rollout_wait_s"] and record["rollout_wait_s"] + record["update_wait_s"] < record["step_s"], record
        entry, = self.trainer.json("ledger", "--version", 1)["versions"]
        assert record["published_ns"] == entry["published_ns"] and 0 < record["patch_bytes"] < entry["patch_bytes"], (record, entry)
        assert abs(1000 * record["pause_s"] - entry["pause_ms"]["max"]) < 0.002, (record, entry)
        assert self.steps("?after=0")["steps"] == [record] and not self.steps("?after=1")["steps"]
        self.call("/steps?after=x", 400, "GET")

    def a_rollout_across_two_versions_has_a_staleness_of_two(self) -> None:
        slow = [self.begin_slow_rollout(), self.begin_slow_rollout(stream=True)]
        for _ in range(2):
            record = self.update()
            assert staleness(record) == (0, None, None) and record["rollout_wait_s"] is None, record
        self.finish(*slow, self.send(precision="bf16"), self.send())
        self.call("/report_step", step_seconds=9, waited_seconds=2.5)
        record = self.update()
        assert staleness(record) == (4, 1, 2) and record["rollout_wait_s"] == 2.5, record

    def a_short_step_has_exactly_its_completions_and_tokens(self) -> None:
        for _ in range(2):
            self.finish(*(self.send(n=4) for _ in range(4)))
            record = self.update()
            assert (record["rollouts"], record["tokens"]) == (16, 4 * TOKENS), record  # The mock ignores n.
            assert abs(record["tokens_per_s"] * record["step_s"] - record["tokens"]) < 0.01, record

    def the_trainer_reports_its_own_wait(self) -> None:
        """The first report comes before its version, as from a trainer that does not wait. The second comes after it is served."""
        self.call("/report_update", version=self.version + 1, waited_seconds=0.125)
        assert self.update()["update_wait_s"] == 0.125
        self.version += 1
        self.call("/report_update", version=self.version - 1, waited_seconds=0.125)
        self.call("/update_weights_from_disk", model_path=str(self.checkpoint(self.version)), weight_version=self.version)
        self.call("/report_update", version=self.version, waited_seconds=0.5)
        assert self.newest_record()["update_wait_s"] == records_of(self.fp8)[-1]["update_wait_s"] == 0.5
        self.call("/report_update", 400, version=self.version, waited_seconds=-1)
        assert self.update()["update_wait_s"] > 0  # No report comes.

    def the_engines_count_what_replies_do_not_tell(self) -> None:
        """The pool does not follow these streams. Counts reach it a moment later, so they may fall into the next step."""
        def generated() -> float:
            return float(sum(step["tokens"] or 0 for step in self.steps(f"?after={first}")["steps"]))

        self.wait("both engines have told their counts", 60, every=0.2, condition=lambda: all(
            row["tokens_per_s"] is not None for row in self.trainer.health("p")["fleet"]["islands"]))
        first = self.version
        self.finish(*(Asked(self.port, body_of("", 1000, True, n=2), more_headers={"Policy-Precision": name})
                      for name in ("bf16", "fp8")))
        self.wait("the records have the tokens", 60, lambda: self.update() and generated() > 1990, every=1)
        assert generated() < 2100, self.steps()

    def a_slow_update_is_part_of_its_own_step(self) -> None:
        """The commit waits for a request that needs one version."""
        slow = self.begin_slow_rollout(accept="span=single", stream=True)
        with ThreadPoolExecutor() as threads:
            update = threads.submit(self.update)
            self.wait("the version is published", 60, lambda: self.steps()["steps"][-1]["version"] == self.version and
                      not self.steps()["steps"][-1]["complete"])
            time.sleep(1)
            self.finish(slow)
        record, following = update.result(), self.update()
        assert 1 < record["update_wait_s"] <= record["step_s"], record
        since_s = (following["published_ns"] - record["published_ns"]) / 1e9
        assert following["step_s"] - following["update_wait_s"] < since_s - 1, (record, following)

    def tokens_during_an_update_keep_their_rate(self) -> None:
        """A rollout runs through three publications, of which the second is served late. Each rate covers the time between two."""
        def generated() -> float:
            return float(sum((b["tokens_per_s"] or 0) * (b["published_ns"] - a["published_ns"]) / 1e9 for a, b in pairwise(records)))

        running = self.begin_slow_rollout()
        records = [self.update()]
        slow = self.begin_slow_rollout(precision="bf16", accept="span=single", stream=True)
        with ThreadPoolExecutor() as threads:
            update = threads.submit(self.update)
            self.wait("the version is published", 60, lambda: self.steps()["steps"][-1]["version"] == self.version and
                      not self.steps()["steps"][-1]["complete"])
            assert Asked(self.port, body_of("", 1000), more_headers={"Policy-Precision": "fp8"}).reply().status == 200
            time.sleep(1)
            self.scripted[self.bf16].tell("holds 0")
        records.append(update.result())
        self.wait("the records have the tokens", 60, lambda: records.append(self.update()) or generated() > 990, every=1)
        assert generated() < 1100, records
        self.finish(running, slow)
        self.update()

    def a_request_that_is_given_up_is_no_rollout(self) -> None:
        left = self.begin_slow_rollout(stream=True)
        self.wait("its reply has begun", 60, left.has_reply)
        left.leave()
        self.wait("the pool has noticed", 60, lambda: not self.metric("in_flight"))
        self.finish(self.send())
        assert staleness(self.update()) == (1, 0, 0)

    def a_client_may_leave_after_the_last_event(self) -> None:
        """OpenAI's client does."""
        for more in {}, {"n": 2}:  # The pool follows only the first of these streams.
            reply = (stream := self.send("unclosed=1", stream=True, **more)).http.getresponse()
            assert any(line == b"data: [DONE]\n" for line in reply)
            reply.close()
            stream.leave()
        self.wait("the pool has noticed", 60, lambda: not self.metric("in_flight"))
        assert staleness(self.update()) == (3, 0, 0)

    def the_ledger_has_both_precisions(self) -> None:
        documents = self.trainer.json("ledger"), self.fp8.json("ledger"), self.fp8.get("/ledger.json").json()
        for document in documents:
            entry = document["versions"][0]
            assert (document["policy"], entry["version"], entry["run"]) == ("p", self.version, document["run"]), document
            assert (entry["engines"], entry["serving_ms"]["hosts"], entry["total_ms"]["hosts"]) == (2, 2, 2), entry
            assert entry["patch_bytes"] == documents[0]["versions"][0]["patch_bytes"] > self.newest_record()["patch_bytes"], entry
            assert {(row["name"], row.get("precision"), row["outcome"]) for row in entry["hosts"]} == {
                ("bf16", "bf16", "served"), ("fp8", "fp8", "served"), ("trainer", None, "published")}, entry
        assert self.trainer.json("ledger", "--policy", "p.fp8")["versions"][0]["engines"] == 1
        refusal = self.trainer.command("ledger", "--version", 9, ok=None).stderr
        assert f"has not been published yet; the newest is {self.version}" in refusal, refusal

    def every_host_shows_the_same_records(self) -> None:
        own = self.steps()
        assert own["run_name"] == "first" and [record["version"] for record in own["steps"]] == list(range(self.version + 1))
        for other in self.fp8.get("/steps.json").json(), self.bf16.json("ledger", "--steps"):
            assert other["run"] == own["run"] and other["run_name"] == "first" and len(other["steps"]) == len(own["steps"]), other
            for a, b in zip(own["steps"], other["steps"], strict=True):
                assert all(a[name] == b[name] or abs(a[name] - b[name]) < 1e-3 for name in a), (a, b)
        lines = self.fp8.call("ledger", "--steps").splitlines()
        assert "all precisions" in self.trainer.command("ledger", "--steps", "--policy", "p.fp8", ok=(2,)).stderr
        assert max(map(len, lines)) <= 100 and lines[3].split()[:4] == [str(self.version), "4", "1.00", "2"], lines

    def an_evaluation_is_no_stale_rollout(self) -> None:
        held = self.version
        self.call("/hold", precision="fp8")
        self.update()
        self.finish(self.send(accept=f"exact={held}"), self.send(precision="bf16"))
        record = self.update()
        assert staleness(record) == (1, 0, 0) and record["islands"] == 1 and record["served_s"] is not None, record
        self.call("/hold", method="DELETE")
        self.wait_ready(2)

    def records_outlast_the_daemon(self) -> None:
        before = [(record["published_ns"], staleness(record)) for record in self.steps()["steps"]]
        self.trainer.restart()
        assert [(record["published_ns"], staleness(record)) for record in self.steps()["steps"]] == before
        self.wait_ready(2)
        self.finish(self.send())
        assert staleness(self.update()) == (1, 0, 0)
        self.update()
        self.trainer.kill()  # The file may lack the last records.
        self.trainer.start()
        self.wait("the log has the newest version", 60, lambda: self.newest_record()["version"] == self.version)
        assert [record["version"] for record in self.steps()["steps"]] == list(range(self.version + 1))
        self.wait_ready(2)

    def a_rewind_marks_the_later_steps_as_abandoned(self) -> None:
        old_run, newest, slow = self.steps()["run"], self.version, self.begin_slow_rollout()
        self.version = 2
        self.trainer.call("seed", "publish", self.checkpoint(2), "--version", 2, "--rewind")
        self.scripted[self.fp8].tell("holds 0")
        slow.reply()
        self.newest_record()
        self.finish(self.send())
        assert staleness(self.update()) == (1, 0, 0)
        document = self.steps()
        assert document["run"] != old_run, document
        assert [(record["version"], record["run"], record["step_s"] is None) for record in document["steps"]] == [
            (0, old_run, True), (1, old_run, False), (2, old_run, False),
            (2, document["run"], True), (3, document["run"], False)], document
        assert [record["version"] for record in document["abandoned"]] == list(range(3, newest + 1)), document
        rows = [line.split()[0] for line in self.fp8.call("ledger", "--steps").splitlines()[3:6]]
        assert rows == ["3", "<2", f"x{newest}"], rows

    def a_dead_island_holds_no_record_up(self) -> None:
        self.kill_island(self.fp8)
        assert self.update()["served_s"] is not None

    def a_precision_without_islands_holds_the_trainer_up(self) -> None:
        self.version += 1
        self.trainer.call("seed", "publish", self.checkpoint(self.version))
        self.the_trainer_waits_for_all_precisions(self.newest_record())
        self.the_trainer_waits_for_all_precisions(record := self.update())
        assert abs(record["update_wait_s"] - record["served_s"]) < 1e-5, record

    def load_adapter(self, name: str, step: int) -> Json:
        directory, rng = self.root / f"{name}-{step}", np.random.default_rng(step)
        write_shard(directory / "adapter_model.safetensors", {
            f"base_model.model.model.layers.0.lora_{factor}.weight": rng.integers(0, 0x4000, shape, "u2")
            for factor, shape in (("A", (4, 1024)), ("B", (512, 4)))})
        (directory / "adapter_config.json").write_text(json.dumps({"peft_type": "LORA", "r": 4}))
        self.call("/v1/load_lora_adapter", lora_name=name, lora_path=str(directory), adapter_version=0 if "-v" in name else step)
        return self.newest_record()

    def adapters_have_records_too(self) -> None:
        for stem, name_of in ("plain", lambda _: "plain"), ("stem", "stem-v{}".format):
            first = self.load_adapter(name_of(1), 1)
            assert (first["adapter"], first["version"]) == (stem, 1) and first["patch_bytes"] > 1000, first
            assert 0 < first["encode_s"] <= first["served_s"] and first["update_wait_s"] >= first["encode_s"], first
            slow = self.begin_slow_rollout("lora=1", "bf16", model=name_of(1))
            self.load_adapter(name_of(2), 2)
            self.finish(slow, self.send("lora=1", "bf16", model=name_of(2)))
            assert staleness(third := self.load_adapter(name_of(3), 3)) == (2, 0.5, 1) and third["version"] == 3, third
        self.load_adapter("plain", 2)
        assert [record["version"] for record in self.steps()["steps"] if record["adapter"] == "plain"] == [1, 2, 2]
        assert [record["version"] for record in self.steps("?adapter=plain")["abandoned"]] == [3]

    def jobs_that_take_turns_keep_their_own_figures(self) -> None:
        for name in "one", "two":
            self.load_adapter(name, 0)
        for step in 1, 2:
            self.finish(self.send("lora=1", "bf16", model="one", n=4), *(self.send("lora=1", "bf16", model="two") for _ in range(3)))
            self.call("/report_step", step_seconds=9, waited_seconds=step, adapter="one")
            one, two = self.load_adapter("one", step), self.load_adapter("two", step)
            assert (staleness(one), one["rollout_wait_s"]) == ((4, 0, 0), step), one
            assert (staleness(two), two["tokens"]) == ((3, 0, 0), 3 * TOKENS), two
        assert self.steps("?adapter=one&after=1")["steps"] == [one]
        records = self.trainer.json("ledger", "--steps", "--last", 1)["steps"]
        assert [record["adapter"] for record in records] == [None, "stem", "plain", "one", "two"], records
        self.call("/report_step", 400, step_seconds=9, waited_seconds=1, adapter=7)


def with_a_pool() -> None:
    with Pooled() as s:
        in_order(s.a_step_has_all_its_times, s.a_rollout_across_two_versions_has_a_staleness_of_two, s.the_ledger_has_both_precisions,
                 s.every_host_shows_the_same_records, s.a_short_step_has_exactly_its_completions_and_tokens,
                 s.the_trainer_reports_its_own_wait, s.an_evaluation_is_no_stale_rollout,
                 s.a_slow_update_is_part_of_its_own_step, s.a_request_that_is_given_up_is_no_rollout,
                 s.a_client_may_leave_after_the_last_event, s.the_engines_count_what_replies_do_not_tell,
                 s.tokens_during_an_update_keep_their_rate,
                 s.records_outlast_the_daemon, s.a_rewind_marks_the_later_steps_as_abandoned, s.adapters_have_records_too,
                 s.jobs_that_take_turns_keep_their_own_figures,
                 s.a_dead_island_holds_no_record_up, s.a_precision_without_islands_holds_the_trainer_up)


def without_a_pool_a_remote_trainer_gets_each_record_once() -> None:
    with trainer_host() as host:
        fleet, weights = host.fleet, Weights({"w": ("I16", (64, 64))})
        with godwit.Publisher("run", checkpoint=weights.save(fleet.root / "base"), **from_afar(host)) as publisher:
            first, = await_records(fleet, publisher, 1)
            assert (first["version"], first["served_s"]) == (0, None), first
            island = Island(host)
            published = publisher.publish(weights.step())
            fleet.wait("the record is open", 60, lambda: [r["complete"] for r in records_of(host)] == [True, False])
            late_ns = time.time_ns()
            assert publisher.step_records() == []
            island.equals(1, weights)
            record, = await_records(fleet, publisher, 1)
            assert record["patch_bytes"] == published.patch_bytes, (record, published)
            assert all(record[name] is not None for name in TIMES) and all(record[name] is None for name in OF_POOL), record
            assert record["served_s"] > record["encode_s"] + (late_ns - record["published_ns"]) / 1e9 > record["update_wait_s"], record
            host.restart()
            for _ in range(40):
                publisher.publish(weights.step())
            island.equals(41, weights)
            assert [record["version"] for record in await_records(fleet, publisher, 40)] == list(range(2, 42))
            publisher.publish(weights.step())
            fleet.wait("the record is open", 60, lambda: records_of(host)[-1]["version"] == 42)
            island.host.kill()
            assert [record["version"] for record in await_records(fleet, publisher, 1)] == [42]
        assert publisher.step_records() == []
        with godwit.Publisher("run", daemon=host.sockets) as later:
            with later.version(wait=False, background=True) as version:
                version.put_all(weights.step())
            with ThreadPoolExecutor() as threads:  # Hooks wait like this while training goes on.
                outcome = threads.submit(later.wait)
                record, = await_records(fleet, later, 1)
            assert record["version"] == outcome.result().version == 43 and record["update_wait_s"] < record["encode_s"], record


def the_pool_may_be_on_another_host() -> None:
    with Fleet() as fleet:
        fleet.trainer.set("publish", listen=f"{fleet.trainer.address}:{PORT}", secret=str(secret(fleet.root / "secret")))
        front, island, port = fleet.add_host("front", "eu"), fleet.add_gated("island"), free_port()
        front.set("pool", listen=f"127.0.0.1:{port}", policy=fleet.policy)
        fleet.start_trainer()
        fleet.publish()
        fleet.tools.call("mesh", "invite", "--dir", str(fleet.mesh), "--region", "eu", "--roles", "seed", "-o", str(front.token),
                         "--bootstrap", f"{fleet.trainer.address}:{JOIN}={fleet.trainer.curve}")
        front.start(front.token)
        fleet.start_island(island)
        fleet.wait_ready(1, port)
        with godwit.Publisher(daemon=fleet.trainer.sockets) as publisher:
            assert [ask(port, body_of("")).status for _ in range(2)] == [200, 200]
            assert ask(port, b'{"version": 1, "waited_seconds": 0.25}', path="/report_update").status == 200
            publisher.publish({"version": np.array([1], "i8")}, partial=True)
            record, = await_records(fleet, publisher, 1)
        assert record["update_wait_s"] == 0.25, record
        assert staleness(record) == (2, 0, 0) and record["islands"] == 1 and record["served_s"] > record["encode_s"], record
        theirs = ask(port, path="/steps?after=0", method="GET").json()["steps"][0]
        assert staleness(theirs) == (2, 0, 0) and abs(theirs["served_s"] - record["served_s"]) < 1e-5, (theirs, record)
        front.set("pool", update_timeout="1s")
        front.restart()
        fleet.wait_ready(1, port)
        fleet.scripted.pop(island).stop()
        with godwit.Publisher(daemon=fleet.trainer.sockets) as publisher:
            publisher.publish({"version": np.array([2], "i8")}, partial=True)
            unserved, = await_records(fleet, publisher, 1)
        assert (unserved["version"], unserved["served_s"], unserved["rollouts"]) == (2, None, 0), unserved


def test() -> None:
    apart(with_a_pool, without_a_pool_a_remote_trainer_gets_each_record_once, the_pool_may_be_on_another_host)


if __name__ == "__main__":
    main(test)
