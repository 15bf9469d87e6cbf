"""The model of the mock engine in a chaos run. Each token is a digest of what the engine holds at that moment."""

from __future__ import annotations

import base64
import collections
import contextlib
import ctypes
import os
import struct
import sys
import threading
import time
from pathlib import Path

import digests
import godwit
import numpy as np
from godwit.demo.model import list_tensors
from harness.mock_faults import CORE, FaultyEngine
from harness.mock_process import daemon_socket, fail_at_start, server_arguments
from harness.plugin_modules import plugin_module
from harness.streams import whole_checkpoint

Rank = plugin_module("base.turns").Rank
TOKEN_S = 0.04
OPAQUE = "model.norm.weight"
SLOTS = 4 if "--few-slots" in sys.argv else 256


def log_event(what):
    with (Path.home() / "engine-events").open("a") as file:
        file.write(f"{time.monotonic()} {what}\n")


def place_even_bytes_first(engine, tensor, segment, offset):
    rows, cols = tensor.shape
    width = tensor.size // (rows * cols)
    layout = godwit.Layout(width, godwit.Axis([(0, cols * width // 2)]), godwit.Axis([(2, tensor.size // 2), (0, 1)]), 8, width, 1)
    engine.window(engine.declare(tensor.name, tensor.dtype, tensor.shape), segment, base=offset, rows=rows, cols=cols,
                  row0=0, col0=0, tensor_cols=cols, layout=engine.layout(layout))


def allocate(engine, size):
    """Returns a segment and its bytes. The emulated GPU's memory can be read like any other."""
    if "--driver" not in sys.argv:
        return (segment := engine.segment(size)), segment.bytes
    cuda, context, address = ctypes.CDLL(sys.argv[sys.argv.index("--driver") + 1]), ctypes.c_void_p(), ctypes.c_uint64()
    assert not cuda.cuDeviceGet(ctypes.byref(device := ctypes.c_int()), 0)
    assert not cuda.cuDevicePrimaryCtxRetain(ctypes.byref(context), device) and not cuda.cuCtxPushCurrent_v2(context)
    assert not cuda.cuMemAlloc_v2(ctypes.byref(address), ctypes.c_size_t(size))
    return engine.device_segment(address.value, size), np.frombuffer((ctypes.c_uint8 * size).from_address(address.value), "u1")


def interleaved(memory):
    stored, half = bytearray(len(memory)), len(memory) // 2
    stored[::2], stored[1::2] = bytes(memory[:half]), bytes(memory[half:])
    return stored


class Model:
    def __init__(self, directory):
        engine = godwit.Engine(daemon_socket(), name="chaos", in_process="--in-process" in sys.argv, keeps_kv_cache=True,
                               **{"converts_to": "fp16"} if "--converting-engine" in sys.argv else {})
        self.rank, self.files, self.memory = Rank(engine, self.load), digests.of_start_up_files(directory), {}
        self.rearranged, self.known_digests = set(), {}
        engine.directory(directory)
        tensors = list_tensors(directory := whole_checkpoint(directory, daemon_socket()))
        (segment, memory), offset = allocate(engine, sum(tensor.size for tensor in tensors)), 0
        for tensor in tensors:
            if tensor.name == OPAQUE and "--reloads" in sys.argv:
                engine.opaque(tensor.name, godwit.Opaque.VALUES_CHANGE)
            elif "--rearranged" in sys.argv and len(tensor.shape) == 2 and tensor.size // tensor.shape[0] % 2 == 0:
                place_even_bytes_first(engine, tensor, segment, offset)
                self.rearranged.add(tensor.name)
            else:
                engine.place(tensor.name, tensor.dtype, tensor.shape, segment, offset)
            self.memory[tensor.name] = memory[offset:offset + tensor.size]
            offset += tensor.size
        self.load(directory)

    def load(self, directory):
        for tensor in list_tensors(Path(directory)):
            tensor.read_into(memory := self.memory[tensor.name])
            if tensor.name in self.rearranged:
                memoryview(memory)[:] = bytes(memory)[::2] + bytes(memory)[1::2]

    def attach(self):
        """Like Godwit's plugins, it tries again after a refusal."""
        while True:
            try:
                return self.rank.attach()
            except godwit.GodwitError as error:
                print(f"not attached: {error}", flush=True)
                time.sleep(0.2)

    def digest(self):
        """It hashes all of the memory each time, but restores the order of the bytes only if they have changed."""
        if (raw := digests.of_weights(self.memory)) not in self.known_digests:
            restored = {name: interleaved(self.memory[name]) for name in self.rearranged}
            self.known_digests[raw] = digests.of_weights(self.memory | restored)
        return self.known_digests[raw] + self.files


class Digests(FaultyEngine):
    """A whole reply also has routed experts. The row of each position that was decoded here has the token that followed it."""

    def __init__(self):
        self.computing, self.adapter_digests = [], {"": ""}
        self.kept_caches = {}  # It has the model that has computed each cache. Nothing is evicted, not even for a new run.
        super().__init__(*server_arguments())

    def load_adapter(self, call):
        self.adapter_digests[call.body["lora_name"]] = digests.of_adapter(Path(call.body["lora_path"]))
        super().load_adapter(call)

    def compute(self, generation):
        adapter, generation.models = self.adapter_digests[generation.adapter], collections.deque()
        cache = generation.body.get("cache_salt") or generation.body.get("extra_key") or ""
        self.computing.append(generation)
        try:
            while not generation.is_aborted and generation.wake.wait():
                generation.wake.clear()
                while generation.models:
                    model = generation.models.popleft()
                    model += self.kept_caches.setdefault((cache, adapter), model) if "godwit-kept-" in cache else ""
                    yield digests.token(model, adapter, len(generation.prompt) + len(generation.tokens))
        finally:
            self.computing.remove(generation)

    def step(self, model):
        """A health check does not wait for a slot."""
        for position, generation in enumerate(list(self.computing)):
            if position < SLOTS or generation.call.route == "/health_generate":
                generation.models.append(model)
                generation.wake.set()

    def answer(self, call):
        if number := call.headers["X-Request-Number"]:
            log_event(number)
        running, waiting = len(self.computing[:SLOTS]), len(self.computing[SLOTS:])
        if self.kind == "vllm":
            self.answers["/metrics"] = b"vllm:num_requests_running %d\nvllm:num_requests_waiting %d\n" % (running, waiting)
        else:
            self.answers["/v1/loads"] = {"loads": [{"num_running_reqs": running, "num_waiting_reqs": waiting}]}
        super().answer(call)

    def describe(self, generation, new, reason):
        reply, body, kept = super().describe(generation, new, reason), generation.body, len(generation.kept)
        if not generation.call.is_streaming:
            rows = [0] * (len(generation.prompt) + kept - 1) + generation.tokens[kept:]
            reply["routed_experts"] = base64.b64encode(struct.pack(f"<{len(rows)}i", *rows)).decode()
        if reason and body.get("repeat_prompt"):
            reply["repeated"] = digests.repetition(body.get("text") or body["prompt"])
        if reason and body.get("user"):
            reply["user"] = body["user"]
        return reply

    def generate(self, call):
        if call.body.get("echo"):  # The clients mark in this way the chats that neither engine is to resume.
            del call.headers["Policy-Resumable"]
        if "crash" not in (body := call.body):
            return super().generate(call)
        log = max(Path.home().glob("serve-*.log"), key=lambda path: int(path.stem[len("serve-"):])).read_text(errors="replace")
        # `serve` may give up on an engine that it has not seen serving, and the released one does after six deaths.
        is_spared = (Path.home() / ".local/state/godwit/released").exists() and log.count("has ended with status") >= 3
        if is_spared or "godwit: serving" not in log.rpartition("godwit: starting")[2]:
            return call.reply({"error": {"message": "not now"}}, 400)
        log_event("crash")
        self.die(CORE)
        with (Path.home() / "crashes").open("a") as file:
            print(body["crash"], file=file)
        if not body["crashes_core"]:
            os._exit(1)
        threading.Timer(0.3, os._exit, [1]).start()
        self.fail(call)


def take_long_step(order):
    """The file says for how long the scheduler is away, and what its process does meanwhile. The HTTP server goes on."""
    how, seconds = order.read_text().split()
    end = time.monotonic() + float(seconds)
    while time.monotonic() < end and order.exists():
        if how == "loads":
            Path(sys.executable).read_bytes()
        busy_until, next_at = time.thread_time() + 0.03 * (how == "computes"), time.monotonic() + 0.18
        while time.thread_time() < busy_until:
            pass
        time.sleep(max(0, next_at - time.monotonic()))
    order.unlink(missing_ok=True)


def main():
    log_event("start")
    fail_at_start()
    model = Model(Path(sys.argv[2]).resolve())
    model.attach()
    server, due, order = Digests(), 0.0, Path.home() / "long-step"
    while True:
        with contextlib.suppress(FileNotFoundError):
            take_long_step(order)
        is_serving = model.rank.turn(True, TOKEN_S)["state"] == "serving"
        if is_serving and server.computing and time.monotonic() > due:
            due = time.monotonic() + TOKEN_S / 2
            server.step(model.digest())
