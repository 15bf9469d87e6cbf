#!/usr/bin/env python3
"""From the wheel, a trainer that reaches only a proxy trains with a real vLLM that accepts no connections.

They meet at a relay with one port. The island has the base in its Hugging Face cache, so no anchor may cross, and its
log probabilities must equal those of a fresh load. `make check-rented` runs it.
"""

from __future__ import annotations

import argparse
import http.client
import json
import subprocess
import sys
import tempfile
from pathlib import Path

from engines import HERE, Setup, Vllm
from huggingface_hub import snapshot_download
from huggingface_hub.constants import HF_HOME
from served import OFFLINE, end_on_signals
from test_next_job import MODEL, REQUESTS, content
from test_three_commands import SETUP, build_wheel, gate_after, install

from machines import Internet, Machine  # isort: skip
from wan.regions import enter_own_network  # isort: skip

RELAY, POOL_PORT, STEPS = "10.99.0.1:443", 8000, 2
SCRIPT = f"""
import shutil, sys
import godwit, torch
from godwit.hub import resolve
from safetensors.torch import save_file
from transformers import AutoModelForCausalLM

model = AutoModelForCausalLM.from_pretrained("{MODEL}", dtype=torch.float32)
optimizer = torch.optim.AdamW(model.parameters(), lr=1e-6)
publisher = godwit.Publisher("my-run", checkpoint="{MODEL}")
for tokens in torch.randint(1000, ({STEPS}, 1, 16)):
    model(tokens, labels=tokens).loss.backward()
    optimizer.step()
    optimizer.zero_grad()
    with publisher.version() as v:
        v.put_all(model.state_dict())
shutil.copytree(resolve("{MODEL}"), sys.argv[1], ignore=shutil.ignore_patterns("*.safetensors"))
weights = {{key: t.bfloat16() for key, t in model.state_dict().items() if key != "lm_head.weight"}}
save_file(weights, sys.argv[1] + "/model.safetensors", {{"format": "pt"}})
"""


def received_bytes(machine: Machine) -> int:
    report = subprocess.check_output([*machine.inside, "ip", "-json", "-s", "link", "show", "out"])
    return json.loads(report)[0]["stats64"]["rx"]["bytes"]


def train(net: Internet, programs: Path, saved: Path) -> tuple[list[dict], int]:
    """Returns the pool's answers after the last step, and the bytes that reached the island."""
    (trainer, address), (island, _) = net.private(has_route=False), net.private()
    relay = net.public(RELAY.partition(":")[0])
    for machine in (trainer, island, relay):
        machine.env |= OFFLINE | Vllm.base_environment() | {"PYTHONPATH": str(HERE / "stubs"), "HF_HOME": HF_HOME}
        del machine.env["GODWIT_LIBRARY"]
    pool = ("--pool", f"{address}:{POOL_PORT}", "--pool-allow", "10.0.0.0/8")
    made = trainer.json("up", "--publish", "my-model", "--via", RELAY, *pool)
    relay.run("up", "--relay", "--advertise", RELAY, "--join", made["relay_tokens"][RELAY])
    island.run("up", "--join", made["token"], "--region", "us-east")
    for_cpu, log = Vllm.command(Path("MODEL"), SETUP, None), island.home / "serve.log"
    serve = island.start(log, "serve", "vllm", *for_cpu[for_cpu.index("MODEL") + 1 :])
    subprocess.run([*trainer.inside, programs / "python", "-c", SCRIPT, saved], env=trainer.env, check=True)
    gate_after(1, serve, log)
    answers = []
    for path, request in REQUESTS.items():
        connection = http.client.HTTPConnection(address, POOL_PORT, timeout=300)
        headers = {"Content-Type": "application/json", "Policy-Version-Accept": f"exact={STEPS}, wait=60s"}
        connection.request("POST", path, json.dumps(request), headers)
        reply = connection.getresponse()
        assert (reply.status, reply.headers["policy-version"]) == (200, str(STEPS)), reply.read()
        answers.append(content(json.load(reply)))
    return answers, received_bytes(island)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--wheel", type=Path, help="use this wheel instead of building one")
    options = parser.parse_args()
    end_on_signals()
    sys.stdout.reconfigure(line_buffering=True)
    base = snapshot_download(MODEL, allow_patterns=["*.json", "*.txt", "model.safetensors"], ignore_patterns=["*/*"])
    with tempfile.TemporaryDirectory(prefix="gw-rented-") as work:
        programs = install(options.wheel or build_wheel(Path(work)), Path(work, "venv"))
        enter_own_network()
        with Internet(programs / "godwit") as net:
            served, received = train(net, programs, Path(work, "saved"))
        models = received / Path(base, "model.safetensors").stat().st_size
        print(f"{models:.3f} models reached the island")
        assert models < 0.3, "an anchor, which has about 0.7 models, has crossed"
        with Vllm(Path(work, "saved"), Setup(("--served-model-name", "my-model"))) as stock:
            fresh = [content(stock.ask(path, **request)) for path, request in REQUESTS.items()]
    assert served == fresh, f"the island answers {served}, but a fresh load answers {fresh}"
    print("ok: the pool's answers equal those of a fresh load")


if __name__ == "__main__":
    main()
