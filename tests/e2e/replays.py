#!/usr/bin/python3
"""The calls and files of slime, Miles, prime-rl, AReaL and vime, in order, against a pool and two islands with mock engines.

Those of the first three were recorded from their own training loops, at the commits that contrib/trainers/README names.
Each job begins a new run. After every update, replies must be computed from the new weights and carry the trainer's number.
"""
from __future__ import annotations

import contextlib
import http.client
import itertools
import json
import shutil
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
from harness import Asked, Fleet, main, together
from exports import delta, seed, sharded, write_shard

STEPS = (1, 2)
MARKS = itertools.count(1000)


def weights() -> dict[str, Any]:
    """The mock engine reports the tensor "version" with each token. No two sets of weights share its value."""
    mark = next(MARKS)
    matrix = np.full((64, 256), 0x3C80, "u2")
    matrix.flat[mark] += 1
    return {"model.layers.0.weight": matrix, "version": np.array([mark], "<u8").view("u1")}


class Replayed(Fleet):
    def __init__(self, kind: str) -> None:
        super().__init__()
        self.kind, self.out = kind, self.root / "out"
        self.out.mkdir()
        self.add_pool(root=str(self.out), update_share="100", update_timeout="60s")

    def start(self) -> None:
        self.start_trainer()
        self.begin("first")
        for name in "east", "west":
            self.start_island(self.add_gated(name, kind=self.kind, health="100ms"))
        self.wait_ready(2)

    def begin(self, job: str) -> dict[str, Any]:
        """The user's command before a job."""
        base, directory = weights(), self.root / f"base-{job}"
        write_shard(directory / "model.safetensors", base)
        (directory / "config.json").write_text("{}")
        seed(self.trainer, "publish", directory, "--run-name", job, "--version", 0)
        return base

    def poll(self, path: str, **headers: str) -> None:
        """Trainers repeat their health check until it succeeds."""
        def is_healthy() -> bool:
            with contextlib.suppress(AssertionError):
                self.call("GET", path, **headers)
                return True
            return False

        self.wait(f"{path} succeeds", 90, is_healthy)

    def call(self, method: str, path: str, body: object = None, status: int = 200, **headers: str) -> Any:
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=90)
        connection.request(method, path, None if body is None else json.dumps(body),
                           {"Content-Type": "application/json", **{k.replace("_", "-"): v for k, v in headers.items()}})
        reply = connection.getresponse()
        text = reply.read()
        connection.close()
        assert reply.status == status, f"{method} {path} {body}: {reply.status} {text!r}"
        return json.loads(text) if text and "json" in reply.getheader("Content-Type", "") else text

    def succeeds(self, path: str, body: object) -> None:
        """slime and Miles parse these replies as JSON, and Miles looks at `success`."""
        assert self.call("POST", path, body)["success"] is True

    def serves(self, number: int, tensors: dict[str, Any], path: str, session: str = "X-SMG-Routing-Key") -> None:
        for key in range(4):
            reply = self.call("POST", path, {"input_ids": [1, 2]}, **{session: f"session-{key}"})
            assert reply["versions"] == [tensors["version"].view("<u8")[0]], f"other weights than those of {number}: {reply}"
            assert reply["weight_version_start"] == reply["weight_version_end"] == number, reply

    def ends_running_request(self, path: str, how: Callable[[], object]) -> None:
        """The trainers retry an error, so an aborted request must end as the engine ends it."""
        number = next(MARKS)
        request = Asked(self.port, json.dumps({"text": f"id={number} rate=10", "max_tokens": 10000}).encode(), path=path)
        self.wait("an engine computes the request", 30,
                  lambda: any(line.startswith(f"took {number} ") for engine in self.scripted.values() for line in engine.said))
        how()
        reply = request.reply()
        assert reply.status == 200 and b'"abort"' in reply.body, reply


def pull(fleet: Replayed, top: Path, number: int) -> None:
    fleet.succeeds("/pull_weights", {"local_checkpoint_dir": "/unused", "source_dir": str(top), "target_version": number})


def reload(fleet: Replayed, path: object, number: int, pause: object) -> None:
    fleet.call("POST", "/pause_generation", pause)
    fleet.call("GET", "/flush_cache")
    fleet.succeeds("/update_weights_from_disk", {"model_path": str(path), "weight_version": str(number)})


def abort_all(fleet: Replayed) -> None:
    fleet.ends_running_request("/generate", lambda: fleet.call("POST", "/abort_request", {"abort_all": True}))
    fleet.wait("the load is zero", 30, lambda: not any(
        load["num_running_reqs"] + load["num_waiting_reqs"] for load in fleet.call("GET", "/v1/loads?include=core")["loads"]))


def deltas(fleet: Replayed, top: Path, old: dict[str, Any], pause: object, end_rollout: Callable[[Replayed], None]) -> None:
    for number in STEPS:
        fleet.serves(number - 1, old, "/generate")
        end_rollout(fleet)
        new = weights()
        delta(top, number, old, new)
        pull(fleet, top, number)
        reload(fleet, "/unused", number, pause)
        fleet.call("POST", "/continue_generation", {})
        old = new
    fleet.serves(STEPS[-1], old, "/generate")


def slime_starts(fleet: Replayed) -> None:
    information = fleet.call("GET", "/server_info")
    assert information["enable_memory_saver"] is False and information["tp_size"] == 1, information
    fleet.call("POST", "/workers", {"url": f"http://127.0.0.1:{fleet.port}", "worker_type": "regular"})


def slime_ends_rollout(fleet: Replayed) -> None:
    assert [worker["url"] for worker in fleet.call("GET", "/workers")["workers"]] == [f"http://127.0.0.1:{fleet.port}"]
    abort_all(fleet)


def slime_full(fleet: Replayed) -> None:
    fleet.begin("slime-full")
    slime_starts(fleet)
    for number in STEPS:
        new = weights()
        directory = sharded(fleet.out / f"full/weight_v{number:06}", new)
        reload(fleet, directory, number, {})
        assert fleet.call("GET", "/get_weight_version")["weight_version"] == str(number)  # only with --ci-test
        shutil.rmtree(directory)
        fleet.call("POST", "/continue_generation", {})
        fleet.serves(number, new, "/generate")
        slime_ends_rollout(fleet)


def slime_delta(fleet: Replayed) -> None:
    base, top = fleet.begin("slime-delta"), fleet.out / "slime"
    slime_starts(fleet)
    top.mkdir()
    pull(fleet, top, 0)
    deltas(fleet, top, base, {}, slime_ends_rollout)


def slime_removes_its_worker(fleet: Replayed) -> None:
    """Later versions do so while no island is ready, and never add it again."""
    (worker,) = fleet.call("GET", "/workers")["workers"]
    fleet.call("DELETE", f"/workers/{worker['id']}")
    slime_ends_rollout(fleet)


def miles(fleet: Replayed) -> None:
    base, top, no_key = fleet.begin("miles"), fleet.out / "miles", {"Authorization": "Bearer None"}
    information = fleet.call("GET", "/server_info", **no_key)
    assert information["internal_states"][0]["world_size"] == 1 and information["disaggregation_mode"] == "null", information
    fleet.poll("/health_generate", **no_key)
    top.mkdir()
    pull(fleet, top, 0)
    assert fleet.call("GET", "/model_info")["weight_version"] == "0"

    # SGLang's router now adds the pool as a worker, and first tries whether it speaks gRPC.
    with socket.create_connection(("127.0.0.1", fleet.port), timeout=90) as probe:
        probe.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        assert probe.makefile("rb").readline().startswith(b"HTTP/1.1 505 ")
    for path in ("/health", "/server_info", "/model_info"):
        fleet.call("GET", path)
    deltas(fleet, top, base, {"mode": "retract"}, abort_all)


def areal(fleet: Replayed) -> None:
    """With vLLM, AReaL uses routes of its own."""
    pause, update, resume, generate = {
        "sglang": ("/pause_generation", "/update_weights_from_disk", "/continue_generation", "/generate"),
        "vllm": ("/areal_pause_generation", "/areal_update_weights", "/areal_continue_generation", "/v1/completions")}[fleet.kind]
    base = fleet.begin("areal")
    fleet.trainer.call("wait", "--version", "0", "--timeout", "60")
    fleet.poll("/health")
    fleet.serves(0, base, generate)
    for number in STEPS:
        fleet.ends_running_request(generate, lambda: fleet.call("POST", pause, {}))
        new, directory = weights(), fleet.out / f"areal/weight_update_v{number}"
        write_shard(directory / "model.safetensors", new)
        fleet.call("POST", update, {"model_path": str(directory)} | ({"abort_all_requests": True} if fleet.kind == "sglang" else {}))
        shutil.rmtree(directory)
        fleet.call("POST", resume, {})
        fleet.serves(number, new, generate)


def prime_rl(fleet: Replayed) -> None:
    """It begins by sending its initial weights as step 0, may skip steps, and repeats a call whose answer it has missed."""
    base = fleet.begin("prime-rl")
    fleet.poll("/health")
    assert fleet.call("GET", "/v1/models")["data"][0]["id"]
    for number, new in ((0, base), (1, weights()), (3, weights())):
        directory = sharded(fleet.out / f"broadcasts/step_{number}", new)
        later_markers = (".sender_ready", ".receiver_ready", ".started", ".finished")
        for marker in later_markers if number == 3 else ("STABLE", "NCCL_READY"):
            (directory / marker).touch()
        fleet.call("POST", "/pause?mode=keep&clear_cache=false")
        for _ in range(2):
            fleet.call("POST", "/update_weights", {"weight_dir": str(directory)})
        fleet.call("POST", "/resume")
        fleet.call("GET", "/metrics")
        fleet.serves(number, new, "/inference/v1/generate", "X-Session-ID")


def vime(fleet: Replayed) -> None:
    """Its calls around Godwit's hook, as read from its source. It ends a rollout by aborting, or later by pausing."""
    base = fleet.begin("vime")
    fleet.poll("/health")
    fleet.call("POST", "/workers", {"url": f"http://127.0.0.1:{fleet.port}", "worker_type": "regular"})
    for end, resume in ("/abort_requests", None), ("/pause?mode=abort&clear_cache=false", "/resume"):
        fleet.serves(0, base, "/inference/v1/generate", "x-session-id")
        assert [worker["url"] for worker in fleet.call("GET", "/workers")["workers"]] == [f"http://127.0.0.1:{fleet.port}"]
        fleet.ends_running_request("/inference/v1/generate", lambda end=end: fleet.call("POST", end, {}))
        if resume:
            fleet.call("POST", resume, {})
    fleet.serves(0, base, "/inference/v1/generate", "x-session-id")


def restarted_job(fleet: Replayed) -> None:
    """A job that counts from 1 again, in a run that is further on, must not train on in the belief that it is served."""
    directory = sharded(fleet.out / "restarted/weight_v000001", weights())
    refusal = fleet.call("POST", "/update_weights_from_disk", {"model_path": str(directory), "weight_version": "1"}, 400)
    assert refusal["success"] is False, refusal


def replay(kind: str, *jobs: Callable[[Replayed], None]) -> None:
    with Replayed(kind) as fleet:
        fleet.start()
        for job in jobs:
            job(fleet)
            print(f"{kind}: {job.__name__.replace('_', ' ')}")


def sglang() -> None:
    replay("sglang", slime_full, slime_delta, slime_removes_its_worker, miles, areal, restarted_job)


def vllm() -> None:
    replay("vllm", prime_rl, areal, vime)


if __name__ == "__main__":
    main(lambda: together(sglang, vllm))
