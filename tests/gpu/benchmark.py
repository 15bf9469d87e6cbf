"""The stages `bench-*`: Godwit and its rivals update a generating vLLM. methods.py says how a step is timed.

Both engines decode with full CUDA graphs, but without torch.compile, whose first run would hide the difference between their starts.
Each figure is the mean of a method's last two steps. Godwit fills its cache in its second step, so it gets one more than the
rivals. A reload runs only once.
"""

from __future__ import annotations

import statistics
from collections.abc import Callable
from pathlib import Path
from typing import Any

from stage import Stage

MODELS = {"bf16": "qwen3-30b-a3b", "fp8-block128": "qwen3-30b-a3b", "nvfp4": "qwen3-235b-a22b"}
STEPS = 3
ARGUMENTS = ('--max-model-len 8192 --max-num-seqs 16 --gpu-memory-utilization 0.1 --kv-cache-memory-bytes 8000000000 '
             '--compilation-config {"mode":0,"cudagraph_mode":"FULL_DECODE_ONLY"}').split()
METHODS = {"godwit": "Godwit", "prime_rl": "prime-rl's method", "miles": "Miles's method", "reload": "vLLM's reload"}
ROWS = {
    "blocked_s": ("The trainer is blocked", 1, "s"),
    "blocked_in_background_s": ("The same with `background=True`", 1, "s"),
    "served_s": ("Until the new version serves", 1, "s"),
    "pause_s": ("The engine's pause", 1e3, "ms"),
    "longest_gap_s": ("The longest gap between tokens", 1e3, "ms"),
    "lost_s": ("Serving time lost", 1e3, "ms"),
    "token_s": ("A token's usual time", 1e3, "ms"),
    "patch_bytes": ("The patch", 1e-6, "MB"),
    "rank_host_bytes": ("Host memory that a rank adds", 1e-9, "GB"),
    "rank_gpu_bytes": ("GPU memory that a rank adds", 1e-9, "GB"),
    "engine_host_bytes": ("Host memory of the engine, in all", 1e-9, "GB"),
    "engine_gpu_bytes": ("GPU memory that the engine adds", 1e-9, "GB"),
    "start_s": ("The engine's start", 1, "s"),
}
"""For each figure, its title, and the factor that gives its unit."""


def table(columns: dict[str, dict[str, float]]) -> str:
    def cell(column: dict[str, float], row: str) -> str:
        _, factor, unit = ROWS[row]
        return f"{float(f'{column[row] * factor:.3g}'):,g} {unit}" if row in column else ""

    lines = [["Cost", *(METHODS[name] for name in columns), "Godwit over the best rival"], ["---", *["---:"] * (len(columns) + 1)]]
    for row, (title, _, _) in ROWS.items():
        theirs = row.replace("_in_background", "")
        best = min((column[theirs] for name, column in columns.items() if name != "godwit" and theirs in column), default=0)
        lines.append([title, *(cell(column, row) for column in columns.values()),
                      f"{columns['godwit'][row] / best:.2f}" if best > 0 else ""])
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


class Benchmark:
    def __init__(self, stage: Stage, form: str) -> None:
        self._stage, self._device = stage, stage.device()
        stage.need("vllm", "triton", "zstandard")
        from trainer import Trainer

        self._trainer, self._checkpoint = Trainer(stage, self._device, MODELS[form], form), stage.directory / "model"
        self._saving_s = self._trainer.save(self._checkpoint)
        self._steps: dict[str, list[dict[str, float]]] = {}
        self._columns: dict[str, dict[str, float]] = {}
        self._model_bytes = sum(file.stat().st_size for file in self._checkpoint.glob("*.safetensors"))
        self.title = (f"{MODELS[form]} in {form} with {self._trainer.config['num_hidden_layers']} layers: "
                      f"{self._model_bytes / 1e9:.1f} GB on {len(self._trainer.shares)} ranks")
        stage.report.say(f"wrote {self.title}", model=self.title, format=form)

    def _measure(self, method: str, step: Callable[[int], dict[str, float]], numbers: range, **more: float) -> None:
        steps = self._steps[method] = []
        for number in numbers:
            steps.append(step(number))
            self._stage.report.say(f"{METHODS[method]}, step {number}: " + ", ".join(
                f"{name} {value:.3g}" for name, value in steps[-1].items() if name.endswith("_s")), steps=self._steps)
        self._columns[method] = {name: statistics.mean(each[name] for each in steps[-2:]) for name in steps[0]} | more
        self._columns = {name: self._columns[name] for name in METHODS if name in self._columns}
        self._stage.report.note(columns=self._columns)
        Path(self._stage.report.directory, "table.md").write_text(self.text())

    def _started(self, engine: Any, port: int) -> float:
        start_s = float(engine.wait_for_start(port))
        self._stage.report.say(f"the engine serves after {start_s:.0f} s")
        assert engine.has_graphs() or self._stage.options.rehearse, "vLLM has captured no CUDA graphs"
        return start_s

    def measure_godwit(self) -> None:
        from fleet import Mesh, share_in_place
        from methods import Served, WithGodwit

        mesh = Mesh(self._stage, base=self._checkpoint)
        method = WithGodwit(self._trainer, mesh, self._checkpoint)
        mesh.wait_for_base()
        self._stage.report.say("version 0 is published, and the island has recognised its base")
        engine = mesh.serve(ARGUMENTS)
        start_s = self._started(engine, mesh.pool_port)
        served = Served(self._stage, self._device, engine, mesh.pool_port, mesh.daemon("island"))
        self._measure("godwit", lambda number: method.step(number, served), range(1, STEPS + 2), start_s=start_s)
        self._stage.godwit("scrub", "--name", "island")
        status = mesh.engine_status()
        self._stage.report.note(engine=status, share_in_place=share_in_place(status), phases=mesh.ledger(STEPS + 1).splitlines())
        assert status["notice_code"] != "engine_fallback", status["notice"]
        method.close()
        engine.kill()
        mesh.stop()

    def measure_rivals(self) -> None:
        from fleet import Vllm
        from methods import Served, WithRival, attach_rivals, reload
        from rivals import miles, prime_rl

        engine = Vllm.stock(self._stage, self._checkpoint, [*ARGUMENTS, "--worker-extension-cls", "rivals.worker.Rivals"])
        start_s = self._started(engine, engine.port)
        served = Served(self._stage, self._device, engine, engine.port, [])
        self._measure("reload", lambda _: reload(served, self._saving_s), range(1), start_s=start_s, patch_bytes=self._model_bytes)
        attach_rivals(self._stage, self._trainer, engine, self._checkpoint)
        numbers = range(1, STEPS + 1)
        for name, module in ("prime_rl", prime_rl), ("miles", miles):
            if self._trainer.form in module.FORMATS:
                method = WithRival(self._stage, self._trainer, module, engine)
                self._measure(name, lambda number, method=method: method.step(number, served), numbers)
                method.check(numbers[-1], engine)
                numbers = range(numbers.stop, numbers.stop + STEPS)
                del method

    def text(self) -> str:
        changed = 100 * self._columns["godwit"]["share_changed"]
        return f"{self.title}. A step changes {changed:.2f} % of the elements.\n\n{table(self._columns)}"


def run(stage: Stage, form: str) -> None:
    benchmark = Benchmark(stage, form)
    benchmark.measure_godwit()
    benchmark.measure_rivals()
    print(f"\n{benchmark.text()}")
