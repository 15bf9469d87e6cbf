"""The steps of `godwit try`, and its report. That command parses its own options, and runs this module."""

from __future__ import annotations

import json
import os
import platform
import re
import shutil
import sys
import time
import traceback
from functools import partial
from importlib.metadata import distributions
from pathlib import Path
from typing import Any

from godwit import GodwitError
from godwit._draft import CONFIG
from godwit.demo import DemoError, complain, human_bytes
from godwit.demo.keeper import Descendants, run_and_clean_up
from godwit.hub import resolve

from . import changes, verdict
from .arguments import Arguments
from .processes import Engine, Processes, end_of

_WRONG, _PARTLY_DONE = 6, 8
_SHARE, _ROOM_PER_BYTE = 0.01, 32
"""A version changes that share of the weights, or less if its bytes do not fit so many times into memory and onto the disk."""
_PACKAGES = re.compile(r"godwit|vllm|sglang|torch$|triton|transformers|flashinfer|nvidia-nccl")
_ROUTES = {"bytes_in_place": "in place", "bytes_by_loader": "through the loader", "bytes_unverified": "by reload"}


def _some(names: list[str]) -> str:
    return ", ".join(names[:3]) + f" and {len(names) - 3} more" * (len(names) > 3)


class Trial:
    def __init__(self, command: list[str], arguments: Arguments, directory: Path, short: Path) -> None:
        godwit, self._report_file, self._kind, self._given = command[:4]
        self._arguments, self._changes = arguments, directory / "changes.json"
        self._processes, self._descendants = Processes(godwit, directory, short, self._show_progress), Descendants("try")
        self._model, self._doubts = Path(), list[str]()
        self._report: dict[str, Any] = {
            "passed": False, "result": "The trial was interrupted, or is still running.", "engine": self._kind, "model": self._given,
            "arguments": arguments.words, "loader_config": arguments.extra, "system": platform.platform(),
            "versions": {"python": platform.python_version(), "command": self._processes.godwit("--version").strip(),
                         **{name: d.version for d in distributions() if _PACKAGES.match(name := d.metadata["Name"] or "")}}}

    def _write_report(self) -> None:
        def clean(value: Any) -> Any:
            if isinstance(value, dict):
                return {key: clean(item) for key, item in value.items()}
            return list(map(clean, value)) if isinstance(value, list) else (
                self._arguments.without_secrets(value)[:2000] if isinstance(value, str) else value)

        logs = {log.stem: end_of(log, 400) for log in sorted(self._processes.directory.glob("*.log"))}
        try:
            Path(self._report_file).write_text(json.dumps(clean(self._report | {"daemon": self._processes.status, "logs": logs}),
                                                          indent=1) + "\n")
        except OSError as error:
            raise DemoError(f"cannot write the report {self._report_file}: {error.strerror}; choose another file with -o") from None

    def _show_progress(self, line: str) -> None:
        """The report is kept up to date, so that there is one if the user gives up on an engine that hangs."""
        print(self._arguments.without_secrets(line)[:150], flush=True)
        self._write_report()

    def _start(self, name: str, title: str, extra: dict[str, Any], **settings: Any) -> Engine:
        p, began = self._processes, time.monotonic()
        engine = Engine(p, name, self._kind, self._arguments, extra, {
            "model": str(self._model), "plain_gemm": self._arguments.extra.get("plain_gemm", True), **settings})
        p.wait_until(title, engine.is_up)
        if "daemon" in p.running:
            p.engine_answers = True
            p.wait_until("Waiting for the daemon to verify the engine's weights", lambda: p.status["state"] == "serving")
        self._report.setdefault("start_s", {})[name] = round(time.monotonic() - began, 1)
        return engine

    def _end_processes(self) -> None:
        """Returns when every worker has gone, and the GPUs' memory with it."""
        self._processes.running.clear()
        self._descendants.kill()

    def _make_patches(self, workers: list[dict[str, Any]]) -> None:
        from ..plan.host_copies import host_memory

        tensors, directory = changes.list_tensors(self._model), self._processes.directory
        by_reload = {name for worker in workers for name in worker["by_reload"]}
        available = int(Path("/proc/meminfo").read_text().partition("MemAvailable:")[2].split()[0]) << 10
        below_limit = max(0, host_memory() - sum(worker["host_copy_bytes"] for worker in workers))
        room = min(available, below_limit, shutil.disk_usage(directory).free)
        share = min(_SHARE, (1 + room) / _ROOM_PER_BYTE / (1 + sum(t.size for t in tensors.values())))
        versions = changes.versions(tensors, by_reload, share)
        chosen = versions[-1]
        self._report["change"] = {"tensors": len(chosen), "share": share, "left_alone": sorted({
            f"{re.sub(r'[0-9]+', 'N', name)} ({t.dtype})" for name, t in tensors.items() if name not in chosen})}
        if by_reload:
            self._doubts.append(f"{len(by_reload)} of {len(tensors)} tensors need a reload or a restart from a checkpoint on disk, "
                                f"which the trial does not write, so they were not tried: {_some(sorted(by_reload))}")
        if not chosen:
            raise DemoError("".join(self._doubts) or "the model has no tensor that can be changed safely", _PARTLY_DONE)
        if share < _SHARE:
            print(f"  Memory or $TMPDIR has only {human_bytes(room)}, so the versions are smaller than a training step's.", flush=True)
        self._changes.write_text("{}")
        for number, version in enumerate(versions, 1):
            old = self._changes.replace(directory / "old.json")
            self._changes.write_text(json.dumps(version))
            self._processes.godwit("diff", self._model, self._model, "--overwrite-old", old, "--overwrite", self._changes,
                                   "-o", directory / f"{number}.gwp")

    def _commit(self, engine: Engine, title: str, *numbers: int) -> None:
        """These versions go into one commit."""
        p = self._processes
        lost = p.step(title, partial(engine.time_lost, numbers[-1], lambda: [
            p.godwit("engine", "apply", p.directory / f"{n}.gwp", "--from", n - 1, "--to", n, "--run", p.short / "run",
                     *["--stage-only"] * (n < numbers[-1])) for n in numbers]))
        for n in numbers:
            (p.directory / f"{n}.gwp").unlink()
        lost["pause_ms"] = max(lost["pause_ms"], p.status["last_pause_ms"])
        self._report.setdefault("updates", []).append(lost | {"versions": len(numbers), "elements": p.status["last_records"]})
        print(f"  Pause: {lost['pause_ms']:.1f} ms, for {p.status['last_records']:,} changes in {self._report['change']['tensors']} "
              f"tensors\n  Serving lost {sum(lost.values()):.1f} ms, with {lost['preparation_ms']:.1f} ms of preparation "
              "between steps", flush=True)

    def _update(self) -> tuple[verdict.Observation, verdict.Observation]:
        """Returns what the engine holds and computes before the update and after it."""
        p = self._processes
        p.start_daemon(self._model)
        p.wait_until(f"Reading {self._model}", lambda: p.status)
        engine = self._start("engine", f"Starting {self._kind} with Godwit", self._arguments.extra | {
            "socket": str(p.short / "run/godwitd.sock"), "base_version": 0}, changes="", digest_after_load=False)
        total = sum(p.status[key] for key in _ROUTES)
        print(f"  Time to attach: {self._report['start_s']['engine']} s, from the engine's start\n  Routes: "
              + ", ".join(f"{100 * p.status[key] / max(1, total):.4g} % {route}" for key, route in _ROUTES.items()), flush=True)
        if p.status["notice"]:
            print(f"  {p.status['notice_code'] or 'Costs'}: {p.status['notice']}", flush=True)
        workers = p.step("Finding the workers", lambda: engine.ask_workers("state"))
        if len(workers) != p.status["ranks"]:
            raise DemoError(f"only {len(workers)} of the engine's {p.status['ranks']} workers can be examined; the trial needs all "
                            "of them on this host, started by the engine itself and not by Ray")
        p.step("Making four versions", lambda: self._make_patches(workers))
        # Asking for the state resets the peak of the GPU's memory.
        before, _ = p.step("Reading tensors and log probabilities", lambda: (engine.observe(), engine.ask_workers("state")))
        self._commit(engine, f"Updating {100 * self._report['change']['share']:.2g} % of the weights", 1)
        self._commit(engine, "Updating as many again", 2)
        p.step("Verifying them", lambda: p.godwit("scrub", "--run", p.short / "run"))
        self._commit(engine, "Catching up over two more such versions", 3, 4)
        workers = self._report["workers"] = [worker | {"by_reload": len(worker["by_reload"])}
                                             for worker in p.step("Measuring memory", lambda: engine.ask_workers("state"))]
        print(f"  Host copies: {human_bytes(sum(worker['host_copy_bytes'] for worker in workers))}", flush=True)
        if gpus := [worker["gpu"] for worker in workers if "gpu" in worker]:
            print(f"  GPU memory: the update took up to {human_bytes(max(gpu['peak_bytes'] for gpu in gpus))} from torch, and at "
                  f"least {human_bytes(min(gpu['free_bytes'] for gpu in gpus))} are free on each GPU", flush=True)
        after = p.step("Reading tensors and log probabilities again", engine.observe)
        self._end_processes()
        updated = [name for name in after.parameters if before.digests.get(name) != after.digests.get(name)]
        self._doubts += [f"the update changed no parameter of {w['rank']}" for w in workers
                         if not any(name.endswith(f" ({w['rank']})") for name in updated)]
        return before, after

    def _start_fresh(self, name: str, title: str, digest_after_load: bool) -> verdict.Observation:
        from ..plan.loading import OWN_KEYS

        engine = self._start(name, title, {key: value for key, value in self._arguments.extra.items() if key not in OWN_KEYS},
                             changes=str(self._changes), digest_after_load=digest_after_load)
        workers = self._processes.step("Finding the workers", lambda: engine.ask_workers("state"))
        if len(workers) != len(self._report["workers"]) or not all(worker["altered"] for worker in workers):
            raise DemoError("the fresh start has not read the model through the engine's default loader, so it lacks the changes")
        observation = self._processes.step("Reading tensors and log probabilities", engine.observe)
        self._end_processes()
        return observation

    def _has_gpu(self) -> bool:
        return any("gpu" in worker for worker in self._report["workers"])

    def _answers_are_wrong(self) -> bool:
        """On a GPU each start chooses its kernels by timing them, so a difference that is small beside the change proves nothing."""
        p = self._report["log_probabilities"]
        return bool(p["difference"] > max(2 * p["spread"], p["effect"] / 4 if self._has_gpu() else 0))

    def _compare(self, before: verdict.Observation, after: verdict.Observation, fresh: list[verdict.Observation]) -> bool:
        """Returns whether the result is so clear that a second fresh start would add nothing."""
        p = self._report["log_probabilities"] = verdict.compare_log_probabilities(before, after, fresh)
        tensors = verdict.sort_tensors(before, after, fresh, self._answers_are_wrong())
        self._report["tensors"] = tensors | {"equal": len(tensors["equal"])}
        return p["difference"] <= 2 * p["spread"] and not (tensors["wrong"] or tensors["undecided"] or tensors["unused"])

    def _judge(self) -> str:
        p, tensors = self._report["log_probabilities"], self._report["tensors"]
        print(f"  Start without Godwit: {self._report['start_s']['fresh-start']} s\n"
              f"  Tensors: {tensors['equal']} equal, {len(tensors['wrong'])} wrong, {len(tensors['undecided'])} undecided, and "
              f"{len(tensors['ignored']) + len(tensors['unused'])} others, such as workspaces\n"
              f"  Log probabilities: they differ from the fresh start's by {p['difference']:.3g} on average. The kernels' own spread "
              f"is {p['spread']:.3g}, and the change moved them by {p['effect']:.3g}.", flush=True)
        if tensors["unused"]:
            print(f"  These differ, but were not made by loading, and the requests show no effect: {_some(tensors['unused'])}")
        faults = [f"these tensors are stale or wrong after the update: {_some(tensors['wrong'])}"] * bool(tensors["wrong"])
        faults += ["the log probabilities differ from a fresh start's"] * self._answers_are_wrong()
        if faults:
            raise DemoError(f"{'; '.join(faults)}. Do not serve this model through Godwit with these arguments", _WRONG)
        if not p["difference"] <= 2 * p["spread"]:
            self._doubts.append("the log probabilities differ from a fresh start's by more than those of two fresh starts do")
        if tensors["undecided"]:
            self._doubts.append(f"these tensors may be stale, or may only hold uninitialised memory: {_some(tensors['undecided'])}")
        if not p["effect"] > 4 * p["spread"]:
            self._doubts.append("the change moved the log probabilities too little to tell it from the kernels' own spread")
        if self._doubts:
            raise DemoError(f"nothing is known to be wrong, but {'; '.join(self._doubts)}", _PARTLY_DONE)
        return ("The updated engine has the weights of a fresh start, and its log probabilities "
                + ("are within the kernels' own spread." if p["spread"] else "are the same bit for bit."))

    def run(self) -> int:
        self._write_report()
        try:
            self._model = Path(resolve(self._given)).resolve()
            if not self._model.is_dir():
                raise DemoError(f"{self._given} is not a directory; give a checkpoint directory or a Hugging Face model name", 2)
            if (self._model / CONFIG).exists():
                raise DemoError(f"{self._given} has a draft model, so the engine cannot load it without Godwit for the comparison; "
                                "give the policy's own checkpoint", 2)
            before, after = self._update()
            fresh = [self._start_fresh("fresh-start", f"Starting {self._kind} without Godwit, on the changed weights", False)]
            if not self._compare(before, after, fresh):
                if self._has_gpu():  # It has to choose its kernels anew, as the first engine did.
                    os.environ.update(dict.fromkeys(("VLLM_CACHE_ROOT", "SGLANG_CACHE_DIR"), str(self._changes.with_name("cache"))))
                fresh.append(self._start_fresh("second-fresh-start", "Starting it again, to see how any two starts differ", True))
                self._compare(before, after, fresh)
            code, result = 0, f"PASSED. {self._judge()}"
        except Exception as error:
            code = error.exit_code if isinstance(error, DemoError) else 1
            why = str(error) if isinstance(error, (DemoError, GodwitError, OSError)) else traceback.format_exc()
            result = self._arguments.without_secrets(f"{'UNDECIDED' if code == _PARTLY_DONE else 'FAILED'}: {why.rstrip('.')}.")
        self._report |= {"passed": not code, "result": result}
        self._write_report()
        print(f"\n{result}\nThe report is in {self._report_file}.", flush=True)
        return code


def main() -> int:
    """The arguments are the paths of the godwit command and of the report, the engine, the model, and the engine's arguments."""
    try:
        if sys.argv[4].startswith("-") or not sys.argv[4]:
            raise DemoError("name the model right after the engine, as a directory or a Hugging Face model name", 2)
        arguments = Arguments(sys.argv[3], sys.argv[5:])
    except DemoError as error:
        return complain(error, "try")
    return run_and_clean_up(lambda directory, short: Trial(sys.argv[1:], arguments, directory, short).run(), "try")
