"""The mock engine as the program that `godwit serve` starts, and the faults of that program. tools/demo_engine is its worker."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import threading
import time
from pathlib import Path

from sanitizer import environment_for

from .commands import User
from .mock_engine import Call
from .mock_faults import FaultyEngine
from .paths import BUILD, TOP
from .streams import whole_checkpoint

ENTRY_POINTS = {"vllm": ("vllm/entrypoints/cli/main.py", "vllm.general_plugins"),
                "sglang": ("sglang/launch_server.py", "sglang.srt.plugins")}
NOTICES = {"/stop": ("STOPPED", "a self-test changed the engine"), "/cost": ("COST", "A draft model stays."),
           "/slow": ("FALLBACK", "layers.0.scale is in doubt")}
IGNORED = "model.layers.*.mlp.experts.*.down_proj.weight_packed"
STALLS = {"/spins": "while True: time.sleep(time.monotonic() % 1 > 0.5 and 0.5)",
          "/loads": "while True: open(sys.executable, 'rb').read(); time.sleep(0.2)",
          "/compiles": "while not subprocess.call([sys.executable, '-c', 'import time\\nwhile time.process_time() < 1.1: pass'], "
          "process_group=0): time.sleep(2)"}


def install_mock(user: User, kind: str, module: str = __name__) -> None:
    """The user's `godwit serve KIND` then runs the module's main()."""
    site, (script, plugins) = user.home / "site", ENTRY_POINTS[kind]
    for name, text in {script: f"import {module}\n{module}.main()\n", f"{kind}/__init__.py": "",
                       f"plugin_{kind}-0.dist-info/METADATA": f"Name: plugin_{kind}\nVersion: 0\n",
                       f"plugin_{kind}-0.dist-info/entry_points.txt": f"[{plugins}]\ngodwit = nothing:register\n"}.items():
        (site / name).parent.mkdir(parents=True, exist_ok=True)
        (site / name).write_text(text)
    user.env |= {"GODWIT_PYTHON": sys.executable, "PYTHONPATH": f"{site}:{TOP}/contrib/python:{TOP}/tests/e2e",
                 "top_srcdir": str(TOP), "top_builddir": str(BUILD)}


def option(name: str) -> str:
    return sys.argv[sys.argv.index(name) + 1] if name in sys.argv else ""


def daemon_socket() -> str:
    return json.loads(option("--model-loader-extra-config"))["socket"]


def server_arguments() -> tuple[tuple[str, int], str, str]:
    return (option("--host"), int(option("--port"))), "sglang" if option("--model-path") else "vllm", option("--served-model-name")


def start_worker() -> subprocess.Popen[bytes]:
    opaque = ["--opaque", tensor] if (tensor := option("--opaque")) else []
    checkpoint = Path(sys.argv[2]).resolve()
    checkpoint = checkpoint if "--reads-files" in sys.argv else whole_checkpoint(checkpoint, daemon_socket())
    return subprocess.Popen([BUILD / "tools/demo_engine", "--checkpoint", checkpoint, "--socket", daemon_socket(),
                             "--listen", f"engine-{os.getpid()}", *opaque], start_new_session="--lingering-worker" in sys.argv)


def send_notice(kind: str, text: str) -> None:
    """Only a new process can load a library that was built with sanitizers."""
    subprocess.run([sys.executable, "-c", f"import godwit; godwit.notice({daemon_socket()!r}, godwit.Notice.{kind}, {text!r})"],
                   env=os.environ | environment_for(os.environ.get("GODWIT_LIBRARY") or BUILD / ".libs/libgodwit.so.0"))


def fail_at_start() -> None:
    if pipe := option("--loads-until"):
        Path(pipe).read_bytes()
    if "--broken" in sys.argv:
        print("(Worker pid=7) ERROR [core.py:9] torch.OutOfMemoryError: CUDA out of memory", flush=True)
        print("RuntimeError: Engine core initialization failed. See root cause above.", file=sys.stderr)
        sys.exit(9)
    if "--unknown" in sys.argv:
        print("vllm: error: unrecognized arguments: --unknown", file=sys.stderr)
        sys.exit(2)
    if "--dies-when-watched" in sys.argv and "GODWIT_UNWATCHED" not in os.environ:
        raise RuntimeError("cannot compile during capture")
    while "--ignores-weights" in sys.argv and "GODWIT_UNWATCHED" not in os.environ:  # Like the plugin, it neither attaches nor ends.
        send_notice("INCOMPLETE", f"These have no effect: {IGNORED}.")
        time.sleep(1)
    while "--lacks-hook" in sys.argv:
        send_notice("HOOK_REQUIRED", "Scheduler.pause is gone.")
        time.sleep(1)
    function, _, marked = option("--fails-in").partition("=")
    if function and (marked == "*" or marked in Path(sys.argv[2], "config.json").read_text()):
        sys.exit(f'  File "loader.py", line 1, in {function}\nKeyError: w2_weight_packed')
    if "--faulty-gpu" in sys.argv and not (remembered := Path.home() / "self-test").exists():
        remembered.touch()
        send_notice("FALLBACK", "the GPU has failed its self-test")
        sys.exit(1)


class RemoteControlled(FaultyEngine):
    """A test in another process orders faults with GET requests. Their replies, and /v1/models, describe this process."""

    def __init__(self, **facts: object) -> None:
        self.facts = facts
        self.stalls: list[subprocess.Popen[bytes]] = []
        super().__init__(*server_arguments())

    def answer(self, call: Call) -> None:
        if call.route in STALLS:
            self.stalls.append(subprocess.Popen([sys.executable, "-c", "import subprocess, sys, time\n" + STALLS[call.route]]))
        elif call.route in NOTICES:
            send_notice(*NOTICES[call.route])
        elif call.route == "/finish":
            self.stalls.pop().kill()
        elif call.route == "/release":
            self.release()
        elif call.route == "/deadlock":
            self.is_deadlocked, self.answers["/health_generate"] = True, {}  # A body makes the gate ask for a token instead.
        elif call.route.startswith("/status/"):
            self.abort_status = int(call.route[-3:])
        elif call.route not in ("/", "/v1/models"):
            return call.reply(b"", 503) if self.stalls else super().answer(call)
        call.reply(self.facts | {"running": len(self.running)})


def main() -> None:
    fail_at_start()
    if file := option("--config"):
        import yaml

        sys.argv += ["--port", str(yaml.safe_load(Path(file).read_bytes())["port"])]
    helper = "--reaps" in sys.argv and subprocess.Popen(["sleep", "infinity"]).pid
    config, worker = json.loads(Path(sys.argv[2], "config.json").read_text()), start_worker()
    if "--reads-files" in sys.argv and Path(sys.argv[2], ".godwit-stream").exists():
        sys.exit(worker.wait())
    if "--headless" in sys.argv:
        Path("headless.json").write_text(json.dumps(sys.argv[1:]))
        sys.exit(worker.wait())
    server = RemoteControlled(words=sys.argv[1:], pid=os.getpid(), worker=worker.pid, helper=helper, config=config,
                              unwatched=os.getenv("GODWIT_UNWATCHED"))
    if "--reaps" in sys.argv:  # It then answers 503, while another worker spins.
        worker.wait()
        server.stalls.append(subprocess.Popen([sys.executable, "-c", "import time\n" + STALLS["/spins"]]))
    threading.Event().wait()
