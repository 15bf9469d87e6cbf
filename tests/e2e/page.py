#!/usr/bin/python3
"""The status page in Chromium: of a real mesh that is empty, well, harmed and gone; and of its documents enlarged to 10,000
hosts, and filled with hostile text. Screenshots stay in the build folder, under screenshots/."""
from __future__ import annotations

import json
import math
import signal
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from browser import Browser
from harness import Fleet, Json, damage_weights, in_order, main
from health_screen import Daemon, mixed_fleet

HOSTILE = "\"'></script><img src=x onerror=alert(1)>" + "W" * 200


def hosts_of(health: Json) -> list[Json]:
    return [h for r in health["regions"] for i in r["islands"] for h in i["hosts"]]


def enlarged(health: Json, ill: Json) -> Json:
    """10,000 hosts in 30 regions, each an island; some are behind, and one is as `ill`."""
    well, seeding = (next(h for h in hosts_of(health) if h["state"] == s) for s in ("serving", "seeding"))
    behind = {**well, "state": "fetching", "served": well["served"] - 1, "lag": 1}
    hosts = [{**(seeding if not n else ill if n == 7777 else behind if n % 30 > 25 and n % 7 < 2 else well), "name": f"gpu-{n}"}
             for n in range(10000)]
    regions = [{**health["regions"][0], "name": f"region-{r}",
                "flows": [{"from": f"region-{(r - 1) // 2}", "bytes": 5 * 10**9}] if r else [],
                "islands": [{"name": f"island-{i}", "hosts": [h]} for i, h in enumerate(hosts[r::30])]} for r in range(30)]
    rows = [{**health["fleet"]["islands"][0], "name": island["name"], "region": region["name"], "lag": h["lag"], "unhealthy": h["name"] == "gpu-7777"}
            for region in regions for island in region["islands"] for h in island["hosts"] if h["state"] != "seeding"]
    fleet = {**health["fleet"], "islands": rows, "groups": [{**health["fleet"]["groups"][0], "islands": len(rows)}]}
    return {**health, "healthy": False, "regions": regions, "fleet": fleet,
            "summary": {**health["summary"], "hosts": 10000, "answered": 10000, "engines": 9999, "troubled": 1, "max_lag": 1,
                        "serving_head": sum(h["state"] == "serving" for h in hosts)}}


def long_run(now_ns: int) -> Json:
    """The records of 608 steps, of which the older ones are merged. The fleet grows, and for a while the pool is away."""
    def record(version: int, steps: int) -> Json:
        islands, wave = min(16 + version // 80 * 12, 58), math.sin(version / 7)
        pool = {"rollout_wait_s": 1500 / islands + 3 * wave, "rollouts": 512, "staleness_mean": round(1.5 + 0.3 * wave, 2),
                "staleness_max": 3 + (wave > 0.8), "tokens_per_s": islands * (1000 + 40 * wave), "islands": islands,
                "wanted_islands": min(28 + version // 80 * 12, 64)}
        return {"run": "72" * 16, "version": version, "steps": steps, "complete": True, "published_ns": now_ns - (609 - version) * 9 * 10**10,
                "patch_bytes": 21 * 10**7, "encode_s": 1.9, "deliver_s": 2.4, "stage_s": 0.7, "pause_s": 0.2, "served_s": 5.5,
                "update_wait_s": 5.5, "step_s": 60 + pool["rollout_wait_s"], **(dict.fromkeys(pool) if 200 < version < 230 else pool)}

    return {"steps": [record(version, 4) for version in range(4, 513, 4)] + [record(version, 1) for version in range(513, 609)]}


def hostile(doc: Any) -> Any:
    if isinstance(doc, dict):
        return {k: v if k == "state" else hostile(v) for k, v in doc.items()}
    return [hostile(v) for v in doc] if isinstance(doc, list) else doc + HOSTILE if isinstance(doc, str) else doc


class Story(Fleet):
    def __init__(self) -> None:
        super().__init__(regions=["eu-west", "us-east", "ap-south"])
        self.start_monitored("eu-west-1", "us-east-2", "us-east-3", "ap-south-4")
        self.browser = Browser(self.root)
        self.at_end.callback(self.browser.close)
        self.page = self.trainer.get("/")

    def documents(self, answered: int) -> Json:
        docs: Json = {}

        def ask() -> bool:
            docs.update({name: self.trainer.get(f"/{name}.json").json() for name in ("host", "health", "ledger")})
            return bool(docs["health"]["summary"]["answered"] == docs["ledger"]["summary"]["answered"] == answered)

        self.wait(f"{answered} hosts answer", 60, ask)
        return docs

    def open_with(self, docs: Json, age_s: int = 0) -> None:
        """The daemon's page under its policy, with other documents."""
        page, bodies = self.page, {f"/{name}.json": json.dumps(doc).encode() for name, doc in docs.items()}

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.send_response_only(200)
                for name in ("content-type", "content-security-policy"):
                    self.send_header(name, page.headers[name])
                self.send_header("Age", str(age_s))
                self.end_headers()
                self.wfile.write(bodies.get(self.path, page.body))

        server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.browser.open(f"127.0.0.1:{server.server_port}")

    # What happens.

    def empty(self) -> None:
        self.browser.open(self.trainer.monitor, "?policy=nothing")
        self.browser.wait("#old", "does not know the requested policy")
        self.browser.open(self.trainer.monitor)
        self.browser.wait("h1", "Nothing is published")
        self.browser.look("empty", 1)

    def well(self) -> None:
        """The page is not loaded again: it follows by itself."""
        b = self.browser
        self.open_gates()
        for _ in range(6):
            self.advance()
        b.wait("h1", "Version 6 is served everywhere")
        b.wait("#timelines details:first-child summary", "v6" "4 of 4")
        b.wait("#pools", "The pool on trainer has 4 of 4 islands ready, 0 requests in flight and 0 waiting.")
        self.browser.look("well", 4)
        self.when_well = self.documents(answered=5)
        v, size = self.when_well["ledger"]["versions"][0], self.published[6]["object_bytes"]
        b.wait("#borders .row:first-child", f"{v['border_bytes'] / 2 / size:.2f}× {size} B")
        b.wait("#checks .row:first-child", "v6" "4 passed")
        b.wait("#map .island.good text:last-child", "v6" * 4)
        assert sorted(b.texts("#map .name")) == sorted(self.regions) and b.texts("#map .name")[0] == self.trainer.region
        self.wait("flows, pauses and three steps are drawn, and no warning", 60, lambda: (
            len(b.texts("#map .flow")) >= 2 and len(b.texts("#pauses rect")) == 6
            and len(b.texts("#timelines details:first-child rect")) == 3 and not b.texts("#old, #partial, #attention")))

    def harmed(self) -> None:
        b, (damaged, _, dead, stopped) = self.browser, self.islands
        damage_weights(self.scripted[damaged].process)
        damaged.call("scrub", ok=(4, 6))
        self.scripted[dead].stop()
        stopped.process.send(signal.SIGSTOP)
        b.js("document.querySelector('summary').click()")
        b.wait("#partial", "4 of 5 hosts answered")
        b.wait("#checks", "1 failed")
        b.wait("#troubles .bad", dead.name)
        b.wait("#troubles", stopped.name)
        b.wait("h1", "attention")
        assert len(b.texts("details table")) == 2
        self.when_harmed = self.documents(answered=4)
        self.browser.look("harmed")

    def gone(self) -> None:
        self.trainer.kill()
        self.browser.wait("#old", "The daemon does not answer. This page shows the state at")
        self.browser.look("gone", 1)
        self.open_with(self.when_well, age_s=600)
        self.browser.wait("#age", "10 min old")
        assert self.browser.texts("#old")

    def large(self) -> None:
        b, ledger = self.browser, self.when_well["ledger"]
        ill = next(h for h in hosts_of(self.when_harmed["health"]) if h["name"] == self.islands[2].name)
        versions = [{**v, "regions": v["regions"] * 10, "border_bytes": v["border_bytes"] * 10} for v in ledger["versions"]]
        self.open_with({**self.when_well, "health": enlarged(self.when_well["health"], ill), "ledger": {**ledger, "versions": versions}})
        b.wait("#head", "10,000 hosts in 30 regions")
        self.browser.look("large")
        elements = b.js("document.querySelectorAll('*').length")
        took_ms = b.js("{ const t = performance.now(); draw(); document.body.offsetHeight; performance.now() - t }")
        print(f"  10,000 hosts: {elements} elements, drawn in {took_ms:.0f} ms; the page is {len(self.page.body)} bytes")
        assert elements < 5000 and b.texts("#map path.bad")[0].startswith("1 island") and b.texts("#hosts td")[0] == "gpu-7777"
        b.js("document.getElementById('filter').focus()")
        b.call("Input.insertText", text="gpu-9876")
        assert b.texts("#hosts td:first-child") == ["gpu-9876"]
        b.js("document.querySelector('.region').dispatchEvent(new Event('click'))")
        assert b.texts("#more") == ["Show more of 334"]

    def sixty_four_islands_and_a_long_run(self) -> None:
        b, daemon = self.browser, Daemon(str(self.root))
        names, hosts = mixed_fleet()
        daemon.has(hosts)
        health = json.loads(daemon.says(4, "health", "--json"))
        self.open_with({**self.when_well, "health": health, "steps": long_run(health["asked_ns"])})
        b.wait("#run", "Run grpo 漢 (72727272) of policy p")
        b.look("sixty-four", 4)
        assert [row[0] for row in b.rows("#islands")] == [names[63], "crashed", names[1], "its host has not connected", "5 islands", names[0],
                                                          names[2], "53 islands", names[8], names[9]]
        assert b.rows("#islands")[7] == ["53 islands", "3 regions", "serving", "bf16", "v7", "53,000", "424", "106"]
        assert b.texts(".reading") == ["v608: 1.23 mean, 3 largest", "v608: 55,925 tokens/s", "now: 57 serving, 64 wanted"], b.texts(".reading")
        assert b.js("document.querySelector('#throughput .series').getAttribute('d')").count("M") == 2, "a gap is drawn over"
        assert b.texts("#times .row")[0] == "v608" "waited 34 % of 83 s", b.texts("#times .row")
        b.js("document.getElementById('size').scrollIntoView()")
        box = b.js("document.querySelector('#size svg').getBoundingClientRect().toJSON()")
        b.call("Input.dispatchMouseEvent", type="mouseMoved", x=box["x"] + 1, y=box["y"] + 50)
        b.wait("#staleness .reading", "v4: 1.66 mean")
        b.js("document.getElementById('all-islands').click()")
        assert {row[0] for row in b.rows("#islands")} >= set(names)

    def few_figures_and_a_rewind(self) -> None:
        """Only every other step has had rollouts. Version 513 is then published again, and the next one has rollouts."""
        b, health = self.browser, self.when_well["health"]
        none = dict.fromkeys(("staleness_mean", "staleness_max", "tokens_per_s", "rollout_wait_s"))
        steps = [step | none if i % 2 else step for i, step in enumerate(long_run(health["asked_ns"])["steps"][128:133])]
        rewound = [step | {"run": "73" * 16} for step in (steps[0], steps[1] | {"staleness_mean": 0.5, "staleness_max": 2}, steps[3])]
        self.open_with({**self.when_well, "steps": {"steps": steps + rewound}})
        b.wait("#staleness .reading", "v514: 0.5 mean, 2 largest")
        b.look("sparse")
        assert (len(b.texts("#staleness .point.limit")), len(b.texts("#staleness .point")), len(b.texts("#size .point"))) == (3, 6, 0)
        assert {"versions, in the step to v514; largest 2", "to v516; 5.5 s for the update"} <= set(b.texts("#figures .soft"))
        assert b.texts("#times .row > :first-child")[:-1] == ["v516", "v514", "v513"] and "v513 before a rewind" in b.texts("#size text")
        # The README's walk-through publishes before its island starts, and sends a rollout only after that.
        self.open_with({**self.when_well, "steps": {"steps": [step | none | {"islands": 0} for step in steps]}})
        b.wait("#staleness", "appear here when the next version is published")
        b.look("first-steps", 1)
        assert b.texts("#size .reading")[0].startswith("now: 4 serving") and "these times include a start" in b.texts("#times")[0]

    def two_jobs_train_adapters(self) -> None:
        b, health = self.browser, json.loads(json.dumps(self.when_well["health"]))
        for host in (host for region in health["regions"] for island in region["islands"] for host in island["hosts"]):
            host["adapters"] = [{"name": "math", "version": 516, "state": "loaded"}, {"name": "code", "version": 515, "state": "fetching"}]
        steps = [step | {"adapter": ("code", "math")[i % 2]} for i, step in enumerate(long_run(health["asked_ns"])["steps"][128:134])]
        self.open_with({**self.when_well, "health": health, "steps": {"steps": steps[:4], "abandoned": steps[5:]}})
        b.wait("#verdict", "Version 516 of the adapter math is served everywhere")
        b.look("adapters", 1)
        assert b.texts("#jobs a") == ["code v515", "math v516"] and b.texts("#times .row > :first-child")[:-1] == ["v516", "v514"]
        assert b.texts("#figures dd")[0] == "v516" and b.texts("#figures dd")[1].endswith("; 1 abandoned"), b.texts("#figures dd")
        b.js("document.getElementById('job-code').click()")
        b.wait("#verdict", "Version 515 of the adapter code is loaded on 0 of")
        assert b.texts("#times .row > :first-child")[:-1] == ["v515", "v513"]

    def lied_to(self) -> None:
        b = self.browser
        self.open_with(hostile(self.when_harmed))
        b.wait("#hosts", HOSTILE)
        b.js("document.querySelector('summary').click()")
        self.browser.look("hostile")
        assert b.js("document.images.length") == 0
        assert b.js("try { document.body.innerHTML = '<b>' } catch (e) { e.name }") == "TypeError", "the policy allows markup"


def test() -> None:
    with Story() as s:
        in_order(s.empty, s.well, s.harmed, s.gone, s.large, s.sixty_four_islands_and_a_long_run,
                 s.few_figures_and_a_rewind, s.two_jobs_train_adapters, s.lied_to)


main(test)
