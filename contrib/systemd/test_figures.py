#!/usr/bin/python3
"""What systemd makes of the unit, with and without GPUs: how exposed the service is, and whether its filter of system calls lets
through what the daemon's own filter does. Needs no running systemd. test_boot.sh starts it.
"""
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Dict, Iterator, List, Set

TOP = Path(os.environ.get("top_srcdir", Path(__file__).parents[2]))
HERE = TOP / "contrib" / "systemd"
MOST = {"godwitd.service": 1.5, "godwitd.service with gpu.conf": 2.0, "godwit-sign.service": 1.0}
# Made before the daemon's own filter holds, or looked at more closely there.
BESIDES = {"clone", "clone3", "execve", "seccomp", "socket"}


def analyze(*args: str) -> str:
    return subprocess.run(["systemd-analyze", *args], check=False, stdout=subprocess.PIPE, text=True).stdout


def exposure(unit: Path) -> float:
    said = analyze("security", "--offline=true", "--no-pager", str(unit))
    found = re.search(r"Overall exposure level for \S+: ([0-9.]+)", said)
    if not found:
        sys.exit(f"systemd-analyze does not say how exposed {unit} is:\n{said}")
    return float(found[1])


def figures() -> Dict[str, float]:
    with tempfile.TemporaryDirectory() as name:
        unit = Path(name) / "godwitd.service"
        unit.write_text((HERE / unit.name).read_text())
        plain = exposure(unit)
        more = Path(f"{unit}.d")
        more.mkdir()
        (more / "gpu.conf").write_text((HERE / "gpu.conf").read_text())
        return dict(zip(MOST, (plain, exposure(unit), exposure(HERE / "godwit-sign.service"))))


def members(word: str) -> Iterator[str]:
    """The calls that a word of SystemCallFilter= stands for."""
    if not word.startswith("@"):
        yield word
        return
    for line in analyze("syscall-filter", word).splitlines()[1:]:
        if not line.strip().startswith("#"):
            yield from members(line.strip())


def allowed() -> Set[str]:
    """As systemd reads the lines: the first says that this is a list of what may be; ~ takes away again."""
    calls: Set[str] = set()
    for line in re.findall(r"^SystemCallFilter=(.*)$", (HERE / "godwitd.service").read_text(), re.M):
        these = {c for word in line.lstrip("~").split() for c in members(word)}
        calls = calls - these if line.startswith("~") else calls | these
    return calls


def main() -> int:
    wrong: List[str] = []
    for what, figure in figures().items():
        print(f"- {what}: {figure} of at most {MOST[what]}")
        if figure > MOST[what]:
            wrong.append(f"{what} is more exposed than it may be")
    table = set(re.findall(r"^GW_SYSCALL\((\w+)\)", (TOP / "src/daemon/syscalls.def").read_text(), re.M))
    missing = sorted((table | BESIDES) - allowed())
    print(f"- {len(table)} system calls of the daemon's own filter, {len(missing)} of them not let through by the unit")
    if not table or missing:
        wrong.append(f"the unit's SystemCallFilter= would end godwitd for: {', '.join(missing)}")
    failing = set(re.findall(r"^GW_SYSCALL_FAILS\((\w+)\)", (TOP / "src/daemon/syscalls.def").read_text(), re.M))
    fatal = [] if re.search(r"^SystemCallErrorNumber=", (HERE / "gpu.conf").read_text(), re.M) else sorted(failing - allowed())
    if not failing or fatal:
        wrong.append(f"with gpu.conf, the unit would end godwitd for calls of NVIDIA's driver: {', '.join(fatal)}")
    for text in wrong:
        print(f"FAILED: {text}")
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
