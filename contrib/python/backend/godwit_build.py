"""The build backend (PEP 517) of the distribution godwit. "Installing" in contrib/python/README describes its use.

It copies the sources to a temporary directory and runs the ordinary autotools build there. setuptools writes the metadata,
and auditwheel adds the shared libraries. An sdist holds the same copy of the sources, under source/.
"""

import contextlib
import os
import platform
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tarfile
import tempfile
from collections.abc import Iterator
from pathlib import Path

PROJECT = Path(__file__).resolve().parent.parent
TOP = PROJECT / "source" if (PROJECT / "PKG-INFO").exists() else PROJECT.parent.parent
# Importing this module has just made the only directory that a build would leave in the source tree.
shutil.rmtree(PROJECT / "backend/__pycache__", ignore_errors=True)

# Where the wheel has each file or directory of the source tree, and of the build directory.
PYTHON_FILES = {
    "godwit": "contrib/python/godwit",
    "godwit_engines": "contrib/engines/godwit_engines",
    "godwit_trainers": "contrib/trainers/godwit_trainers",
    **{f"godwit_trainers/scripts/{name}": f"contrib/trainers/{name}"
       for name in ("train_with_slime.sh", "train_with_trl.py", "train_with_verl.sh")},
    # A single module cannot be marked as typed (PEP 561), so it becomes a package.
    "godwit_client/__init__.py": "contrib/python/godwit_client.py",
    "godwit_client/py.typed": "contrib/python/godwit/py.typed",
    "_godwit_launcher.py": "contrib/python/backend/launcher.py",
}
BUILT_FILES = {
    "godwit/bin/godwit": "tools/godwit",
    "godwit/bin/godwitd": "src/daemon/godwitd",
    "godwit/lib/libgodwit.so.0": ".libs/libgodwit.so.0",
}
TARGETS = ["tools/godwit", "src/daemon/godwitd", "libgodwit.la"]
SOURCE_SUFFIXES = {".S", ".c", ".cc", ".css", ".cu", ".def", ".h", ".hh", ".html", ".in", ".js", ".py", ".sh", ".typed"}

# The Debian package of each program and of each pkg-config module. The oldest usable versions are read from configure.ac.
PROGRAMS = {"make": "make", "autoreconf": "autoconf", "automake": "automake", "libtoolize": "libtool", "pkg-config": "pkg-config"}
MODULES = {
    "libsodium": "libsodium-dev", "libzstd": "libzstd-dev", "libxxhash": "libxxhash-dev", "zlib": "zlib1g-dev",
    "libzmq": "libzmq3-dev", "msgpack msgpack-c": "libmsgpack-dev", "inih": "libinih-dev", "jansson": "libjansson-dev",
    "libcurl": "libcurl4-openssl-dev", "expat": "libexpat1-dev",
}
NVRTC_REQUIREMENTS = re.findall(r'"(nvidia-\S+==\S+)"', (TOP / "gpu/nvrtc.py").read_text())
# The hardening of the Debian packages. The environment overrides these.
FLAGS = {"CFLAGS": "-O2 -fstack-protector-strong -U_FORTIFY_SOURCE -D_FORTIFY_SOURCE=2", "LDFLAGS": "-Wl,-z,relro -Wl,-z,now"}


def run(*command: str | Path, cwd: Path | None = None, env: dict[str, str] | None = None, advice: str = "") -> None:
    if subprocess.run(command, cwd=cwd, env=env).returncode:
        sys.exit(f"Cannot build Godwit, because this command failed: {shlex.join(map(str, command))}\n{advice}".rstrip())


def output_of(*command: str | Path) -> str | None:
    """Returns None if the command is missing or fails."""
    try:
        return subprocess.run(command, check=True, text=True, stdin=subprocess.DEVNULL, capture_output=True).stdout
    except (OSError, subprocess.CalledProcessError):
        return None


@contextlib.contextmanager
def scratch() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="godwit-build-") as directory:
        yield Path(directory)


def copy(source: Path, target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    if source.is_dir():
        shutil.copytree(source, target)
    else:
        shutil.copy2(source, target)


def copy_sources(target: Path) -> None:
    """Copies what the wheel is built from. That leaves out the tests and the results of any build in the source tree."""
    names = {"AUTHORS", "LICENSE", "Makefile.am", "configure.ac"}
    names.update(re.findall(r"^include (\S+)", (TOP / "Makefile.am").read_text(), re.MULTILINE))
    for name in ("src", "gpu", "proto", "tools/cli", "tools/man", *PYTHON_FILES.values()):
        paths = (TOP / name, *(TOP / name).rglob("*"))
        names.update(str(path.relative_to(TOP)) for path in paths if path.suffix in SOURCE_SUFFIXES)
    for name in ("proto", "tools/man"):  # the text of `godwit help`
        names.update(str(path.relative_to(TOP)) for path in (TOP / name).glob("*.md"))
    for name in names:
        copy(TOP / name, target / name)


# --- what the machine must have ---


def wants_kernels() -> bool:
    value = os.environ.get("GODWIT_CUDA") or "yes"
    if value not in ("yes", "no"):
        sys.exit(f"GODWIT_CUDA must be yes or no, but it is {value!r}.")
    return value == "yes"


def target_machine() -> str:
    """Returns the architecture that the C compiler builds for."""
    triplet = output_of(*shlex.split(os.environ.get("CC") or "cc"), "-dumpmachine") or ""
    return next((name for name in ("x86_64", "aarch64") if triplet.startswith(f"{name}-")), platform.machine())


def library_prefix() -> Path | None:
    """Returns the directory that tools/manylinux.sh has filled with libraries, if the build uses those and not the system's."""
    return Path(os.environ["GODWIT_LIBRARIES"]) if os.environ.get("GODWIT_LIBRARIES") else None


def compiles(variable: str, default: str, language: str, header: str) -> bool:
    compiler = shlex.split(os.environ.get(variable) or default)
    return output_of(*compiler, "-x", language, "-include", header, "-fsyntax-only", os.devnull) is not None


def pkg_config(*arguments: str) -> str | None:
    return output_of(*shlex.split(os.environ.get("PKG_CONFIG") or "pkg-config"), *arguments)


def outdated_packages() -> list[str]:
    """Describes each library and tool that is installed, but older than configure.ac allows."""
    script, outdated = (TOP / "configure.ac").read_text(), []
    for module, oldest in re.findall(r"([\w-]+) >= ([\d.]+)", script):
        found = pkg_config("--modversion", module) if module in " ".join(MODULES).split() else None
        if found and pkg_config(f"--atleast-version={oldest}", module) is None:
            outdated.append(f"{module} is {found.strip()}, but {oldest} or later is needed")
    for program, macro in (("autoconf", "AC_PREREQ"), ("automake", "AM_INIT_AUTOMAKE")):
        (oldest,) = re.findall(rf"{macro}\(\[([\d.]+)", script)
        version = re.search(r"\d+(\.\d+)+", output_of(program, "--version") or "")
        if version and [*map(int, version[0].split("."))] < [*map(int, oldest.split("."))]:
            outdated.append(f"{program} is {version[0]}, but {oldest} or later is needed")
    (oldest,) = re.findall(r"^gw_oldest_gcc=(\d+)", script, re.MULTILINE)
    version = re.match(r"\d+", output_of(*shlex.split(os.environ.get("CC") or "gcc"), "-dumpversion") or "")
    if version and int(version[0]) < int(oldest) and target_machine() == platform.machine():
        outdated.append(f"GCC is {version[0]}, but {oldest} or later is needed (in the source tree: . tools/packages.sh && use_gcc)")
    return outdated


def check_system_packages() -> None:
    if sys.platform != "linux":
        sys.exit("Godwit runs only on Linux.")
    missing = [package for program, package in PROGRAMS.items() if not shutil.which(program)]
    if not compiles("CC", "cc", "c", "stdio.h"):
        missing += ["gcc", "libc6-dev"]
    if wants_kernels() and not compiles("CXX", "c++", "c++", "cstddef"):
        missing.append("g++")
    missing += [package for names, package in MODULES.items()
                if all(pkg_config("--exists", name) is None for name in names.split())]
    problems = []
    if missing:
        problems.append("Cannot build Godwit, because system packages were not found. On Debian or Ubuntu, install them with:\n\n"
                        f"    sudo apt-get install {' '.join(missing)}")
    if outdated := outdated_packages():
        problems.append("Cannot build Godwit, because system packages are too old:\n\n    " + "\n    ".join(outdated))
    if problems:
        sys.exit("\n\n".join([*problems, "A wheel needs none of them. On Debian 12, tools/wheel builds wheels that run on any "
                                         "Linux with glibc 2.28 or later."]))


def accepts_host_compiler(nvcc: str) -> bool:
    """nvcc refuses a g++ that is newer than itself. NVRTC needs none."""
    return output_of(nvcc, "-x", "cu", "-E", os.devnull) is not None


def machine_nvcc(newest: int = 12) -> str | None:
    """Returns $NVCC, or else an installed nvcc from release 12 to `newest`. Later releases need later drivers than vLLM does."""
    if os.environ.get("NVCC"):
        return os.environ["NVCC"]
    for nvcc in (shutil.which("nvcc"), os.path.join(os.environ.get("CUDA_HOME", "/usr/local/cuda"), "bin/nvcc")):
        release = re.search(r"release (\d+)\.", nvcc and output_of(nvcc, "--version") or "")
        if nvcc and release and 12 <= int(release[1]) <= newest and (newest > 12 or accepts_host_compiler(nvcc)):
            return nvcc
    return None


def kernel_compiler() -> str:
    """Returns the argument with which configure either builds the kernels or fails."""
    # A build without isolation may lack NVRTC. Then any nvcc has to do, and configure says which drivers that leaves out.
    has_nvrtc = output_of(sys.executable, TOP / "gpu/nvrtc.py", "--release")
    if nvcc := machine_nvcc(12 if has_nvrtc else sys.maxsize):
        return f"NVCC={nvcc}"
    if has_nvrtc:
        return f"NVRTC_PYTHON={sys.executable}"
    sys.exit(f"Cannot build Godwit's CUDA kernels, because no compiler was found. Run `pip install {shlex.join(NVRTC_REQUIREMENTS)}`, "
             "set NVCC to the path of nvcc, or set GODWIT_CUDA=no to build a wheel that cannot update weights on a GPU.")


# --- the steps of a build ---


def compile_programs(source: Path) -> Path:
    """Returns the build directory."""
    build = source / "build"
    build.mkdir()
    # A make that runs pip must not pass its options and variables on to this one.
    env = FLAGS | {name: value for name, value in os.environ.items() if name not in ("MAKEFLAGS", "MFLAGS", "MAKELEVEL")}
    cuda, advice = "--with-cuda=no", ""
    if wants_kernels():
        cuda = kernel_compiler()
        advice = f"The build used {cuda}. If that compiler failed, set NVCC to another one, or GODWIT_CUDA=no to do without GPUs."
    cross = [] if target_machine() == platform.machine() else [f"--host={target_machine()}-linux-gnu"]
    run("autoreconf", "--install", cwd=source, env=env)
    run("../configure", "--quiet", "--disable-dependency-tracking", cuda, *cross, cwd=build, env=env)
    run("make", "-s", f"-j{len(os.sched_getaffinity(0))}", *TARGETS, cwd=build, env=env, advice=advice)
    return build


def write_metadata(directory: Path) -> Path:
    """Returns the .dist-info directory that it makes in `directory`."""
    with scratch() as project:
        for path in (PROJECT / "pyproject.toml", PROJECT / "README", TOP / "AUTHORS", TOP / "LICENSE"):
            shutil.copy(path, project)
        run(sys.executable, "-c", "from setuptools import build_meta; build_meta.prepare_metadata_for_build_wheel('.')", cwd=project)
        (info,) = project.glob("*.dist-info")
        (info / "top_level.txt").unlink(missing_ok=True)
        copy(info, directory / info.name)
    return directory / info.name


def bundle_expat(tree: Path, env: dict[str, str]) -> None:
    """auditwheel expects every system to have libexpat.so.1, but slim containers lack it. Under its full name, it is bundled."""
    directory = (output_of("pkg-config", "--variable=libdir", "expat") or "").strip()
    full_name = Path(directory, "libexpat.so").resolve(strict=True).name
    for program in (tree / "godwit/bin").iterdir():
        run("patchelf", "--replace-needed", "libexpat.so.1", full_name, program, env=env)


def pack(tree: Path, directory: Path) -> Path:
    directory.mkdir()
    run(sys.executable, "-m", "wheel", "pack", "--dest-dir", directory, tree)
    return next(directory.iterdir())


def licence_of(library: Path) -> tuple[str, list[Path]]:
    """Returns the source package of a library and its licence files, as far as the library's prefix, dpkg or rpm knows them."""
    if prefix := library_prefix():
        record = prefix / "origins" / library.name
        return (record / "origin").read_text().strip(), sorted(record.glob("*/*"))
    # dpkg may know the file by its path from before the merge of /lib into /usr/lib.
    if owner := output_of("dpkg-query", "--search", library) or output_of("dpkg-query", "--search", str(library).removeprefix("/usr")):
        package = owner.split(": ")[0]
        origin = output_of("dpkg-query", "--show", "--showformat=${source:Package} ${source:Version}", package)
        files = [Path("/usr/share/doc", package.split(":")[0], "copyright")]
        if files[0].exists():
            files += map(Path, re.findall(r"/usr/share/common-licenses/[\w.-]*\w", files[0].read_text(errors="replace")))
    else:
        origin = output_of("rpm", "--query", "--file", "--queryformat=%{SOURCERPM}", library)
        files = [Path(line) for line in (output_of("rpm", "--query", "--file", "--licensefiles", library) or "").splitlines()]
    return f"{platform.freedesktop_os_release()['PRETTY_NAME']}, {origin or 'unknown'}", [file for file in files if file.is_file()]


def add_licences(tree: Path, build: Path) -> None:
    """Adds the licence texts of the libraries that auditwheel has put into the unpacked wheel, and a list of their sources."""
    if prefix := library_prefix():
        candidates = list(prefix.glob("lib/*.so*"))
    else:
        linked = output_of("ldd", *(build / name for name in BUILT_FILES.values())) or ""
        candidates = [Path(name) for name in re.findall(r"=> (/.*) \(0x", linked)]
    originals = {path.name: path for path in map(Path.resolve, candidates)}
    directory = next(tree.glob("*.dist-info")) / "licenses/bundled"
    directory.mkdir(parents=True)
    lines = ["The libraries in godwit.libs come from these packages.", ""]
    for bundled in sorted(tree.glob("godwit.libs/*")):
        name = re.sub(r"-[0-9a-f]{8}(?=\.)", "", bundled.name)
        origin, files = licence_of(originals[name])
        for file in files:
            copy(file, directory / file.parent.name / file.name)
        if not files:
            print(f"warning: found no licence text for {originals[name]}; add it before you distribute the wheel", file=sys.stderr)
        texts = ", ".join(sorted({f"{file.parent.name}/{file.name}" for file in files})) or "no licence text was found"
        lines.append(f"{name} ({origin}): {texts}")
    (directory / "README").write_text("\n".join(lines) + "\n")


# --- the hooks of PEP 517 ---


def get_requires_for_build_wheel(config_settings: object = None) -> list[str]:
    check_system_packages()
    return ["auditwheel>=6.4", "patchelf>=0.17", *(NVRTC_REQUIREMENTS if wants_kernels() and not machine_nvcc() else [])]


def prepare_metadata_for_build_wheel(metadata_directory: str, config_settings: object = None) -> str:
    return write_metadata(Path(metadata_directory)).name


def build_wheel(wheel_directory: str, config_settings: object = None, metadata_directory: str | None = None) -> str:
    check_system_packages()
    with scratch() as work:
        source, tree = work / "source", work / "tree"
        copy_sources(source)
        build = compile_programs(source)
        for base, files in ((source, PYTHON_FILES), (build, BUILT_FILES)):
            for name, origin in files.items():
                copy(base / origin, tree / name)
        tag = f"py3-none-linux_{target_machine()}"
        (write_metadata(tree) / "WHEEL").write_text(f"Wheel-Version: 1.0\nGenerator: {__name__}\nRoot-Is-Purelib: false\nTag: {tag}\n")

        # Without build isolation, patchelf is beside the interpreter but may not be on PATH.
        env = os.environ | {"PATH": os.environ.get("PATH", os.defpath) + os.pathsep + sysconfig.get_path("scripts")}
        if prefix := library_prefix():
            env["AUDITWHEEL_LD_LIBRARY_PATH"] = str(prefix / "lib")
        bundle_expat(tree, env)
        run(sys.executable, "-m", "auditwheel", "repair", "--wheel-dir", work / "repaired", pack(tree, work / "plain"), env=env)
        run(sys.executable, "-m", "wheel", "unpack", "--dest", work / "unpacked", next((work / "repaired").iterdir()))
        tree = next((work / "unpacked").iterdir())
        add_licences(tree, build)
        wheel = pack(tree, work / "finished")
        copy(wheel, Path(wheel_directory, wheel.name))
    return wheel.name


def build_sdist(sdist_directory: str, config_settings: object = None) -> str:
    def without_owner(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
        return member

    with scratch() as work:
        info = write_metadata(work)
        tree = work / info.stem
        copy_sources(tree / "source")
        copy(info / "METADATA", tree / "PKG-INFO")
        for name in ("pyproject.toml", "README", "backend/godwit_build.py"):
            copy(PROJECT / name, tree / name)
        for name in ("AUTHORS", "LICENSE"):
            copy(TOP / name, tree / name)
        archive = Path(sdist_directory, f"{tree.name}.tar.gz")
        archive.parent.mkdir(parents=True, exist_ok=True)
        with tarfile.open(archive, "w:gz") as tar:
            tar.add(tree, tree.name, filter=without_owner)
    return archive.name
