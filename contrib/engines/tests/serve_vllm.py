"""A vLLM in a process of its own, driven by lines of JSON on standard input: for test_vllm.py.

    serve_vllm.py FOLDER TENSOR_PARALLEL [SOCKET]

Without SOCKET it is plain vLLM that loads the folder; the linear layers compute with torch's kernel, as under Godwit. In the
environment: OWN_KERNELS=1 has both compute with vLLM's, DRAFT=1 speculates, IN_PROCESS=1 has libgodwit write.
"""

from __future__ import annotations

import json
import os
import sys
import time
from pathlib import Path
from typing import Any
from unittest import mock

WORKER = "godwit_engines.vllm_adapter.GodwitWorker"


class Engine:
    def __init__(self, folder: str, ranks: int, socket: str | None, worker: str = WORKER) -> None:
        # Bound to cores vLLM wants a memory node for each rank.
        os.environ.update(HF_HUB_OFFLINE="1", VLLM_NO_USAGE_STATS="1", VLLM_CPU_KVCACHE_SPACE="1", VLLM_LOGGING_LEVEL="WARNING",
                          VLLM_CPU_OMP_THREADS_BIND="nobind", VLLM_ENABLE_V1_MULTIPROCESSING="0" if ranks == 1 else "1",
                          OMP_NUM_THREADS=str(max(1, len(os.sched_getaffinity(0)) // ranks)))
        with mock.patch.dict(os.environ):  # The import would replace PYTHONPATH.
            from served import QUICK_COMPILATION, must_be_eager
        sys.path.insert(0, str(Path(__file__).resolve().with_name("stubs")))
        os.environ.update(QUICK_COMPILATION)
        from vllm import LLM

        own, in_process, draft = (os.environ.get(k) == "1" for k in ("OWN_KERNELS", "IN_PROCESS", "DRAFT"))
        more: dict[str, Any] = {} if own else {"worker_extension_cls": "workers.Plain"}
        if socket is not None:
            more = {"load_format": "godwit", "worker_extension_cls": worker,
                    "model_loader_extra_config": {"socket": socket, "in_process": in_process, "plain_gemm": not own}}
        if draft:  # out of the same folder: patched with it
            more["speculative_config"] = {"method": "draft_model", "model": folder, "num_speculative_tokens": 3}
        self.llm = LLM(folder, skip_tokenizer_init=True, enforce_eager=must_be_eager(os.environ), max_model_len=512, dtype="bfloat16", seed=0,
                       tensor_parallel_size=ranks, max_num_seqs=8, **more)
        self.follower: Any = None
        self.requests = 0
        if socket is not None:
            from godwit_engines.turns import Follower
            from godwit_engines.for_vllm.control import Inside

            self.control = Inside(self.llm)
            self.status = self.control.attach(60)
            self.follower = Follower(self.control)
            self.follower.poll()

    def start(self, prompts: list[list[int]], tokens: int) -> list[str]:
        from vllm import SamplingParams

        params = SamplingParams(temperature=0, max_tokens=tokens, logprobs=4, detokenize=False, ignore_eos=True)
        names = []
        for p in prompts:
            self.requests += 1
            names.append(str(self.requests))
            self.llm.llm_engine.add_request(names[-1], {"prompt_token_ids": p}, params)
        return names

    def run(self, names: list[str], until: int | None = None) -> dict[str, Any]:
        """Steps until the requests are done, or (until) one has so many tokens; the daemon is looked at between steps."""
        done: dict[str, Any] = {}
        self.steps: list[tuple[float, float]] = []
        while self.llm.llm_engine.has_unfinished_requests():
            begin = time.monotonic()
            outs = self.llm.llm_engine.step()
            self.steps.append((begin, time.monotonic()))
            for o in outs:
                c = o.outputs[0]
                done[o.request_id] = {
                    "tokens": list(c.token_ids),
                    "logprobs": [sorted((t, v.logprob) for t, v in at.items()) for at in c.logprobs or []]}
            if self.follower is not None:
                self.follower.poll()
            if until is not None and any(len(d["tokens"]) >= until for d in done.values()):
                break
        return {n: done.get(n) for n in names}

    def generate(self, prompts: list[list[int]], tokens: int) -> list[Any]:
        names = self.start(prompts, tokens)
        got = self.run(names)
        return [got[n] for n in names]

    def follow(self, version: int, timeout: float) -> dict[str, Any]:
        end = time.monotonic() + timeout
        while self.follower.served != version and time.monotonic() < end:
            self.follower.poll()
            time.sleep(0.005)
        return {"version": self.follower.served, "text": self.follower.text,
                "turns": [vars(t) for t in self.follower.turns]}

    def label(self) -> str:
        return str(self.control._utility("get_weight_version"))


def main() -> None:
    sys.path[:0] = [str(Path(__file__).parents[1]), str(Path(__file__).parents[2] / "python")]
    said = os.fdopen(os.dup(1), "w")  # vLLM prints on standard output
    os.dup2(2, 1)

    def answer(value: Any) -> None:
        said.write(json.dumps(value) + "\n")
        said.flush()

    engine = Engine(sys.argv[1], int(sys.argv[2]), sys.argv[3] if len(sys.argv) > 3 else None)
    answer(getattr(engine, "status", []))
    names: list[str] = []
    for line in sys.stdin:
        ask = json.loads(line)
        if "generate" in ask:
            answer(engine.generate(ask["generate"], ask["tokens"]))
        elif "follow" in ask:
            answer(engine.follow(ask["follow"], ask["timeout"]))
        elif "begin" in ask:
            names = engine.start(ask["begin"], ask["tokens"])
            answer(engine.run(names, ask["until"]))
        elif "finish" in ask:
            answer([engine.run(names), engine.steps])
        elif "label" in ask:
            answer(engine.label())


if __name__ == "__main__":
    main()
