#!/usr/bin/python3
"""tools/gpu-run and tools/gpu-pack, as far as they go without PyTorch. `make check-gpu-stages` rehearses every stage."""

import json
import os
import subprocess
import sys
import sysconfig
import tempfile
import venv
import zipfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "e2e"))
from harness import BUILD, TOP, is_gone, tell, write_script


def gpu_run(output, status, *arguments, **environment):
    done = subprocess.run([TOP / "tools/gpu-run", "-o", output, *arguments], text=True, capture_output=True,
                          env=os.environ | {"PYTHON": sys.executable} | environment)
    assert done.returncode == status, done
    return done


def report_of(output, stage="kernels"):
    return json.loads(Path(output, stage, "report.json").read_text())


def the_kernels_stage_reports():
    with tempfile.TemporaryDirectory() as output:
        gpu_run(output, 0, "--rehearse", BUILD, "kernels")
        report = report_of(output)
        assert (report["result"], report["device"]) == ("passed", "Emulated GPU 0") and report["doctor"]["gpus"][0]["speeds"], report
        assert report["sanitizer"] == dict.fromkeys(("memcheck", "initcheck", "racecheck", "synccheck"), True), report

        assert "failed: " in gpu_run(output, 1, "--rehearse", BUILD, "kernels", FAKE_CUDA_WRONG="check").stdout
        assert "different result" in report_of(output)["detail"] and not Path(output, "kernels/memcheck.log").exists()
        assert "the driver finds no GPU" in gpu_run(output, 77, "--rehearse", BUILD, "kernels", FAKE_CUDA_GPUS="0").stdout

        Path(output, "job").mkdir()
        Path(output, "job/notes").write_text("not a report")
        assert "choose another directory" in gpu_run(output, 1, "--rehearse", BUILD, "job").stderr
        assert Path(output, "job/notes").exists()
        assert "there is no stage named kernel;" in gpu_run(output, 2, "kernel").stderr
        assert "there is no case moe/fp4;" in gpu_run(output, 2, "--case", "moe/fp4").stderr


def a_stage_that_hangs_is_cut_off():
    with tempfile.TemporaryDirectory() as output:
        Path(output, "detached").touch()
        write_script(Path(output, "godwit"), f"sh -c 'setsid sleep 600 & echo $! >>{output}/detached; exec sleep 600'")
        (python := Path(output, "python")).symlink_to(os.path.realpath(sys.executable))
        done = gpu_run(output, 1, "--limit", "3", "kernels", "kernels", PYTHON=str(python), PYTHONPATH=str(TOP / "contrib/python"))
        assert report_of(output)["result"] == "cut off" and done.stdout.count("cut off: before its first result") == 2, done
        assert all(is_gone(int(pid)) for pid in Path(output, "detached").read_text().split())


def write_wheel(directory):
    """Its second file does not compress, so that the pack has several pieces."""
    with zipfile.ZipFile(wheel := directory / "godwit-0-py3-none-any.whl", "w") as archive:
        for name, data in {"godwit/__init__.py": "", "godwit/noise": os.urandom(1_500_000), "godwit-0.dist-info/RECORD": "",
                           "godwit-0.dist-info/METADATA": "Metadata-Version: 2.1\nName: godwit\nVersion: 0\n",
                           "godwit-0.dist-info/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"}.items():
            archive.writestr(name, data)
    return wheel


def a_pack_unpacks_on_its_host():
    def pack(status):
        done = subprocess.run([TOP / "tools/gpu-pack", packages, "-o", work / "pack", "--only", "godwit", "--piece-mb", "1",
                               "--python", sysconfig.get_python_version(), "--wheel", write_wheel(work)],
                              text=True, capture_output=True)
        assert done.returncode == status, done
        return done.stderr

    def run():
        return subprocess.run([work / "host/bin/python", work / "pack/run", "--help"], text=True, capture_output=True)

    def installed():
        return next(work.glob("pack/unpacked/vllm/lib/*/site-packages/godwit/noise")).read_bytes()

    with tempfile.TemporaryDirectory() as directory:
        work, packages = Path(directory), Path(directory, "packages")
        venv.create(work / "host", with_pip=True)
        packages.write_text("numpy==2.5.2\n")
        assert "does not give the release of torch" in pack(1)
        packages.write_text("numpy==2.5.2\r\ntorch==2.11.0+cu130\r\n", "utf-16")
        pack(0)
        assert sorted(piece.name for piece in work.glob("pack/godwit.*")) == ["godwit.000", "godwit.001"]
        assert "has no PyTorch" in run().stderr
        next(work.glob("host/lib/*/site-packages")).joinpath("torch.py").touch()
        assert "bench-bf16" in (done := run()).stdout, done
        first = installed()

        pack(0)
        whole = (piece := work / "pack/godwit.001").read_bytes()
        piece.write_bytes(whole[:-1])
        assert "godwit.001 is missing or incomplete" in run().stderr
        piece.write_bytes(whole)
        assert not run().returncode and installed() != first


if __name__ == "__main__":
    tell([(story.__name__.replace("_", " "), story)
          for story in (the_kernels_stage_reports, a_stage_that_hangs_is_cut_off, a_pack_unpacks_on_its_host)])
