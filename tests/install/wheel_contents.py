"""Usage: VENV/bin/python wheel_contents.py SOURCE-TREE

Checks the distribution godwit that is installed in this interpreter's environment.
"""
import ctypes
import importlib
import os
import re
import signal
import struct
import subprocess
import sys
import sysconfig
import tempfile
import time
from importlib import metadata
from pathlib import Path

import tomllib

TOP = Path(sys.argv[1])
SITE, SCRIPTS = Path(sysconfig.get_path("platlib")), Path(sysconfig.get_path("scripts"))
PROGRAMS, LIBRARY = SITE / "godwit/bin", SITE / "godwit/lib/libgodwit.so.0"
DISTRIBUTION = metadata.distribution("godwit")
# Every system that the tag manylinux admits has these.
BASELINE = re.compile(r"lib(c|m|dl|rt|pthread|resolv|z|gcc_s|stdc\+\+)\.so")


def output_of(*command, **options):
    return subprocess.run(command, check=True, text=True, stdout=subprocess.PIPE, **options).stdout


def packages_are_complete_and_typed():
    for name in ("godwit", "godwit_client", "godwit_engines", "godwit_trainers"):
        assert Path(importlib.import_module(name).__file__).parent == SITE / name, name
        assert (SITE / name / "py.typed").exists(), name
    for source in TOP.glob("contrib/*/godwit*/**/*.py"):
        assert SITE.joinpath(*source.relative_to(TOP).parts[2:]).exists(), source
    engines = tomllib.loads((TOP / "contrib/engines/pyproject.toml").read_text())["project"]
    for group, points in engines["entry-points"].items():
        assert {point.name: point.value for point in DISTRIBUTION.entry_points.select(group=group)} == points, group


def examples_can_be_copied():
    with tempfile.TemporaryDirectory() as directory:
        edited = Path(directory, "train_with_trl.py")
        output_of(sys.executable, "-m", "godwit_trainers.examples", cwd=directory)
        for source in TOP.glob("contrib/trainers/train_with_*"):
            assert (copy := Path(directory, source.name)).read_bytes() == source.read_bytes() and os.access(copy, os.X_OK), source
        edited.write_text("my own task")
        assert "left as it is" in output_of(sys.executable, "-m", "godwit_trainers.examples", directory)
        assert edited.read_text() == "my own task"


def programs_have_the_version_of_the_distribution():
    for name in ("godwit", "godwitd"):
        assert DISTRIBUTION.version in output_of(SCRIPTS / name, "--version").split(), name


def help_shows_the_manual():
    for topic, text in {"up": "--advertise", "config": "serve.policy", "mirror": "A mirror", "exit-codes": "interrupted"}.items():
        assert text in output_of(SCRIPTS / "godwit", "help", topic, env={"PATH": ""}, cwd="/"), topic


def libraries_are_bundled_with_their_licences():
    for name, path in re.findall(r"(\S+) => (.*)", output_of("ldd", LIBRARY, *PROGRAMS.iterdir())):
        assert BASELINE.match(name) or path.startswith(str(SITE)), (name, path)
    listed = DISTRIBUTION.read_text("licenses/bundled/README").splitlines()[2:]
    assert len(listed) == len(list(SITE.glob("godwit.libs/*"))) > 0, listed
    for line in listed:
        assert all(DISTRIBUTION.read_text(f"licenses/bundled/{name}") for name in line.split("): ")[1].split(", ")), line


def kernels_are_included():
    fatbin_header = struct.pack("<IHH", 0xBA55ED50, 1, 16)
    for path in (LIBRARY, *PROGRAMS.iterdir()):
        content = path.read_bytes()
        assert fatbin_header in content and b".target sm_" in content, path
        # PTX 8 is that of CUDA 12, whose machine code loads on driver 525.
        assert set(re.findall(rb"\.version (\d+)\.\d+\s+\.target sm_", content)) == {b"8"}, f"the kernels in {path} need driver 580"


def the_bundled_library_comes_second():
    from godwit.library import open_library
    assert open_library()._handle == ctypes.CDLL(str(LIBRARY))._handle
    os.environ["GODWIT_LIBRARY"] = f"{LIBRARY.parent}/./{LIBRARY.name}"
    assert open_library()._name == os.environ.pop("GODWIT_LIBRARY")


def the_launcher_leaves_no_trace():
    imported = subprocess.run([sys.executable, "-X", "importtime", SCRIPTS / "godwit", "--version"], text=True, capture_output=True)
    assert "_godwit_launcher" in imported.stderr and "numpy" not in imported.stderr, imported.stderr
    # The same launcher runs `sleep` here, because Godwit's programs set signal dispositions of their own.
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "godwit/bin").mkdir(parents=True)
        Path(directory, "godwit/bin/godwit").symlink_to("/bin/sleep")
        Path(directory, "_godwit_launcher.py").symlink_to(SITE / "_godwit_launcher.py")
        child = subprocess.Popen([SCRIPTS / "godwit", "60"], env={"PYTHONPATH": directory})
        try:
            process = Path(f"/proc/{child.pid}")
            while child.poll() is None and b"GODWIT_PYTHON" not in (process / "environ").read_bytes():
                time.sleep(0.01)
            assert f"GODWIT_PYTHON={sys.executable}" in (process / "environ").read_text().split("\0")
            ignored = int(re.search(r"SigIgn:\s*(\w+)", (process / "status").read_text())[1], 16)
            assert not ignored & (1 << signal.SIGPIPE - 1 | 1 << signal.SIGXFSZ - 1), hex(ignored)
        finally:
            child.kill()
            child.wait()


for check in (packages_are_complete_and_typed, examples_can_be_copied, programs_have_the_version_of_the_distribution,
              help_shows_the_manual, libraries_are_bundled_with_their_licences, kernels_are_included,
              the_bundled_library_comes_second, the_launcher_leaves_no_trace):
    check()
    print("-", check.__name__.replace("_", " "))
