#!/usr/bin/python3
"""Scales island.yaml by the pool's number, as autoscaler.yaml says. The argument is the directory of Kubernetes's programs."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from pathlib import Path

import yaml

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/e2e"))

from harness import SERIES, TOP, Host, Json, Request, User, finish_reason, hosts_of, in_order, install_mock, main, tail, until
from harness.kubernetes import Keda, Kubelet, Kubernetes

from wan.regions import enter_own_network  # isort: skip

POOL, MAX_ISLANDS = ("127.0.0.1", 9000), 3


class Story:
    def __init__(self, user: User, cluster: Kubernetes) -> None:
        self.user, self.cluster, self.kubelet = user, cluster, Kubelet(cluster)
        self.requests: list[Request] = []
        user.run("up", "--publish", "my-model", "--precisions", "bf16,fp8-channel", "--pool", f"0.0.0.0:{POOL[1]}")
        Host(user, "trainer").configure(pool={"wait": "5s", "engine_requests": "1"})
        user.run("up")
        user.run("mesh", "invite", "--ttl", "90d", "-o", "godwit.token")
        user.run("seed", "publish", SERIES / "v0")
        self.token = next(user.home.rglob("pool.token")).read_text().strip()
        cluster.start_servers()
        cluster.kubectl("create", "secret", "generic", "godwit-island", f"--from-file={user.home}/godwit.token")
        cluster.kubectl("create", "secret", "generic", "godwit-pool", "--from-file=pool.token=/dev/stdin", stdin=self.token)
        islands = (TOP / "contrib/container/island.yaml").read_text().replace("policy = my-model", "policy = my-model.fp8-channel")
        cluster.kubectl("apply", "-f", "-", stdin=islands.replace("--timeout 85", "--timeout 1"))
        scaler = (TOP / "contrib/monitoring/autoscaler.yaml").read_text().replace("trainer.example.org:8000", f"{POOL[0]}:{POOL[1]}")
        scaler = scaler.replace("MAX_ISLANDS", str(MAX_ISLANDS)).replace("Seconds: 60", "Seconds: 3")
        self.keda = Keda(cluster, *yaml.safe_load_all(scaler))

    def until(self, what: str, holds: Callable[[], object]) -> None:
        def step() -> object:
            time.sleep(0.4)
            self.keda.step()
            self.kubelet.step()
            return holds()

        until(what, step, 300)

    def send(self, path: str, body: Json | None = None) -> Request:
        return Request(POOL, path, body, Authorization=f"Bearer {self.token}")

    def demand(self) -> Json:
        return self.send(f"/demand?cluster=us-east-rollout&max={MAX_ISLANDS}").reply().json()

    def engine(self, pod: str, path: str = "/") -> Json:
        return Request((self.kubelet.pods[pod].address, 8000), path).reply().json()

    def await_pods(self, count: int) -> None:
        self.until(f"{count} pods and claims",
                   lambda: len(self.kubelet.pods) == len(self.cluster.items("persistentvolumeclaims")) == count)

    def an_idle_fleet_goes_to_zero(self) -> None:
        self.until("KEDA has cooled down", lambda: self.keda.inactive_s > self.keda.spec["cooldownPeriod"])
        self.await_pods(0)

    def requests_grow_it_to_the_maximum(self) -> None:
        self.requests = [self.send("/generate", {"hold": True}) for _ in range(2 * MAX_ISLANDS)]
        self.until("all islands serve", lambda: len(self.demand().get("ready", [])) == MAX_ISLANDS < self.demand()["total"])
        self.await_pods(MAX_ISLANDS)

    def a_pod_that_is_scaled_away_hands_over_and_leaves_no_claim(self) -> None:
        def all_are_answered() -> bool:
            self.engine("rollout-0", "/release")
            return all(request.has_reply() for request in self.requests)

        self.until("the last pod has a request", lambda: self.engine("rollout-2")["running"])
        url = self.keda.trigger["url"]
        self.keda.trigger["url"] = url.replace(f"max={MAX_ISLANDS}", "max=1")
        self.await_pods(1)
        self.until("all requests are answered", all_are_answered)
        for reply in (request.reply() for request in self.requests):
            assert (finish_reason(reply), reply.headers["policy-precision"]) == ("stop", "fp8-channel"), reply
        assert sorted(hosts_of(self.user.json("health", code=None))) == ["trainer", "us-east-rollout-0"]
        self.keda.trigger["url"] = url

    def a_restart_of_the_pool_costs_no_island(self) -> None:
        self.requests_grow_it_to_the_maximum()
        pods = dict(self.kubelet.pods)
        self.user.run("down")
        self.until("KEDA misses the pool", lambda: self.keda.failures > 8)
        self.user.run("up")
        self.requests_grow_it_to_the_maximum()
        assert self.kubelet.pods == pods and not any(pod.hooks for pod in pods.values())

    def the_last_pod_stays_while_it_is_held(self) -> None:
        for request in self.requests:
            request.http.close()
        for name in "rollout-0", "rollout-1":
            self.user.run("drain", "--run", self.kubelet.pods[name].mounts["/run/godwit"])
        until("only the last pod serves", lambda: self.demand()["ready"] == ["us-east-rollout-2"])
        self.user.run("hold")
        self.user.run("drain", "--undo", "--run", self.kubelet.pods["rollout-0"].mounts["/run/godwit"])
        self.until("only the held island is wanted", lambda: self.demand()["islands"] == 1)
        self.await_pods(MAX_ISLANDS)
        assert self.keda.value == MAX_ISLANDS and self.demand()["held"] == ["us-east-rollout-2"]

    def the_fleet_does_not_outlive_the_pool(self) -> None:
        self.user.run("down")
        self.await_pods(0)


def test() -> None:
    enter_own_network()
    with User() as user:
        install_mock(user, "sglang")
        with Kubernetes(Path(sys.argv[1]).resolve(), user.home / "cluster", user.env) as cluster:
            try:
                story = Story(user, cluster)
                in_order(story.an_idle_fleet_goes_to_zero, story.requests_grow_it_to_the_maximum,
                         story.a_pod_that_is_scaled_away_hands_over_and_leaves_no_claim, story.a_restart_of_the_pool_costs_no_island,
                         story.the_last_pod_stays_while_it_is_held, story.the_fleet_does_not_outlive_the_pool)
            except BaseException:
                for log in sorted(cluster.directory.glob("*.log")):
                    print(f"--- {log}\n{tail(log)}")
                raise


if __name__ == "__main__":
    main(test)
