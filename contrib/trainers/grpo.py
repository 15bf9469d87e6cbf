#!/usr/bin/env python3
"""A whole run on one machine, in seconds: grpo.py BUILD [STEPS], with PyTorch.

A trainer in one region teaches a small network to count on from a digit, by GRPO (Shao et al., DeepSeekMath, 2024). All rollouts
come from two islands in other regions, through their gates, at most one version behind; the islands get weights by the mesh
alone. Each reply's stamp is checked: the version that it names gives just the log-probabilities that came with it.
"""

from __future__ import annotations

import json
import os
import sys
import threading
import urllib.error
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import torch
from safetensors.torch import load_file, save_file

TOP = Path(__file__).resolve().parents[2]
sys.path[:0] = [str(TOP / "contrib/python"), str(TOP / "tests/e2e")]

import godwit  # noqa: E402
from godwit_client import Accept, Stamp, again, urlopen  # noqa: E402
from harness import GATE, HTTP, Fleet, Host  # noqa: E402

POLICY, DIGITS, WIDTH, TOKENS, GROUP, CLIP = "counter", 10, 64, 3, 16, 0.2
Weights = dict[str, torch.Tensor]


def next_digit(w: Weights, last: torch.Tensor) -> torch.Tensor:
    return (w["embed"].float()[last].tanh() @ w["head"].float().T).log_softmax(-1)


def logprobs(w: Weights, text: torch.Tensor) -> torch.Tensor:
    return next_digit(w, text[:, :-1]).gather(-1, text[:, 1:, None])[..., 0]


# --- an island ---


class Engine(ThreadingHTTPServer):
    """Samples from weights that its daemon patches. It knows nothing of versions: the gate stamps."""

    def __init__(self, host: Host) -> None:
        super().__init__((host.address, HTTP), Answer)
        file = host.state / "checkpoints" / POLICY / "CURRENT/model.safetensors"
        host.fleet.wait(f"{host.name} has the checkpoint", 60, file.exists)
        self.attached, self.computing = godwit.Engine(str(host.sockets / "godwitd.sock")), threading.Lock()
        self.weights: Weights = {}
        for name, tensor in load_file(file).items():
            segment = self.attached.segment(tensor.nbytes)
            self.attached.tensor(name, "BF16", tensor.shape, segment, 0)
            self.weights[name] = torch.from_numpy(segment.bytes).view(tensor.dtype).view(tensor.shape).copy_(tensor)
        self.attached.attach(timeout=60)
        self.paused = False
        threading.Thread(target=self.serve_forever, args=(0.005,), daemon=True).start()
        host.fleet.at_end.callback(self.shutdown)

    def service_actions(self) -> None:
        for event in self.attached.events():
            if event.kind is godwit.Kind.PAUSE:
                self.paused = self.computing.acquire()
                self.attached.paused()
            elif event.kind is godwit.Kind.RESUME:
                self.attached.resumed()
                if self.paused:
                    self.computing.release()
                self.paused = False

    def sample(self, prompts: list[int], n: int) -> dict[str, Any]:
        text = torch.tensor(prompts).repeat_interleave(n)[:, None]
        with self.computing:
            for _ in range(TOKENS):
                text = torch.cat([text, next_digit(self.weights, text[:, -1]).exp().multinomial(1)], 1)
            return {"tokens": text.tolist(), "logprobs": logprobs(self.weights, text).tolist()}


class Answer(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Engine

    def do_GET(self) -> None:
        self.answer({})

    def do_POST(self) -> None:
        asked = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.answer(self.server.sample(asked["prompt"], asked["n"]))

    def answer(self, doc: dict[str, Any]) -> None:
        body = json.dumps(doc).encode()
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))


# --- the trainer ---


def generate(gate: str, accept: Accept) -> tuple[dict[str, Any], Stamp]:
    body = json.dumps({"prompt": list(range(DIGITS)), "n": GROUP, **accept.body()}).encode()
    request = urllib.request.Request(f"{gate}/v1/completions", body, {"Content-Type": "application/json"})
    with again(lambda: urlopen(request, timeout=60)) as reply:
        doc = json.load(reply)
        stamp = Stamp.of(reply.headers, doc)
    assert stamp and accept.takes(stamp), stamp
    return doc, stamp


def rollouts(gate: str, run: str | None, history: list[Weights]) -> tuple[torch.Tensor, torch.Tensor, int]:
    try:
        doc, stamp = generate(gate, Accept(run, min=max(len(history) - 2, 0), single=True, wait=30))
    except urllib.error.HTTPError as error:
        # `godwit rollback` gives the run a new ID, and no version is as new as that minimum until this trainer publishes again.
        if error.code != 409 or error.headers["X-Should-Retry"] != "false":
            raise
        doc, stamp = generate(gate, Accept(single=True, wait=30))
    text, sampled = torch.tensor(doc["tokens"]), torch.tensor(doc["logprobs"])
    assert stamp.start is not None, stamp
    assert torch.equal(logprobs(history[stamp.start], text), sampled), f"the reply does not match version {stamp.start}"
    return text, sampled, stamp.start


def loss_of(w: Weights, text: torch.Tensor, sampled: torch.Tensor) -> tuple[torch.Tensor, float]:
    """And the mean reward: the share of digits that follow the one before."""
    rewards = (text[:, 1:] == (text[:, :-1] + 1) % DIGITS).float().mean(1).view(-1, GROUP)
    advantage = ((rewards - rewards.mean(1, True)) / (rewards.std(1, keepdim=True) + 1e-4)).view(-1, 1)
    ratio = (logprobs(w, text) - sampled).exp()
    return -torch.min(ratio * advantage, ratio.clamp(1 - CLIP, 1 + CLIP) * advantage).mean(), rewards.mean().item()


def served(w: Weights) -> Weights:
    return {name: tensor.detach().bfloat16() for name, tensor in w.items()}


def train(w: Weights, publisher: godwit.Publisher, gates: list[str], steps: int) -> list[float]:
    optimizer, history, rewards = torch.optim.AdamW(w.values(), lr=0.02), [served(w)], []
    run = None
    for step in range(1, steps + 1):
        texts, sampled, stamps = zip(*(rollouts(gate, run, history) for gate in gates))
        loss, reward = loss_of(w, torch.cat(texts), torch.cat(sampled))
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        history.append(served(w))
        rewards.append(reward)
        done = publisher.publish(history[-1], step)
        run = done.run
        print(f"step {step:2}: rollouts by versions {stamps}, reward {reward:.2f}; a patch of {done.patch_bytes} bytes", flush=True)
    return rewards


def start_mesh(fleet: Fleet) -> list[Host]:
    trainer = fleet.trainer
    islands = [fleet.add_host(region, region, region, POLICY) for region in ("us", "ap")]
    fleet.start_trainer()
    for host in islands:
        host.open_gate()
        host.join(trainer)
    return [trainer, *islands]


def main(build: Path, steps: int = 20) -> None:
    os.environ.setdefault("GODWIT_LIBRARY", str(build.resolve() / ".libs/libgodwit.so.0"))
    torch.manual_seed(0)
    torch.set_num_threads(1)
    w = {"embed": torch.randn(DIGITS, WIDTH).requires_grad_(), "head": (torch.randn(DIGITS, WIDTH) / 100).requires_grad_()}
    with Fleet(regions=["eu", "us", "ap"], policies=[POLICY], build=build) as fleet:
        trainer, *islands = start_mesh(fleet)
        save_file(served(w), fleet.root / "model.safetensors")
        with godwit.Publisher("counting", checkpoint=fleet.root / "model.safetensors", daemon=trainer.sockets) as publisher:
            for host in islands:
                Engine(host)
            rewards = train(w, publisher, [f"http://{host.address}:{GATE}" for host in islands], steps)
    print(f"reward {rewards[0]:.2f} -> {rewards[-1]:.2f}; {steps * len(islands) * DIGITS * GROUP} rollouts, all stamps correct")
    assert steps < 20 or rewards[-1] > rewards[0] + 0.5, "the reward did not improve"


if __name__ == "__main__":
    main(Path(sys.argv[1]), *map(int, sys.argv[2:]))
