#!/usr/bin/env python3
"""Checks how Godwit shares a vLLM with others: with its KV cache on a GPU, with clients that control it, and with a second server.

`test_vllm_serving.py [NAME...]` runs the tests with those names. `make check-engines` runs all.
"""

import json
import logging
import re
import sys
import tempfile
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import torch
import zoo
from engines import PROMPTS, Setup, Vllm, differences
from safetensors.torch import load_file, save_file
from served import PATHS, end_on_signals, free_port, island, until
from test_zoo import route_of, wait_until_settled

from harness import POLICY, Fleet

sys.path[:0] = map(str, PATHS)
GIB = 1 << 30


def size_kv_cache(model, utilization, with_godwit, needs_loader=True):
    """Runs vLLM's own warm-up and sizing on an imagined GPU of 80 GiB that holds 60 GiB of weights, with 2 GiB of activations.

    Returns how much torch may still allocate while the KV cache is whole and the activations are at their peak."""
    from godwit_engines.for_vllm import adapter as vllm_adapter
    from vllm.config import CacheConfig
    from vllm.v1.worker import extensible_kv_cache, gpu_worker, utils

    total, at_start, weights, activations, block = 80 * GIB, 79 * GIB, 60 * GIB, 2 * GIB, 1 << 20
    worker, cache = mock.MagicMock(), mock.MagicMock()
    worker.cache_config = worker.vllm_config.cache_config = CacheConfig(gpu_memory_utilization=utilization,
                                                                        enable_extensible_kv_cache=True)
    worker.init_snapshot, worker.init_free_memory = SimpleNamespace(total_memory=total, free_memory=at_start), at_start
    worker.requested_memory = utils.request_memory(worker.init_snapshot, worker.cache_config)
    worker.model_runner.extensible_kv_cache, worker.vllm_config.model_config.multimodal_config = cache, None
    del worker.cudagraph_memory_estimate, worker.peak_activation_memory
    cache.configure_mock(physical_bytes=0, reserved_headroom_bytes=activations, torch_reserve_growth_bytes=0, bytes_per_block=block,
                         blocks_within=lambda size: size // block, physical_bytes_for=lambda blocks: blocks * block)
    if with_godwit:
        ours = mock.Mock(module=model, watched=mock.Mock(may_need_loader=lambda: needs_loader))
        with mock.patch.object(vllm_adapter.STATE, "rank", mock.Mock(models=[ours], unwatched="", setup=mock.Mock(unsupported=""))):
            vllm_adapter.before_warm_up(worker)
    kernels = ("PeakTracker", "kernel_warmup", "warmup_kernels", "preserve_serving_state", "run_kv_cache_sizing_warmup",
               "set_random_seed", "freeze_gc_heap")
    with mock.patch.multiple(gpu_worker, **dict.fromkeys(kernels, mock.DEFAULT), _min_across_ranks=int), \
            mock.patch.object(torch, "accelerator", mock.Mock(memory_reserved=lambda device: weights)), \
            mock.patch.object(extensible_kv_cache.current_platform, "free_device_memory", lambda device: at_start - weights), \
            mock.patch("vllm.compilation.compiler_interface.trigger_inductor_lazy_init"):
        blocks = gpu_worker.Worker._compile_or_warm_up_model(worker).num_kv_blocks
    (cap,) = cache.set_torch_memory_limit.call_args.args
    assert blocks > 0 and cap + blocks * block <= at_start
    return cap - weights - activations


def room(work):
    """One layer of DeepSeek-V3's experts in fp8 is 1.4 GB on each of eight GPUs."""
    model = torch.nn.Sequential(*(torch.nn.Linear(7168, rows, False, "meta", torch.bfloat16) for rows in (98304, 2048)))
    needed = 3 * model[0].weight.nbytes
    stock, ours = (size_kv_cache(model, None, with_godwit) for with_godwit in (False, True))
    assert stock < model[0].weight.nbytes and needed + GIB <= ours <= needed + 2 * GIB, (stock, ours)
    assert GIB <= size_kv_cache(model, None, True, needs_loader=False) <= 2 * GIB
    with mock.patch.object(logging.getLogger("godwit.vllm"), "warning") as warning:
        assert size_kv_cache(model, 0.85, True) == size_kv_cache(model, 0.85, False) > needed and not warning.called
        assert size_kv_cache(model, 0.98, True) == size_kv_cache(model, 0.98, False) < needed
        advised = warning.call_args.args[-1]
        assert size_kv_cache(model, advised, True) > needed and warning.call_count == 1
    return f"{ours / GIB:.1f} GiB are free for an update that needs {needed / GIB:.1f}, where stock vLLM leaves {stock / GIB:.1f}"


def post(server, route, body=None):
    request = urllib.request.Request(server.url + route, json.dumps(body or {}).encode(), {"Content-Type": "application/json"})
    return urllib.request.urlopen(request, timeout=120)


def pause(work):
    """Each of these calls is made in the middle of an update, with a request running. None may take effect before its end."""
    calls = {"/pause?mode=wait&clear_cache=false": ("pause_generation", "pause_scheduler"), "/resume": ("resume_scheduler",),
             "/sleep?level=0&mode=wait": ("sleep",), "/wake_up": ("wake_up",), "/collective_rpc": ("collective_rpc",),
             "/reset_prefix_cache?reset_running_requests=true": ("reset_prefix_cache",)}
    checkpoints = zoo.versions("qwen3", work)
    with ThreadPoolExecutor() as threads, island(checkpoints[0]) as (fleet, current, socket), \
            Vllm(current.resolve(), Setup(stand_ins=("long_stops",)), {"socket": str(socket)},
                 env={"VLLM_SERVER_DEV_MODE": "1"}) as server:
        hold, log = server.directory / "hold", server.directory / "events"

        def events(kind):
            return [line.split()[1:] for line in log.read_text().splitlines(True) if line.startswith(kind) and line[-1] == "\n"]

        wait_until_settled(fleet.islands[0], server, 0)
        for number, (route, methods) in enumerate(calls.items(), 1):
            running = post(server, "/v1/completions", {"prompt": PROMPTS[0], "max_tokens": 240, "ignore_eos": True, "stream": True,
                                                       "temperature": 0, "stream_options": {"include_usage": True}})
            running.readline()
            post(server, "/pause?mode=keep&clear_cache=false")  # so that it cannot end before the update begins
            log.write_text("")
            hold.touch()
            fleet.publish(checkpoints[number % 3])
            until("the stop", lambda: events("turn"), 60)
            answer = threads.submit(post, server, route, {"method": "execute_dummy_batch"})
            until(route, lambda methods=methods: any(method in methods for method, _ in events("call")), 60)
            assert server.ask("/is_paused")["is_paused"]
            turns = len(events("turn"))
            until("more turns", lambda turns=turns: len(events("turn")) > turns + 5, 60)
            assert {state for _, state in events("call")} == {"PAUSED_ALL"}, (route, events("call"))
            computed = {int(tokens) for (tokens,) in events("turn")}
            assert len(computed) == 1 and min(computed) > 0, f"after {route}, the request has computed {computed} tokens"
            assert not answer.done(), f"{route} was answered during the stop"
            hold.unlink()
            assert answer.result().status == 200
            post(server, "/resume")
            assert b'"completion_tokens":240' in running.read()
            wait_until_settled(fleet.islands[0], server, number)
        assert not differences(server.observe(), Vllm.fresh(checkpoints[len(calls) % 3]))
    return f"{len(calls)} calls waited for the end of an update"


def disaggregated(work):
    """A prefill server and a decode server exchange KV caches through NIXL, and one daemon patches both."""
    checkpoints, prompt = zoo.versions("qwen3", work), PROMPTS[1]
    request = {"prompt": prompt, "temperature": 0, "max_tokens": 6, "ignore_eos": True, "logprobs": 4}

    def start(stack, checkpoint, godwit):
        transfer = json.dumps({"kv_connector": "NixlConnector", "kv_role": "kv_both", "kv_buffer_device": "cpu",
                               "kv_connector_extra_config": {"kv_lease_duration": 3600}})
        return [stack.enter_context(Vllm(
            checkpoint, Setup(("--kv-transfer-config", transfer, "--enable-prompt-tokens-details")), godwit,
            env={"UCX_TLS": "tcp,self", "UCX_NET_DEVICES": "lo", "VLLM_NIXL_SIDE_CHANNEL_HOST": "127.0.0.1",
                 "VLLM_NIXL_SIDE_CHANNEL_PORT": str(free_port()), "PYTHONPATH": f"{sys.prefix}/nixl"})) for _ in ("prefill", "decode")]

    def prefill(server, **more):
        """It asks as a router does."""
        return server.ask("/v1/completions", **request | more | {"max_tokens": 1},
                          kv_transfer_params={"do_remote_decode": True, "do_remote_prefill": False})["kv_transfer_params"]

    def decode(server, transfer, **more):
        reply = server.ask("/v1/completions", **request | more, kv_transfer_params=transfer)
        return reply["choices"][0]["logprobs"], reply["usage"]["prompt_tokens_details"]["cached_tokens"]

    fresh, tensors = [], []
    for checkpoint in checkpoints:
        with ExitStack() as stack:
            first, second = start(stack, checkpoint, None)
            fresh.append(decode(second, prefill(first))[0])
            tensors.append(second.tensors())
    for recompute in (False, True):
        with ExitStack() as stack:
            fleet, current, socket = stack.enter_context(island(checkpoints[0]))
            first, second = start(stack, current, {"socket": str(socket), "recompute": recompute})
            until("both engines", lambda fleet=fleet: len(fleet.islands[0].must_status()["engines"]) == 2, 60)
            wait_until_settled(fleet.islands[0], second, 0)
            for number in (1, 2):
                older = prefill(first)  # The prefill server holds these blocks during the update.
                fleet.publish(checkpoints[number])
                assert route_of(wait_until_settled(fleet.islands[0], second, number)) == "in place"
                mixed = decode(second, older)[0]
                assert mixed not in fresh, "the decode server has not used the older version's KV cache"
                assert decode(second, prefill(first))[0] == fresh[number], "the older version's KV cache has served a new request"
                assert decode(second, None)[1] > 100, "the decode server does not cache what its own version has computed"
                assert first.tensors() == second.tensors() == tensors[number]
    return "both servers are patched in place, and a KV cache of an older version serves only its own request"


def partial_lora(work):
    """The adapters go straight to the engine, so that the daemon's own check of their names does not come first."""
    zoo.adapter("qwen3", work / "whole")
    zoo.adapter("qwen3", work / "head", ("o_proj.weight", "lm_head.weight"))
    zoo.adapter("qwen3", work / "deeper")
    weights = work / "deeper/adapter_model.safetensors"
    save_file({name.replace("layers.1.", "layers.99."): tensor.clone() for name, tensor in load_file(weights).items()}, weights)
    with island(zoo.versions("qwen3", work)[0]) as (_, current, socket), \
            Vllm(current, Setup(("--enable-lora", "--enforce-eager")), {"socket": str(socket)},
                 env={"VLLM_ALLOW_RUNTIME_LORA_UPDATING": "1"}) as server:
        def load(name):
            body = json.dumps({"lora_name": name, "lora_path": str(work / name)}).encode()
            request = urllib.request.Request(f"{server.url}/v1/load_lora_adapter", body, {"Content-Type": "application/json"})
            try:
                with urllib.request.urlopen(request, timeout=120):
                    return ""
            except urllib.error.HTTPError as error:
                return error.read().decode()

        assert "would ignore the adapter's modules model.layers.99." in (said := load("deeper")), said
        assert "would ignore the adapter's embeddings lm_head" in (said := load("head")), said
        assert not (said := load("whole")), said
    return "vLLM refuses the adapters that it would apply in part"


def adapter_names(work):
    """Every route that takes a model gets the adapter's name through a gate, and whatever repeats it has that name."""
    def ask(route, **body):
        request = urllib.request.Request(f"http://{gate}{route}", json.dumps(body).encode() if body else None,
                                         {"Content-Type": "application/json"})
        with urllib.request.urlopen(request, timeout=120) as reply:
            return reply.read().decode()

    checkpoint, gate, chat = zoo.versions("qwen3", work)[0], f"127.0.0.1:{free_port()}", [{"role": "user", "content": "a"}]
    zoo.adapter("qwen3", work / "math")
    with Fleet(regions=["here"]) as fleet:
        fleet.islands.append(host := fleet.add_host("host", "here", "both", POLICY))
        server = Vllm(checkpoint, Setup(("--enable-lora", "--enforce-eager", "--enable-mixed-moe-lora-format", "--enable-scale-out")),
                      {"socket": str(host.sockets / "godwitd.sock")}, env={"VLLM_ALLOW_RUNTIME_LORA_UPDATING": "1"})
        host.set("gate", listen=gate, engine=server.url.removeprefix("http://"), kind="vllm")
        fleet.start_mesh()
        fleet.publish(checkpoint)
        with server:
            fleet.trainer.call("seed", "publish", str(work / "math"), "--adapter", "math", "--version", "7")
            fleet.trainer.call("wait", "--adapter", "math", "--version", "7", "--timeout", "120")
            base, card = json.loads(ask("/v1/models"))["data"]
            assert (card["id"], card["root"], card["parent"], card.keys()) == ("math", "math@7", base["id"], base.keys()), card
            tokens = json.loads(ask("/tokenize", model="math", prompt="a"))["tokens"]
            assert json.loads(ask("/detokenize", model="math", tokens=tokens))["prompt"]
            assert json.loads(ask("/v1/messages/count_tokens", model="math", messages=chat))["input_tokens"]
            assert json.loads(ask("/v1/chat/completions/render", model="math", messages=chat))["model"] == "math"
            for route, body in (("/v1/completions", {"prompt": "a", "max_tokens": 3}), ("/v1/messages", {"max_tokens": 3}),
                                ("/v1/chat/completions", {"max_tokens": 3}),
                                ("/v1/responses", {"input": "a", "max_output_tokens": 3})):
                for name, stream in ("math", False), ("math@7", False), ("math", True):
                    reply = ask(route, model=name, stream=stream, **body, **{"messages": chat} if len(body) == 1 else {})
                    assert set(re.findall(r'"model": ?"(.*?)"', reply)) == {name}, (route, reply)
    return "an adapter has its name in vLLM's list, routes and replies"


def main():
    end_on_signals()
    tests = {test.__name__: test for test in (pause, disaggregated, room, partial_lora, adapter_names)}
    for name in sys.argv[1:] or tests:
        with tempfile.TemporaryDirectory(prefix="gw-vllm-") as work:
            print(f"ok: {name}: {tests[name](Path(work))}", flush=True)


if __name__ == "__main__":
    main()
