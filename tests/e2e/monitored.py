"""A mesh whose hosts have monitoring ports: a trainer host with a pool, and islands with the fake engine behind a gate."""
from __future__ import annotations

import http.client
import os
import re
import sys
from pathlib import Path

from common import TOP

sys.path.insert(0, str(TOP / "tests/gate"))
from client import Reply  # noqa: E402
from mesh import Host, Json, Lab  # noqa: E402
from parts import Engine, free_port  # noqa: E402
from versions import write  # noqa: E402

POLICY, PORT = "tiny-rl", 17604
Samples = dict[str, float]  # by name and labels, as they stand in the text


def fetch(address: str, path: str, body: bytes | None = None, **headers: str) -> Reply:
    c = http.client.HTTPConnection(address, timeout=60)
    try:
        c.request("POST" if body else "GET", path, body, headers)
        r = c.getresponse()
        return Reply(r.status, {k.lower(): v for k, v in r.getheaders()}, r.read(), True)
    finally:
        c.close()


def port_of(h: Host) -> str:
    return f"{h.address}:{PORT}"


def get(h: Host, path: str) -> Reply:
    return fetch(port_of(h), path)


def samples(text: bytes) -> Samples:
    return {k: float(v) for k, v in (line.rsplit(" ", 1) for line in text.decode().splitlines() if line[0] != "#")}


def scrape(h: Host) -> Samples:
    return samples(get(h, "/metrics").body)


def families() -> list[tuple[str, str, str, str]]:
    """Name, type, labels and help of each row of the table."""
    text = re.sub(r'"\n\s+"', "", (TOP / "src/daemon/common/metrics.def").read_text())
    rows = re.findall(r'^GW_METRIC\((\w+), (\w+), "(.*?)",\s+"(.*)"\)$', text, re.M)
    assert len(rows) == text.count("\nGW_METRIC(")
    return rows


class Monitored:
    """All have joined; nothing is published. An island's name begins with its region's."""

    def __init__(self, lab: Lab, *islands: str, **publish: str) -> None:
        self.lab = lab
        self.published: list[Json] = []
        self.engines: dict[Host, Engine] = {}
        self.trainer = lab.add_host("trainer", lab.regions[0], publishes=lab.policies)
        self.trainer.set("publish", head_renew="1s", **publish)
        self.pool = free_port()
        self.trainer.set("pool", listen=f"127.0.0.1:{self.pool}", policy=POLICY)
        self.islands = [lab.add_host(name, name.rsplit("-", 1)[0], f"rollout-{name[-1]}", POLICY) for name in islands]
        self.gates, self.https = ({h: free_port() for h in self.islands} for _ in range(2))
        for h in lab.hosts:
            h.set("monitor", listen=port_of(h))
        lab.start_forwarder()
        lab.start_first(self.trainer)
        for h in self.islands:
            h.set("gate", listen=f"127.0.0.1:{self.gates[h]}", engine=f"127.0.0.1:{self.https[h]}", kind="vllm", drain="60s")
            lab.join(h, self.trainer)

    def publish(self) -> None:
        """One more version; returns when the engines serve it."""
        v = len(self.published)
        self.published.append(self.trainer.publish(POLICY, write(self.lab.root / f"v{v}", v)))
        served = f'godwit_policy_version{{policy="{POLICY}",state="served"}}'
        for h in self.engines:
            self.lab.wait(f"{h.name} serves version {v}", 60, lambda: scrape(h).get(served) == v)

    def serve(self) -> None:
        """Version 0, everywhere."""
        self.publish()
        for h in self.islands:
            current = h.state / "checkpoints" / POLICY / "CURRENT"
            self.lab.wait("a checkpoint to start from", 60, current.exists)
            self.engines[h] = Engine(self.lab.logs, "--socket", str(h.sockets / "godwitd.sock"), "--checkpoint", str(current),
                                     "--kind", "vllm", port=self.https[h])
            self.lab.at_end.callback(self.engines[h].stop)
            self.lab.wait(f"{h.name} is ready", 60, lambda: get(h, "/readyz").status == 200)

    def damage(self, h: Host) -> None:
        """Flips a bit of the engine's weights, and has the host find it."""
        memory = next(fd for fd in Path(f"/proc/{self.engines[h].pid}/fd").iterdir() if "godwit-weights" in os.readlink(fd))
        with memory.open("r+b") as f:
            os.pwrite(f.fileno(), bytes([os.pread(f.fileno(), 1, 4096)[0] ^ 1]), 4096)
        self.lab.tools.call("scrub", "--run", str(h.sockets), ok=(4, 6))
