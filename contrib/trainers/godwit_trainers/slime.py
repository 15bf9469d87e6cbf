"""slime and Miles. `install` makes their ranks publish from memory. Where they write versions to disk, whole or as deltas:

    --custom-update-weight-post-write-path godwit_trainers.slime.post_write

Rank 0 hands each folder to the daemon of its host, which must be able to read it. The framework counts its versions anew in every
job, and its rollouts ask for them by those numbers, so each job is a run of its own.

Environment: GODWIT_RUN, the folder of the daemon's sockets; GODWIT_POLICY, where it publishes several; GODWIT, the command.
"""

from __future__ import annotations

import functools
import logging
import os
import re
import subprocess
import sys
import uuid
from argparse import Namespace
from collections.abc import Iterator, Sequence
from importlib import import_module
from pathlib import Path
from typing import Any

import torch.distributed as dist

from godwit.hub import resolve

from .pool import Pool
from .ranks import Ranks

_log = logging.getLogger(__name__)
_run_name = f"slime-{uuid.uuid4().hex}"


def _publish(folder: str, version: int) -> None:
    command = [os.environ.get("GODWIT", "godwit"), "seed", "publish", folder, "--export", "--version", str(version),
               "--run-name", _run_name]
    if policy := os.environ.get("GODWIT_POLICY"):
        command += ["--policy", policy]
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode:
        raise RuntimeError(f"cannot publish version {version} from {folder}: {done.stderr.strip()}")
    _log.info("%s", done.stdout.strip())
    if done.stderr.strip():  # For example, the directory has another configuration or chat template than the run.
        _log.warning("%s", done.stderr.strip())


def post_write(args: Namespace, version_dir: str, rollout_engines: object) -> None:
    """Called on every rank when all have written; for deltas once before, with the folder that versions will lie in."""
    if dist.is_initialized() and dist.get_rank():
        return
    if numbered := re.fullmatch(r"weight_v(\d+)", Path(version_dir).name):
        _publish(version_dir, int(numbered[1]))
    elif Path(version_dir) == Path(args.update_weight_disk_dir):
        _publish(resolve(args.hf_checkpoint), getattr(args, "update_weight_start_version", None) or 0)
    else:
        raise ValueError(f"{version_dir} is not a version directory: its name must have the form weight_vN")


class _Updater:
    """Takes the place of the framework's UpdateWeightFromDistributed. It uses the framework's converter, but not its quantiser."""

    def __init__(self, framework: str, args: Namespace, model: Sequence[Any], *, model_name: str, weights_getter: Any, **_: Any) -> None:
        from .megatron_layout import Layout
        self._args, self._model, self._model_name = args, model, model_name
        common = import_module(f"{framework}.backends.megatron_utils.update_weight.common")
        self._parameters, self._gather = common.named_params_and_buffers, common.all_gather_param
        self._convert = import_module(f"{framework}.backends.megatron_utils.megatron_to_hf").convert_to_hf
        if framework == "miles":
            self._gather = functools.partial(self._gather, args)
            self.conn_status = import_module("miles.backends.training_utils.conn_status").ConnStatusManager()
        self._layout, self._ranks = Layout(model), Ranks(**getattr(args, "godwit", {}))
        self._pool = Pool(f"http://{args.rollout_external_engine_addrs[0].removeprefix('http://')}")
        self._saved_actor = weights_getter if framework == "slime" else dict
        self.weight_version, self._is_first = 0, True

    def connect_rollout_engines(self, *_: Any, **__: Any) -> None:
        """The ranks never talk to an engine."""

    def pop_metrics(self) -> dict[str, float]:
        return {}

    def _tensors(self) -> Iterator[tuple[str, Any]]:
        saved = self._saved_actor() if self._is_first else {}
        for name, parameter in self._parameters(self._args, self._model):
            if saved:  # Until its first step, slime leaves the reference or the teacher in the model.
                parameter.copy_(saved[name])
            if name.endswith("embedding.word_embeddings.weight") and self._layout.stage:
                continue  # The stage with the MTP layers has a copy.
            is_expert = ".experts." in name and ".shared_experts." not in name
            for converted, tensor in self._convert(self._args, self._model_name, name, self._gather(name, parameter)):
                yield converted, self._layout.distribute(tensor, is_expert)

    def update_weights(self) -> None:
        """Rank 0 returns when the pool serves the version. A job's first version rewinds the run if that has gone further."""
        self.weight_version += 1
        self._ranks.publish(self._layout.collect(self._tensors()), self.weight_version, rewind=self._is_first)
        done, self._is_first = self._ranks.wait(), False
        if done and not self._ranks.rank:
            self._pool.wait_served(done)


def install(args: Namespace) -> None:
    """For --custom-megatron-init-path. The key `godwit` in the file of --custom-config-path has the options of Ranks."""
    framework = "miles" if "miles.backends.megatron_utils.actor" in sys.modules else "slime"
    mode = args.update_weight_transfer_mode if framework == "miles" else args.update_weight_transport
    if mode not in ("broadcast", "nccl"):
        raise ValueError(f"Godwit's hook replaces the default way of updating weights; remove the flags that select {mode}")
    if args.colocate or args.offload_train:
        raise ValueError("Godwit's hook needs the weights and process groups to stay in place, so it cannot be combined with "
                         "--colocate, --offload-train or a critic; publish through the disk instead")
    if len(args.rollout_external_engine_addrs or ()) != 1:
        raise ValueError("Godwit's hook needs the pool's address, and no other, in --rollout-external-engine-addrs")
    actor: Any = import_module(f"{framework}.backends.megatron_utils.actor")
    actor.UpdateWeightFromDistributed = functools.partial(_Updater, framework)
