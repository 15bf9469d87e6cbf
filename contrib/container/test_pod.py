#!/usr/bin/python3
"""One pod of island.yaml without Kubernetes: its containers' commands, users and mounts, its probes and its termination, with
directories for volumes, a loopback address for the pod's, and the mock as SGLang. IMAGE=DIR: with the daemon of that root file system."""
import http.client
import json
import os
import re
import shutil
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import List, Optional

import yaml

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[1] / "tests/e2e"))

from harness import BUILD, GODWIT, TOP, Failed, Fleet, Host, Json, Process, free_port, install_mock, main, run, series  # noqa: E402
from harness.serving import get  # noqa: E402

POLICY, REGION, IMAGE = "my-model", "us-east", os.environ.get("IMAGE")
POD_NAME = "rollout-".ljust(249, "x") + "-100"  # the longest that Kubernetes allows
ENTER = """root=$1 lab=$2; shift 2
mount -o bind,ro $root $root; mount --rbind /dev $root/dev; mount --rbind /proc $root/proc
mount -t tmpfs tmpfs $root/tmp; mount --mkdir --bind $lab $root$lab
exec chroot --userspec 7600:7600 $root "$@"
"""
READ_ONLY = 'while [ "$1" != -- ]; do mount -o bind,ro "$1" "$1"; shift; done; shift; exec "$@"'
DAEMON_USER = 7600  # of the image
HANDOVER_S, ENGINE_END_S, DAEMON_END_S = 5, 30 + 15, 5  # from proto/TIMEOUTS.md


def as_user(user: int, group: int, further_group: int) -> List[str]:
    return ["setpriv", f"--reuid={user}", f"--regid={group}", f"--groups={further_group}", "--pdeathsig=keep"]


class Pod:
    def __init__(self, host: Host) -> None:
        self.host, self.fleet, self.ip, self.cache = host, host.fleet, host.address, host.fleet.root / "cache"
        self.engine_url = f"http://127.0.0.1:{free_port()}"
        text = (HERE / "island.yaml").read_text().replace("127.0.0.1:8000", self.engine_url.removeprefix("http://"))
        for path, folder in {"/var/lib/godwit": host.state, "/run/godwit": host.sockets, "/etc/godwit": host.dir,
                             "/run/credentials": host.dir, "/cache": self.cache}.items():
            assert f"mountPath: {path}" in text
            text = text.replace(path, str(folder))
        kinds = {doc["kind"]: doc for doc in yaml.safe_load_all(text)}
        host.conf.write_text(kinds["ConfigMap"]["data"]["godwit.conf"])
        self.spec = kinds["StatefulSet"]["spec"]["template"]["spec"]
        self.sidecar, self.engine = self.spec["initContainers"][0], self.spec["containers"][0]
        self.gate: int = kinds["Service"]["spec"]["ports"][0]["port"]
        self.headers = {"Content-Type": "application/json"}
        self.serve = Process("engine", self.fleet.logs / "engine.log")
        self.fleet.others.append(self.serve)
        self.fleet.at_end.callback(self.abort)
        for key in host.state.iterdir():
            key.unlink()
        self.image = SimpleNamespace(home=self.cache, env={"PYTHONDONTWRITEBYTECODE": "1"})
        install_mock(self.image, "sglang")
        self.image.env["PYTHONPATH"] += f":{TOP}/contrib/engines"
        run([self.fleet.tools.engine])  # libtool links it at its first run, which the engine's user could not do.
        self.group = self.spec["securityContext"]["fsGroup"]
        self.has_users = not os.geteuid() and not run([*self.as_engine_user(), "test", "-x", str(GODWIT), "-a", "-r", __file__]).returncode
        if self.has_users or IMAGE:
            self.give_volumes_to_group()

    def give_volumes_to_group(self) -> None:
        """As with fsGroup, root owns each volume, and its group may write there."""
        self.fleet.root.chmod(0o755)
        run(["chown", "-R", f"{DAEMON_USER}:{self.group}", str(self.host.dir)])
        self.host.dir.chmod(0o755)
        for volume in self.host.state, self.host.sockets, self.cache:
            os.chown(volume, 0, self.group)
            volume.chmod(0o2775)

    def environment(self, container: Json) -> List[str]:
        fields = {"status.podIP": self.ip, "metadata.name": POD_NAME}
        return [f"{e['name']}={e.get('value') or fields[e['valueFrom']['fieldRef']['fieldPath']]}" for e in container["env"]]

    def in_sidecar(self, argv: List[str]) -> List[str]:
        env = self.environment(self.sidecar)
        if IMAGE:
            return ["unshare", "--mount", "sh", "-ec", ENTER, "-", IMAGE, str(self.fleet.root), "env", "PATH=/usr/sbin:/usr/bin", *env, *argv]
        user = as_user(DAEMON_USER, DAEMON_USER, self.group) * self.has_users
        return [*user, "env", f"PATH={BUILD}/src/daemon:{BUILD}/tools:/usr/bin:/bin", *env, *argv]

    def as_engine_user(self) -> List[str]:
        """Without runAsGroup, a user whom the image does not know has the group 0."""
        read_only = [mount["mountPath"] for mount in self.engine["volumeMounts"] if mount.get("readOnly")]
        return ["unshare", "--mount", "sh", "-ec", READ_ONLY, "-", *read_only, "--",
                *as_user(self.engine["securityContext"]["runAsUser"], 0, self.group)]

    def in_engine(self, argv: List[str]) -> List[str]:
        return [*self.as_engine_user() * self.has_users, "env", "-C", str(self.cache), f"PATH={BUILD}/tools:/usr/bin:/bin",
                *(f"{name}={value}" for name, value in self.image.env.items()), *self.environment(self.engine), *argv]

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

    def complete(self, **more: object) -> int:
        return self.status(self.gate, "/v1/completions", {"prompt": "2+2=", "max_tokens": 2, **more})

    def start_sidecar(self) -> None:
        self.host.process.start(self.in_sidecar(self.sidecar["command"]))
        self.fleet.wait("the startup probe passes", 60, lambda: self.passes("startup"))

    def start_engine(self) -> None:
        self.serve.start(self.in_engine(self.engine["command"]))

    def await_start(self, number: int) -> Path:
        """Returns the directory that the engine was started on."""
        self.fleet.wait(f"start {number} of the engine makes the pod ready", 60,
                        lambda: self.serve.text().count("godwit: serving") == number and self.passes("readiness"))
        return Path(get(self.engine_url)["words"][1])

    def abort(self) -> None:
        self.serve.send(signal.SIGINT)
        if self.serve.running():
            self.serve.stop(60)


def check(holds: bool, what: str) -> None:
    if not holds:
        raise Failed(f"not so: {what}")
    print(f"- {what}")


def with_tokenizer(version: Path, copy: Path, word: str) -> Path:
    shutil.copytree(version, copy)
    (copy / "tokenizer.json").write_text(json.dumps({"model": {"vocab": {word: 0}}}))
    return copy


def check_users(pod: Pod) -> None:
    if not pod.has_users:
        print("SKIP: the containers' users and read-only mounts need root, and a build that other users can read")
        return
    check(run(pod.in_engine(["cat", str(pod.host.state / "host.key")])).returncode, "the engine's user cannot read the host's key")
    for words in ["drain"], ["config", "reload"], ["scrub"]:
        said = run(pod.in_engine(["godwit", *words, "--run", str(pod.host.sockets)])).stderr
        check("serve.group allows only" in said, f"nor run `godwit {' '.join(words)}`")


def terminate(pod: Pod) -> None:
    """The kubelet sends SIGTERM to the main container, and to a sidecar when that has ended."""
    stop_wait_s = int(re.search(r"stop_wait = (\d+)s", pod.host.conf.read_text())[1])
    check(pod.spec["terminationGracePeriodSeconds"] >= stop_wait_s + HANDOVER_S + ENGINE_END_S + DAEMON_END_S,
          "the grace period has time for the drain and for both containers")
    with ThreadPoolExecutor(1) as pool:
        request = pool.submit(pod.complete, hold=True)
        pod.fleet.wait("a request is under way", 60, lambda: get(pod.engine_url)["running"])
        pod.serve.send(signal.SIGTERM)
        pod.fleet.wait("the pod is not ready", 60, lambda: not pod.passes("readiness"))
        check(pod.complete() == 503 and pod.passes("liveness"), "told to end, it refuses new requests and stays alive")
        get(f"{pod.engine_url}/release")
        check(request.result() == 200, "it answers the request that was under way")
    check(pod.serve.popen.wait(60) == 0 and pod.passes("liveness"), "then the engine's container ends, before the sidecar")
    pod.serve.popen = None
    pod.host.stop()


def test() -> None:
    with Fleet(regions=[REGION], policies=[POLICY]) as fleet:
        trainer, host = fleet.trainer, fleet.add_host("pod", REGION)
        first, second = series("lr1e-6/bf16", 2)
        fleet.start_first(trainer)
        trainer.publish(POLICY, with_tokenizer(first, fleet.root / "v0", "old"))
        host.token = host.dir / "godwit.token"
        fleet.invite(host, trainer)
        pod, current = Pod(host), host.state / "checkpoints" / POLICY / "CURRENT"
        pod.start_sidecar()
        check(pod.passes("liveness") and not pod.passes("readiness"), "the sidecar joins; without an engine it is alive and not ready")
        name = host.json("config", "show")["host"]["name"]
        check(name.startswith(f"{REGION}-rollout-") and name.endswith("-100"), "its name keeps the region and the pod's ordinal")
        fleet.wait("the model arrives while the engine's image is pulled", 60, lambda: host.log_has("version fetched"))
        pod.start_engine()
        check(pod.await_start(1).parent.name == ".stream" and pod.complete() == 200,
              "the engine starts from a stream, and answers at the Service's port")
        os.kill(get(pod.engine_url)["pid"], signal.SIGKILL)
        check(pod.await_start(2).parent.name == ".stream" and pod.complete() == 200, "one that dies is streamed again")
        check(not any(current.parent.glob("*")), "the model has been written only once")
        check_users(pod)
        trainer.publish(POLICY, with_tokenizer(first, fleet.root / "v1", "new"), as_is=True)
        check("new" in (pod.await_start(3) / "tokenizer.json").read_text() and host.served() == 1 and pod.complete() == 200,
              "a version with another tokenizer restarts the engine")
        terminate(pod)
        pod.ip = fleet.address(REGION, 99)
        host.token.write_text("no longer valid")
        (host.dir / "gate.token").write_text("the-token-of-the-service")
        (host.dir / "gate.token").chmod(0o440)
        os.chown(host.dir / "gate.token", host.dir.stat().st_uid, -1)
        pod.start_sidecar()
        pod.start_engine()
        pod.await_start(4)
        trainer.publish(POLICY, second)
        fleet.wait("the pod serves the next version", 60, lambda: host.served() == 2 and pod.passes("readiness"))
        print("- it comes back under another address, without a token")
        check(pod.complete() == 401, "with gate.token in the secret, its gate asks for that token")
        pod.headers["Authorization"] = "Bearer the-token-of-the-service"
        check(pod.complete() == 200, "and accepts it")


if __name__ == "__main__":
    main(test)
