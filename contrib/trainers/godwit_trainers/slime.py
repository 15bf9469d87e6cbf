"""slime and its variant vime. `install` makes their ranks publish from memory. Where they, or Modal's fork of Miles, write versions
to disk, whole or as deltas:

    --custom-update-weight-post-write-path godwit_trainers.slime.post_write

Rank 0 hands each directory to the daemon, which must be able to read it. Rollouts ask for versions by the framework's numbers, so a
job that counts from the beginning is a new run, and one that resumes its count continues the daemon's run.

Environment: GODWIT_CLUSTER, or on the daemon's host GODWIT_RUN, the folder of its sockets; GODWIT_POLICY, where it publishes several;
GODWIT, the command.
"""

from __future__ import annotations

import functools
import json
import logging
import os
import re
import subprocess
import sys
import uuid
import zlib
from argparse import Namespace
from contextlib import nullcontext
from pathlib import Path
from typing import Any

from godwit import Publisher
from godwit.hub import resolve
from godwit.publisher import find_daemon

from .pool import Pool, default_url
from .ranks import first_rank_may_wait, is_first_rank
from ._replacing import Replacement, find
from ._slime_metrics import log_step_records
from ._step_records import find_caller

_log = logging.getLogger(__name__)
_JOB = uuid.uuid4().hex


@functools.cache
def _daemon(policy: str | None) -> str:
    """It is looked up once, since another mesh may start on this host while the job runs."""
    return find_daemon(policy)


def _seed(*words: str) -> str:
    policy = os.environ.get("GODWIT_POLICY")
    done = subprocess.run([os.environ.get("GODWIT", "godwit"), "seed", *words, *(("--policy", policy) if policy else ())],
                          capture_output=True, text=True, env=os.environ | {"GODWIT_JOB": _JOB, "GODWIT_RUN": _daemon(policy)})
    if done.returncode:
        raise RuntimeError(f"`godwit seed {' '.join(words)}` has failed: {done.stderr.strip()}")
    if done.stderr.strip():  # For example, tensors that the directory lacks have kept their bits.
        _log.warning("%s", done.stderr.strip())
    return done.stdout.strip()


def _number(directory: Path) -> int | None:
    return int(match[1]) if (match := re.fullmatch(r"weight_v(\d+)", directory.name)) else None


class _Run:
    """The run that this process publishes directories to. In a cluster they go through the pool, which any node can reach."""

    def __init__(self) -> None:
        self.has_published, self._name, self._prefix = False, "", ""

    def _newest(self) -> int | None:
        if default_url({}):
            with Publisher(policy=os.environ.get("GODWIT_POLICY")) as publisher:
                return publisher.newest
        status = json.loads(_seed("status", "--json"))
        self._name = status["run_name"]
        is_of_another_job = re.match(r"slime-\w{8}-", self._name) and not self._name.startswith(self._prefix)
        return None if status["version"] is None or is_of_another_job else int(status["version"])

    def _begin(self, checkpoint: str | Path, version: int, is_new: bool = True) -> None:
        self._name = self._prefix + uuid.uuid4().hex if is_new else self._name
        if default_url({}):
            Publisher(self._name or None, checkpoint=checkpoint, first_version=version, rewind=True,
                      policy=os.environ.get("GODWIT_POLICY")).close()
            self.has_published = True
        else:
            self.publish(Path(resolve(checkpoint)), version)

    def publish(self, directory: Path, version: int) -> None:
        if url := default_url({}):
            Pool(url).update(version, directory, rewind=not self.has_published)
        else:
            _log.info("%s", _seed("publish", str(directory), "--export", "--version", str(version),
                                  *["--run-name", self._name] * bool(self._name), *["--rewind"] * (not self.has_published)))
        self.has_published = True

    def start(self, args: Namespace, root: Path, version: int | None) -> None:
        """Handles a job's first call. `version` is the one that it has just written, if any."""
        self._prefix = f"slime-{zlib.crc32(bytes(root.resolve())):08x}-"
        written = {number: path for path in root.glob("*")
                   if (number := _number(path)) is not None and (number == version or any(path.glob("*.safetensors*")))}
        start = getattr(args, "update_weight_initial_version", 0) or getattr(args, "update_weight_start_version", 0) or 0
        if not written or (version is None and not start and getattr(args, "start_rollout_id", None) == 0):
            return self._begin(args.hf_checkpoint, start)
        deltas = sorted(number for number, path in written.items() for index in path.glob("model.safetensors.index.json")
                        if "base_version" in json.loads(index.read_text()).get("metadata", ()))
        newest, version = None if version == 1 else self._newest(), start if version is None else version
        if newest is None and version in written and version not in deltas:
            return self._begin(written[version], version)
        if newest is None:
            self._begin(args.hf_checkpoint, newest := 0)
        chain = [number for number in sorted(written) if number == version or (number < version and number in deltas)]
        try:
            for number in chain:  # The daemon may have missed some of the deltas that this version builds on.
                if number > newest or number == version:
                    self.publish(written[number], number)
        except RuntimeError as error:
            if "which is not stored" not in str(error) or chain != [*range(1, version + 1)]:
                raise
            self._begin(args.hf_checkpoint, 0, is_new=False)  # The daemon keeps no version from before its newest anchor.
            for number in chain:
                self.publish(written[number], number)
        self.has_published = version in written
        if not self.has_published:
            _log.warning("godwit: %s does not show where the job resumes, so version %d is served until its first step", root, newest)


_run = _Run()


def _log_steps_once(args: Namespace) -> None:
    actor = find_caller(lambda caller: hasattr(caller, "weight_updater") and hasattr(caller, "train_actor"))
    if actor and not hasattr(actor, "godwit_logs_steps"):
        actor.godwit_logs_steps = True
        log_step_records(actor, actor.weight_updater, args, lambda: pool_of(args, {}))


def post_write(args: Namespace, version_dir: str, rollout_engines: object) -> None:
    """Called on every rank when all have written a version. With deltas it is also called with the directory of all versions:
    before the first one, and in Miles's endpoint mode after each. Only rank 0 may get that call."""
    _log_steps_once(args)
    directory = Path(version_dir)
    with nullcontext() if _number(directory) is None else first_rank_may_wait():
        if is_first_rank():
            _hand_over(args, directory)


def _hand_over(args: Namespace, directory: Path) -> None:
    if (version := _number(directory)) is None and directory != Path(args.update_weight_disk_dir):
        raise ValueError(f"{directory} is not a version directory: its name must have the form weight_vN")
    if version is not None and (_run.has_published or not directory.exists()):
        _run.publish(directory, version)
    elif not _run.has_published:
        _run.start(args, directory if version is None else directory.parent, version)


def pool_of(args: Namespace, options: dict[str, Any]) -> Pool:
    """Modal's fork of Miles can also send its rollouts to one URL, for which it has had two flags."""
    url = getattr(args, "rollout_external_url", None) or getattr(args, "rollout_endpoint_url", None)
    if not url and len(addresses := getattr(args, "rollout_external_engine_addrs", None) or ()) != 1:
        raise ValueError("Godwit's hook needs the pool's address, and no other, in --rollout-external-engine-addrs")
    return Pool(url or f"http://{addresses[0].removeprefix('http://')}", cluster=options.get("cluster"))


def _send_last_rollout(framework: str, args: Namespace, actor: object) -> None:
    """train_async.py updates only after every so many rollouts, so it would never send those that remain at the end."""
    def train(original: Any, rollout_id: int, *given: Any, **named: Any) -> Any:
        result = original(rollout_id, *given, **named)
        if rollout_id + 1 == args.num_rollout:
            try:
                find(framework, actor, "weight_updater").update_weights()
            except Exception:  # The framework has yet to save this step.
                _log.exception("godwit: the job's last step was not published or is not served")
        return result

    if (getattr(args, "num_rollout", None) or 0) % getattr(args, "update_weights_interval", 1):
        Replacement(framework, actor, "train_actor", train)


def _actor_module(framework: str) -> str:
    return f"{framework}.backends.megatron_utils.actor"


def install(args: Namespace) -> None:
    """For --custom-megatron-init-path. The key `godwit` in the file of --custom-config-path may have options of Ranks."""
    if _actor_module("miles") in sys.modules:
        raise ValueError("Miles now selects Godwit's hook as a protocol; replace --custom-megatron-init-path with "
                         "--update-weight-transfer-mode custom --custom-weight-transfer-protocol-path "
                         "godwit_trainers.miles.Protocol, which needs Miles 0.2.1 or later")
    framework = "vime" if _actor_module("vime") in sys.modules else "slime"
    if (mode := find(framework, args, "update_weight_transport")) != "nccl":
        raise ValueError(f"Godwit's hook replaces the default way of updating weights; remove the flags that select {mode}")
    if args.colocate or args.offload_train:
        raise ValueError("Godwit's hook needs the weights and process groups to stay in place, so it cannot be combined with "
                         "--colocate, --offload-train or a critic; publish through the disk instead")
    from ._slime_updater import Updater  # It imports Megatron.

    actor, pool = _actor_module(framework), pool_of(args, getattr(args, "godwit", None) or {})
    factory = Replacement(framework, actor, "create_weight_updater UpdateWeightFromDistributed",
                          lambda _, *given, **named: Updater(framework, pool, *given, **named))

    def assign(self: object, name: str, value: Any) -> None:  # The actor's init is already running, so it cannot be wrapped.
        if name == "weight_updater" and value is not None:
            factory.check()
            if getattr(self, name, None) is None:
                _send_last_rollout(framework, args, self)
                log_step_records(self, value, args, lambda: pool)
        object.__setattr__(self, name, value)

    find(framework, actor, "MegatronTrainRayActor").__setattr__ = assign
