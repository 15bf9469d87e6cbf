#!/usr/bin/python3
"""A GPU is tested before Godwit uses it, and `godwit doctor --gpu` reports on it. Both run over the driver of tests/apply, which goes
wrong in each of the ways of tests/apply/wrong.hh. OLD=BUILD-DIRECTORY adds an engine that writes in process for that older daemon."""

from __future__ import annotations

import json
import os
import socket
import struct
import subprocess
import sys
import tempfile
from pathlib import Path
from unittest import mock

sys.dont_write_bytecode = True
from harness import GODWIT, SERIES, WAIT_S, WITH_GPU, Tools, digest, godwit, standalone_host, tell

WIDTHS = (1, 2, 4, 8)
CAUSES = {
    "write": "writing changes", "halves": "writing changes", "check": "checking values",
    **{f"print/{n}": "fingerprinting gives" for n in WIDTHS},
    **{f"print_columns/{n}": "fingerprinting gives" for n in WIDTHS[:3]},
    **{f"print_layout/{n}": "fingerprinting through a layout" for n in WIDTHS},
    **{f"gather/{n}": "gathering gives" for n in WIDTHS},
    **{f"gather_layout/{n}": "gathering through a layout" for n in WIDTHS},
    **dict.fromkeys(("decode", "parts", "hot", "flips", "versions", "rounds", "endless"), "decoding tiles"),
    "fault": "checking values: the device failed",
}


def driver(**settings):
    return mock.patch.dict(WITH_GPU, {f"FAKE_CUDA_{name.upper()}": str(value) for name, value in settings.items()})


def refusal(host, **settings):
    with driver(**settings):
        engine = host.start_engine(SERIES / "v0", memory="gpu")
    assert engine.process.popen.wait(WAIT_S) > 0, engine.process.text()
    return engine.process.text()


def wrong_kernels_are_found():
    with standalone_host(start=False) as host:
        for wrong, cause in CAUSES.items():
            text = refusal(host, wrong=wrong)
            assert f"the GPU failed its self-test: {cause}" in text, (wrong, text)
        text = refusal(host, wrong="module")
        assert "loading the kernels failed" in text or "configure did not find nvcc" in text, text


def follows(host, engine):
    godwit("diff", SERIES / "v0", SERIES / "v1", "-o", host.dir / "patch")
    host.apply(host.dir / "patch", 0, 1)
    assert engine.ask("gen 1")["digest"] == digest(SERIES / "v1", 2)
    godwit("scrub", "--run", host.sockets)


def the_daemon_tests_too():
    """If its test fails, the engine does the work in its own process."""
    for settings, cause in (({"wrong": "write"}, "writing changes"), ({"memory": 100000}, "out of memory")):
        with standalone_host(gpu=True, start=False) as host:
            with driver(**settings):
                host.start()
            follows(host, host.start_engine(SERIES / "v0", 2, memory="gpu").ready())
            assert "failed its self-test" in host.process.text() and cause in host.process.text(), host.process.text()


def no_second_context():
    """The daemon makes no call that the driver counts."""
    with standalone_host(gpu=True, start=False) as host:
        counts = host.dir / "counts"
        counts.write_bytes(bytes(48))
        with driver(counts=counts):
            host.start()
        follows(host, host.start_engine(SERIES / "v0", 2, memory="gpu", in_process=True).ready())
        assert counts.read_bytes() == bytes(48)


def with_an_older_daemon():
    with standalone_host(start=False) as host:
        host.start(tools=Tools(Path(os.environ["OLD"])))
        follows(host, host.start_engine(SERIES / "v0", 2, memory="gpu", in_process=True).ready())


def the_self_test_is_small():
    """It is the last thing that the doctor does on a GPU if the last kernel is wrong."""
    with tempfile.NamedTemporaryFile() as counts:
        os.truncate(counts.name, 48)
        doctor(4, "--json", wrong="decode", counts=counts.name, gpus=1)
        _, launches, _, _, used, most_used = struct.unpack("6Q", counts.read())
    print(f"    {launches} launches, {most_used} bytes")
    assert used == 0 and 0 < most_used < 1 << 20


def doctor(code, *arguments, cwd=None, **settings):
    with driver(**settings):
        done = subprocess.run([GODWIT, "doctor", "--gpu", "--rounds", "1", *arguments], env=WITH_GPU, cwd=cwd,
                              capture_output=True, text=True, timeout=10 * WAIT_S)
    assert done.returncode == code, done
    return done


def the_doctor_reports():
    with tempfile.TemporaryDirectory(prefix="gw-e2e-") as work:
        Path(work, "sys/module/nvidia").mkdir(parents=True)
        Path(work, "sys/module/nvidia/version").write_text("570.86.15\n")
        done = doctor(0, "--bench-memory", "1M", "--system", work, cwd=work, gpus=1)
        assert "1 of 1 GPU passed" in done.stdout and "wrote godwit-gpu-report.json" in done.stdout, done.stdout
        text = Path(work, "godwit-gpu-report.json").read_text()
    report = json.loads(text)
    assert work not in text and f'"{socket.gethostname()}"' not in text
    assert report["passed"] and report["driver"] == {"release": "570.86.15", "cuda": "99.0"} and report["build"]["release"]
    (gpu,) = report["gpus"]
    assert (gpu["name"], gpu["capability"], gpu["weight_bytes"]) == ("Emulated GPU 0", "9.0", 1 << 20)
    assert [(s["name"], s["error"]) for s in gpu["steps"]] == [(n, None) for n in ("open", "self_test", "comparison", "benchmark")]
    assert [s["name"] for s in gpu["speeds"]] == ["copy", "fingerprint", "fingerprint_layout", "decode", "decode_dense",
                                                  *["upload", "check", "write"] * 3]
    for speed in gpu["speeds"]:
        assert abs(speed["ratio"] * gpu["speeds"][0]["gb_per_s"] / speed["gb_per_s"] - 1) < 1e-3, speed
        has_launches = speed.get("launches_seconds", 0) >= speed.get("longest_launch_seconds", 0) > 0
        assert has_launches == speed["name"].startswith(("decode", "check")), speed
    assert done.stdout.count(", longest launch ") == 5, done.stdout


def the_doctor_reports_failures():
    for settings, step, cause in (({"wrong": "check"}, "self_test", "different result"), ({"wrong": "module"}, "open", "kernels"),
                                  ({"memory": 100000}, "self_test", "out of memory"),
                                  ({"memory": 2000000}, "comparison", "out of memory")):
        report = json.loads(doctor(4, "--json", **settings).stdout)
        assert not report["passed"] and [gpu["name"] for gpu in report["gpus"]] == ["Emulated GPU 0", "Emulated GPU 1"]
        for gpu in report["gpus"]:
            assert not gpu["passed"] and gpu["steps"][-1]["name"] == step and cause in gpu["steps"][-1]["error"], gpu
    done = doctor(1, "--json", gpus=0)
    assert "no GPU was tested: CUDA: the driver finds no GPU" in done.stderr and json.loads(done.stdout)["gpus"] == [], done
    assert "at least 1M" in doctor(2, "--bench-memory", "1K").stderr
    assert "cannot be combined" in doctor(2, "--json", "-o", "report").stderr
    assert "need --gpu" in godwit("doctor", "--run", "/nowhere", "--rounds", "1", ok=(2,)).stderr


if __name__ == "__main__":
    STORIES = [wrong_kernels_are_found, the_self_test_is_small, the_daemon_tests_too, no_second_context, the_doctor_reports,
               the_doctor_reports_failures, *[with_an_older_daemon] * ("OLD" in os.environ)]
    tell([(story.__name__.replace("_", " "), story) for story in STORIES])
