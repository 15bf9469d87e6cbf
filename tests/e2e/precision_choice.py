#!/usr/bin/python3
"""`godwit up --precisions` declares them to the mesh, and each island takes the best one for its GPU."""

from __future__ import annotations

import os
import re
import signal

from harness import SERIES, WITH_GPU, Host, User, apart, free_port, install_mock, main, until
from harness.serving import get, says, serving

CHECKPOINTS = ".local/state/godwit/*/state/checkpoints"


def choose(user: User, capability: int, *options: str) -> str:
    """A capability of 0 stands for a host without a GPU."""
    user.env |= {"LD_LIBRARY_PATH": WITH_GPU["LD_LIBRARY_PATH"], "FAKE_CUDA_CAPABILITY": str(capability),
                 "FAKE_CUDA_GPUS": "1" if capability else "0"}
    return user.run("up", *options)


def an_island_takes_the_best_precision() -> None:
    with User() as trainer, User() as island:
        token = trainer.json("up", "--publish", "tiny", "--precisions", "bf16,fp8-channel,nvfp4")["token"]
        said = choose(island, 100, "--join", token)
        assert "serves tiny.fp8-channel." in said and "compute capability 10.0" in said, said
        assert "serves tiny.fp8-channel." in choose(island, 80)
        for capability, policy in (90, "tiny.fp8-channel"), (89, "tiny.fp8-channel"), (86, "tiny"), (0, "tiny"):
            assert f"serves {policy}.\n" in choose(island, capability, "--precision", "auto"), capability
        assert "serves tiny.fp8-channel." in choose(island, 100, "--precision", "fp8")
        assert "has bf16, fp8-channel, nvfp4" in island.run("up", "--precision", "int4", code=2)
        assert "already up" in island.run("up")

        install_mock(island, "vllm")
        trainer.run("seed", "publish", SERIES / "v0")
        island.start(island.home / "serve.log", "serve", "vllm")
        words = get(serving(island.home / "serve.log", 1) + "/v1/models")["words"]
        assert words[words.index("--served-model-name") + 1] == "tiny" and "tiny.fp8-channel" in words[1], words


def nvfp4_is_first_only_with_quantised_activations() -> None:
    with User() as trainer, User() as island:
        released = trainer.home / "released"
        trainer.run("project", SERIES / "v0", "-o", released, "--to", "nvfp4")
        token = trainer.json("up", "--publish", "tiny", "--precisions", f"bf16,fp8,nvfp4={released}")["token"]
        assert "serves tiny.fp8." in choose(island, 100, "--join", token)
        config = released / "config.json"
        config.write_text(config.read_text().replace("W4A16_NVFP4", "NVFP4"))
        assert "already up" in trainer.run("up") and not list(trainer.home.rglob("root.v3"))
        trainer.run("up", "--precisions", f"bf16,fp8,nvfp4={released}")
        until("the island has heard", lambda: "serves tiny.nvfp4." in choose(island, 100, "--precision", "auto"))
        assert "serves tiny.fp8." in choose(island, 90, "--precision", "auto")
        trainer.run("up", "--precisions", "bf16,fp8,mxfp8")
        until("Blackwell scales its blocks itself", lambda: "serves tiny.mxfp8." in choose(island, 100, "--precision", "auto"))
        assert "serves tiny.fp8." in choose(island, 90, "--precision", "auto")
        trainer.run("up", "--precisions", "bf16,nvfp4")
        until("it computes in bf16, but is smaller",
              lambda: "bf16, nvfp4, this host takes nvfp4" in choose(island, 100, "--precision", "auto"))


def served_by(island: User, engine: str, *options: str, log: str = "serve.log") -> str:
    """Returns the policy that the engine has come to serve."""
    process = island.start(island.home / log, "serve", engine, *options)
    serving(island.home / log, 1)
    process.send_signal(signal.SIGINT)
    process.wait(60)
    return re.findall(r"godwit: serving (\S+) at", (island.home / log).read_text())[0]


def the_precision_fits_the_gpus_that_the_engine_uses() -> None:
    with User() as trainer, User() as island:
        token = trainer.json("up", "--publish", "tiny", "--precisions", "bf16,fp8,nvfp4")["token"]
        install_mock(island, "vllm")
        trainer.run("project", SERIES / "v0", "-o", trainer.home / "fp8", "--to", "fp8-block128")
        fp8 = sum(file.stat().st_size for file in (trainer.home / "fp8").glob("*.safetensors"))
        island.env["FAKE_CUDA_MEMORY"] = str(int(fp8 * 1.2))  # Four fifths of that are too little for fp8.
        assert "serves tiny.fp8." in choose(island, 90, "--join", token)
        process = island.start(island.home / "early.log", "serve", "vllm")
        says(island.home / "early.log", "waiting for the first version")
        trainer.run("seed", "publish", SERIES / "v0")
        says(island.home / "early.log", "godwit: serving tiny.nvfp4 at")
        process.send_signal(signal.SIGINT)
        process.wait(60)
        assert served_by(island, "vllm", "-tp", "2") == "tiny.nvfp4"  # An engine has served, so the choice is settled.

        assert "serves tiny.nvfp4." in choose(island, 90, "--precision", "auto")
        assert served_by(island, "vllm", "--tensor-parallel-size=2", log="two.log") == "tiny.fp8"
        assert [path.name for path in island.home.glob(f"{CHECKPOINTS}/tiny*")] == ["tiny.fp8"]
        assert "serves tiny.fp8." in choose(island, 90, "--precision", "fp8")
        assert served_by(island, "vllm", log="named.log") == "tiny.fp8"
        assert "serves tiny.nvfp4." in choose(island, 80, "--join", token, "--name", "late")


def the_engine_loads_the_precision() -> None:
    with User() as trainer, User() as island:
        token = trainer.json("up", "--publish", "tiny", "--precisions", "bf16,mxfp4,int4-g32")["token"]
        trainer.run("seed", "publish", SERIES / "v0")
        install_mock(island, "sglang")
        assert "serves tiny.mxfp4." in choose(island, 100, "--join", token)
        # An error elsewhere than in the loader says nothing about the precision.
        said = island.run("serve", "sglang", "--fails-in", "init_device=*", code=1)
        assert "takes int4-g32" in said and "cannot load" not in said and "takes bf16" not in said, said
        said = island.run("serve", "sglang", "--fails-in", "load_model=*", code=1)
        assert "cannot load tiny.int4-g32: KeyError" in said and "takes bf16" in said and "takes mxfp4" in said, said
        assert served_by(island, "sglang", "--fails-in", "load_model=compressed-tensors") == "tiny"


def a_running_engine_follows_its_host() -> None:
    with User() as trainer, User() as island:
        token = trainer.json("up", "--publish", "tiny", "--precisions", "bf16,fp8")["token"]
        trainer.run("seed", "publish", SERIES / "v0")
        install_mock(island, "vllm")
        assert "serves tiny.fp8." in choose(island, 90, "--join", token, "--name", "first")
        log = island.home / "serve.log"
        island.start(log, "serve", "vllm")
        serving(log, 1)
        os.kill(Host(island, "first").daemon(), signal.SIGKILL)  # A new daemon with the same policy is no reason for a restart.
        serving(log, 2)
        assert "has to be restarted" not in log.read_text()
        choose(island, 90, "--precision", "bf16")
        words = get(serving(log, 3) + "/v1/models")["words"]
        assert "other weights to serve" in log.read_text() and "/tiny/" in words[1], words


def precisions_change_in_a_mesh_that_runs() -> None:
    with User() as trainer, User() as island:
        trainer.run("up", "--publish", "tiny")
        trainer.run("mesh", "invite", "-o", island.home / "token")
        assert "serves tiny.\n" in choose(island, 100, "--join", "token", "--name", "first")
        assert "give --precisions bf16,fp8" in trainer.run("up", "--precisions", "fp8")
        assert "fp9" in trainer.run("up", "--precisions", "bf16,fp9", code=7)
        assert "cannot read" in trainer.run("up", "--precisions", f"bf16,fp8={trainer.home}/missing", code=2)
        assert "no further versions" not in trainer.run("up", "--precisions", "bf16,fp8,nvfp4")
        trainer.run("down")
        assert re.findall(r"(\S+) gets no further versions", trainer.run("up", "--precisions", "bf16,fp8")) == ["tiny.nvfp4"]
        assert "serves tiny.fp8." in choose(island, 100, "--join", "token", "--name", "second")
        until("the first island has heard",
              lambda: "serves tiny.fp8." in choose(island, 100, "--name", "first", "--precision", "auto"))
        keys = next(trainer.home.rglob("keys"))
        trainer.run("keygen", "--kind", "release", "-o", "new.key")
        trainer.run("mesh", "rotate", keys, "--release", "tiny=new.key.pub")
        assert "mesh spread" in trainer.run("up", "--precisions", "bf16,int4", code=None)
        (trainer.home / "new.key").replace(keys / "release-tiny.key")
        trainer.run("mesh", "spread", keys / "root.v5")
        trainer.run("down")
        trainer.run("up")
        trainer.run("seed", "publish", SERIES / "v0")
        until("the new key signs the second precision", lambda: list(island.home.glob(f"{CHECKPOINTS}/tiny.fp8/CURRENT")))
        for key in keys.glob("root-*.key"):
            key.unlink()
        assert "root keys must sign" in trainer.run("up", "--precisions", "bf16,int4", code=None)
        assert "already up" in trainer.run("up")


def similar_names_are_no_precisions() -> None:
    with User() as user:
        token = user.json("up", "--publish", "tiny,tiny.bf16,tiny.fp8")["token"]
        assert "choose one with --policy" in user.run("up", "--join", token, code=2)
        assert "no declared precisions" in user.run("up", "--join", token, "--precision", "fp8", code=2)


def an_island_chooses_behind_a_relay() -> None:
    with User() as trainer, User() as island:
        relay = f"127.0.0.1:{free_port()}"
        made = trainer.json("up", "--publish", "tiny", "--precisions", "bf16,fp8", "--via", relay)
        trainer.run("up", "--relay", "--advertise", relay, "--join", made["relay_tokens"][relay])
        assert "serves tiny.fp8." in choose(island, 90, "--join", made["token"])
        trainer.run("up", "--name", "trainer", "--region", "elsewhere")


if __name__ == "__main__":
    main(lambda: apart(an_island_takes_the_best_precision, precisions_change_in_a_mesh_that_runs, similar_names_are_no_precisions,
                       an_island_chooses_behind_a_relay, nvfp4_is_first_only_with_quantised_activations,
                       the_precision_fits_the_gpus_that_the_engine_uses, the_engine_loads_the_precision,
                       a_running_engine_follows_its_host))
