"""Kubernetes's real API server, etcd and controllers, with stand-ins for the kubelet and for KEDA."""

from __future__ import annotations

import base64
import json
import os
import re
import shutil
import signal
import ssl
import subprocess
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from .commands import Json
from .paths import BUILD
from .processes import descendants, stopped
from .stories import until

SERVER, METRICS_PORT, METRICS = "https://127.0.0.1:6443", 6444, "external.metrics.k8s.io"
CORE = "api/v1/namespaces/default"


class Kubernetes(ExitStack):
    """The caller must be in a network namespace of its own."""

    def __init__(self, programs: Path, directory: Path, env: Mapping[str, str]) -> None:
        super().__init__()
        self.programs, self.directory = programs, directory
        self.env = {**env, "PATH": f"{BUILD}/src/daemon:{BUILD}/tools:/usr/bin:/bin", "no_proxy": "*", "NO_PROXY": "*",
                    "KUBECONFIG": str(directory / "kubeconfig")}
        directory.mkdir()
        subprocess.run(["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=test", "-keyout", "key",
                        "-out", "cert", "-addext", "subjectAltName=IP:127.0.0.1"], cwd=directory, check=True, capture_output=True)
        (directory / "tokens").write_text("test,admin,admin,system:masters\n")
        (directory / "kubeconfig").write_text(json.dumps({
            "clusters": [{"name": "test", "cluster": {"server": SERVER, "certificate-authority": "cert"}}],
            "users": [{"name": "test", "user": {"token": "test"}}], "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}]}))
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(
            context=ssl.create_default_context(cafile=directory / "cert")))

    def start(self, name: str, *words: object, **env: str) -> subprocess.Popen[bytes]:
        with (self.directory / f"{name}.log").open("ab") as log:
            process = self.enter_context(subprocess.Popen(list(map(str, words)), env=self.env | env, cwd=self.directory, stdout=log,
                                                          stderr=log))
        self.callback(process.kill)
        return process

    def start_servers(self, has_tolerance: bool = False) -> None:
        """Without `has_tolerance`, the autoscaler ignores that field, as it does by default before Kubernetes 1.35."""
        def is_ready() -> bool:
            with suppress(OSError):
                return bool(self.call(CORE))
            return False

        gates = f"--feature-gates=HPAConfigurableTolerance={str(has_tolerance).lower()}"
        self.start("etcd", self.programs / "etcd", "--unsafe-no-fsync")
        self.start("api", self.programs / "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--bind-address=127.0.0.1",
                   "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none", "--tls-cert-file=cert",
                   "--tls-private-key-file=key",
                   "--token-auth-file=tokens", "--service-account-key-file=key", "--service-account-signing-key-file=key",
                   f"--service-account-issuer={SERVER}", "--service-cluster-ip-range=10.0.0.0/24", gates)
        until("the API server answers", is_ready, 300)
        self.start("controllers", self.programs / "kube-controller-manager", "--kubeconfig=kubeconfig", "--leader-elect=false",
                   "--secure-port=0", "--horizontal-pod-autoscaler-sync-period=1s", gates,
                   "--controllers=statefulset,horizontalpodautoscaling,garbagecollector,pvc-protection,serviceaccount")

    def call(self, path: str, method: str = "GET", body: Json | None = None) -> Json:
        headers = {"Authorization": "Bearer test", "Content-Type": f"application/{'merge-patch+' if method == 'PATCH' else ''}json"}
        request = urllib.request.Request(f"{SERVER}/{path}", json.dumps(body).encode() if body else None, headers, method=method)
        with self.opener.open(request, timeout=120) as reply:
            return json.load(reply)

    def kubectl(self, *words: str, stdin: str = "") -> None:
        subprocess.run([self.programs / "kubectl", *words], env=self.env, input=stdin, text=True, check=True, timeout=120)

    def items(self, kind: str) -> dict[str, Json]:
        return {item["metadata"]["name"]: item for item in self.call(f"{CORE}/{kind}")["items"]}

    def secret(self, name: str) -> dict[str, str]:
        return {key: base64.b64decode(value).decode() for key, value in self.items("secrets")[name]["data"].items()}


class Pod:
    """Runs the containers' commands and any preStop hooks, with directories for volumes and a loopback address for the pod's."""

    def __init__(self, cluster: Kubernetes, pod: Json, address: str) -> None:
        self.cluster, self.name, self.address = cluster, pod["metadata"]["name"], address
        self.directory = cluster.directory / self.name
        self.containers = pod["spec"]["initContainers"] + pod["spec"]["containers"]
        self.mounts = {mount["mountPath"]: self.directory / mount["name"] for c in self.containers for mount in c["volumeMounts"]}
        self.hooks: list[subprocess.Popen[bytes]] = []
        self.is_hung = self.is_ending = self.has_signalled = False
        self.engine_port = 8000 + int(address.rpartition(".")[2])  # The pods share one network namespace.
        for volume in pod["spec"]["volumes"]:
            (self.directory / volume["name"]).mkdir(parents=True)
            files = (cluster.items("configmaps")[volume["configMap"]["name"]]["data"] if "configMap" in volume else
                     cluster.secret(volume["secret"]["secretName"]) if "secret" in volume else {})
            for name, text in files.items():
                (self.directory / volume["name"] / name).touch(0o600)
                (self.directory / volume["name"] / name).write_text(self.localise(text))
        sidecar, engine = self.containers
        self.sidecar = self.run(sidecar, sidecar["command"])
        until("the startup probe passes", lambda: self.passes("startupProbe"))
        self.engine = self.run(engine, ["unshare", "--pid", "--mount-proc", "--kill-child", *engine["command"]])

    def localise(self, text: str) -> str:
        text = re.sub(r"\b8000\b", str(self.engine_port), text)
        return re.sub("|".join(self.mounts), lambda path: str(self.mounts[path[0]]), text).replace("127.0.0.1", self.address)

    def run(self, container: Json, command: list[str]) -> subprocess.Popen[bytes]:
        fields = {"status.podIP": self.address, "metadata.name": self.name}
        env = {e["name"]: self.localise(e.get("value") or fields[e["valueFrom"]["fieldRef"]["fieldPath"]]) for e in container["env"]}
        return self.cluster.start(self.name, *map(self.localise, command), **env)

    def passes(self, probe: str) -> bool:
        url = "http://{}:{port}{path}".format(self.address, **self.containers[0][probe]["httpGet"])
        with suppress(OSError), self.cluster.opener.open(url, timeout=2):
            return True
        return False

    @contextmanager
    def hung(self) -> Iterator[None]:
        """Its node's kubelet hangs too, so the pod cannot end."""
        self.is_hung = True
        with stopped([pid for process in (self.sidecar, self.engine) for pid in (process.pid, *descendants(process.pid))]):
            yield
        self.is_hung = False

    def terminate(self) -> bool:
        """Returns whether it has ended."""
        if not self.is_ending:
            self.hooks = [self.run(c, c["lifecycle"]["preStop"]["exec"]["command"]) for c in self.containers if "lifecycle" in c]
        self.is_ending = True
        if any(hook.poll() is None for hook in self.hooks):
            return False
        if self.hooks:  # They have drained an engine that was started without `godwit serve`.
            self.engine.kill()
        elif not self.has_signalled:
            if pid := next(descendants(self.engine.pid), None):
                os.kill(pid, signal.SIGTERM)
            self.has_signalled = True
        if self.engine.poll() is None:
            return False
        self.sidecar.terminate()
        self.sidecar.wait(120)
        shutil.rmtree(self.directory)
        return True


class Kubelet:
    """It is also the scheduler."""

    def __init__(self, cluster: Kubernetes) -> None:
        self.cluster, self.started = cluster, 0
        self.pods: dict[str, Pod] = {}

    def step(self) -> None:
        for name, pod in self.cluster.items("pods").items():
            path = f"{CORE}/pods/{name}"
            if name not in self.pods:
                self.started += 1
                try:
                    self.cluster.call(f"{path}/binding", "POST", {"metadata": {"name": name}, "target": {"name": "node"}})
                except urllib.error.HTTPError as error:
                    if error.code != 404:  # A pod that has no node is removed at once, also since it was listed.
                        raise
                    continue
                self.pods[name] = Pod(self.cluster, pod, f"127.0.1.{self.started}")
            elif "deletionTimestamp" not in pod["metadata"]:
                ready = {"type": "Ready", "status": str(self.pods[name].passes("readinessProbe"))}
                self.cluster.call(f"{path}/status", "PATCH", {"status": {"phase": "Running", "conditions": [ready]}})
            elif not self.pods[name].is_hung and self.pods[name].terminate():
                self.cluster.call(path, "DELETE", {"gracePeriodSeconds": 0})
                del self.pods[name]


class Keda:
    """Follows KEDA 2.20 for one metrics-api trigger: pkg/scaling/executor, pkg/fallback and getScalerState(). Each step
    stands for one pollingInterval. KEDA scales between 0 and 1, and leaves the rest to Kubernetes's autoscaler."""

    def __init__(self, cluster: Kubernetes, authentication: Json, scaled: Json) -> None:
        self.cluster, self.spec = cluster, scaled["spec"]
        (trigger,), (secret,) = self.spec["triggers"], authentication["spec"]["secretTargetRef"]
        self.trigger, self.token = trigger["metadata"], cluster.secret(secret["name"])[secret["key"]]
        assert (trigger["type"], self.trigger["authMode"], secret["parameter"]) == ("metrics-api", "bearer", "token")
        self.value: int | None = None
        self.failures = self.inactive_s = 0
        self.serve_metric()
        path = "apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers"
        cluster.call(path, "POST", {"metadata": {"name": "keda"}, "spec": {
            "scaleTargetRef": self.spec["scaleTargetRef"], "maxReplicas": self.spec["maxReplicaCount"],
            **self.spec["advanced"]["horizontalPodAutoscalerConfig"], "metrics": [{"type": "External", "external": {
                "metric": {"name": "demand"},
                "target": {"type": trigger["metricType"], "averageValue": self.trigger["targetValue"]}}}]}})

    def serve_metric(self) -> None:
        keda, version = self, f"{METRICS}/v1beta1"

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                body: Json = {}
                if self.path.split("?")[0] == f"/apis/{version}":
                    body = {"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": version, "resources": [
                        {"name": "demand", "namespaced": True, "kind": "ExternalMetricValueList", "verbs": ["get"]}]}
                elif "/demand" in self.path and (value := keda.value) is not None:
                    body = {"kind": "ExternalMetricValueList", "apiVersion": version, "items": [
                        {"metricName": "demand", "value": str(value), "timestamp": time.strftime("%FT%TZ", time.gmtime())}]}
                text = json.dumps(body)
                self.wfile.write(f"HTTP/1.0 {200 if body else 404} -\r\nContent-Type: application/json\r\n"
                                 f"Content-Length: {len(text)}\r\n\r\n{text}".encode())

        server, context = ThreadingHTTPServer(("127.0.0.1", METRICS_PORT), Handler), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.cluster.directory / "cert", self.cluster.directory / "key")
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.cluster.call(f"{CORE}/services", "POST",
                          {"metadata": {"name": "keda"}, "spec": {"type": "ExternalName", "externalName": "localhost"}})
        self.cluster.call("apis/apiregistration.k8s.io/v1/apiservices", "POST", {"metadata": {"name": f"v1beta1.{METRICS}"}, "spec": {
            "group": METRICS, "version": "v1beta1", "groupPriorityMinimum": 100, "versionPriority": 100, "insecureSkipTLSVerify": True,
            "service": {"namespace": "default", "name": "keda", "port": METRICS_PORT}}})

    def step(self) -> None:
        fallback = self.spec.get("fallback")
        request = urllib.request.Request(self.trigger["url"], headers={"Authorization": f"Bearer {self.token}"})
        try:
            with self.cluster.opener.open(request, timeout=60) as reply:
                self.value, self.failures = json.load(reply)[self.trigger["valueLocation"]], 0
            is_active = bool(self.value)
        except OSError:
            self.failures += 1
            is_active = bool(fallback) and self.failures > fallback["failureThreshold"]
            self.value = fallback["replicas"] if is_active else None
        self.inactive_s = 0 if is_active else self.inactive_s + self.spec["pollingInterval"]
        path = f"apis/apps/v1/namespaces/default/statefulsets/{self.spec['scaleTargetRef']['name']}/scale"
        may_end = not self.spec["minReplicaCount"] and (not self.failures or (fallback and not fallback["replicas"]))
        if is_active and not self.cluster.call(path)["spec"].get("replicas"):
            self.cluster.call(path, "PATCH", {"spec": {"replicas": 1}})
        elif may_end and self.inactive_s > self.spec["cooldownPeriod"]:
            self.cluster.call(path, "PATCH", {"spec": {"replicas": 0}})
