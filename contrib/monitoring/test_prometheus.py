#!/usr/bin/python3
"""The files of this folder under Debian's promtool and Prometheus, with real daemons. Only the targets, the intervals and how
long an alert is pending are changed."""
from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any
from urllib.parse import quote

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[1] / "tests/e2e"))
from harness import BUILD, POLICY, Fleet, Process, ask, body_of, damage_weights, fetch, main  # noqa: E402
from debian import program  # noqa: E402

RULES = (HERE / "alerts.yml").read_text()


def promtool(*args: str, text: bytes = b"") -> None:
    subprocess.run([program("promtool", BUILD, "prometheus"), *args], cwd=HERE, input=text, check=True)


class Prometheus:
    def __init__(self, fleet: Fleet) -> None:
        self.address = f"{fleet.forwarder.address}:17605"
        (fleet.root / "prometheus.yml").write_text((HERE / "prometheus.yml").read_text().replace("15s", "1s"))
        (fleet.root / "alerts.yml").write_text(re.sub(r"for: \w+", "for: 0s", RULES))
        (fleet.root / "targets.yml").write_text(json.dumps([{"targets": [h.monitor], "labels": {"region": h.region}} for h in fleet.hosts]))
        process = Process("prometheus", fleet.logs / "prometheus.log")
        process.start([program("prometheus", BUILD), f"--config.file={fleet.root}/prometheus.yml", f"--storage.tsdb.path={fleet.root}/tsdb",
                       f"--web.listen-address={self.address}", "--scrape.discovery-reload-interval=200ms"])
        fleet.others.append(process)
        fleet.at_end.callback(process.kill)
        fleet.wait("Prometheus is ready", 60, lambda: "Server is ready" in process.log.read_text())

    def api(self, path: str) -> Any:
        r = fetch(self.address, f"/api/v1/{path}")
        assert r.status == 200, (path, r.body)
        return r.json()["data"]

    def values(self, expression: str) -> list[float]:
        expression = re.sub(r"\$(region|policy)", ".*", expression).replace("$__rate_interval", "5m")
        return [float(s["value"][1]) for s in self.api(f"query?query={quote(expression)}")["result"] if s["value"][1] != "NaN"]

    def firing(self) -> set[tuple[str, str]]:
        return {(a["labels"]["alertname"], a["labels"]["region"]) for a in self.api("alerts")["alerts"] if a["state"] == "firing"}


def files() -> None:
    promtool("check", "config", "prometheus.yml")
    promtool("check", "rules", "alerts.yml")
    promtool("test", "rules", "alerts_test.yml")
    alerts = re.findall(r"alert: (\w+)", RULES)
    assert alerts == re.findall(r'alertname="(\w+)"', (HERE / "alerts_test.yml").read_text()), "an alert without a test"
    assert RULES.count("remedy:") == len(alerts)


def dashboard(m: Fleet, p: Prometheus) -> None:
    """And the series that the alerts read: a rule on a misspelt one would pass its test and never fire."""
    panels = {x["title"]: [t["expr"] for t in x.get("targets", [])] for x in json.loads((HERE / "dashboard.json").read_text())["panels"]}
    expressions = sum(panels.values(), [])
    for e in expressions + re.findall(r"\b(?:godwit|process)_\w+(?:\{.*?\})?", RULES):
        m.wait(f"there is data for {e}", 60, lambda: p.values(e))
    for title, value in {"Newest version": 1, "Hosts on the newest version": 1, "Daemons down": 0}.items():
        m.wait(f"{title} is {value}", 60, lambda: p.values(panels[title][0]) == [value])
    print(f"{len(expressions)} expressions of the dashboard have data")
    m.wait("the number of wanted islands has one value", 60, lambda: len(p.values("godwit_pool_wanted_islands")) == 1)


def alerts(m: Fleet, p: Prometheus) -> None:
    """The machine's own disk and speed are not ours to choose."""
    m.wait("no alert fires", 60, lambda: {name for name, _ in p.firing()} <= {"GodwitDiskFilling", "GodwitPausesLong"})
    island = m.islands[0]
    damage_weights(m.scripted[island].process)
    island.call("scrub", ok=(4, 6))
    m.scripted[island].stop()
    m.trainer.kill()
    wanted = {("GodwitWeightsDamaged", "us"), ("GodwitNotReady", "us"), ("GodwitHeadStale", "us"), ("GodwitDaemonDown", "eu")}
    m.wait(f"{wanted} fire", 60, lambda: wanted <= p.firing())
    assert {r["health"] for r in p.api("rules")["groups"][0]["rules"]} == {"ok"}
    print(f"firing: {sorted(p.firing())}")


def test() -> None:
    program("prometheus", BUILD)
    with Fleet(regions=["eu", "us"]) as m:
        m.start_monitored("us-1", head_expiry="3s")
        p, gate = Prometheus(m), m.gates[m.islands[0]]
        m.open_gates()
        files()
        m.wait("both are scraped", 60, lambda: p.values("sum(up)") == [2])
        m.advance()
        assert ask(gate, body_of("")).status == 200
        dashboard(m, p)
        for reply in [h.get("/metrics") for h in m.hosts] + [ask(gate, path="/metrics", method="GET")]:
            promtool("check", "metrics", text=reply.body)
        alerts(m, p)


main(test)
