"""Debian's headless Chromium with one tab, over the DevTools protocol on a pipe: it ends when the pipe closes."""
from __future__ import annotations

import base64
import json
import re
import select
import subprocess
from pathlib import Path
from typing import Any

from harness import BUILD, Failed, tail, wait_for

# Its sandbox does not run as root, and it is shown only our own page.
COMMAND = ('exec chromium-headless-shell --no-sandbox --disable-gpu --disable-dev-shm-usage --no-proxy-server '
           '--remote-debugging-pipe --user-data-dir="$0" 3<&0 4>&1 </dev/null >&2')
VIEWS = [(1280, "light"), (375, "dark"), (375, "light"), (1280, "dark")]
# What stands out of the window, or out of its section.
OUTSIDE = """[...document.querySelectorAll("body *")].filter(e => e.checkVisibility() && e.getBoundingClientRect().right >
    (e.closest("section")?.getBoundingClientRect().right ?? innerWidth) + 1).map(e => e.outerHTML.slice(0, 80))"""


class Browser:
    def __init__(self, folder: Path) -> None:
        self.log = folder / "chromium.log"
        with self.log.open("wb") as log:
            self.popen = subprocess.Popen(["sh", "-c", COMMAND, folder / "chromium"], stdin=subprocess.PIPE,
                                          stdout=subprocess.PIPE, stderr=log, bufsize=0)
        self.calls, self.unread = 0, b""
        self.tab: dict[str, str] = {}
        self.requests: list[str] = []
        self.origins: list[str] = []
        self.errors: list[Any] = []  # exceptions, and what the page's policy forbade
        self.tab = self.call("Target.attachToTarget", flatten=True, **self.call("Target.createTarget", url="about:blank"))
        for domain in ("Network", "Runtime", "Log"):
            self.call(f"{domain}.enable")

    def close(self) -> None:
        self.popen.communicate(timeout=60)

    def read(self) -> Any:
        assert self.popen.stdout
        while b"\0" not in self.unread:
            more = select.select([self.popen.stdout], [], [], 120)[0] and self.popen.stdout.read(1 << 20)
            if not more:
                raise Failed(f"Chromium does not answer:\n{tail(self.log)}")
            self.unread += more
        message, self.unread = self.unread.split(b"\0", 1)
        return json.loads(message)

    def call(self, method: str, **params: Any) -> Any:
        assert self.popen.stdin
        self.calls += 1
        self.popen.stdin.write(json.dumps({"id": self.calls, "method": method, "params": params, **self.tab}).encode() + b"\0")
        while (m := self.read()).get("id") != self.calls:
            event, about = m["method"], m["params"]
            if event == "Network.requestWillBeSent":
                self.requests.append(about["request"]["url"])
            elif event == "Runtime.exceptionThrown" or (event == "Log.entryAdded" and about["entry"]["level"] == "error"
                                                        and about["entry"]["source"] != "network"):
                self.errors.append(about)
        assert "result" in m, m
        return m["result"]

    def js(self, expression: str) -> Any:
        r = self.call("Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in r, r
        return r["result"].get("value")

    def texts(self, selector: str) -> list[str]:
        """Of the elements that can be seen."""
        return list(self.js(f"[...document.querySelectorAll({selector!r})].filter(e => e.checkVisibility()).map(e => e.textContent)"))

    def wait(self, selector: str, words: str) -> None:
        try:
            wait_for(f"{selector} says '{words}'", 60, lambda: self.errors or words in "".join(self.texts(selector)), [], 0.1)
        except Failed as e:
            raise Failed(f"{e}\nthe page says: {self.js('document.body.innerText')}") from None
        assert not self.errors, self.errors

    def view(self, width: int, scheme: str) -> None:
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=900, deviceScaleFactor=1, mobile=False)
        self.call("Emulation.setScrollbarsHidden", hidden=True)
        self.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
        self.js("new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))")

    def screenshot(self, file: Path) -> None:
        clip = {**self.call("Page.getLayoutMetrics")["cssContentSize"], "scale": 1}
        shot = self.call("Page.captureScreenshot", clip=clip, captureBeyondViewport=True, optimizeForSpeed=True)
        file.parent.mkdir(exist_ok=True)
        file.write_bytes(base64.b64decode(shot["data"]))

    def open(self, address: str, query: str = "") -> None:
        self.origins.append(f"http://{address}/")
        self.call("Page.navigate", url=self.origins[-1] + query)

    def look(self, name: str, views: int = 2) -> None:
        """Keeps screenshots, and checks the layout, the text and the requests of the status page."""
        for width, scheme in VIEWS[:views]:
            self.view(width, scheme)
            self.screenshot(BUILD / "screenshots" / f"{name}-{width}-{scheme}.png")
            assert self.js("document.documentElement.scrollWidth") <= width and not self.js(OUTSIDE), (name, width, self.js(OUTSIDE))
            red = int(re.findall(r"\d+", self.js("getComputedStyle(document.body).backgroundColor"))[0])
            assert (red < 128) == (scheme == "dark")
        assert not (wrong := re.findall(r".{30}(?:NaN|undefined|null|Infinity|false|\[object)", self.js("document.querySelector('main').innerHTML"))), wrong
        assert not self.errors, self.errors
        assert self.requests and all(url.startswith(("data:", *self.origins)) for url in self.requests), self.requests
        self.view(*VIEWS[0])

    def rows(self, table: str) -> list[list[str]]:
        return list(self.js(f"[...document.querySelectorAll('{table} tbody tr')].map(row => [...row.cells].map(cell => cell.textContent))"))
