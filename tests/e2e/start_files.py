#!/usr/bin/python3
"""An engine serves only versions whose configuration, tokenizer and chat template mean the same as those that it was started with."""

from __future__ import annotations

import json
import os
import runpy
import shutil
import socket
import subprocess
import sys
import time
from pathlib import Path
from unittest import mock

from harness import BUILD, POLICY, TOP, DemoEngine, FaultyEngine, Fleet, Host, environment_for, main, series, together

VERSIONS = series("lr1e-6/bf16", 3)
START_FILES = runpy.run_path(f"{TOP}/contrib/engines/godwit_engines/base/start_files.py")
TENSOR = "model.layers.0.self_attn.q_proj.weight"
CONFIG = json.loads((VERSIONS[0] / "config.json").read_text())
CONFIG = {key: value for key, value in CONFIG.items() if "rope" not in key and "dtype" not in key}
TOKENS = [{"id": 2, "content": "<end>", "special": True}]

# A model as transformers 4 has released it, and as a Trainer of transformers 5 saves it.
RELEASED = {
    "config.json": CONFIG | {"rope_theta": 1000000, "rope_scaling": None, "torch_dtype": "bfloat16", "_name_or_path": "org/model"},
    "generation_config.json": {"eos_token_id": 2, "temperature": 0.7, "_from_model_config": True},
    "tokenizer.json": {"padding": None, "added_tokens": TOKENS, "model": {"vocab": {"a": 0, "b": 1}, "merges": ["a b"]}},
    "tokenizer_config.json": {"chat_template": "{{ é }}\n", "eos_token": "<end>", "added_tokens_decoder": {"2": {"content": "<end>"}}},
    "special_tokens_map.json": {"eos_token": {"content": "<end>", "lstrip": False}},
    "added_tokens.json": {"<end>": 2},
    "vocab.json": {"a": 0, "b": 1},
    "README.md": "A model.",
}
SAVED = {
    "config.json": dict(reversed(CONFIG.items())) | {
        "rope_parameters": {"rope_type": "default", "rope_theta": 1e6}, "dtype": "bfloat16",
        "use_cache": False, "transformers_version": "5.19.0", "pad_token_id": 2},
    "generation_config.json": {"temperature": 0.7, "eos_token_id": [2], "pad_token_id": 2},
    "tokenizer.json": {"padding": {"strategy": "BatchLongest"}, "added_tokens": TOKENS,
                       "model": {"type": "BPE", "vocab": {"b": 1, "a": 0}, "merges": [["a", "b"]]}},
    "tokenizer_config.json": {"eos_token": "<end>", "pad_token": "<end>", "is_local": True, "backend": "tokenizers"},
    "chat_template.jinja": "{{ é }}\n",
    "all_results.json": {"loss": 1.5},
    "notes.txt": "step 1",
}
SIBLING = SAVED | {"config.json": SAVED["config.json"] | {"rope_parameters": {"rope_theta": 1e4}}}
OTHER_TEMPLATE = SAVED | {"chat_template.jinja": "{{ messages }}"}


class Jobs(Fleet):
    """One trainer, and islands that each get their own kind of engine."""

    def checkpoint(self, version: int, files: dict) -> Path:
        directory = self.root / f"checkpoint-{len(list(self.root.glob('checkpoint-*')))}"
        shutil.copytree(VERSIONS[version], directory, ignore=lambda _, names: [n for n in names if "safetensors" not in n])
        directory.chmod(0o755)
        for name, content in files.items():
            (directory / name).write_text(content if isinstance(content, str) else json.dumps(content, indent=version))
        return directory

    def begin_run(self, directory: Path) -> dict:
        return self.trainer.json("seed", "publish", str(directory), "--run-name", directory.name)

    def run_engine(self, h: Host, directory: Path | None = None, *options: str) -> None:
        if h.name in self.engines:
            self.engines[h.name].kill()
        e = self.engines[h.name] = DemoEngine(h, directory or self.current(h))
        e.options += options
        e.start()

    def serves(self, h: Host, published: dict) -> bool:
        engine = h.must_status()["engine"]
        return engine["run"] == published["run"] and (engine["state"], engine["served"]) == ("serving", published["version"])

    def wait_for(self, h: Host, published: dict) -> None:
        self.wait(f"{h.name} serves version {published['version']}", 60, lambda: self.serves(h, published))

    def wait_stopped(self, h: Host, published: dict, file: str) -> None:
        def has_stopped() -> bool:
            assert not self.serves(h, published), f"{h.name} serves a version that has another {file}"
            said = json.dumps(h.must_status()["engine"])
            return "stopped" in said and file in said

        self.wait(f"{h.name} names {file}", 60, has_stopped, 0.2)
        assert h.served() is None
        assert file in self.tools.call("health", "--policy", POLICY, "--run", str(h.sockets), ok=(4,))


def later_versions_and_runs() -> None:
    with Jobs({"eu": 3}) as jobs:
        jobs.start_mesh()
        hosts = list(zip(jobs.islands, [(), ("--opaque", TENSOR), ("--no-files",)]))
        published = jobs.publish(jobs.checkpoint(0, RELEASED))

        def restart_engines() -> None:
            for h, options in hosts:
                jobs.run_engine(h, None, *options)
            all_serve()

        def all_serve() -> None:
            for h, _ in hosts:
                jobs.wait_for(h, published)

        def all_stop(file: str) -> None:
            for h, _ in hosts:
                jobs.wait_stopped(h, published, file)

        restart_engines()
        published = jobs.publish(jobs.checkpoint(1, SAVED))
        all_serve()
        assert not any(h.log_has("must be restarted") for h, _ in hosts)

        published = jobs.publish(jobs.checkpoint(2, OTHER_TEMPLATE))
        all_stop("chat_template.jinja")
        restart_engines()

        # The weights cannot tell this run from the last one, and neither can a new daemon by them alone.
        published = jobs.begin_run(jobs.checkpoint(2, SIBLING))
        all_stop("config.json")
        for h, _ in hosts:
            h.kill()
            h.start()
        all_stop("config.json")
        restart_engines()

        # Engines that were stopped take the next version that fits them.
        published = jobs.publish(jobs.checkpoint(2, SIBLING | {"modeling_tiny.py": "x = 1"}))
        all_stop("modeling_tiny.py")
        published = jobs.trainer.json("seed", "publish", str(jobs.checkpoint(1, SIBLING)), "--as-is")
        all_serve()
        published = jobs.begin_run(jobs.checkpoint(1, {n: c for n, c in SIBLING.items() if n != "generation_config.json"}))
        all_stop("generation_config.json")
        jobs.islands[0].kill()  # The files of a version are not lost with a daemon, but an older one has not stored them.
        for file in (jobs.islands[0].state / "versions").glob("*.files"):
            file.unlink()
        jobs.islands[0].start()
        jobs.wait_stopped(jobs.islands[0], published, "generation_config.json")


def own_copies() -> None:
    with Jobs({"eu": 2}) as jobs:
        copies = [jobs.checkpoint(0, RELEASED), jobs.checkpoint(0, SIBLING)]
        for h, copy in zip(jobs.islands, copies):
            h.set("serve", checkpoint=str(copy))
        jobs.start_mesh()
        published = jobs.publish(jobs.checkpoint(0, SAVED))
        for h, copy in zip(jobs.islands, copies):
            jobs.run_engine(h, copy)
        jobs.wait_for(jobs.islands[0], published)
        jobs.wait_stopped(jobs.islands[1], published, "config.json")
        jobs.run_engine(jobs.islands[1])
        jobs.wait_for(jobs.islands[1], published)

        # A host that has done without an anchor needs one now, so that its engine has something to be restarted from.
        published = jobs.publish(jobs.checkpoint(1, OTHER_TEMPLATE))
        h = jobs.islands[0]
        jobs.wait_stopped(h, published, "chat_template.jinja")
        jobs.wait("CURRENT has the new version", 60, lambda: jobs.current(h).resolve().name.startswith("1-"))
        jobs.run_engine(h)
        jobs.wait_for(h, published)


def island_of_two_hosts() -> None:
    class Island(Jobs):
        def add_island(self, name: str, region: str) -> Host:
            return self.add_host(name, region, "one", POLICY)

    with Island({"eu": 2}) as jobs:
        jobs.start_mesh()
        published = jobs.publish(jobs.checkpoint(0, SAVED))
        for h in jobs.islands:
            jobs.run_engine(h)

        def all_serve() -> bool:
            """It restarts each engine when its daemon has stopped it, as `godwit serve` would."""
            for h in jobs.islands:
                if h.must_status()["engine"]["state"] == "poisoned":
                    jobs.engines[h.name].kill()
                    jobs.wait("the engine is gone", 60, lambda h=h: not h.must_status()["engine"]["ranks"])
                    jobs.run_engine(h)
            return all(jobs.serves(h, published) for h in jobs.islands)

        jobs.wait("the first version", 60, all_serve)
        for publish, files in (jobs.publish, OTHER_TEMPLATE), (jobs.begin_run, SIBLING), (jobs.begin_run, SAVED):
            published = publish(jobs.checkpoint(1, files))
            jobs.wait("both hosts serve the new files", 60, all_serve)
        assert all(h.log_has("must be restarted", "config.json") for h in jobs.islands)


class StockServer(FaultyEngine):
    """It notes what godwit_engines.disk orders, and reports whatever the test has put into `info`."""

    info: dict

    def answer(self, call) -> None:
        names = {"new_version": "weight_version", "model_path": "model_path"}
        self.info.update({key: call.body[name] for name, key in names.items() if name in call.body})
        self.is_paused = {"/pause_generation": True, "/continue_generation": False}.get(call.route, self.is_paused)
        call.reply(self.info if call.command == "GET" else {"meta_info": {"output_top_logprobs": []}})


def stock_server() -> None:
    with Jobs({"eu": 1}) as jobs:
        jobs.start_mesh()
        h = jobs.islands[0]
        published = jobs.publish(jobs.checkpoint(0, SAVED))
        started = {"model_path": str(jobs.current(h)), "weight_version": "default", "enable_flexkv": False,
                   "radix_cache_backend": None, "hicache_storage_backend": None, "enable_lmcache": False,
                   "enable_unified_cache_external_linker": False}
        server = StockServer(kind="sglang")
        server.info, server.is_paused = dict(started), False
        env = os.environ | environment_for(BUILD / ".libs/libgodwit.so.0") | {
            "PYTHONPATH": f"{TOP}/contrib/python:{TOP}/contrib/engines", "XDG_CACHE_HOME": str(jobs.root / "cache")}

        def drive() -> subprocess.Popen:
            process = subprocess.Popen([sys.executable, "-m", "godwit_engines.disk", "sglang", f"http://127.0.0.1:{server.server_port}",
                                        started["model_path"], h.sockets / "godwitd.sock"], env=env)
            jobs.at_end.callback(process.wait)
            jobs.at_end.callback(process.kill)
            return process

        server.info["enable_flexkv"] = True  # That store ignores the cache salt.
        assert drive().wait(120) == 1 and not h.must_status()["engine"]["ranks"]
        server.info = dict(started)
        driver = drive()
        jobs.wait_for(h, published)
        # A driver that restarts before CURRENT has moved is verified in the old run, which would free the old directory.
        jobs.at_end.enter_context(START_FILES["lock_checkpoints"](started["model_path"]))
        published = jobs.begin_run(jobs.checkpoint(0, OTHER_TEMPLATE))
        jobs.wait_stopped(h, published, "chat_template.jinja")
        driver.kill()
        jobs.wait("the driver is gone", 60, lambda: not h.must_status()["engine"]["ranks"])
        drive()
        jobs.wait_stopped(h, published, "chat_template.jinja")
        assert server.is_paused
        jobs.wait("CURRENT has the new run", 60, lambda: jobs.current(h).resolve().name.endswith(published["run"]))
        # A server that is new to the driver, but whose process is older than CURRENT, may have read either directory.
        server.info = dict(started)
        jobs.wait("the driver takes it up", 60, lambda: server.info["weight_version"] == "0")
        jobs.wait_stopped(h, published, "chat_template.jinja")
        assert server.is_paused
        server.info = started | {"model_path": str(jobs.current(h).resolve())}
        jobs.wait_for(h, published)
        jobs.wait("the server is resumed", 60, lambda: not server.is_paused)


def busy_server() -> None:
    """Its start is found although it closes a descriptor while they are being listed."""
    list_directory = Path.iterdir
    with socket.create_server(("127.0.0.1", 0)) as server, mock.patch.object(time, "time_ns", return_value=10**18):
        url = f"http://127.0.0.1:{server.getsockname()[1]}"
        time.sleep(0.03)  # The start is rounded up by two ticks.
        with mock.patch.object(Path, "iterdir", lambda path: [path / "999999", *list_directory(path)]):
            assert START_FILES["server_start_ns"](url) < 10**18


def test() -> None:
    busy_server()
    together(later_versions_and_runs, own_copies, island_of_two_hosts, stock_server)


main(test)
