#!/usr/bin/python3
"""One pod of island.yaml without Kubernetes: its sidecar's configuration, command and probes and its preStop hooks, with folders for
volumes and a loopback address for the pod's. IMAGE=DIR: with the programs of that root file system, as the image's user."""
import http.client
import json
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event
from typing import List, Optional

import yaml

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[1] / "tests/e2e"))

from harness import BUILD, DemoEngine, Failed, Fleet, Host, Json, main, run, series  # noqa: E402
from gated import Front  # noqa: E402

POLICY, REGION, IMAGE = "my-model", "us-east", os.environ.get("IMAGE")
POD_NAME = "rollout-".ljust(249, "x") + "-100"  # the longest that Kubernetes allows
ENTER = """root=$1 lab=$2; shift 2
mount -o bind,ro $root $root; mount --rbind /dev $root/dev; mount --rbind /proc $root/proc
mount -t tmpfs tmpfs $root/tmp; mount --mkdir --bind $lab $root$lab
exec chroot --userspec 7600:7600 $root "$@"
"""


class Pod:
    def __init__(self, host: Host) -> None:
        self.host, self.fleet, self.ip = host, host.fleet, host.address
        text = (HERE / "island.yaml").read_text().replace("127.0.0.1", host.address)
        for path, folder in {"/var/lib/godwit": host.state, "/run/godwit": host.sockets, "/etc/godwit": host.dir,
                             "/run/credentials": host.dir}.items():
            assert f"mountPath: {path}" in text
            text = text.replace(path, str(folder))
        kinds = {doc["kind"]: doc for doc in yaml.safe_load_all(text)}
        host.conf.write_text(kinds["ConfigMap"]["data"]["godwit.conf"])
        spec = kinds["StatefulSet"]["spec"]["template"]["spec"]
        self.sidecar, self.engine = spec["initContainers"][0], spec["containers"][0]
        self.gate: int = kinds["Service"]["spec"]["ports"][0]["port"]
        self.headers = {"Content-Type": "application/json"}
        for key in host.state.iterdir():
            key.unlink()
        if IMAGE:
            run(["chown", "-R", "7600:7600", str(self.fleet.root)])

    def command(self, argv: List[str]) -> List[str]:
        fields = {"status.podIP": self.ip, "metadata.name": POD_NAME}
        env = [f"{e['name']}={e.get('value') or fields[e['valueFrom']['fieldRef']['fieldPath']]}" for e in self.sidecar["env"]]
        if IMAGE:
            return ["unshare", "--mount", "sh", "-ec", ENTER, "-", IMAGE, str(self.fleet.root), "env", "PATH=/usr/sbin:/usr/bin", *env, *argv]
        return ["env", f"PATH={BUILD}/src/daemon:{BUILD}/tools:/usr/bin:/bin", *env, *argv]

    def status(self, port: int, path: str, body: Optional[Json] = None) -> int:
        c = http.client.HTTPConnection(self.ip, port, timeout=60)
        try:
            c.request("POST" if body else "GET", path, json.dumps(body) if body else None, self.headers)
            reply = c.getresponse()
            reply.read()
            return reply.status
        except ConnectionRefusedError:
            return 0
        finally:
            c.close()

    def passes(self, probe: str) -> bool:
        return self.status(**self.sidecar[f"{probe}Probe"]["httpGet"]) == 200

    def complete(self) -> int:
        return self.status(self.gate, "/v1/completions", {"prompt": "2+2=", "max_tokens": 2})

    def start(self) -> None:
        self.host.process.start(self.command(self.sidecar["command"]))
        self.fleet.wait("the startup probe passes", 60, lambda: self.passes("startup"))

    def pre_stop(self, container: Json) -> int:
        return run(self.command(container["lifecycle"]["preStop"]["exec"]["command"])).returncode


class HeldEngine(DemoEngine):
    """Its requests stay under way until `go` is set."""

    asked, go = Event(), Event()

    def ask(self, request: str = "gen 0", seconds: float = 30, may_fail: bool = False) -> Json:
        self.asked.set()
        self.go.wait(60)
        return super().ask(request, seconds, may_fail)


def check(holds: bool, what: str) -> None:
    if not holds:
        raise Failed(f"not so: {what}")
    print(f"- {what}")


def end(pod: Pod, engine: HeldEngine) -> None:
    engine.go.clear()
    engine.asked.clear()
    with ThreadPoolExecutor(3) as pool:
        request = pool.submit(pod.complete)
        pod.fleet.wait("a request is under way", 60, engine.asked.is_set)
        hooks = [pool.submit(pod.pre_stop, c) for c in (pod.sidecar, pod.engine)]
        pod.fleet.wait("the pod is not ready", 60, lambda: not pod.passes("readiness"))
        check(pod.complete() == 503 and pod.passes("liveness"), "told to end, it refuses new requests and stays alive")
        check(not any(h.done() for h in hooks), "both hooks wait for the request under way")
        engine.go.set()
        check(request.result() == 200 and not any(h.result() for h in hooks), "which is answered; then they end")
    pod.host.stop()


def test() -> None:
    with Fleet(regions=[REGION], policies=[POLICY]) as fleet:
        trainer, host = fleet.trainer, fleet.add_host("pod", REGION)
        first, second = series("lr1e-6/bf16", 2)
        fleet.start_first(trainer)
        host.token = host.dir / "godwit.token"
        fleet.invite(host, trainer)
        pod = Pod(host)
        pod.start()
        check(pod.passes("liveness") and not pod.passes("readiness"), "the sidecar joins; without an engine it is alive and not ready")
        name = host.json("config", "show")["host"]["name"]
        check(name.startswith(f"{REGION}-rollout-") and name.endswith("-100"), "its name keeps the region and the pod's ordinal")
        trainer.publish(POLICY, first)
        engine = HeldEngine(host, host.state / "checkpoints" / POLICY / "CURRENT")
        fleet.wait("a checkpoint is there", 60, engine.checkpoint.exists)
        engine.go.set()
        engine.start()
        Front((host.address, 8000), engine)
        fleet.wait("the pod is ready", 60, lambda: pod.passes("readiness"))
        check(pod.complete() == 200, "ready, it answers at the Service's port")
        end(pod, engine)
        pod.ip = fleet.address(REGION, 99)
        host.token.write_text("no longer valid")
        (host.dir / "gate.token").write_text("the-token-of-the-service")
        (host.dir / "gate.token").chmod(0o440)
        os.chown(host.dir / "gate.token", host.dir.stat().st_uid, -1)
        pod.start()
        trainer.publish(POLICY, second)
        fleet.wait("the pod serves the next version", 60, lambda: host.served() == 1 and pod.passes("readiness"))
        check(not (host.sockets / "drained").exists(), "it comes back under another address, without a token")
        check(pod.complete() == 401, "with gate.token in the secret, its gate asks for that token")
        pod.headers["Authorization"] = "Bearer the-token-of-the-service"
        check(pod.complete() == 200, "and accepts it")


if __name__ == "__main__":
    main(test)
