"""Packs Godwit, the stages of tools/gpu-run and both engines for an x86_64 GPU host that has PyTorch but no network.

Each engine is the newest release for the host's PyTorch, without the packages that the host has. Copy the output directory to the
host, and run `python3 DIR/run` there with the Python that has PyTorch. It takes the arguments of tools/gpu-run.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import venv
import zipfile
from importlib.metadata import distributions
from pathlib import Path
from typing import NamedTuple

TOP = Path(__file__).resolve().parents[2]
BUILT_TOGETHER = "torch", "torchvision", "torchaudio", "triton"
"""The engines have to suit the host's releases of these."""
UNUSED_FILES = r"\.pyc$|\.a$|^\.\./|^bin/"


class Engine(NamedTuple):
    also: list[str]
    """These are packed even if the host has them, because the engine pins them or the stages need them."""
    beyond_hopper: str
    """A pattern of the packages that --hopper leaves out."""
    files_beyond_hopper: str
    hopper_environment: dict[str, str]
    hopper_arguments: str
    """With these and that environment, the engine does not look for what was left out."""


_LARGE = "tilelang|tokenspeed|z3|torchcodec|humming|cuda-python|sentry|fastapi-cl|fastar|rignore|"
_DATA = "pycountry/locales|mistral_common/data/|zstandard/_cffi|"
ENGINES = {
    # vLLM keeps FlashAttention 3, DeepGEMM, Marlin and Machete.
    "vllm": Engine(["zstandard"], _LARGE + "nvidia-|pynvvideocodec|quack|flashinfer|cuda-tile|nvtx",
                   _DATA + "_vllm_fa2_C|vllm/vllm-rs$|vllm_flash_attn/cute/",
                   {"VLLM_USE_FLASHINFER_SAMPLER": "0"}, "--gdn-prefill-backend triton"),
    "sglang": Engine(["transformers", "tokenizers"],
                     _LARGE + "nvidia-(?!cutlass-dsl$|cutlass-dsl-libs-(base|core|cu13))|helion|modelscope|nccl4py|py-spy|"
                     "torch-memory|pycryptodomex|airportsdata|flash-attn-4",
                     _DATA + "flash_ops|infllm_ops|sgl_kernel/sm100|multimodal_gen/|jedi/third_party|_mlir.*cu12",
                     {}, "--attention-backend triton --sampling-backend pytorch"),
}


def normalised(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


def host_packages(file: Path) -> dict[str, str]:
    """Returns the releases by name. A line may lack its release, and a shell's redirection may have saved the file as UTF-16."""
    data = file.read_bytes()
    text = data.decode("utf-16" if data.startswith((b"\xff\xfe", b"\xfe\xff")) else "utf-8-sig", errors="replace")
    packages = {normalised(name): release for name, release in re.findall(r"^[ \t]*(\w[\w.-]*)(?:==|[ \t]+)?(\d[\w.]*)?", text, re.M)}
    if not packages.get("torch"):
        raise ValueError(f"{file} does not give the release of torch; write it with `python3 -m pip list --format freeze` on the host")
    return packages


def install(name: str, have: dict[str, str], options: argparse.Namespace) -> Path:
    """Returns a directory with the engine and all that it needs, for the host's Python."""
    if not (uv := options.work / "uv/bin/uv").exists():
        venv.create(uv.parents[1], with_pip=True)
        subprocess.run([uv.with_name("pip"), "install", "--quiet", "--disable-pip-version-check", "uv"], check=True)
    site = options.work / name
    shutil.rmtree(site, ignore_errors=True)
    pins = [f"{package}=={have[package]}" for package in BUILT_TOGETHER if have.get(package)]
    subprocess.run([uv, "pip", "install", "--quiet", "--system-certs", "--python", sys.executable, "--python-version", options.python,
                    "--python-platform", "x86_64-manylinux_2_35", "--only-binary", name, "--target", site,
                    *["--prerelease", "allow"] * (name == "sglang"), name, *ENGINES[name].also, *pins], check=True)
    return site


def engine_files(name: str, site: Path, have: dict[str, str], hopper: bool) -> dict[str, Path]:
    engine, files = ENGINES[name], {}
    for found in distributions(path=[str(site)]):
        package = normalised(found.name)
        if package == name:
            print(f"packing {name} {found.version}", flush=True)
        if (package not in have or package in (name, *engine.also)) and not (hopper and re.match(engine.beyond_hopper, package)):
            files |= {str(file): site / file for file in found.files or ()
                      if not re.search(UNUSED_FILES + f"|{engine.files_beyond_hopper}" * hopper, str(file))}
    return files


def own_files(wheel: Path) -> dict[str, Path]:
    if not zipfile.is_zipfile(wheel):
        raise ValueError(f"{wheel} is not a complete wheel")
    sources = [*TOP.glob("tests/gpu/**/*.py"), *(TOP / "contrib/engines/tests" / name for name in ("zoo.py", "zoo_vision.py"))]
    return {wheel.name: wheel} | {str(path.relative_to(TOP)): path for path in sources}


def write_pieces(name: str, files: dict[str, Path], options: argparse.Namespace) -> dict[str, str]:
    """Writes one archive as NAME.000, NAME.001 and so on, and only then replaces the earlier pieces. Returns their digests."""
    with tempfile.TemporaryDirectory(dir=options.output) as new:
        with subprocess.Popen(["bash", "-c", f"set -o pipefail; xz -2 -T0 | split -d -a 3 -b {options.piece_mb}MB - {name}."],
                              cwd=new, stdin=subprocess.PIPE) as writer:
            with tarfile.open(fileobj=writer.stdin, mode="w|", dereference=True) as archive:
                for member, path in sorted(files.items()):
                    archive.add(path, member)
        if writer.returncode:
            raise OSError(f"cannot write the pieces of {name} into {options.output}")
        digests = {piece.name: hashlib.sha256(piece.read_bytes()).hexdigest() for piece in sorted(Path(new).iterdir())}
        for piece in options.output.glob(f"{name}.[0-9][0-9][0-9]"):
            piece.unlink()
        for piece in Path(new).iterdir():
            piece.rename(options.output / piece.name)
    return digests


def build_wheel(work: Path) -> Path:
    shutil.rmtree(work / "wheel", ignore_errors=True)
    subprocess.run([TOP / "tools/wheel", "--output", work / "wheel", "x86_64"], check=True)
    return next((work / "wheel").glob("*.whl"))


def pack(options: argparse.Namespace) -> None:
    have, index = host_packages(options.packages), options.output / "pack.json"
    options.output.mkdir(parents=True, exist_ok=True)
    groups = json.loads(index.read_text()) if index.exists() else {}
    for name in options.only or ("godwit", *ENGINES):
        group = {"python": options.python, "environment": {}, "arguments": ""}
        if name == "godwit":
            files = own_files(options.wheel or build_wheel(options.work))
        else:
            files = engine_files(name, install(name, have, options), have, options.hopper)
            if options.hopper:
                group |= {"environment": ENGINES[name].hopper_environment, "arguments": ENGINES[name].hopper_arguments}
        groups[name] = group | {"pieces": write_pieces(name, files, options)}
        index.write_text(json.dumps(groups, indent=1) + "\n")
    shutil.copy(TOP / "tests/gpu/unpack.py", options.output / "run")
    pieces = [options.output / piece for group in groups.values() for piece in group["pieces"]]
    print(f"{options.output} is ready, and has {sum(piece.stat().st_size for piece in pieces) / 1e6:.0f} MB.")


def main() -> None:
    parser = argparse.ArgumentParser("tools/gpu-pack", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("packages", type=Path, metavar="PACKAGES", help="a file with the host's `python3 -m pip list --format freeze`")
    parser.add_argument("-o", "--output", type=Path, default=Path("build-gpu/pack"), metavar="DIR", help="(default: %(default)s)")
    parser.add_argument("--python", default="3.12", metavar="RELEASE", help="the host's Python (default: %(default)s)")
    parser.add_argument("--hopper", action="store_true", help="leave out the libraries that an H100 or H200 can do without")
    parser.add_argument("--piece-mb", type=int, default=50, metavar="MB", help="the largest file (default: %(default)s)")
    parser.add_argument("--wheel", type=Path, metavar="FILE", help="take this wheel instead of building one with tools/wheel")
    parser.add_argument("--only", action="append", choices=("godwit", *ENGINES), help="pack only this, and keep the other pieces")
    parser.add_argument("--work", type=Path, default=TOP / "build-gpu", metavar="DIR", help="where the engines are downloaded")
    options = parser.parse_args()
    if options.piece_mb < 1:
        parser.error("--piece-mb must be at least 1")
    if not (release := re.match(r"3\.\d+", options.python)):
        parser.error("--python needs a release such as 3.12")
    options.python = release[0]
    try:
        pack(options)
    except KeyboardInterrupt:
        sys.exit(130)
    except (OSError, ValueError, subprocess.CalledProcessError) as error:
        sys.exit(f"tools/gpu-pack: {error}")


if __name__ == "__main__":
    main()
