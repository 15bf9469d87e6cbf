#!/usr/bin/python3
"""A gate that listens beyond loopback admits no other machine by default. It runs in a network namespace of its own, where a second
address of the loopback device stands for the other machine."""

from __future__ import annotations

import http.client
import subprocess
import sys
from pathlib import Path

from harness import Host, main, until
from harness.serving import ready_to_serve, serving

from wan.regions import Missing, enter_own_network  # isort: skip

GATE, OWN, OTHER = 8300, "127.0.0.1", "10.99.0.7"


def get(source: str, token: str = "", path: str = "/v1/models") -> tuple[int, str]:
    connection = http.client.HTTPConnection(source, GATE, 60, (source, 0))
    connection.request("GET", path, headers={"Authorization": f"Bearer {token}"} if token else {})
    reply = connection.getresponse()
    return reply.status, reply.read().decode()


def test() -> None:
    subprocess.run(["ip", "address", "add", f"{OTHER}/32", "dev", "lo"], check=True)
    with ready_to_serve() as user:
        log, host = user.home / "serve.log", Host(user, "gpu0")
        user.start(log, "serve", "--gate", f"0.0.0.0:{GATE}", "vllm")
        serving(log, 1)
        file = Path(user.json("config", "show", host.conf)["gate"]["token_file"])
        assert f"must send the token in {file}" in log.read_text() and file.stat().st_mode & 0o077 == 0
        assert [get(OTHER, token)[0] for token in ("", "another-token-than-that", file.read_text().strip())] == [401, 401, 200]

        # The first is the configuration that release 0.5.0 wrote. The second has a list without any entry.
        without_token = "".join(line for line in host.conf.read_text().splitlines(True) if not line.startswith("token_file"))
        for allow, expected in ("", 403), (",", 403), (f"{OWN}, {OTHER}", 200):
            host.conf.write_text(without_token + (f"[gate]\nallow = {allow}\n" if allow else ""))
            user.run("up", "--name", "gpu0")
            until("the gate is ready", lambda: get(OTHER, path="/readyz")[0] == 200)
            status, text = get(OTHER)
            assert status == expected and (status == 200 or "gate.allow" in text), (allow, status, text)
            assert get(OWN)[0] == 200


if __name__ == "__main__":
    try:
        enter_own_network()
    except Missing as missing:
        print(f"NOT RUN: {missing}")
        sys.exit(77)
    main(test)
