#!/usr/bin/python3
"""Scales island.yaml by the pool's number, as autoscaler.yaml says.

The first argument is the directory of Kubernetes's programs, and further ones select stories. OLD names the released commit, or
its build, whose manifests must still work."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import yaml

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/e2e"))

from harness import (
    SERIES, TOP, Host, Json, Reply, Request, User, apart, finish_reason, hosts_of, in_order, install_mock, main, tail, until)
from harness.kubernetes import Keda, Kubelet, Kubernetes, Pod
from harness.training import ENGINE_REQUESTS, ISLANDS, Training, install_marked_engine
from old_build import old_build

from wan.regions import enter_own_network  # isort: skip

POOL, MAX_ISLANDS = ("127.0.0.1", 9000), 3


def claims_of_pods(cluster: Kubernetes) -> set[str]:
    """The cache belongs to no pod, and stays."""
    return cluster.items("persistentvolumeclaims").keys() - {"rollout-cache"}


class Site:
    def __init__(self, user: User, cluster: Kubernetes, *options: str, **pool: object) -> None:
        self.user, self.cluster, self.kubelet = user, cluster, Kubelet(cluster)
        self.requests: list[Request] = []
        user.run("up", "--publish", "my-model", *options, "--pool", f"0.0.0.0:{POOL[1]}")
        Host(user, "trainer").configure(pool={"wait": "5s", "engine_requests": "1", **pool})
        user.run("up")
        user.run("mesh", "invite", "--ttl", "90d", "-o", "godwit.token")
        self.token = next(user.home.rglob("pool.token")).read_text().strip()

    def deploy(self, tree: Path, most: int, edits: dict[str, str], has_tolerance: bool = False) -> None:
        """`edits` are replacements in island.yaml."""
        cluster, self.most = self.cluster, most
        cluster.start_servers(has_tolerance)
        cluster.kubectl("create", "secret", "generic", "godwit-island", f"--from-file={self.user.home}/godwit.token")
        cluster.kubectl("create", "secret", "generic", "godwit-pool", "--from-file=pool.token=/dev/stdin", stdin=self.token)
        islands = (tree / "contrib/container/island.yaml").read_text()
        for old, new in edits.items():
            assert old in islands
            islands = islands.replace(old, new)
        cluster.kubectl("apply", "-f", "-", stdin=islands)
        scaler = (tree / "contrib/monitoring/autoscaler.yaml").read_text().replace("trainer.example.org:8000", f"{POOL[0]}:{POOL[1]}")
        self.keda = Keda(cluster, *yaml.safe_load_all(scaler.replace("MAX_ISLANDS", str(most)).replace("Seconds: 60", "Seconds: 3")))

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
        return self.send(f"/demand?cluster=us-east-rollout&max={self.most}").reply().json()

    def engine(self, pod: str, path: str = "/") -> Json:
        return Request((self.kubelet.pods[pod].address, self.kubelet.pods[pod].engine_port), path).reply().json()

    def await_pods(self, count: int) -> None:
        self.until(f"{count} pods and claims",
                   lambda: len(self.kubelet.pods) == len(claims_of_pods(self.cluster)) == count)

    def answer_all(self) -> list[Reply]:
        def all_are_answered() -> bool:
            for pod in self.kubelet.pods.values():
                with suppress(OSError):
                    self.engine(pod.name, "/release")
            return all(request.has_reply() for request in self.requests)

        self.until("all requests are answered", all_are_answered)
        replies = [request.reply() for request in self.requests]
        assert all(reply.status == 200 for reply in replies), replies
        return replies


class Story(Site):
    def __init__(self, user: User, cluster: Kubernetes) -> None:
        super().__init__(user, cluster, "--precisions", "bf16,fp8-channel")
        user.run("seed", "publish", SERIES / "v0")
        self.deploy(TOP, MAX_ISLANDS, {"policy = my-model": "policy = my-model.fp8-channel", "= 85s": "= 1s"})

    def an_idle_fleet_goes_to_zero(self) -> None:
        self.until("KEDA has cooled down", lambda: self.keda.inactive_s > self.keda.spec["cooldownPeriod"])
        self.await_pods(0)

    def requests_grow_it_to_the_maximum(self) -> None:
        self.requests = [self.send("/generate", {"hold": True}) for _ in range(2 * MAX_ISLANDS)]
        self.until("all islands serve", lambda: len(self.demand().get("ready", [])) == MAX_ISLANDS < self.demand()["total"])
        self.await_pods(MAX_ISLANDS)

    def a_pod_that_is_scaled_away_hands_over_and_leaves_no_claim(self) -> None:
        self.until("the last pod has a request", lambda: self.engine("rollout-2")["running"])
        url = self.keda.trigger["url"]
        self.keda.trigger["url"] = url.replace(f"max={MAX_ISLANDS}", "max=1")
        self.await_pods(1)
        for reply in self.answer_all():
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
        assert self.kubelet.pods == pods and not any(pod.is_ending for pod in pods.values())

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


@contextmanager
def new_cluster(trains: bool = False) -> Iterator[tuple[User, Kubernetes]]:
    with User() as user:
        install_marked_engine(user) if trains else install_mock(user, "sglang")
        with Kubernetes(Path(sys.argv[1]).resolve(), user.home / "cluster", user.env) as cluster:
            try:
                yield user, cluster
            except BaseException:
                for log in sorted(cluster.directory.glob("*.log")):
                    print(f"--- {log}\n{tail(log, 10)}")
                raise


def released_tree() -> Path:
    return old_build().parent


def the_fleet_follows_the_demand() -> None:
    with new_cluster() as place:
        story = Story(*place)
        in_order(story.an_idle_fleet_goes_to_zero, story.requests_grow_it_to_the_maximum,
                 story.a_pod_that_is_scaled_away_hands_over_and_leaves_no_claim, story.a_restart_of_the_pool_costs_no_island,
                 story.the_last_pod_stays_while_it_is_held, story.the_fleet_does_not_outlive_the_pool)


def a_busy_pod_of_another_region_stays() -> None:
    """The region is changed in island.yaml, but not in the autoscaler's URL."""
    with new_cluster() as place:
        site = Site(*place)
        site.user.run("seed", "publish", SERIES / "v0")
        site.deploy(TOP, MAX_ISLANDS, {"value: us-east": "value: eu-west"})
        site.await_pods(1)
        pod, site.requests = site.kubelet.pods["rollout-0"], [site.send("/generate", {"hold": True})]
        site.until("the mismatch is named", lambda: "eu-west-rollout-0" in str(site.demand().get("warnings")))
        site.until("the pod is ready", lambda: pod.passes("readinessProbe"))
        for _ in range(site.keda.spec["cooldownPeriod"] // site.keda.spec["pollingInterval"] + 5):
            site.until("KEDA has polled", lambda: True)
            assert site.keda.value and not pod.is_ending, site.demand()
        site.answer_all()
        site.await_pods(0)


def a_change_of_a_tenth_takes_effect() -> None:
    with new_cluster() as place:
        site = Site(*place)
        site.user.run("seed", "publish", SERIES / "v0")
        site.deploy(TOP, 11, {"= 85s": "= 1s"}, has_tolerance=True)
        site.requests, url = [site.send("/generate", {"hold": True}) for _ in range(16)], site.keda.trigger["url"]
        for most in 10, 11, 10:
            site.keda.trigger["url"] = url.replace("max=11", f"max={most}")
            site.await_pods(most)
        site.answer_all()


def one_of_ten_pods_is_replaced_despite_the_tolerance() -> None:
    """With the released manifests, the autoscaler ignores a call for one more pod."""
    def has_ten(but: str = "") -> bool:
        demand = site.demand()
        return demand.get("total") == 10 and len(set(demand["ready"]) - {but}) >= 10

    with new_cluster() as place:
        site = Site(*place)
        site.user.run("seed", "publish", SERIES / "v0")
        site.deploy(released_tree(), 14, {"--timeout 85": "--timeout 1"})
        site.requests = [site.send("/generate", {"hold": True}) for _ in range(10)]
        site.until("ten islands serve", has_ten)
        site.await_pods(10)
        with site.kubelet.pods["rollout-3"].hung():
            site.until("ten other islands serve", lambda: has_ten(but="us-east-rollout-3"))
        site.answer_all()


class Unattended(Site):
    """Nobody helps the job, which has the released manifests. The engine of the first pod fails, and that of the second hangs,
    so every pod that serves has a higher number than two that do not."""

    def __init__(self, user: User, cluster: Kubernetes) -> None:
        super().__init__(user, cluster, engine_requests=ENGINE_REQUESTS)
        (user.home / "node-faults/rollout-0").write_text("fails")
        (user.home / "node-faults/rollout-1").write_text("hangs")
        self.training = Training(user, POOL, Authorization=f"Bearer {self.token}")
        self.deploy(released_tree(), 7, {})

    @contextmanager
    def running(self) -> Iterator[None]:
        is_over = threading.Event()

        def run_nodes() -> None:
            while not is_over.wait(0.5):
                self.keda.step()
                self.kubelet.step()

        with ThreadPoolExecutor(1) as thread:
            self.training.watched.append(thread.submit(run_nodes))
            try:
                self.training.until("the pool knows of a scaler", lambda: self.send("/health").reply().status == 200)
                self.training.start()
                yield
            finally:
                is_over.set()

    def pod_of(self, island: str) -> Pod | None:
        return self.kubelet.pods.get(island.removeprefix("us-east-"))

    def await_fleet(self, but: Collection[Pod | None] = ()) -> list[Pod | None]:
        def fleet() -> list[Pod | None] | None:
            pods = [pod for pod in map(self.pod_of, self.training.islands) if pod and pod not in but]
            return pods if len(pods) >= ISLANDS else None

        self.training.await_steps(1)
        return self.training.until(f"{ISLANDS} islands generate", fleet)

    def pods_that_never_serve_get_others_beside_them(self) -> None:
        assert not {"rollout-0", "rollout-1"} & {pod.name for pod in self.await_fleet()}

    def a_node_hangs_while_it_generates(self) -> None:
        pod = min(self.await_fleet(), key=lambda pod: pod.name)
        self.training.await_rollouts_under_way()
        with pod.hung():
            self.training.await_steps(1)
            self.await_fleet(but=[pod])

    def every_pod_is_evicted_at_once(self) -> None:
        self.training.await_rollouts_under_way()
        old = list(self.kubelet.pods.values())
        self.cluster.kubectl("delete", "pods", "--all", "--wait=false")
        self.await_fleet(but=old)

    def the_pool_restarts(self) -> None:
        self.training.restart_pool()
        self.await_fleet()

    def an_evaluation_outlasts_a_resume_and_its_pod(self) -> None:
        training = self.training
        evaluation = training.hold()
        pod = self.pod_of(training.evaluate(evaluation))
        self.cluster.kubectl("delete", "pod", pod.name, "--wait=false")
        training.until("the held pod has gone", lambda: pod not in self.kubelet.pods.values())
        training.evaluate(evaluation)
        training.resume()
        training.evaluate(evaluation)
        self.user.run("hold", "--release")
        training.await_steps(2)

    def the_fleet_ends_at_zero(self) -> None:
        self.training.finish()
        self.training.until("no pod and no claim is left",
                            lambda: not self.kubelet.pods and not claims_of_pods(self.cluster))


def a_job_trains_unattended() -> None:
    with new_cluster(trains=True) as place, (job := Unattended(*place)).running():
        in_order(job.pods_that_never_serve_get_others_beside_them, job.a_node_hangs_while_it_generates,
                 job.every_pod_is_evicted_at_once, job.the_pool_restarts, job.an_evaluation_outlasts_a_resume_and_its_pod,
                 job.the_fleet_ends_at_zero)


def test() -> None:
    released_tree()  # It may have to be built.
    enter_own_network()  # Unlike apart(), this fails where there are no namespaces.
    apart(a_job_trains_unattended, the_fleet_follows_the_demand, a_busy_pod_of_another_region_stays,
          a_change_of_a_tenth_takes_effect, one_of_ten_pods_is_replaced_despite_the_tolerance, at_once=2)


if __name__ == "__main__":
    main(test)
