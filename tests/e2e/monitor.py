#!/usr/bin/python3
"""The monitoring port of real daemons: probes, every family of metrics.def against what happened, drain, trace ids, one
query for many viewers, and a port that is taken."""
from __future__ import annotations

import contextlib
import os
import re
import socket
import struct
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Callable

from harness import POLICY, TOP, Asked, Failed, Fleet, Host, ask, body_of, damage_weights, fetch, in_order, main, run, samples

BEGAN, DAY = time.time(), 86400
BLOCK_HEADER_BYTES = 41  # before the bytes of an object that fits into one small block
P = f'policy="{POLICY}"'
Truth = dict[str, float | tuple[float, float]]  # a value, or its bounds


def near(value: float, by: float) -> tuple[float, float]:
    return value - by, value + by


def of_machine(h: Host) -> Truth:
    stat = Path(f"/proc/{h.process.pid}/stat").read_text().split()
    disk, resident = os.statvfs(h.state), int(stat[23]) * os.sysconf("SC_PAGESIZE")
    return {
        "process_start_time_seconds": (BEGAN, time.time()),
        "process_cpu_seconds_total": near((int(stat[13]) + int(stat[14])) / os.sysconf("SC_CLK_TCK"), 0.05),
        "process_resident_memory_bytes": (resident / 2, resident * 2),
        "godwit_log_dropped_lines_total": 0,
        "godwit_disk_size_bytes": disk.f_blocks * disk.f_frsize,
        "godwit_disk_available_bytes": near(disk.f_bavail * disk.f_frsize, 64 << 20),
    }


def families() -> list[tuple[str, str, str, str]]:
    """Name, type, labels and help of each row of the table."""
    text = re.sub(r'"\n\s+"', "", (TOP / "src/daemon/common/metrics.def").read_text())
    rows = re.findall(r'^GW_METRIC\((\w+), (\w+), "(.*?)",\s+"(.*)"\)$', text, re.M)
    assert len(rows) == text.count("\nGW_METRIC(")
    return rows


class Story(Fleet):
    def __init__(self) -> None:
        super().__init__(regions=["eu", "us"])
        self.start_monitored("us-1")
        self.host = self.islands[0]
        self.gate = self.gates[self.host]
        self.compared: set[str] = set()

    def advance(self) -> None:
        super().advance()
        served = f'godwit_policy_version{{{P},state="served"}}'
        self.wait("the metrics have the version", 60, lambda: self.host.scrape().get(served) == self.version)

    def agree(self, h: Host, truth: Callable[[], Truth]) -> None:
        """Both move, so they are read until they agree."""
        wrong: list[str] = []

        def compare() -> bool:
            bounds = {k: v if isinstance(v, tuple) else (v, v) for k, v in truth().items()}
            got = h.scrape()
            self.compared |= {re.sub(r"(_sum|_count|_bucket)?(\{.*)?$", "", k) for k in bounds}
            wrong[:] = [f"{k} is {got.get(k)}, not in {b}" for k, b in bounds.items() if k not in got or not b[0] <= got[k] <= b[1]]
            return not wrong

        try:
            self.wait(f"the metrics of {h.name} are true", 30, compare, every=0.2)
        except Failed as e:
            raise Failed("\n".join([str(e), *wrong])) from None

    def of_gate(self, **values: float | tuple[float, float]) -> Truth:
        return {f'godwit_gate_{k}{{gate="127.0.0.1:{self.gate}"}}': v for k, v in values.items()}

    def of_member(self, h: Host) -> Truth:
        status, version = h.must_status(), self.tools.call("--version").split()[1]
        members = h.json("mesh", "members")["members"]
        return {
            f'godwit_build_info{{version="{version}"}}': 1,
            f'godwit_host_info{{host="{h.name}",region="{h.region}",island="{h.island}"}}': 1,
            "godwit_store_objects": len(list(h.state.glob("objects/*/manifest"))),
            "godwit_store_bytes": near(sum(o["bytes"] for o in status["objects"] if o["have"]), 0),
            "godwit_root_version": 1,
            "godwit_root_expiry_timestamp_seconds": near(BEGAN + 365 * DAY, 600),
            "godwit_certificate_expiry_timestamp_seconds": next(m["expires_ns"] for m in members if m["name"] == h.name) // 10**9,
            f"godwit_head_expiry_timestamp_seconds{{{P}}}": near(status["policies"][0]["expires_ns"] / 1e9, 3),
            f"godwit_policy_stale{{{P}}}": 0,
            'godwit_members{state="alive"}': 2,
            "godwit_banned_peers": 0,
            "godwit_cloned_members": 0,
            **of_machine(h),
        }

    def of_trainer(self) -> Truth:
        last = self.published[-1]
        return {
            f"godwit_release_key_expiry_timestamp_seconds{{{P}}}": near(BEGAN + 90 * DAY, 600),
            f"godwit_publish_seconds_count{{{P}}}": len(self.published),
            f"godwit_publish_seconds_sum{{{P}}}": near(sum(p["took_s"] for p in self.published), 1e-4),
            f"godwit_publish_failures_total{{{P}}}": 1,
            f"godwit_published_bytes_total{{{P}}}": sum(p["object_bytes"] for p in self.published),
            f"godwit_patch_bytes{{{P}}}": last["object_bytes"],
            f"godwit_patch_changed_ratio{{{P}}}": near(65 / (512 * 1024 + 1), 1e-9),  # as harness/versions.py writes them
            **{f"godwit_pool_{k}{{{P}}}": v for k, v in dict(  # under load in pool_elastic.py
                wanted_islands=1,
                islands=1, ready_islands=1, waiting=0, in_flight=0, paused=0, requests_total=1, retries_total=0, reruns_total=0,
                continued_total=0, lost_total=0, ejected_islands=0, rollout_bytes_total=0).items()},
            f"godwit_pool_wire_bytes_total{{{P}}}": (100, 1000 * (time.time() - BEGAN)),  # Both sides send their state every second.
            **self.of_member(self.trainer),
        }

    def of_island(self) -> Truth:
        status, versions = self.host.must_status(), self.host.get("/ledger.json").json()["versions"]
        received = sum(o["rx_bytes"] for o in status["objects"])
        return {
            **{f'godwit_policy_version{{{P},state="{s}"}}': 1 for s in ("seen", "fetched", "staged", "served")},
            **{f'godwit_phase_seconds_count{{phase="{p}"}}': n for p, n in dict(fetch=2, verify=1, stage=1, apply=1).items()},
            'godwit_phase_seconds_sum{phase="apply"}': near(status["engine"]["last_apply_ms"] / 1e3, 1e-5),
            "godwit_pause_seconds_sum": near(status["engine"]["last_pause_ms"] / 1e3, 1e-5),
            "godwit_convergence_seconds_sum": near(versions[0]["serving_ms"]["max"] / 1e3, 1e-3),
            f"godwit_policy_chain_length{{{P}}}": 0,
            f"godwit_clock_skew_seconds{{{P}}}": (1e-6, 5),
            'godwit_peer_bytes_total{peer_region="eu",direction="received"}': received,
            'godwit_border_bytes_total{direction="received"}': received,
            'godwit_direct_bytes_total{direction="received"}':  # whole messages; more closely in lanes.py
                (0, received + BLOCK_HEADER_BYTES * len(status["objects"])),
            'godwit_discarded_bytes_total{why="duplicate"}': sum(o["duplicate_bytes"] for o in status["objects"]),
            'godwit_engines{state="serving"}': 1, "godwit_engine_up": 1, "godwit_ready": 1, "godwit_apply_failures_total": 0,
            'godwit_engine_weight_bytes{handling="in_place"}': status["engine"]["bytes_in_place"],  # exactly in following.py
            'godwit_engine_weight_bytes{handling="unverified"}': 0,
            **self.of_member(self.host),
        }

    def drain(self, *options: str, ok: int = 0) -> int:
        return int(self.host.json("drain", *options, ok=(ok,))["requests"])

    def endless(self, number: int, accept: str = "") -> Asked:
        asked = Asked(self.gate, body_of(f"id={number} rate=20", 10000, stream=True), accept)
        self.scripted[self.host].heard(f"took {number} ")
        return asked

    # What happens.

    def probes(self) -> None:
        assert self.host.get("/livez").status == self.trainer.get("/readyz").status == 200
        r = self.host.get("/readyz")
        assert r.status == 503 and b"no engine" in r.body, r
        assert self.host.get("/nothing").status == 404
        assert fetch(self.host.monitor, "/metrics", Host="evil.example").status == 403
        self.publish()
        self.start_scripted(self.host)
        self.wait("the host is ready", 60, lambda: self.host.get("/readyz").status == 200)

    def requests(self) -> None:
        with socket.create_connection(("127.0.0.1", self.gate)) as s:
            n = s.send(b"GET /livez HTTP/1.0\r\n")
            self.agree(self.host, lambda: self.of_gate(held_bytes=n, clients=1))
            s.send(b"\r\n")
            sent = len(s.makefile("rb").read())
        self.agree(self.host, lambda: self.of_gate(received_bytes_total=n + 2, sent_bytes_total=sent, held_bytes=0))
        bound, began = self.endless(1, "exact=0"), time.time()
        waits = Asked(self.gate, body_of(""), "min=1, wait=30s")
        self.agree(self.host, lambda: self.of_gate(running=1, waiting=1, engine_connections=1))
        parked = time.time()
        with ThreadPoolExecutor() as pool:
            publishing = pool.submit(self.advance)
            self.agree(self.host, lambda: {**self.of_gate(bound=1, version=0, newest_version=1),
                                           f'godwit_policy_version{{{P},state="staged"}}': 1})
            assert ask(self.gate, body_of("")).status == 200  # one version behind
            least = time.time() - parked
            bound.leave()
            publishing.result()
        assert waits.reply().status == 200 and ask(self.gate, body_of(""), "max=0").status == 409
        self.agree(self.host, lambda: {
            **self.of_gate(requests_total=5, admitted_total=3, ready=1, lag_versions_sum=1, lag_versions_count=3,
                           wait_seconds_sum=(least, time.time() - began)),
            f'godwit_gate_refused_total{{gate="127.0.0.1:{self.gate}",why="never"}}': 1})
        assert samples(ask(self.gate, path="/metrics", method="GET").body)["godwit_gate_admitted_total"] == 3

    def values(self) -> None:
        broken = self.root / "broken"
        broken.mkdir()
        (broken / "model.safetensors").write_bytes(struct.pack("<Q", 99))
        self.tools.refused(1, "broken", "seed", "publish", str(broken), "--run", str(self.trainer.sockets))
        assert ask(self.port, path="/livez", method="GET").status == 200
        self.agree(self.trainer, self.of_trainer)
        self.agree(self.host, self.of_island)

    def table(self) -> None:
        text = (self.trainer.get("/metrics").body + self.host.get("/metrics").body).decode()
        for name, kind, labels, help_text in families():
            assert f"# HELP {name} {help_text}\n# TYPE {name} {kind.lower()}\n" in text, name
            for sample in re.findall(rf"^{name}(?:_count)?(\{{.*\}})? ", text, re.M):
                pairs = re.findall(r'(\w+)="(.*?)"', sample)
                assert ",".join(k for k, _ in pairs) == labels, (name, sample)
                for k, v in pairs:
                    assert k in ("policy", "gate", "peer_region") or name.endswith("_info") or v in help_text, (name, k, v)

    def viewers(self) -> None:
        began = time.time()
        with ThreadPoolExecutor(12) as pool:
            docs = list(pool.map(lambda _: self.trainer.get("/health.json").json(), range(200)))
        queries = len({d["asked_ns"] for d in docs})
        assert queries <= 1 + (time.time() - began) / 2 and docs[0]["summary"]["hosts"] == 2, queries
        self.agree(self.trainer, lambda: {"godwit_monitor_queries_total": queries})
        print(f"  {len(docs)} requests, queries through the mesh: {queries}")
        assert self.trainer.get(f"/ledger.json?a=b&policy={POLICY}").json()["versions"][0]["version"] == 1
        assert {self.trainer.get(f"/health.json?policy=no{i}").status for i in range(20)} == {404}

    def drained(self) -> None:
        runs, waits = self.endless(2), Asked(self.gate, body_of(""), "min=9, wait=30s")
        self.agree(self.host, lambda: self.of_gate(waiting=1))
        assert self.drain("--timeout", "0", ok=5) == 1
        for r in (waits.reply(), ask(self.gate, body_of("")), self.host.get("/readyz"), ask(self.gate, path="/readyz", method="GET")):
            assert r.status == 503 and b"drained" in r.body, r
        with ThreadPoolExecutor() as pool, contextlib.closing(runs.http):
            draining = pool.submit(self.drain)
            self.advance()
            self.agree(self.host, lambda: {"godwit_draining": 1, "godwit_ready": 0, "godwit_held": 0, **self.of_gate(running=1)})
            assert any(h["draining"] for r in self.trainer.health(POLICY)["regions"] for i in r["islands"] for h in i["hosts"])
            assert not draining.done()
        assert draining.result() == 0
        self.drain("--undo")
        assert ask(self.gate, body_of("")).versions() == [2] and self.host.get("/readyz").status == 200

    def harm(self) -> None:
        runs = self.endless(3)
        damage_weights(self.scripted[self.host].process)
        self.host.call("scrub", ok=(4, 6))
        assert not runs.reply().whole
        self.agree(self.host, lambda: {'godwit_verify_failures_total{stage="weights"}': 1, **self.of_gate(ended_total=1, version=2, ready=1)})

    def traces(self) -> None:
        def traced(digit: str, body: bytes) -> int:
            return fetch(f"127.0.0.1:{self.gate}", "/v1/completions", body, traceparent=f"00-{digit * 32}-{'1' * 16}-01").status

        assert traced("a", body_of("", weight_version={"max_version": 0})) == 409
        with ThreadPoolExecutor() as pool:
            failing = pool.submit(traced, "b", body_of("id=4 rate=20", 10000))
            self.scripted[self.host].heard("took 4 ")
            self.scripted[self.host].stop()
        assert failing.result() == 502
        for event, digit in (("request_refused", "a"), ("request_failed", "b")):
            self.wait(event, 30, lambda: self.host.log_has(f"event={event}", f"trace_id={digit * 32}"))
        self.agree(self.host, lambda: {"godwit_engine_up": 0, "godwit_ready": 0, **self.of_gate(engine_failures_total=1)})

    def taken_ports(self) -> None:
        self.host.stop()
        self.agree(self.trainer, lambda: {'godwit_members{state="alive"}': 1})
        self.host.set("monitor", listen=self.trainer.monitor)
        self.host.write_conf()
        done = run([self.tools.godwitd, "--config", str(self.host.conf)])
        assert done.returncode and "monitor.listen: cannot listen" in done.stderr, done
        # Daemons of other tests may have the default port, or give it up just now: of two, one at least cannot have it.
        self.trainer.stop()
        for h in self.hosts:
            h.set("monitor", listen="127.0.0.1:7600")
            h.start()
        self.wait("a warning", 30, lambda: any(h.log_has("<4>", "event=monitor_missing") for h in self.hosts))


def test() -> None:
    with Story() as s:
        in_order(s.probes, s.requests, s.values, s.table, s.viewers, s.drained, s.harm, s.traces, s.taken_ports)
        names = {name for name, *_ in families()}
        assert s.compared == names, f"not compared with the truth: {names ^ s.compared}"
        print(f"{len(names)} families compared with the truth")


main(test)
