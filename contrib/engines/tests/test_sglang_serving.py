#!/usr/bin/env python3
"""SGLang is patched in place with LoRA, with a pipeline, and as separate prefill and decode servers, and calls that go past the
gate cannot make it compute during a commit. All answers are compared, bit for bit, with those of a stock server.

The test runs in a network namespace of its own, because the library that carries the KV cache listens on all interfaces.
"""

from __future__ import annotations

import argparse
import itertools
import json
import os
import re
import sys
import tempfile
import time
import traceback
import urllib.request
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path

from served import end_on_signals, free_port, until

from harness import POLICY, Fleet
from wan.regions import enter_own_network  # isort: skip

if __name__ == "__main__":
    enter_own_network()  # before torch starts any thread

import zoo
from engines import NEW_TOKENS, PROMPTS, Json, Setup, Sglang, differences
from zoo_cases import setup

ADMIN_KEY = os.urandom(16).hex()
"""SGLang 1.0 loads adapters, pauses and updates only with one."""
ROOMS = itertools.count(1)


class Island:
    """One host for each server, each with its gate."""

    def __init__(self, fleet: Fleet, servers: list[Sglang], gates: list[str]) -> None:
        self.fleet, self.servers, self.gates, self.version = fleet, servers, gates, 0

    def publish(self, checkpoint: Path) -> None:
        self.fleet.publish(checkpoint)
        self.version += 1

    def settle(self, route: str = "bytes_in_place") -> None:
        """Waits for the newest version, of which nothing may have been reloaded from disk."""
        for host, gate in zip(self.fleet.islands, self.gates):
            self.fleet.wait(f"{host.name} serves version {self.version}", 120, lambda host=host, gate=gate: is_ready(gate) and [
                (engine["state"], engine["served"]) for engine in host.must_status()["engines"]] == [("serving", self.version)],
                            every=0.2)
            engine = host.must_status()["engine"]
            assert engine[route] and not engine["bytes_unverified"], engine
            assert route != "bytes_in_place" or not engine["bytes_by_loader"], engine


@contextmanager
def island(first: Path, setups: list[Setup], options: Json | None = None, env: dict[str, str] | None = None) -> Iterator[Island]:
    with Fleet(regions=["here"]) as fleet, ExitStack() as stack:
        servers, gates = [], []
        (key := fleet.root / "engine.key").touch(0o600)
        key.write_text(ADMIN_KEY)
        for number, how in enumerate(replace(how, arguments=(*how.arguments, "--admin-api-key", ADMIN_KEY)) for how in setups):
            host = fleet.add_host(f"host{number}", "here", "both", POLICY)
            fleet.islands.append(host)
            servers.append(stack.push(Sglang(first, how, {"socket": str(host.sockets / "godwitd.sock"), **(options or {})}, env=env)))
            gates.append(f"http://127.0.0.1:{free_port()}")
            host.set("gate", listen=gates[-1].removeprefix("http://"), engine=servers[-1].url.removeprefix("http://"), kind="sglang",
                     engine_key_file=str(key))
        fleet.start_mesh()
        fleet.publish(first)
        for server in servers:
            server.__enter__()
        yield Island(fleet, servers, gates)


def is_ready(gate: str) -> bool:
    with suppress(OSError), urllib.request.urlopen(f"{gate}/readyz", timeout=10):
        return True
    return False


def post(url: str, **body: object) -> Json:
    request = urllib.request.Request(url, json.dumps(body).encode(), {"Content-Type": "application/json",
                                                                      "Authorization": f"Bearer {ADMIN_KEY}"})
    with urllib.request.urlopen(request, timeout=300) as reply:
        return json.loads(reply.read() or "{}")


def generate(url: str, prompt: list[int], tokens: int = NEW_TOKENS, **more: object) -> Json:
    return post(f"{url}/generate", input_ids=prompt, return_logprob=True, top_logprobs_num=4,
                sampling_params={"temperature": 0, "max_new_tokens": tokens, "ignore_eos": True}, **more)


def scores(reply: Json) -> list:
    return list(zip(reply["output_ids"], reply["meta_info"]["output_top_logprobs"], strict=True))


def label(reply: Json) -> tuple[int, int]:
    return reply["weight_version_start"], reply["weight_version_end"]


def lora(work: Path, arguments: str = "", route: str = "bytes_in_place") -> None:
    """The adapter travels through the mesh, and the gate loads it. It stays loaded while the base changes beneath it."""
    checkpoints = zoo.versions("qwen3", work)
    zoo.adapter("qwen3", adapter := work / "math")
    how = setup("--enable-lora --lora-backend torch_native --max-lora-rank 8 --lora-target-modules q_proj k_proj v_proj o_proj "
                f"gate_proj up_proj down_proj {arguments}", stand_in="unpinned_memory")

    def answers(url: str) -> list:
        return [scores(generate(url, prompt, lora_path=name)) for name in (None, "math") for prompt in PROMPTS]

    with island(checkpoints[0], [how]) as here:
        here.settle(route)
        here.fleet.trainer.call("seed", "publish", str(adapter), "--adapter", "math", "--bases", "0-")

        def is_loaded() -> bool:
            with suppress(OSError):
                return bool(generate(here.gates[0], [3], 1, lora_path="math"))
            return False

        here.fleet.wait("the gate has loaded the adapter", 120, is_loaded, every=0.5)
        got = [answers(here.gates[0])]
        for checkpoint in checkpoints[1:]:
            here.publish(checkpoint)
            here.settle(route)
            got.append(answers(here.gates[0]))
    for version, checkpoint in enumerate(checkpoints):
        with Sglang(checkpoint, replace(how, arguments=(*how.arguments, "--lora-paths", f"math={adapter}"))) as stock:
            assert got[version] == answers(stock.url), f"version {version} differs from a fresh load"
        assert got[version][:2] != got[version][2:], "the adapter changes nothing"
    assert got[0][2:] != got[1][2:] != got[2][2:], "the versions answer alike"


def lora_by_loader(work: Path) -> None:
    """Rounding to fp16 sends the layers inside LoRA's wrappers through the engine's loader."""
    lora(work, "--dtype float16", "bytes_by_loader")


def partial_lora(work: Path) -> None:
    """SGLang packs q_proj, k_proj and v_proj only if the adapter has the first, and otherwise skips the others."""
    zoo.adapter("qwen3", work / "whole")
    zoo.adapter("qwen3", work / "values", ("v_proj.weight", "o_proj.weight"))
    how = setup("--enable-lora --lora-backend torch_native --max-lora-rank 8 --lora-target-modules all", stand_in="unpinned_memory")
    with island(zoo.versions("qwen3", work)[0], [how]) as here:
        here.settle()
        for name in "values", "whole":
            here.fleet.trainer.call("seed", "publish", str(work / name), "--adapter", name)
        refused = here.fleet.trainer.command("wait", "--adapter", "values", "--version", 0, "--timeout", 120, ok=None)
        said = refused.stdout + refused.stderr
        assert refused.returncode and "SGLang would ignore the adapter's tensors" in said and "v_proj" in said, said
        here.fleet.trainer.call("wait", "--adapter", "whole", "--version", "0", "--timeout", "120")


def long_stop(work: Path) -> None:
    """A stop outlasts SGLang's watchdog while a request runs. The token that was in flight counts for the version that made it."""
    checkpoints, hold = zoo.versions("qwen3", work), work / "hold"
    how = setup("--watchdog-timeout 6 --disable-radix-cache", stand_in="hold_commits")
    with island(checkpoints[0], [how], env={"PROBE_HOLD": str(hold)}) as here, ThreadPoolExecutor() as pool:
        server, = here.servers
        here.settle()
        unchanged = scores(generate(here.gates[0], PROMPTS[0], 60))
        post(f"{server.url}/slow_down", forward_sleep_time=0.5)
        running = pool.submit(generate, here.gates[0], PROMPTS[0], 60)
        until("the request runs", lambda: len(re.findall(r"#new-token: 9,", server.text())) == 2, 120)
        hold.write_text("resumed")
        here.publish(checkpoints[1])
        until("the stop", hold.with_suffix(".reached").exists, 120)
        time.sleep(13)  # The watchdog looks every 3 s.
        hold.unlink()
        here.settle()
        post(f"{server.url}/slow_down", forward_sleep_time=None)
        reply = running.result()
        assert "watchdog timeout" not in server.text() and "'disable_overlap_schedule': True" not in Path(server.log.name).read_text()
    first_new = next(n for n, (got, old) in enumerate(zip(scores(reply), unchanged, strict=True)) if got != old)
    assert [(span["version"], span["start"]) for span in reply["meta_info"]["weight_versions"]] == [("0", 0), ("1", first_new)]


def pipeline(work: Path) -> None:
    """A request that runs across a commit has each token computed by one version in both stages. With its KV cache recomputed,
    it goes on as the new version would have from there."""
    checkpoints, how = zoo.versions("qwen3", work), setup("--pp-size 2", 2)
    with island(checkpoints[0], [how], {"recompute": True}) as here, ThreadPoolExecutor() as pool:
        server, = here.servers
        here.settle()
        post(f"{server.url}/slow_down", forward_sleep_time=0.5)
        running = pool.submit(generate, here.gates[0], PROMPTS[0], 60)
        until("the request runs", lambda: re.search(r"PP1.*#new-token: (9|10),", server.text()), 120)
        here.publish(checkpoints[1])
        here.settle()
        post(f"{server.url}/slow_down", forward_sleep_time=None)
        reply = running.result()
        wrong = differences(server.observe(), Sglang.fresh(checkpoints[1], how))
        assert not wrong, wrong[:5]
    old, new = reply["meta_info"]["weight_versions"]
    assert (old["version"], new["version"], label(reply)) == ("0", "1", (0, 1)), reply["meta_info"]["weight_versions"]
    for checkpoint, span in (checkpoints[0], old), (checkpoints[1], new):
        with Sglang(checkpoint, how) as stock:
            wanted = generate(stock.url, PROMPTS[0] + reply["output_ids"][:span["start"]], span["end"] - span["start"])
        assert scores(reply)[span["start"]:span["end"]] == scores(wanted), f"the tokens of version {span['version']} differ"


def prefill_and_decode(work: Path) -> None:
    """A router sends each request to both servers. A commit between the two must not let the old prefix cache answer."""
    checkpoints, port = zoo.versions("qwen3", work), free_port()
    fresh = [Sglang.fresh(checkpoint) for checkpoint in checkpoints]
    setups = [setup(f"--disaggregation-mode {mode} --disaggregation-transfer-backend mooncake_tcp "
                    f"--disaggregation-bootstrap-port {port}")
              for mode in ("prefill", "decode --disaggregation-decode-retraction-backup cpu_tensor")]
    with island(checkpoints[0], setups) as here, ThreadPoolExecutor() as pool:
        def send(side: int, room: int) -> Future:
            return pool.submit(generate, here.gates[side], PROMPTS[1], bootstrap_host="127.0.0.1", bootstrap_port=port,
                               bootstrap_room=room)

        def check(version: int, decoded: Json) -> None:
            wanted = fresh[version]["generated"][1]
            assert scores(decoded) == list(zip(wanted["tokens"], wanted["decode"])), f"version {version} differs from a fresh load"

        here.settle()
        room = next(ROOMS)
        replies = [each.result() for each in (send(0, room), send(1, room))]
        check(0, replies[1])
        assert list(map(label, replies)) == [(0, 0), (0, 0)]
        for version, early in (1, 0), (2, 1):
            room = next(ROOMS)
            sent = {early: send(early, room)}
            until("the request waits for its other half", lambda early=early: here.servers[early].ask(
                "/v1/loads")["loads"][0]["disaggregation"][("prefill_bootstrap_queue_reqs", "decode_transfer_queue_reqs")[early]], 120)
            here.publish(checkpoints[version])
            here.settle()
            sent[1 - early] = send(1 - early, room)
            check(version, sent[1].result())
            assert (label(sent[early].result()), label(sent[1 - early].result())) == ((version - 1, version), (version, version))
            for server in here.servers:
                wrong = differences({"generated": None, "tensors": server.tensors()}, fresh[version] | {"generated": None})
                assert not wrong, wrong[:5]


def direct_calls(work: Path) -> None:
    """Calls to the engine's own port: none ends Godwit's stop, Godwit ends no pause of theirs, and an update closes the gate."""
    checkpoints, hold = zoo.versions("qwen3", work), work / "hold"
    fresh = [Sglang.fresh(checkpoint) for checkpoint in checkpoints]
    with island(checkpoints[0], [setup(stand_in="hold_commits")], env={"PROBE_HOLD": str(hold)}) as here, ThreadPoolExecutor() as pool:
        server, gate = here.servers[0], here.gates[0]
        here.settle()

        hold.write_text("resumed")
        here.publish(checkpoints[1])
        until("the commit", hold.with_suffix(".reached").exists, 120)
        calls = [pool.submit(post, f"{server.url}/continue_generation", torch_empty_cache=False),
                 pool.submit(server.complete, PROMPTS[0], True, None), pool.submit(server.ask, "/server_info")]
        assert not wait(calls[1:], timeout=2).done, "the scheduler has answered during the commit"
        hold.unlink()
        assert calls[1].result() == fresh[1]["generated"][0]

        post(f"{server.url}/pause_generation", mode="in_place")
        held = pool.submit(server.complete, PROMPTS[0], True, None)
        here.publish(checkpoints[2])
        here.fleet.wait_served(2)
        assert not wait([held], timeout=2).done, "the commit has ended the caller's pause"
        post(f"{server.url}/continue_generation", torch_empty_cache=False)
        assert held.result() == fresh[2]["generated"][0]

        here.settle()
        assert post(f"{server.url}/update_weights_from_disk", model_path=str(checkpoints[0]))["success"]
        until("the gate closes", lambda: not is_ready(gate), 120)
        assert "change its weights by itself" in here.fleet.islands[0].must_status()["engine"]["notice"]
        assert server.complete(PROMPTS[0], True, None) == fresh[0]["generated"][0]


STORIES = {story.__name__: story for story in (lora, lora_by_loader, partial_lora, long_stop, pipeline, prefill_and_decode,
                                               direct_calls)}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("stories", nargs="*", metavar="STORY", help=f"any of {', '.join(STORIES)} (default: all)")
    end_on_signals()
    failed = []
    for name in parser.parse_args().stories or STORIES:
        try:
            with tempfile.TemporaryDirectory(prefix="gw-sglang-") as work:
                STORIES[name](Path(work))
        except Exception:  # noqa: BLE001 (The remaining stories still run, and the exit status tells.)
            print(traceback.format_exc(), end="")
            failed.append(name)
        print(f"{'FAILED' if name in failed else 'ok'}: {name}", flush=True)
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
