#!/usr/bin/python3
"""One pool serves several precisions, and no generation mixes two."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

from harness import Asked, Fleet, Reply, ask, body_of, error_of, in_order, main, write
from harness.paths import TOP

sys.path.insert(0, str(TOP / "contrib/python"))
from godwit_client import Accept, Stamp  # noqa: E402

TOKENS = 9
SERVED = "bf16", "fp8"


def precision_of(reply: Reply) -> str:
    assert reply.status == 200 and reply.whole and not error_of(reply), reply
    objects = [json.loads(e[6:]) for e in reply.events if e.startswith("data: {")] or [reply.json()]
    assert objects[-1]["weight_precision"] == reply.headers["policy-precision"] == reply.headers["policy-island"], reply
    return reply.headers["policy-precision"]


class Story(Fleet):
    """Each island has the name of its precision, and nvfp4 has none."""

    def __init__(self) -> None:
        super().__init__(policies=["p", "p.fp8", "p.nvfp4"])
        self.trainer.publishes = ["p"]
        self.trainer.set("publish", precisions="bf16,fp8,nvfp4")
        self.bf16, self.fp8 = map(self.add_gated, SERVED)
        self.fp8.serves = "p.fp8"
        self.fp8.set("host", stop_wait="1s")
        self.add_pool(root=str(self.root), update_share="100")
        self.start_trainer()
        self.version = self.publish(self.checkpoint(0))["version"]
        for host in self.gates:
            self.start_island(host)
        self.wait_ready(2)

    def checkpoint(self, version: int) -> Path:
        """The matrix gets the name of one that is quantised."""
        file = write(self.root / f"v{version}", version) / "model.safetensors"
        data = file.read_bytes()
        length = int.from_bytes(data[:8], "little") + 16
        file.write_bytes(length.to_bytes(8, "little") + data[8:].replace(b'0.weight"', b'0.mlp.up_proj.weight"    ', 1))
        return file.parent

    def call(self, path: str, status: int = 200, **body: object) -> Any:
        reply = ask(self.port, json.dumps(body).encode(), path=path)
        assert reply.status == status, (path, reply)
        return reply.json()

    def generate(self, precision: str, accept: str = "", **body: Any) -> Reply:
        return Asked(self.port, body_of("model=1", **body), accept, more_headers={"Policy-Precision": precision}).reply()

    def update(self) -> str:
        self.version += 1
        return self.call("/update_weights_from_disk", model_path=str(self.checkpoint(self.version)))["message"]

    def requests_may_ask_for_a_precision_and_name_any_run(self) -> None:
        assert {precision_of(ask(self.port, body_of(""))) for _ in range(4)} == set(SERVED)
        runs = {self.generate(name).headers["policy-run"] for name in SERVED}
        assert len(runs) == 1
        for name in SERVED:
            for run in runs:
                assert Accept(run).takes(stamp := Stamp.of(self.generate(name).headers)) and stamp.precision == name
                assert precision_of(self.generate(name, f"run={run}, min=0")) == name
                assert precision_of(self.generate(name, stream=True, weight_version={"run": run})) == name
                assert precision_of(self.generate(name, f"run={run}", weight_version={"run": run[:8]})) == name
                assert self.generate(name, "min=1000, wait=0s", weight_version={"run": run}).status == 409
        unknown, absent = self.generate("int4"), self.generate("nvfp4", "wait=0s")
        assert unknown.status == 400 and b"bf16, fp8, nvfp4" in unknown.body, unknown
        assert absent.status == 503 and b"that precision" in absent.body, absent

    def a_run_has_one_name(self) -> None:
        run = self.trainer.json("health")["run"]
        for port in self.port, self.gates[self.fp8]:
            def from_fp8(accept: str, body: bytes = body_of("model=1"), port: int = port, **more: str) -> Reply:
                return Asked(port, body, accept, more_headers={"Policy-Precision": "fp8"}, **more).reply()

            replies = [from_fp8(f"run={run}"), from_fp8(f"run={run}", body_of("model=1", stream=True)),
                       from_fp8(f"run={run}", b"", path="/v1/admit", method="GET"), from_fp8("min=1000, wait=0s")]
            assert [(r.status, r.headers["policy-run"]) for r in replies] == [(200, run)] * 3 + [(409, run)], replies
            assert f"run={run} ".encode() in replies[1].body, replies[1]
            assert from_fp8(f"run={run[:23]}{'0' if run[23] != '0' else '1'}{run[24:]}").status == 409

    def an_engine_that_quantises_has_its_own_precision(self) -> None:
        def restart(*options: str) -> None:
            self.scripted.pop(self.bf16).stop()
            self.wait_ready(1)
            self.start_scripted(self.bf16, *options)
            self.wait_ready(2)

        assert [self.generate(name).status for name in ("fp8-from-bf16", "fp8-from-int4")] == [503, 400]
        restart("--converts-to", "fp8")
        replies = [ask(self.port, body_of("")) for _ in range(4)] + [self.generate("fp8-from-bf16")]
        assert {(r.headers["policy-island"], r.headers["policy-precision"], r.json()["weight_precision"]) for r in replies} == {
            ("bf16", "fp8-from-bf16", "fp8-from-bf16"), ("fp8", "fp8", "fp8")}, replies
        assert {precision_of(self.generate("fp8")) for _ in range(4)} == {"fp8"}
        assert self.generate("bf16", "wait=0s").status == 503
        assert "2 of 2" in self.update()
        assert [h["island"] for h in self.trainer.json("hold", "--precision", "fp8-from-bf16")["holds"]] == ["bf16"]
        self.bf16.restart()
        self.wait("the hold outlasts the daemon", 60, lambda: self.generate("fp8-from-bf16", f"exact={self.version}").status == 200)
        assert "1 of 1" in self.update()
        self.trainer.call("hold", "--release")
        restart("--converts-to", 'x"\r\ny')
        assert self.generate("other-from-bf16").status == 200
        restart()
        assert precision_of(self.generate("bf16")) == "bf16"

    def updates_restarts_and_rewinds_cover_all(self) -> None:
        assert "2 of 2" in self.update()
        self.trainer.restart()
        assert [self.generate(name).stamp() for name in SERVED] == [(1, 1)] * 2
        old = self.generate("bf16").headers["policy-run"]
        self.call("/update_weights_from_disk", model_path=str(self.root / "v0"), weight_version="1", rewind=True)
        for name in SERVED:
            assert self.generate(name).headers["policy-run"][:24] != old[:24]
            assert self.generate(name, f"run={old}").status == 409

    def one_precision_can_be_held(self) -> None:
        assert [h["island"] for h in self.trainer.json("hold", "--precision", "fp8")["holds"]] == ["fp8"]
        assert "1 of 1" in self.update()
        assert precision_of(ask(self.port, body_of(""), "exact=1")) == "fp8"
        self.trainer.call("wait", "--policy", "p", "--version", self.version, "--timeout", 60)
        self.trainer.call("hold", "--release")
        self.wait_ready(2)

    def requests_start_again_when_their_precision_is_scaled_away(self) -> None:
        def begin(prompt: str, stream: bool, **headers: str) -> Asked:
            return Asked(self.port, body_of(prompt, TOKENS, stream), more_headers={"X-Session-Id": "s", **headers})

        ask(self.port, path="/demand", method="GET")
        assert precision_of(begin("", False, **{"Policy-Precision": "fp8"}).reply()) == "fp8"
        engine = self.scripted[self.fp8]
        engine.tell("holds 1")
        movable = [begin("model=1 hold=3", stream) for stream in (False, True)]
        bound = begin("model=1 hold=3", True, **{"Policy-Hold-Stream": "false"})
        self.wait("all have begun", 60, lambda: engine.lines().count("held") == 3 and bound.has_reply())
        self.fp8.stop()
        for reply in (request.reply() for request in movable):
            assert precision_of(reply) == "bf16" and reply.headers["policy-restarts"] == "1" and b"parts" not in reply.body, reply
        self.wait("the stream that has begun waits for its precision", 60, lambda: self.metric("waiting") == 1)
        self.scripted.pop(self.fp8).stop()
        self.start_island(self.fp8)
        reply = bound.reply()
        assert precision_of(reply) == "fp8" and b"policy-version-parts" in reply.body and b"bf16" not in reply.body, reply

    def a_pause_does_not_wait_for_a_precision_that_has_gone(self) -> None:
        """A scaler has asked, so other requests would wait for pool.update_timeout."""
        ask(self.port, path="/demand", method="GET")
        session = {"X-Session-Id": "p", "Policy-Hold-Stream": "false"}
        assert precision_of(Asked(self.port, body_of(""), more_headers=session | {"Policy-Precision": "fp8"}).reply()) == "fp8"
        self.scripted[self.fp8].tell("holds 1")
        streams = [Asked(self.port, body_of("model=1 hold=3", TOKENS, True), more_headers=session | more)
                   for more in ({}, {"Policy-Precision": "fp8"})]
        self.wait("both have begun", 60, lambda: all(stream.has_reply() for stream in streams))
        pause = Asked(self.port, b"{}", path="/pause?mode=wait")
        self.wait("the pool is paused", 60, lambda: self.metric("paused") == 1)
        self.kill_island(self.fp8)
        assert pause.reply().status == 200
        for reply in (stream.reply() for stream in streams):
            assert error_of(reply) and b"no other island of its precision" in reply.body, reply


def test() -> None:
    with Story() as s:
        in_order(s.requests_may_ask_for_a_precision_and_name_any_run, s.updates_restarts_and_rewinds_cover_all)
        in_order(s.one_precision_can_be_held, s.a_run_has_one_name, s.an_engine_that_quantises_has_its_own_precision,
                 s.requests_start_again_when_their_precision_is_scaled_away, s.a_pause_does_not_wait_for_a_precision_that_has_gone)


if __name__ == "__main__":
    main(test)
