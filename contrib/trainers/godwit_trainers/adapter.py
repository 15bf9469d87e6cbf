"""Publishes a PeftModel's active adapter for the version whose weights it is trained on."""

from __future__ import annotations

import json
import logging
import os
import re
import shutil
import subprocess
import sys
from collections import defaultdict
from collections.abc import Mapping
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import torch
from safetensors import safe_open

from godwit import GodwitError, Publisher, Version
from godwit.hub import INDEX, resolve, weight_files
from godwit.tensors import DTYPES

from .common import Tensors, drain, in_background, result_of
from .model_state import base_state, whole
from ._precision import acceptable
from .ranks import FileCheck, is_first_rank, together
from ._shared_run import choose_run
from .start_files import refuse, tolerates_differences
from ._step_records import PolledRecords, Record, Records

_log = logging.getLogger("godwit")

OTHER_CONTENT = "already published with different content"
_NUMBER = re.compile(r"(?<=\.)\d+(?=\.)")  # of a layer or an expert
_UNHEALTHY = 4  # the exit status of a report that names a trouble
_SAMPLES = 16  # of each kind of tensor
_ANSWER_S = 10
_STEPS_EVERY_S = 10  # Each answer takes a query of the mesh.


def _sample(dims: Mapping[str, int]) -> list[str]:
    """Takes tensors of each kind from the first layer to the last, together with their neighbours, which may share a scale.

    Stacked experts are so large that only the last of each kind are taken. `dims` has the tensors' numbers of dimensions."""
    places = {name: tuple(map(int, _NUMBER.findall(name))) for name in dims}
    kinds = defaultdict(list)
    for name in sorted(dims, key=places.__getitem__):
        kinds[_NUMBER.sub("", name)].append(places[name])
    spread = {kind[i * (len(kind) - 1) // (_SAMPLES - 1)] for kind in kinds.values() for i in range(_SAMPLES)}
    return [name for name in dims if places[name] in (spread if dims[name] < 3 else kinds[_NUMBER.sub("", name)][-1:])]


def stored_sample(checkpoint: str) -> Tensors:
    directory = Path(resolve(checkpoint))
    index = directory / INDEX
    names = weight_files((path.name for path in directory.glob("*")), index if index.exists() else None)
    files = {key: file for file in (safe_open(directory / name, "pt") for name in names) for key in file.keys()}
    for key in _sample({key: len(file.get_slice(key).get_shape()) for key, file in files.items()}):
        yield key, files[key].get_tensor(key)


def shows_other_base(error: GodwitError) -> bool:
    """Whether tensors that were offered under the newest number are not that version's, also after they were quantised."""
    return any(words in str(error) for words in (OTHER_CONTENT, "does not reproduce the checkpoint", "do not show whether"))


def _is_rounded(version: Version, name: str, tensor: torch.Tensor) -> bool:
    """Whether the trainer has loaded the tensor in a dtype that cannot hold the served values."""
    served = getattr(version.slicing(name, tensor.ndim), "dtype", None)
    return tensor.dtype != torch.float32 and served not in (None, DTYPES.get(str(tensor.dtype).removeprefix("torch.")))


def _command(options: Mapping[str, Any], *verb: str) -> list[str]:
    """The wheel puts the command beside Python, whose environment need not be activated."""
    command = [os.environ.get("GODWIT") or shutil.which("godwit") or str(Path(sys.executable).with_name("godwit")), *verb]
    if daemon := os.fspath(options.get("daemon") or ""):  # As for a Publisher, it is a directory or else the name of a host.
        command.append(f"--run={daemon}" if "/" in daemon or os.path.exists(daemon) else f"--name={daemon}")
    if options.get("policy"):
        command.append(f"--policy={options['policy']}")
    return command


def _seed(name: str, options: Mapping[str, Any], verb: str, *arguments: str, job: str = "") -> Any:
    done = subprocess.run([*_command(options, "seed", verb), *arguments, "--json"], capture_output=True, text=True,
                          env=os.environ | {"GODWIT_JOB": job})
    if done.returncode and (verb, done.returncode) != ("status", _UNHEALTHY):
        raise RuntimeError(f"cannot publish the adapter {name}: {done.stderr.strip() or done.stdout.strip()}")
    return json.loads(done.stdout)


def pinned(options: Mapping[str, Any], publisher: Publisher) -> dict[str, Any]:
    """Returns the options for commands that must reach this local publisher's daemon, also after a second mesh has started here."""
    return {**options, "daemon": os.path.abspath(publisher.daemon)}


def check_run(name: str, options: Mapping[str, Any], run: str, base: int) -> None:
    """In a later run, which has a greater ID, the base's number stands for other weights."""
    if (_seed(name, options, "status")["run"] or "") > run:
        raise RuntimeError(f"cannot publish the adapter {name}: the run of its base, version {base}, has been "
                           "rewound or replaced; start the trainer again on the weights that are served now")


def publish_directory(name: str, options: Mapping[str, Any], directory: Path, base: int, *arguments: str, job: str = "") -> Any:
    """Returns what `godwit seed publish` answers. `options` are those of a Publisher, and `job` becomes the adapter's owner."""
    return _seed(name, options, "publish", str(directory), "--adapter", name, f"--bases={base}", *arguments, job=job)


def _fetch_steps(options: Mapping[str, Any]) -> list[Record]:
    """A publisher that stayed connected for the records would stand in the way of other jobs that train adapters."""
    command = [*_command(options, "ledger"), "--steps", "--json"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=_ANSWER_S)
    if not done.stdout:
        raise RuntimeError(done.stderr.strip())
    return list(json.loads(done.stdout)["steps"])


class AdapterSender:
    """Every rank makes one. Rank 0 saves the adapter, and `godwit seed publish` reads it while training goes on."""

    def __init__(self, name: str, model: Any, output: Path, run: str | None, options: dict[str, Any],
                 file_check: FileCheck | None = None) -> None:
        if not hasattr(model, "get_base_model"):
            raise ValueError("adapter= needs a PeftModel; leave it out to publish the model's weights")
        if len(model.active_adapters) > 1:
            raise ValueError("the model has several active adapters, but a request can use only one; leave out adapter= to merge them")
        self._name, self._run, self._file_check = name, run, file_check
        self._options, self._job = dict(options), os.urandom(16).hex()
        self._directory = output.resolve() / f"godwit-adapter-{self._job}"  # Jobs may share `output`.
        self._pending: Future[None] | None = None
        self._published: dict[str, Any] | None = None
        state = base_state(model)
        has_biases = getattr(model.active_peft_config, "bias", "none") != "none"
        for key, tensor in state.items():
            if tensor.requires_grad and not (has_biases and key.endswith(".bias")):
                raise ValueError(f"{key} is trained, but is no part of the adapter; freeze it, or leave out adapter= to publish it")
        frozen = {key: len(getattr(tensor, "ds_shape", tensor.shape)) for key, tensor in state.items() if not tensor.requires_grad}
        stream = ((key, whole(state[key])) for key in _sample({} if getattr(model, "is_quantized", False) else frozen))

        def find_base() -> int:
            try:
                return self._find_base(model, stream) if is_first_rank() else 0
            finally:
                drain(stream)

        self._base = together(find_base)

    def _compare(self, publisher: Publisher, tensors: Tensors, is_quantised_here: bool, are_stored: bool = False) -> bool:
        """Publishes the newest version again under its number, which changes nothing and succeeds only with the same bits.

        Returns False if that says too little, because the tensors are rounded or the version lacks some of them."""
        has_compared = has_rounded = False
        skipped = []
        with publisher.version(publisher.newest or 0, partial=True, derive_precisions=True) as version:
            if self._file_check and not are_stored:
                self._file_check(version.checkpoint)
            for name, tensor in tensors:
                slicing = version.slicing(name, tensor.ndim)
                is_plain = slicing and slicing.dtype and tensor.is_floating_point() and tensor.itemsize > 1 and "_scale" not in name
                if not slicing or not (is_plain or is_quantised_here):
                    skipped += [name] * (tensor.ndim > 1 and not name.endswith("lm_head.weight"))  # A head may be tied.
                elif not are_stored and _is_rounded(version, name, tensor):
                    has_rounded |= tensor.ndim > 1
                else:
                    version.put(name, acceptable(version, name, tensor))
                    has_compared = True
        if skipped and (are_stored or tolerates_differences()):
            refuse(f"cannot compare {skipped[0]} of the adapter's base with version {version.number}, which has it in another format "
                   "or under another name; load the served checkpoint as the base")
            skipped.clear()
        return has_compared and not has_rounded and not skipped

    def _other_adapters(self) -> set[str]:
        return {adapter["name"] for adapter in _seed(self._name, self._options, "status")["adapters"]} - {self._name}

    def _find_base(self, model: Any, frozen: Tensors) -> int:
        checkpoint = os.fspath(self._options["checkpoint"] or "")
        source = os.fspath(getattr(model, "name_or_path", None) or checkpoint)
        is_quantised_here = checkpoint in ("", source) or not tolerates_differences()  # A calibrated copy cannot be reproduced.
        run, self._options["rewind"] = choose_run(self._run, self._options, self._other_adapters)
        with Publisher(run, **self._options) as publisher:
            if publisher.is_remote:
                raise ValueError("adapter= needs rank 0 on the daemon's host; start rank 0 on that node, or leave out adapter=")
            self._options, newest = pinned(self._options, publisher), publisher.newest or 0
            try:
                if self._compare(publisher, frozen, is_quantised_here):
                    return newest
                if source and self._compare(publisher, stored_sample(source), is_quantised_here, are_stored=True):
                    _log.warning("godwit: the adapter's base has another precision or other names than version %d, so %s was "
                                 "compared in its place", newest, source)
                    return newest
            except GodwitError as error:
                if not shows_other_base(error):
                    raise
        raise ValueError(f"the adapter {self._name} would be served on version {newest}, the run's newest, but is trained on other "
                         "weights. Load that version as the base. To serve the trainer's base instead, run `godwit seed publish BASE "
                         "--run-name NEW`, which ends the run and its adapters. If the version is a copy of that "
                         "base from a quantiser that Godwit does not reproduce, set GODWIT_START_FILES=warn")

    def publish(self, model: Any, step: int, rewind: bool) -> None:
        state = {name: whole(parameter) for name, parameter in model.named_parameters() if parameter.requires_grad}
        if not is_first_rank():
            return
        self.wait()
        active = model.active_adapter
        model.save_pretrained(str(self._directory), selected_adapters=[active], state_dict=state, save_embedding_layers=False)
        saved = self._directory if active == "default" else self._directory / active
        self._pending = in_background(lambda: self._send(saved, step, rewind))

    def _send(self, saved: Path, step: int, rewind: bool) -> None:
        try:
            if self._published:
                check_run(self._name, self._options, self._published["run"], self._base)
            done = publish_directory(self._name, self._options, saved, self._base, f"--version={step}", *["--rewind"] * rewind,
                                     job=self._job)
            self._published = self._published or done
        finally:
            shutil.rmtree(self._directory)

    def records(self) -> Records:
        return PolledRecords(lambda: _fetch_steps(self._options), _STEPS_EVERY_S, job=self._name)

    def wait(self) -> None:
        pending, self._pending = self._pending, None
        if pending:
            result_of(pending)

    def close(self) -> None:
        self.wait()
