"""Programs of Debian that tests run beside ours."""
import shutil
import subprocess
import sys
from pathlib import Path


def program(name: str, build: Path, package: str = "") -> str:
    """The machine's, or unpacked into the build folder, since installing the package would start a service."""
    place = build / "proxies"
    package, path = package or name, f"/usr/sbin:/usr/bin:{place}/usr/sbin:{place}/usr/bin"
    if not shutil.which(name, path=path):
        place.mkdir(exist_ok=True)
        if subprocess.run(["apt-get", "download", package], cwd=place).returncode:
            print(f"SKIP: {name} is not here, and apt-get cannot fetch it")
            sys.exit(77)
        for file in place.glob(f"{package}_*.deb"):
            subprocess.run(["dpkg", "-x", file, place], check=True)
    found = shutil.which(name, path=path)
    assert found, f"{package} has no {name}"
    return found
