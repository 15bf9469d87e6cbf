#!/usr/bin/python3
"""Programs that follow the last release's manual run on this build. They are that release's own tests of its public interfaces.

Usage: upgrade_programs.py TORCH-PYTHON [TEST...]      where a TEST is a file's name without .py

They run with this tree's Python packages. Those of the library also run with the released packages."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from harness import BUILD, TOP, Failed, main
from old_build import LAST_RELEASE

PACKAGES = ("contrib/python/godwit", "contrib/python/godwit_client.py", "contrib/trainers/godwit_trainers",
            "contrib/engines/godwit_engines")
OF_LIBRARY = ["contrib/python/test_godwit.py", *(f"tests/e2e/{name}.py" for name in ("put", "put_projected", "rewind", "draft"))]
OF_CLIENTS = ["contrib/python/test_client.py", "contrib/python/test_openai.py", "tests/e2e/pool_holds.py"]
WITH_TORCH = ["contrib/trainers/tests/test_callback.py"]
# Each row has a file, a text in it, and what replaces that text.
UPGRADE_STEPS = [
    # The tests publish random bits, so their daemons need the setting for NaN.
    ("tests/e2e/harness/host.py", '"release_key": ', '"non_finite": "warn", "release_key": '),
    # A checkpoint that cannot be verified, and an export with another configuration, are refused.
    ("tests/e2e/rewind.py", 'checkpoint=root / "gone").newest == 2 and "missing" in WARNINGS[-1]', "checkpoint=None).newest == 2"),
    ("tests/e2e/rewind.py", 'ends(host, 0, ["rope_theta"]', 'ends(host, 6, ["rope_theta"]'),
    # So are first masters that do not reproduce the checkpoint.
    ("tests/e2e/put_projected.py", "        peaks(p, name, q, to)", "        p.publish(arrays(w), p.newest); peaks(p, name, q, to)"),
    # The hooks raise an error for other start-up files unless a variable says otherwise, and the daemon names the run's.
    *((WITH_TORCH[0], f"as logs:\n        {call}", f"as logs, mock.patch.dict(os.environ, GODWIT_START_FILES='warn'):\n        {call}")
      for call in ("fsdp.publish(Publisher(), stretched)", "attach(load(host), longer)")),
    (WITH_TORCH[0], '"have not been checked", ', ""),
    # The header is also sent under a second name.
    ("contrib/python/test_client.py", 'accept.headers() == {"Policy', 'dict([*accept.headers().items()][:1]) == {"Policy'),
    # A hold may go back to a recent version.
    ("tests/e2e/pool_holds.py", 'assert "cannot go back" in self.call("/hold", 409, version=0)["message"]', ""),
    # That test's rewind races with a publication, which then fails with another message.
    (WITH_TORCH[0], '"has been rewound or replaced"', '"has been rewound or replaced|another run began"'),
    # These reach into modules that no manual has shown, which is not what a user's program does.
    ("contrib/python/test_client.py", "godwit_engines.routes", "godwit_engines.serve.routes"),
    (WITH_TORCH[0], 'sys.argv[1:] or ("adapter_sync", ', "sys.argv[1:] or ("),
]


def follow_upgrade_steps(tree: Path) -> None:
    """Makes the changes that the changelog and proto/UPGRADE.md announce."""
    for name, old, new in UPGRADE_STEPS:
        text = (tree / name).read_text()
        assert text.count(old) == 1, (name, old)
        (tree / name).write_text(text.replace(old, new))


def passes(tree: Path, test: str, packages: str) -> bool:
    env = os.environ | {"top_srcdir": str(tree), "top_builddir": str(BUILD),
                        "PYTHONPATH": str(BUILD / "venv-trainers") if test in WITH_TORCH else ""}
    log = BUILD / "older" / f"{Path(test).stem}-{packages}.log"
    log.parent.mkdir(exist_ok=True)
    with log.open("w") as out:
        status = subprocess.call(["timeout", "30m", sys.argv[1] if test in WITH_TORCH else sys.executable, tree / test], env=env,
                                 cwd=BUILD, stdin=subprocess.DEVNULL, stdout=out, stderr=out)
    print(f"- {test} with the {packages} packages: {f'FAILED, see {log}' if status else 'ok'}")
    return not status


def test() -> None:
    results = []
    with tempfile.TemporaryDirectory(prefix="gw-released-") as scratch:
        tree = Path(scratch)
        subprocess.run(["tar", "-xC", tree], input=subprocess.check_output(["git", "-C", TOP, "archive", LAST_RELEASE]), check=True)
        follow_upgrade_steps(tree)
        for packages, tests in ("released", OF_LIBRARY), ("new", OF_LIBRARY + OF_CLIENTS + WITH_TORCH):
            for package in PACKAGES if packages == "new" else ():
                shutil.rmtree(tree / package, ignore_errors=True)
                (shutil.copytree if (TOP / package).is_dir() else shutil.copy)(TOP / package, tree / package)
            results += [passes(tree, test, packages) for test in tests if not sys.argv[2:] or Path(test).stem in sys.argv[2:]]
    if not results or not all(results):
        raise Failed(f"{results.count(True)} of {len(results)} tests of {LAST_RELEASE} have passed")


if __name__ == "__main__":
    main(test)
