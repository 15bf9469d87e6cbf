#!/usr/bin/python3
"""The pool in a real cluster: few descriptors, a trainer that dies in a pause, allow-lists, new tokens, engines with an API
key, and the engines' metrics."""

from __future__ import annotations

import http.client
import re
from pathlib import Path

from harness import Asked, FaultyEngine, Fleet, ask, body_of, in_order, main, write

FILES, BUDGET, STRANGER = 256, 100_000, "127.0.0.9"
METRICS = """# HELP vllm:num_requests_running 99
vllm:num_requests_running{{engine="0",model_name="a }} b"}} 3.0
vllm:num_requests_running{{engine="1",model_name="m"}} 4.0
vllm:num_requests_waiting{{engine="0",model_name="m"}} 2.0
vllm:num_requests_waiting_by_reason{{engine="0",model_name="m",reason="capacity"}} 2.0
{padding}vllm:kv_cache_usage_perc{{engine="0",model_name="m"}} {usage}
vllm:num_preemptions_total{{engine="0",model_name="m"}} {preemptions}
vllm:generation_tokens_total{{engine="0",model_name="m"}} 1.5e+06
vllm:cache_config_info{{block_size="16",engine="0",{capacity}}} 1.0
"""
LOADS = (dict(usage=0.5, preemptions=5, capacity='kv_cache_size_tokens="3000"'),
         dict(usage=0.1, preemptions=6, capacity='num_gpu_blocks="125"'))


def report_load(server: FaultyEngine, **load: object) -> None:
    server.answers["/metrics"] = METRICS.format(padding="# other series\n" * 10000, **load).encode()


def put_secret(path: Path, text: str) -> str:
    new = path.with_suffix(".new")
    new.write_text(text + "\n")
    new.chmod(0o600)
    return str(new.replace(path))


class Story(Fleet):
    def __init__(self) -> None:
        super().__init__(policies=["p"])
        self.token, self.key, self.servers = self.root / "token", self.root / "key", []
        self.islands = [self.add_gated(name) for name in "ab"]
        for h, load in zip(self.islands, LOADS):
            server = FaultyEngine(model="fake")
            server.key, server.answers["/server_info"] = "first", {}
            report_load(server, **load)
            self.servers.append(server)
            self.at_end.callback(server.end)
            h.set("gate", engine=f"127.0.0.1:{server.server_port}", engine_key_file=put_secret(self.key, "first"),
                  allow="127.0.0.1", health="500ms")
        self.add_pool(allow="10.0.0.0/8, 127.0.0.0/29", token_file=put_secret(self.token, "the-first-pool-token"),
                      body_budget=str(BUDGET), root=str(self.root))
        self.trainer.set("limits", stall="2s")
        self.trainer.before = ["prlimit", f"--nofile={FILES}"]
        self.start_pool()

    def status_for(self, source: str, token: str = "", port: int = 0, path: str = "/v1/models") -> int:
        connection = http.client.HTTPConnection("127.0.0.1", port or self.port, 30, (source, 0))
        connection.request("GET", path, headers={"Authorization": f"Bearer {token}"} if token else {})
        return connection.getresponse().status

    def call(self, path: str, body: bytes = b"") -> None:
        reply = ask(self.port, body, path=path)
        assert reply.status == 200, reply

    def engine_series(self) -> dict[str, float]:
        """Found by the patterns that TRL uses."""
        text = ask(self.port, path="/metrics", method="GET").body.decode()
        return {**{name: float(value) for name, value in re.findall(r"^vllm:(\w+)\{.*\} (\S+)", text, re.M)},
                "capacity": sum(map(int, re.findall(r'^vllm:cache_config_info\{.*kv_cache_size_tokens="(\d+)"', text, re.M)))}

    def has_series(self, **wanted: float) -> None:
        self.wait(f"the pool's metrics have {wanted}", 60, lambda: wanted.items() <= self.engine_series().items())

    # The steps, in order.

    def listed_addresses_need_no_token(self) -> None:
        assert [self.status_for("127.0.0.7", token) for token in ("", "None")] == [200, 200]
        assert [self.status_for(STRANGER, token) for token in ("", "the-first-pool-token")] == [401, 200]
        gate = self.gates[self.islands[0]]
        assert [self.status_for(source, "any", gate) for source in ("127.0.0.1", STRANGER)] == [200, 403]
        assert self.status_for(STRANGER, "", gate, "/readyz") == 200

    def a_new_token_replaces_the_old_one(self) -> None:
        put_secret(self.token, "the-second-pool-token")
        self.wait("the new token works", 60, lambda: self.status_for(STRANGER, "the-second-pool-token") == 200)
        assert self.status_for(STRANGER, "the-first-pool-token") == 401
        put_secret(self.token, "")
        self.wait("the empty file is logged", 60,
                  lambda: self.status_for(STRANGER) == 401 and self.trainer.log_has("token_unreadable"))
        assert self.status_for(STRANGER, "the-second-pool-token") == 200

    def the_gates_send_the_engines_key(self) -> None:
        put_secret(self.key, "second")
        for server in self.servers:
            server.key, server.paths = "second", set()
        self.wait("the gates' own calls have the new key", 60,
                  lambda: all({"/health", "/metrics"} <= s.paths for s in self.servers))
        assert [ask(port, body_of("")).status for port in (self.port, *self.gates.values())] == [200] * 3
        assert ask(self.port, path="/server_info", method="GET").status == 200

    def the_engines_series_are_summed(self) -> None:
        self.has_series(num_requests_running=14, num_requests_waiting=4, capacity=5000, kv_cache_usage_perc=0.34,
                        num_preemptions_total=11, generation_tokens_total=3e6)
        report_load(self.servers[0], **LOADS[0] | {"preemptions": 1})  # as after a restart
        self.islands[1].drain()
        self.has_series(num_requests_running=7, capacity=3000, kv_cache_usage_perc=0.5, num_preemptions_total=12)
        self.islands[1].drain("--undo")
        self.wait_ready(2)

    def flood(self, asked: list[Asked]) -> None:
        """The pool is paused, and cannot hold all of these requests."""
        self.version += 1
        directory = write(self.root / f"v{self.version}", self.version)
        self.call("/update_weights_from_disk", f'{{"model_path": "{directory}", "note": "{"x" * 5000}"}}'.encode())
        assert self.status_for("127.0.0.1", path="/health") == 200
        waiting = self.metric("waiting")
        self.call("/resume")
        statuses = [a.reply().status for a in asked]
        assert set(statuses) <= {200, 429} and statuses.count(200) == waiting > 10, statuses

    def control_calls_get_in_when_descriptors_run_out(self) -> None:
        self.call("/pause")
        asked = [Asked(self.port, body_of("")) for _ in range(2 * FILES)]
        assert asked.pop().reply().error()["type"] == "QueueFull"
        self.flood(asked)

    def control_calls_get_in_when_the_budget_is_spent(self) -> None:
        self.call("/pause")
        asked = [Asked(self.port, body_of("x" * 2000)) for _ in range(BUDGET // 2000 + 5)]
        self.wait("all requests wait", 60, lambda: self.metric("waiting") == len(asked))
        self.flood(asked)

    def a_new_run_ends_a_forgotten_pause(self) -> None:
        running = Asked(self.port, body_of("", 3, hold=True), timeout=120)
        self.wait("an engine holds the request", 60, lambda: any(server.running for server in self.servers))
        pause = Asked(self.port, path="/pause?mode=wait", timeout=120)
        self.wait("the pause has waited for longer than limits.stall", 60,
                  lambda: ask(self.port, path="/waits", method="GET").json()["waits"], every=0.3)
        assert (self.pool_trouble() or [""])[0] != "pool_paused"  # Its time counts from the answer.
        for server in self.servers:
            server.release()
        assert running.reply().status == 200 and pause.reply().status == 200
        held = Asked(self.port, body_of(""), timeout=120)
        self.wait("health reports the pause", 100, lambda: (self.pool_trouble() or [""])[0] == "pool_paused", every=0.3)
        self.trainer.call("seed", "publish", str(write(self.root / "next", 0)), "--run-name", "next", "--policy", self.policy)
        assert held.reply().stamp() == (0, 0) and not self.metric("paused")
        self.wait("the report ends", 60, lambda: (self.pool_trouble() or [""])[0] != "pool_paused", every=0.3)


def test() -> None:
    with Story() as s:
        in_order(s.listed_addresses_need_no_token, s.a_new_token_replaces_the_old_one, s.the_gates_send_the_engines_key,
                 s.the_engines_series_are_summed, s.control_calls_get_in_when_descriptors_run_out,
                 s.control_calls_get_in_when_the_budget_is_spent, s.a_new_run_ends_a_forgotten_pause)


if __name__ == "__main__":
    main(test)
