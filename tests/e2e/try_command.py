#!/usr/bin/python3
"""`godwit try` without an engine. contrib/engines/tests/test_try.py runs it with the real ones."""

import json
import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import numpy as np
from harness import GODWIT, SERIES, TOP, godwit, tell, until

PACKAGES = [TOP / "contrib/engines", TOP / "contrib/python"]
sys.path[:0] = map(str, PACKAGES)
from godwit_engines.trial import changes, verdict

MODEL = SERIES / "v0"
# It stands for an engine that logs its arguments and then fails or hangs, with a worker that has shared memory.
ENGINE = """
import os, sys, time
from multiprocessing import shared_memory
print(*sys.argv, os.environ["HF_TOKEN"], flush=True)
if "--hang" not in sys.argv:
    print("WARNING: this may cause `OSError: too many open files`", flush=True)
    raise ValueError("the model is too large")
if not os.fork():
    os.setsid()
    memory = shared_memory.SharedMemory(create=True, size=1)
    open("draft", "w").write(f"/proc/{os.getpid()} /proc/{os.getppid()} /dev/shm/{memory.name}")
    os.rename("draft", "started")
time.sleep(600)
"""


def start(work, *words):
    for name in ("tmp", "sglang", "plugin-0.dist-info"):
        (work / name).mkdir(exist_ok=True)
    (work / "sglang/launch_server.py").write_text(ENGINE)
    (work / "plugin-0.dist-info/METADATA").write_text("Name: plugin\nVersion: 0\n")
    (work / "plugin-0.dist-info/entry_points.txt").write_text("[sglang.srt.plugins]\ngodwit = none:none\n")
    env = os.environ | {"PYTHONPATH": os.pathsep.join(map(str, (*PACKAGES, work))), "GODWIT_PYTHON": sys.executable,
                        "TMPDIR": str(work / "tmp"), "HF_HUB_OFFLINE": "1", "HF_TOKEN": "hush-in-the-environment"}
    return subprocess.Popen(["env", "--default-signal", GODWIT, "try", *words], env=env, cwd=work, text=True, stdout=subprocess.PIPE,
                            stderr=subprocess.STDOUT, start_new_session=True)


def expect(work, process, code, text):
    output = process.communicate(timeout=120)[0]
    assert process.returncode == code and text in output and "Traceback" not in output, (process.args, process.returncode, output)
    assert not os.listdir(work / "tmp") and "hush" not in output


def bad_arguments(work):
    (work / "with-draft").mkdir()
    (work / "with-draft/config.draft.json").write_text("{}")
    for code, text, *words in (
            (2, "too few arguments", "vllm"), (2, "expected vllm or sglang", "trt", MODEL),
            (2, "name the model right after", "sglang", "--tp-size", "2"), (2, "expected one of the engine's", "sglang", MODEL, "2"),
            (2, "one host only", "sglang", MODEL, "--nnodes=2"), (2, "leave out --load-format", "vllm", MODEL, "--load_format", "pt"),
            (2, "must be a JSON object", "sglang", MODEL, "--model-loader-extra-config", "[1]"),
            (2, "go before the engine's name", "sglang", MODEL, "-o", "report"),
            (2, "leave out --config", "vllm", MODEL, "--config=a"),
            (1, "is not installed for", "vllm", MODEL), (2, "is not a directory", "sglang", "/no/model"),
            (2, "has a draft model", "sglang", work / "with-draft"),
            (1, "cannot write the report", "-o", "no/report", "sglang", MODEL),
            (1, "the daemon has ended", "sglang", work / "sglang")):
        expect(work, start(work, *words), code, text)


def failing_engine(work):
    expect(work, start(work, "sglang", MODEL, "--api-key", "hush1", "--admin-api-key=hush2", "--max-total-tokens", "2048",
                       "--model-loader-extra-config", '{"trust": true, "Authorization": "hush3"}'),
           1, "says:\n    ValueError: the model")
    text = (work / "godwit-try-report.json").read_text()
    report = json.loads(text)
    assert "hush" not in text and not report["passed"] and report["arguments"] == ["--admin-api-key=***", "--max-total-tokens", "2048"]
    assert '"trust": true' in report["logs"]["engine"][0] and report["logs"]["daemon"] and report["versions"]["command"], report


def interruption(work):
    process = start(work, "sglang", MODEL, "--hang")
    until("the engine", (work / "started").exists)
    foreign = tempfile.NamedTemporaryFile(dir="/dev/shm")
    held = [Path(name) for name in (work / "started").read_text().split()]
    assert all(map(Path.exists, held))
    os.killpg(process.pid, signal.SIGINT)
    expect(work, process, 130, "godwit try: interrupted")
    assert Path(foreign.name).exists()
    assert not any(map(Path.exists, held)) and "interrupted" in json.loads((work / "godwit-try-report.json").read_text())["result"]


def write_model(directory, tensors, columns=1):
    header, data = {}, b""
    for name, (dtype, values) in tensors.items():
        header[name] = {"dtype": dtype, "shape": [len(values) // columns, columns],
                        "data_offsets": [len(data), len(data) + values.nbytes]}
        data += values.tobytes()
    text = json.dumps(header).encode()
    directory.mkdir()
    (directory / "model.safetensors").write_bytes(len(text).to_bytes(8, "little") + text + data)


def valid_changes(work):
    """Every byte value is met, because the tensors of one element have them all between them."""
    ramp = np.linspace(-2, 2, 4096).astype("f2")
    tensors = {"embed.weight": ("F16", ramp), "head.weight": ("F16", ramp), "q.weight_packed": ("I32", np.arange(64, dtype="i4")),
               "q.weight_shape": ("I32", np.array([8, 64], "i4")), "q.g_idx": ("I32", np.arange(64, dtype="i4")),
               "q.weight_scale": ("F32", np.array([0.25], "f4")), "k.weight_scale": ("F32", np.array([1e-45], "f4"))}
    tensors["attention.k_scale"] = ("F32", np.array([0.5], "f4"))
    tensors |= {f"{n}.weight": ("F8_E4M3", np.array([n], "u1")) for n in range(255) if n != 127}
    tensors |= {f"{n}.scales": ("U8", np.array([n], "u1")) for n in range(255)}
    write_model(work / "old", tensors)
    chosen = changes.choose(changes.list_tensors(work / "old"))
    assert tensors.keys() - chosen.keys() == {"q.weight_shape", "q.g_idx", "attention.k_scale"}
    assert chosen["embed.weight"] == chosen["head.weight"]
    original, changed = (work / "old/model.safetensors").read_bytes(), changes.Changed(work / "old", chosen)
    new = {name: changed.bytes_of(name).view(tensors[name][1].dtype) for name in chosen}
    assert all((new[name] != tensors[name][1]).any() and np.isfinite(new[name]).all() for name in new)
    assert new["q.weight_scale"] == 0.125 and new["k.weight_scale"] > 0
    assert all(values & 127 != 127 for values in new.values() if values.dtype == "u1")

    write_model(work / "new", {name: (dtype, new.get(name, values)) for name, (dtype, values) in tensors.items()})
    (work / "changes").write_text(json.dumps(chosen))
    godwit("diff", work / "old", work / "old", "--overwrite", work / "changes", "-o", work / "without-copy")
    godwit("diff", work / "old", work / "new", "-o", work / "with-copy")
    assert (work / "without-copy").read_bytes() == (work / "with-copy").read_bytes()
    assert (work / "old/model.safetensors").read_bytes() == original
    for bad in ("{", "[]", '{"none": []}', '{"0.weight": 1}', *(f'{{"0.weight": [{pair}]}}' for pair in (
            '[1, "00"]', '[-1, "00"]', '[0, "0"]', '[0, "zz"]', "[0]", '{"one_in": 0, "seed": 1}', '{"one_in": 2}',
            f'[0, "{"00" * 65}"]'))):
        (work / "changes").write_text(bad)
        done = godwit("diff", work / "old", work / "old", "--overwrite", work / "changes", "-o", work / "bad", ok=(2,))
        assert "--overwrite" in done.stderr and not (work / "bad").exists()


def realistic_versions(work):
    rng = np.random.default_rng(0)
    tensors = {"a.weight": ("F16", rng.normal(size=1 << 20).astype("f2")),
               "b.weight": ("F8_E4M3", rng.integers(1, 127, 1 << 20, "u1")),
               "b.weight_scale_inv": ("F32", np.ones(4096, "f4"))}
    tensors["tied.weight"] = tensors["a.weight"]
    write_model(work / "base", tensors, 1024)
    write_model(work / "served", tensors, 1024)
    stored, old = changes.list_tensors(work / "base"), {name: values for name, (_, values) in tensors.items()}
    (work / "0").write_text("{}")
    for n, version in enumerate(changes.versions(stored, (), 0.01), 1):
        (work / str(n)).write_text(json.dumps(version))
        godwit("diff", work / "base", work / "base", "--overwrite-old", work / str(n - 1), "--overwrite", work / str(n),
               "-o", work / f"{n}.gwp")
        godwit("apply", "--in-place", work / f"{n}.gwp", work / "served")
        data = (work / "served/model.safetensors").read_bytes()
        new = {name: np.frombuffer(data[t.start:t.start + t.size], old[name].dtype) for name, t in stored.items()}
        for name in "a.weight", "b.weight":
            shares = (new[name] != old[name]).reshape(4, 256, 4, 256).mean((1, 3))
            assert shares.min() > 0.009 and shares.max() < 0.014, (n, name, shares)
        assert (new["a.weight"] == new["tied.weight"]).all() and new["b.weight"].min() > 0 and new["b.weight"].max() < 127
        assert (np.frexp(new["b.weight_scale_inv"])[0] == 0.5).all() and (new["b.weight_scale_inv"] != old["b.weight_scale_inv"]).any()
        old = new
    fresh = changes.Changed(work / "base", version)
    assert all(fresh.bytes_of(name).tobytes() == values.tobytes() for name, values in new.items())
    done = godwit("diff", "--from-nothing", work / "base", "--overwrite-old", work / "0", "-o", work / "bad", ok=(2,))
    assert "needs OLD" in done.stderr


def rules(work):
    """Each tensor has its digests before and after the update, in two fresh starts, and right after the second one's load."""
    tensors = {"parameter": ("a b b b b", "equal"), "stale parameter": ("a a b b b", "wrong"),
               "parameter with padding": ("a b c d d", "undecided"), "derived wrongly": ("a b c c c", "wrong"),
               "derived and stale": ("a a b b b", "undecided"), "left by warm-up": ("a a b b x", "unused"),
               "made wrongly after warm-up": ("a b c c x", "undecided"),
               "touched by the self-test": ("a a zeros zeros zeros", "unused"), "uninitialised": ("a a b c c", "ignored"),
               "counter": ("a b c c c", "ignored"), "graph input": ("- - b b -", "ignored")}
    before, after, first, second, loaded = (
        {name: digest for name, (digests, _) in tensors.items() if (digest := digests.split()[n]) != "-"} for n in range(5))

    def observed(digests, *scores):
        return verdict.Observation([[[(1, score)]] for score in scores], digests, {name for name in tensors if "parameter" in name},
                                   {"counter"}, loaded)

    starts = observed(before, -9, -9), observed(after, -2, -7), [observed(first, -1, -1), observed(second, -1.5, -1.5)]
    found = verdict.sort_tensors(*starts, answers_differ=False)
    assert all(name in found[kind] for name, (_, kind) in tensors.items()), found
    assert {"derived and stale", "left by warm-up"} < set(verdict.sort_tensors(*starts, answers_differ=True)["wrong"])
    assert verdict.compare_log_probabilities(*starts) == {"effect": 7.5, "difference": 0.5, "spread": 0.5}


def in_directory(story):
    def run():
        with tempfile.TemporaryDirectory(dir="/tmp") as work:
            story(Path(work))
    return story.__name__.replace("_", " "), run


if __name__ == "__main__":
    tell(list(map(in_directory, (bad_arguments, failing_engine, interruption, valid_changes, realistic_versions, rules))))
