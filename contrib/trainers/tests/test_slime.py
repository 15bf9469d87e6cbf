#!/usr/bin/env python3
"""train_with_slime.sh on a Ray cluster of two nodes, against the pool and a real SGLang island.

The arguments are the directories of slime and of the Megatron-LM that slime's Dockerfile names, with slime's patch applied. Each
node has one tensor-parallel rank, which trains on the CPU. A second job resumes. After each job, the newest version must be
slime's own save. The test needs root, or user namespaces.
"""

import json
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

# isort: off
HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parents[1] / "engines/tests"))
from served import BUILD, OFFLINE, end_on_signals, free_port
from machines import Internet
from wan.regions import enter_own_network

if __name__ == "__main__":
    enter_own_network()  # before torch starts any thread

from ray_nodes import HEAD, PATHS, start_ray
import zoo
from engines import Sglang
from safetensors.torch import load_file
# isort: on

MODEL = """--swiglu --num-layers 2 --hidden-size 256 --ffn-hidden-size 512 --num-attention-heads 4 --group-query-attention
    --num-query-groups 2 --kv-channels 64 --qk-layernorm --position-embedding-type rope --rotary-base 10000 --disable-bias-linear
    --normalization RMSNorm --norm-epsilon 1e-6 --vocab-size 1024 --untie-embeddings-and-output-weights"""
TINY_JOB = """--actor-num-nodes 2 --actor-num-gpus-per-node 1 --num-gpus-per-node 1 --rollout-batch-size 2 --n-samples-per-prompt 8
    --rollout-max-response-len 4 --rm-type random --lr 1e-3 --override-opt-param-scheduler --spec slime_cpu layer
    --transformer-impl local --distributed-backend gloo --no-rope-fusion --no-persist-layer-norm --no-gradient-accumulation-fusion
    --no-bias-swiglu-fusion --no-masked-softmax-fusion --no-save-optim --no-load-optim --ckpt-format torch"""
# slime's actor for an external engine asks for the number of a GPU, which it never uses. It also takes SGLang's settings for a
# dataclass, which they are in the release that slime pins.
WITHOUT_GPU = """import dataclasses, sys
class Finder:
    def find_spec(name, *_):
        if name == "slime.backends.sglang_utils.sglang_engine":
            sys.modules["slime.utils.accelerator"].resolve_visible_device_id = lambda _: 0
            from sglang.srt.server_args import ServerArgs
            ServerArgs.__dataclass_fields__ = dataclasses.make_dataclass("Fields", ServerArgs.__struct_fields__).__dataclass_fields__
sys.meta_path.insert(0, Finder)"""
STUBS = {"sitecustomize.py": WITHOUT_GPU, "wandb.py": "", "torch_memory_saver.py": "torch_memory_saver = None",
         "deep_ep.py": "import slime_cpu\nraise ImportError"}  # slime tries this import in each process that uses Megatron.


class Island(Sglang):
    def __init__(self, user, model):
        self.words = [str(user.godwit), "serve", "--gate", f"127.0.0.1:{free_port()}", "sglang"]
        super().__init__(model, godwit={}, forked=False, env={"HOME": str(user.home), "GODWIT_PYTHON": sys.executable})

    def command(self, checkpoint, setup, godwit):
        return self.words + Sglang.command(checkpoint, setup, None)[5:]


def test(slime, megatron):
    with Internet(BUILD / "tools/godwit") as net, ExitStack() as stack:
        (second, address), user = net.private(), net.public(HEAD)
        home, model = user.home, zoo.versions("qwen3", user.home)[0]
        chats = "".join(json.dumps({"prompt": [{"role": "user", "content": f"t{n}"}], "label": ""}) + "\n" for n in range(10, 74))
        for name, text in (STUBS | {"model.sh": f"MODEL_ARGS=({MODEL})", "chats.jsonl": chats}).items():
            (home / name).write_text(text)
        host = user.json("up", "--publish", "policy", "--advertise", "127.0.0.1", "--cluster", HEAD, "--pool", 8000,
                         "--pool-allow", f"{HEAD},{address}")
        user.run("up", "--join", host["token"])
        env = start_ray(stack, home, second.inside, address, OFFLINE | Sglang.base_environment() | {"SLIME_HOST_IP": HEAD}) | {
            "GODWIT_CLUSTER": Path(host["cluster"]).read_text().strip(),
            "PYTHONPATH": os.pathsep.join(map(str, (home, slime, megatron, *PATHS, HERE.parents[1] / "engines/tests/stubs")))}
        earlier = load_file(model / "model.safetensors")
        for rollouts, version in (2, 3), (3, 2):  # Each job's version 1 has the weights that it starts from.
            job = stack.enter_context(subprocess.Popen(
                [HERE.parent / "train_with_slime.sh", home / "model.sh", model, home / "chats.jsonl", home / "out", *TINY_JOB.split(),
                 "--num-rollout", str(rollouts), "--save-hf", saved := home / f"saved-{rollouts}"], env=env, cwd=slime))
            stack.callback(job.kill)
            if rollouts == 2:  # The script begins the run, and waits for an island.
                island = stack.push(Island(user, model))
                stack.callback(lambda child=island.child: (child.terminate(), child.wait()))
            assert job.wait() == 0
            assert user.json("seed", "publish", saved, "--export", "--version", version)["already"]
            user.run("wait", "--version", version, "--fraction", 1, "--timeout", 120)
            now = {name: tensor for file in saved.glob("*.safetensors") for name, tensor in load_file(file).items()}
            assert not any(now[name].equal(earlier[name]) for name in earlier if "_proj" in name), "a layer was not trained"
            earlier = now
            print(f"ok: the island serves slime's weights after {rollouts} rollouts as version {version}", flush=True)


if __name__ == "__main__":
    end_on_signals()
    test(*map(os.path.abspath, sys.argv[1:])) if len(sys.argv) == 3 else sys.exit(__doc__)
