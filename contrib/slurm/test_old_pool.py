#!/usr/bin/python3
"""The scaler refuses a pool that is older than 0.5.0 before it submits a job. Slurm's commands and the pool are stand-ins."""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


class OldPool(BaseHTTPRequestHandler):
    """It wants an island, but its answer lacks the member `fleet`."""

    def do_GET(self) -> None:
        self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n" + json.dumps({"islands": 1, "reason": "", "ready": [], "held": []}).encode())


def refuses(pool: str, squeue_status: int) -> None:
    with tempfile.TemporaryDirectory(prefix="gw-scaler-") as name:
        work = Path(name)
        for command, status in ("sbatch", 0), ("scancel", 0), ("squeue", squeue_status):
            (work / command).write_text(f"#!/bin/sh\necho {command} >>{work}/calls\nexit {status}\n")
            (work / command).chmod(0o755)
        (work / "token").write_text("a token")
        done = subprocess.run([sys.executable, str(Path(__file__).with_name("scaler.py")), "--pool", pool, "--join", f"{work}/token",
                               "--max", "1", "--directory", f"{work}/state", "--", "vllm"],
                              env={"PATH": name}, capture_output=True, text=True, timeout=120, check=False)
        assert done.returncode == 1 and f"{pool} is older than 0.5.0. Upgrade Godwit" in done.stderr, done
        assert set((work / "calls").read_text().split()) == {"squeue"}
        assert not (work / "state/lease").exists()


if __name__ == "__main__":
    with ThreadingHTTPServer(("127.0.0.1", 0), OldPool) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        for squeue_status in 0, 1:
            refuses(f"http://127.0.0.1:{server.server_port}", squeue_status)
        server.shutdown()
    print("ok: the scaler refuses the pool, whether or not Slurm answers")
