#!/usr/bin/env python3
"""Agents behind the pool, with real engines in other regions and networks: `test_agents.py [vllm|sglang]...`.

With vLLM, verifiers runs episodes on two islands while versions are published and one island is preempted. With both engines,
the first example of agents.md runs, and sessions keep their caches across updates, as the engine's own counts of cached tokens
show. `make check-agents` runs it.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import json
import random
import re
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from statistics import fmean
from typing import Any

import torch
import verifiers.v1 as vf
import zoo
from dialogue_harness import TURNS
from engines import ENGINES, Engine, Setup, write_distribution
from openai import OpenAI
from safetensors.torch import save_file
from served import BUILD, OFFLINE, PATHS, TOP, end_on_signals
from test_handover import FORK, PATIENCE, configure, send, until
from transformers import AutoModelForCausalLM

from machines import Internet, Machine  # isort: skip
from wan.regions import enter_own_network  # isort: skip

MODEL, TRAINER, POOL = "my-model", "10.99.0.1", ("127.0.0.1", 8000)
CONTEXT, PROMPT_TOKENS, TURN_TOKENS, EPISODES_AT_ONCE = 4096, 3000, 32, 6
ARGUMENTS = {
    "vllm": ("--max-model-len", str(CONTEXT), "--max-num-seqs", "8", "--enable-prompt-tokens-details", "--enable-scale-out"),
    "sglang": ("--max-total-tokens", str(16 * CONTEXT), "--enable-cache-report"),
}
CHAT_EXAMPLE, VERIFIERS_EXAMPLE = re.findall(r"```python\n(.*?)```", (TOP / "contrib/docs/agents.md").read_text(), re.S)


def write_checkpoints(directory: Path) -> list[Path]:
    """They differ by so much that a recomputation in another precision tells them apart."""
    config, paths = zoo.FAMILIES["qwen3"] | {"max_position_embeddings": CONTEXT}, []
    tensors = zoo.first_version(config)
    for number in range(3):
        paths.append(directory / f"checkpoint-{number}")
        paths[-1].mkdir()
        (paths[-1] / "config.json").write_text(json.dumps(config))
        save_file(tensors, str(paths[-1] / "model.safetensors"), metadata={"format": "pt"})
        zoo.write_tokenizer(paths[-1])
        for step in range(8):
            tensors = zoo.next_version(tensors, 8 * number + step + 1)
    return paths


class Fleet:
    """Version N has the weights of the checkpoint N % 3."""

    def __init__(self, net: Internet, kind: type[Engine], work: Path, checkpoints: list[Path]) -> None:
        self.kind, self.checkpoints, self.version = kind, checkpoints, 0
        self.client = OpenAI(base_url=f"http://{POOL[0]}:{POOL[1]}/v1", api_key="none", max_retries=0, timeout=PATIENCE)
        trainer = net.enter_context(Machine(net.godwit, []))
        token = trainer.json("up", "--publish", MODEL, "--region", "home", "--advertise", TRAINER, "--pool", POOL[1],
                             "--pool-root", work)["token"]
        configure(trainer, "trainer", "pool", f"wait = {PATIENCE}s")
        trainer.run("up")
        trainer.run("seed", "publish", checkpoints[0])
        self.machines, self.serves = [trainer], []
        for region in ("east", "west")[:2 if kind.name == "vllm" else 1]:
            island, _ = net.private()
            island.env |= OFFLINE | kind.base_environment(work) | {"GODWIT_PYTHON": sys.executable}
            island.run("up", "--join", token, "--name", region, "--island", region, "--region", region)
            configure(island, region, "host", "stop_wait = 0s")
            words = kind.command(Path("MODEL"), Setup(ARGUMENTS[kind.name]), None)
            self.serves.append(island.start(island.home / "serve.log", "serve", kind.name, *words[words.index("MODEL") + 1:]))
            self.machines.append(island)

    def metric(self, name: str) -> int:
        return int(re.findall(rf"^godwit_pool_{name}\S* (\d+)$", send(POOL, "/metrics").reply().body.decode(), re.M)[0])

    def await_engines(self) -> None:
        until("the engines", lambda: self.metric("ready_islands") == len(self.serves) or any(s.poll() for s in self.serves))
        assert self.metric("ready_islands") == len(self.serves), "an engine has ended"

    def update(self, rewind: bool = False) -> None:
        """A rewind publishes the newest version's number again, with other weights."""
        self.version += not rewind
        reply = send(POOL, "/update_weights_from_disk", {"model_path": str(self.checkpoints[(self.version + rewind) % 3]),
                                                         "weight_version": str(self.version), "rewind": rewind}).reply()
        assert reply.status == 200, reply
        assert send(POOL, "/flush_cache").reply().status == 200


# --- kept caches ---

@dataclass
class Session:
    headers: dict[str, str]
    prompt: list[int] = field(default_factory=list)

    def turn(self, fleet: Fleet) -> tuple[float, int, int]:
        """Returns the share of the previous prompt that the engine has computed again, and the stamp."""
        known = len(self.prompt)
        self.prompt += random.choices(range(3, zoo.VOCAB), k=40 if known else PROMPT_TOKENS)
        reply = fleet.client.completions.create(model=MODEL, prompt=self.prompt, max_tokens=2, extra_headers=self.headers)
        details = reply.usage.prompt_tokens_details
        cached = details.cached_tokens if details else 0
        return 1 - min(cached, known) / max(known, 1), reply.weight_version_start, reply.weight_version_end


def check_kept_caches(fleet: Fleet) -> None:
    age = {"Policy-Max-Cache-Age": "2"}
    sessions = {"named": Session(age | {"X-Session-Id": "named"}), "default": Session({"X-Session-Id": "default"}),
                "single": Session(age | {"X-Session-Id": "single", "Policy-Version-Accept": "span=single"}),
                "unnamed": Session(age)}

    def expect(when: str, starts: dict[str, int]) -> None:
        """The sessions in `starts` have a cache that was begun at those versions, and the others have none."""
        shares = {}
        for name, session in sessions.items():
            shares[name], *stamp = session.turn(fleet)
            assert stamp == [starts.get(name, fleet.version), fleet.version], (when, name, stamp)
            assert shares[name] <= 0.05 if name in starts else shares[name] == 1, (when, shares)
        print(f"  computed again {when}: " + ", ".join(f"{name} {share:.1%}" for name, share in shares.items()))

    first = fleet.version
    expect("at first", {})
    expect("without an update", dict.fromkeys(sessions, first))
    fleet.update()
    expect("after one update", {"named": first, "unnamed": first})
    del sessions["default"], sessions["single"]
    fleet.update()
    expect("after two updates", {"named": first, "unnamed": first})
    fleet.update()
    expect("beyond the age", {})
    fleet.update(rewind=True)
    expect("after a rewind", {})
    fleet.update()
    expect("after an update of the new run", {"named": first + 3, "unnamed": first + 3})


def check_chat_example(fleet: Fleet) -> None:
    printed: list[Any] = []
    exec(CHAT_EXAMPLE, {"print": lambda *values: printed.append(values)})
    whole, streamed, (spans,) = printed
    assert whole == streamed == (fleet.version, fleet.version), printed
    if fleet.kind.name == "sglang":
        spans = fleet.client.completions.create(model=MODEL, prompt="t5", max_tokens=2).metadata["weight_versions"]
    assert [span["version"] for span in spans] == [str(fleet.version)], spans
    print("  ok: the example reads the versions of a whole reply and of a stream")


# --- verifiers ---

class Episodes:
    """Every other episode keeps its cache. Streams of OpenAI's client run beside them."""

    def __init__(self, fleet: Fleet) -> None:
        self.fleet, self.is_running, self.example = fleet, True, {}
        self.traces: list[tuple[int, vf.Trace]] = []
        self.stream_bounds: list[tuple[int, int]] = []
        exec(VERIFIERS_EXAMPLE, self.example)

    async def keep_playing(self, max_cache_age: int) -> None:
        config = vf.AgentConfig(
            model=MODEL, client=self.example["pool_client"](str(self.fleet.checkpoints[0]), max_cache_age),
            harness={"id": "dialogue_harness"}, runtime={"type": "subprocess"},
            sampling={"temperature": 1, "max_tokens": TURN_TOKENS, "ignore_eos": True})
        async with vf.Agent(config) as agent:
            while self.is_running:
                prompt = " ".join(f"t{token}" for token in random.choices(range(3, zoo.VOCAB), k=200))
                self.traces.append((max_cache_age, await agent.run(vf.Task(vf.TaskData(prompt=prompt)))))

    def keep_streaming(self, number: int) -> None:
        while self.is_running:
            chunks = list(self.fleet.client.chat.completions.create(
                model=MODEL, messages=[{"role": "user", "content": "t5 t6"}], max_tokens=4 * TURN_TOKENS, stream=True,
                extra_headers={"X-Session-Id": f"stream {number}"}, extra_body={"ignore_eos": True, "return_weight_versions": True}))
            start, end = chunks[-1].weight_version_start, chunks[-1].weight_version_end
            assert all(start <= int(span["version"]) <= end for span in chunks[-1].choices[0].weight_versions), chunks[-1]
            self.stream_bounds.append((start, end))

    async def play(self) -> None:
        await asyncio.gather(*(self.keep_playing(4 * (i % 2)) for i in range(EPISODES_AT_ONCE)))

    def run(self) -> None:
        with ThreadPoolExecutor() as threads:
            clients = [threads.submit(asyncio.run, self.play()), *(threads.submit(self.keep_streaming, i) for i in range(2))]
            try:
                for step in range(4):
                    goal = len(self.traces) + EPISODES_AT_ONCE // 2
                    until("episodes end", lambda goal=goal: len(self.traces) >= goal or any(c.done() for c in clients))
                    self.fleet.update()
                    if step == 1:
                        self.fleet.serves[0].terminate()
                assert self.fleet.serves[0].wait(PATIENCE) == 0
            finally:
                self.is_running = False
            for client in clients:
                client.result()

    def turns_of_one_version(self) -> Iterator[tuple[int, list[int], list[float]]]:
        """Yields the version, the tokens up to the turn's end, and the log probabilities of the sampled ones."""
        for max_cache_age, trace in self.traces:
            versions = self.example["versions_of_turns"](trace)
            for number, node in enumerate(node for node in trace.nodes if node.sampled):
                involved = set(itertools.chain(*versions[0 if max_cache_age else number:number + 1]))
                if len(involved) == 1:
                    path = next(branch.nodes for branch in trace.branches if any(other is node for other in branch.nodes))
                    before = itertools.takewhile(lambda other, node=node: other is not node, path)
                    yield involved.pop(), [token for one in (*before, node) for token in one.token_ids], node.logprobs


def check_verifiers(fleet: Fleet) -> None:
    episodes = Episodes(fleet)
    episodes.run()
    versions = []
    for _, trace in episodes.traces:
        assert trace.ok and not trace.errors and not any(call.error for call in trace.calls), trace.errors
        turns = [(node.weight_versions, len(node.logprobs)) for node in trace.nodes if node.sampled]
        assert len(turns) == TURNS and all(sum(s.end - s.start for s in spans) == tokens for spans, tokens in turns), turns
        versions += episodes.example["versions_of_turns"](trace)
    assert fleet.metric("continued") > 0, "the preemption has interrupted no generation"
    print(f"  {len(episodes.traces)} episodes had {len(versions)} turns, of which {sum(len(set(v)) > 1 for v in versions)} span "
          f"versions; {len(episodes.stream_bounds)} streams ran beside them; {fleet.metric('continued')} generations were continued")

    models = [AutoModelForCausalLM.from_pretrained(path, dtype=torch.float32) for path in fleet.checkpoints]
    own, other, seen = [], [], set()
    for version, tokens, reported in episodes.turns_of_one_version():
        ids, errors, n = torch.tensor([tokens]), [], len(reported)
        for model in models:
            with torch.no_grad():
                scores = model(ids).logits[0, -n - 1:-1].log_softmax(-1).gather(1, ids[0, -n:, None])
            errors.append(float((scores[:, 0] - torch.tensor(reported)).abs().mean()))
        own.append(errors.pop(version % 3))
        other += [min(errors)] * (n == TURN_TOKENS)  # A turn that stops after a few tokens may agree by chance.
        seen.add(version)
    print(f"  {len(own)} turns had one of {len(seen)} versions. Their log probabilities differ from a recomputation by "
          f"{fmean(own):.4f} on average and {max(own):.4f} in the worst turn, and under another version by at least {min(other):.4f}")
    assert len(seen) > 2 and 2 * max(own) < min(other)


@contextmanager
def running(kind: type[Engine], work: Path, checkpoints: list[Path]) -> Iterator[Fleet]:
    with Internet(BUILD / "tools/godwit") as net:
        fleet = Fleet(net, kind, work, checkpoints)
        try:
            fleet.await_engines()
            yield fleet
        except Exception:
            for log in (log for machine in fleet.machines for log in sorted(machine.home.rglob("*.log"))):
                print(f"--- {log}\n{log.read_text(errors='replace')[-3000:]}")
            raise


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("engines", nargs="*", help="vllm, sglang or both, which is the default")
    names = parser.parse_args().engines or list(ENGINES)
    if not set(names) <= set(ENGINES):
        parser.error("the engines are vllm and sglang")
    end_on_signals()
    sys.stdout.reconfigure(line_buffering=True)
    torch.set_num_threads(1)
    with tempfile.TemporaryDirectory(prefix="gw-agents-") as name:
        work = Path(name)
        project = tomllib.loads((PATHS[0] / "pyproject.toml").read_text())["project"]
        write_distribution(work, project["name"], project["version"], project["entry-points"])
        (work / "sitecustomize.py").write_text(FORK)
        checkpoints = write_checkpoints(work)
        enter_own_network()
        subprocess.run(["ip", "addr", "add", f"{TRAINER}/32", "dev", "lo"], check=True)
        for kind in map(ENGINES.get, names):
            with running(kind, work, checkpoints) as fleet:
                if kind.name == "vllm":
                    check_verifiers(fleet)
                check_chat_example(fleet)
                check_kept_caches(fleet)
            print(f"ok: agents with {kind.title}")


if __name__ == "__main__":
    main()
