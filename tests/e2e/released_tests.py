#!/usr/bin/python3
"""Runs a released commit's own tests of the library and the Python packages against this build. OLD names the commit.

Usage: released_tests.py TORCH-PYTHON [TEST...]      where a TEST is a file's name without .py

The tests are taken from git. They run with this tree's Python packages, and those of the library also with the released ones."""

from __future__ import annotations

import ast
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from harness import BUILD, TOP, Failed, main
from released_exemptions import EXEMPTIONS, REWORDED
from released_names import PACKAGES, git

# A release that lacks one of these files is older than that test.
OF_LIBRARY = [f"tests/e2e/{name}.py" for name in ("put", "put_bad", "put_projected", "put_exit", "put_owners", "rewind", "draft")]
OF_LIBRARY += [f"tests/e2e/{name}.py" for name in ("put_restart", "put_recovery", "two_jobs", "precisions", "head_node", "rules")]
OF_LIBRARY += ["contrib/python/test_godwit.py", "contrib/engines/tests/test_plain.py"]
WITHOUT_TORCH = [*OF_LIBRARY, "tests/e2e/engine.py", "tests/e2e/following.py",
                 "contrib/python/test_client.py", "contrib/python/test_openai.py"]
WITHOUT_TORCH += [f"tests/e2e/{name}.py" for name in ("restarts", "damage", "non_finite", "fitting", "pool_holds", "pool_precisions")]
WITH_TORCH = [f"contrib/trainers/tests/test_{name}.py"
              for name in ("hooks", "shares", "callback", "hub", "models", "vllm_backend", "megatron")]
WITH_TORCH += [f"contrib/engines/tests/test_{name}.py"
               for name in ("recorder", "sharded", "updates", "probing", "preparation", "derived")]
FRAMEWORKS = {"test_hooks": ["venv-trainers"], "test_callback": ["venv-trainers"], "test_megatron": ["venv-megatron", "venv-trainers"]}


def leave_out(file: Path, text: str) -> None:
    """Empties the statement or the function whose first line has that text. The other lines keep their numbers."""
    lines = file.read_text().split("\n")
    found = [node for node in ast.walk(ast.parse("\n".join(lines))) if isinstance(node, ast.stmt) and text in lines[node.lineno - 1]]
    if len(found) != 1:
        raise Failed(f"{file.name} has {len(found)} statements with {text!r}")
    first = found[0].body[0] if isinstance(found[0], ast.FunctionDef) else found[0]
    lines[first.lineno - 1:found[0].end_lineno] = [" " * first.col_offset + "pass"] + [""] * (found[0].end_lineno - first.lineno)
    file.write_text("\n".join(lines))


def frameworks(commit: str, test: str) -> list[Path]:
    """Returns a test's PYTHONPATH. Its mocks fit the TRL and the verl that its release has pinned, so those come first."""
    paths = [BUILD / name for name in FRAMEWORKS.get(test, ())]
    for pin in set(git("grep", "-hoE", r"\b(trl|verl)==[0-9.]*[0-9]", commit, "contrib/trainers").split()) if paths else ():
        if not (paths[-1] / (info := f"{pin.replace('==', '-')}.dist-info")).exists():
            paths.insert(0, BUILD / "older" / pin)
            if not (paths[0] / info).exists():
                subprocess.run([sys.argv[1], "-m", "pip", "install", "--quiet", "--no-deps", "--target", paths[0], pin], check=True)
    return paths


def passes(tree: Path, commit: str, test: str, packages: str) -> bool:
    name, began = Path(test).stem, time.monotonic()
    source = git("show", f"{commit}:{test}")
    for old, new in REWORDED.get(name, {}).items():
        if f'"{old}"' in source:
            print(f"- reworded in {name}: {old!r} is now {new!r}")
            source = source.replace(f'"{old}"', f'"{new}"')
    (tree / test).write_text(source)
    for exemption in EXEMPTIONS:
        if exemption.test == name and commit.startswith(tuple(exemption.commits.split())):
            print(f"- exempt in {name}: {' | '.join(exemption.statements)}; {exemption.reason}")
            for text in exemption.statements:
                leave_out(tree / test, text)
    env = os.environ | {"top_srcdir": str(tree), "top_builddir": str(BUILD),
                        "PUT_KILLS": "2",  # After each kill, a rank waits 15 s for a daemon that older tests start only later.
                        "PYTHONPATH": ":".join(map(str, frameworks(commit, name)))}
    log = BUILD / "older" / f"{commit[:8]}-{name}-{packages}.log"
    log.parent.mkdir(exist_ok=True)
    with log.open("w") as out:
        status = subprocess.call(["timeout", "30m", sys.argv[1] if test in WITH_TORCH else sys.executable, tree / test], env=env,
                                 cwd=BUILD, stdin=subprocess.DEVNULL, stdout=out, stderr=out)
    print(f"- {test} with the {packages} packages: {f'FAILED, see {log}' if status else 'ok'} ({time.monotonic() - began:.0f} s)")
    return not status


def test() -> None:
    commit, results = git("rev-parse", os.environ["OLD"]).strip(), []
    with tempfile.TemporaryDirectory(prefix="gw-released-") as scratch:
        tree = Path(scratch)
        subprocess.run(["tar", "-xC", tree], input=subprocess.check_output(["git", "-C", TOP, "archive", commit]), check=True)
        for packages, tests in ("released", OF_LIBRARY), ("new", WITHOUT_TORCH + WITH_TORCH):
            for package in PACKAGES if packages == "new" else ():
                shutil.rmtree(tree / package, ignore_errors=True)
                (shutil.copytree if (TOP / package).is_dir() else shutil.copy)(TOP / package, tree / package)
            results += [passes(tree, commit, test, packages) for test in tests
                        if (tree / test).exists() and (not sys.argv[2:] or Path(test).stem in sys.argv[2:])]
    if not results or not all(results):
        raise Failed(f"{results.count(True)} of {len(results)} tests of {commit[:8]} have passed")


if __name__ == "__main__":
    main(test)
