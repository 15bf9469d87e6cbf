"""slime and Miles, where they write versions to disk, whole or as deltas:

    --custom-update-weight-post-write-path godwit_trainers.slime.post_write

Rank 0 hands each folder to the daemon of its host, which must be able to read it. The framework counts its versions anew in every
job, and its rollouts ask for them by those numbers, so each job is a run of its own.

Environment: GODWIT_RUN, the folder of the daemon's sockets; GODWIT_POLICY, where it publishes several; GODWIT, the command.
"""

from __future__ import annotations

import logging
import os
import re
import subprocess
import uuid
from argparse import Namespace
from pathlib import Path

import torch.distributed as dist

from godwit.hub import resolve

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
