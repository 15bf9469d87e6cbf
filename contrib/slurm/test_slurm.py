#!/usr/bin/python3
"""The recipe under real Slurm, with real daemons and mock engines, in network namespaces that have only loopback.

OLD names the released commit, or its build, whose scaler and pool must work with the present ones."""

from __future__ import annotations

import json
import re
import subprocess
import sys
import threading
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/e2e"))

from harness import (
    GODWIT, SERIES, TOP, Host, Json, Request, User, apart, finish_reason, hosts_of, in_order, install_mock, main, tail, until)
from harness.slurm import Slurm
from harness.training import ENGINE_REQUESTS, ISLANDS, Training, install_marked_engine
from old_build import old_build

from wan.regions import enter_own_network  # isort: skip

POOL, SCRIPTED = ("127.0.0.1", 8000), ("127.0.0.1", 8001)


def ready_in(demand: Json) -> list[str]:
    """It includes the islands that the pool does not need, because some stories dictate a higher number."""
    spare = [row["island"] for row in demand.get("fleet", []) if row["reason"] == "it is not needed" and row["version"] is not None]
    return sorted({*demand.get("ready", []), *spare})


class Site:
    def __init__(self, user: User, slurm: Slurm, **pool: object) -> None:
        self.user, self.slurm = user, slurm
        self.script: Json = {}
        self.polls, self.report = 0, dict[str, Json]()
        user.run("up", "--publish", "tiny", "--pool", POOL[1])
        Host(user, "trainer").configure(pool={"wait": "3s", **pool})
        user.run("up")
        user.run("mesh", "invite", "--ttl", "90d", "-o", "lasting.token")

    def script_demand(self, islands: int) -> None:
        """At SCRIPTED, the members of `script` replace those of the pool's answer. It keeps the jobs in `report`, and orders
        starts until it has that number."""
        site, self.script = self, {"islands": islands}

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                site.polls += 1
                try:
                    reply = Request(POOL, self.path).reply()
                    answer = {"reason": "the test says so", "ready": ready_in(reply.json()), "held": []} | site.script
                    active = sum(job["state"] in ("queued", "running") for job in site.report.values())
                    answer = {"fleet": [], "start": max(0, answer["islands"] - active)} | answer
                    self.wfile.write(f"HTTP/1.0 {reply.status} -\r\n\r\n{json.dumps(answer)}".encode())
                except (OSError, ValueError):
                    self.close_connection = True

            def do_POST(self) -> None:
                site.report = {job["island"]: job for job in json.loads(self.rfile.read(int(self.headers["Content-Length"])))["jobs"]}
                self.do_GET()

        threading.Thread(target=ThreadingHTTPServer(SCRIPTED, Handler).serve_forever, daemon=True).start()

    def await_polls(self) -> None:
        """They are more than the scaler needs to act."""
        last = self.polls + 8
        until("the scaler polls", lambda: self.polls >= last)

    def scaler(self, partition: str, *options: object, pool: tuple[str, int] = SCRIPTED,
               engine: str = "sglang", tree: Path = TOP) -> subprocess.Popen[bytes]:
        return self.slurm.start_scaler(partition, "--pool", f"http://{pool[0]}:{pool[1]}", "--join", self.user.home / "lasting.token",
                                       "--interval", 0.5, *options, "--", *engine.split(), tree=tree)

    def scaler_log(self) -> str:
        return (self.slurm.directory / "gpu.log").read_text()

    def await_report(self, state: str) -> str:
        """Returns the newest island that the scaler reports in that state."""
        return until(f"a job is {state}", lambda: [name for name, job in self.report.items() if job["state"] == state and name == max(
            self.report, key=lambda name: int(job_of(name)))])[0]

    def stop(self, island: str) -> None:
        self.script |= {"stop": [island]}
        until(f"{island} is gone", lambda: island not in self.report and island not in self.slurm.jobs("gpu"))

    def stop_all(self) -> None:
        self.script = {"islands": 0}
        self.await_polls()
        self.script |= {"stop": list(self.report)}
        self.await_nothing_left()

    def table(self) -> dict[str, Json]:
        return {row["island"]: row for row in Request(POOL, "/demand").reply().json().get("fleet", [])}

    def serving(self) -> dict[str, str]:
        """Maps the islands to their nodes."""
        return {name: row["node"] for name, row in self.table().items() if row["state"] == "serving"}

    def ready(self) -> list[str]:
        return ready_in(Request(POOL, "/demand").reply().json())

    def await_ready(self, count: int) -> list[str]:
        return until(f"{count} islands serve", lambda: len(ready := self.ready()) == count and ready)

    def log(self, island: str) -> str:
        return next(self.slurm.directory.glob(f"*/{island}.log")).read_text()

    def ask_engine(self, island: str, path: str = "/") -> Json:
        config = next(self.slurm.scratch.glob(f"*/config/godwit/{island}.conf")).read_text()
        return Request(("127.0.0.1", int(re.findall(r"engine = 127.0.0.1:(\d+)", config)[0])), path).reply().json()

    def begin_request(self, islands: list[str]) -> tuple[Request, str]:
        request = Request(POOL, "/generate", {"hold": True})
        return request, until("the request runs", lambda: [name for name in islands if self.ask_engine(name)["running"]])[0]

    def finish_on(self, island: str, request: Request) -> None:
        until(f"{island} has the request", lambda: self.ask_engine(island)["running"])
        self.ask_engine(island, "/release")
        reply = request.reply()
        assert (finish_reason(reply), reply.headers["policy-island"]) == ("stop", island), reply

    def await_nothing_left(self) -> None:
        until("all jobs have ended", lambda: not self.slurm.run("squeue", "-h"), 300)
        assert not list(self.slurm.scratch.iterdir())
        until("no island is missed", lambda: list(hosts_of(self.user.json("health", code=None))) == ["trainer"], 300)


@contextmanager
def new_site(trains: bool = False, can_boot: bool = False, godwit: Path = GODWIT, **partitions: int) -> Iterator[Site]:
    with User(godwit) as user:
        install_marked_engine(user) if trains else install_mock(user, "sglang")
        try:
            with Slurm(user.home / "slurm", partitions, user.env, can_boot=can_boot) as slurm:
                site = Site(user, slurm, **({"wait": "6s", "engine_requests": ENGINE_REQUESTS} if trains else {}))
                if not trains:
                    user.run("seed", "publish", SERIES / "v0")
                yield site
        except BaseException:
            for log in sorted(user.home.glob("slurm/**/*.log")):
                print(f"--- {log}\n{tail(log, 100 if log.name == 'gpu.log' else 8)}")
            raise


def job_of(island: str) -> str:
    return island.split("-")[1]


def the_pool_takes_two_clusters_from_none_to_none() -> None:
    with new_site(near=1, far=1) as site:
        site.slurm.run("scontrol", "update", "PartitionName=near", "State=DOWN")
        site.scaler("near", "--max", 1, pool=POOL)
        site.scaler("far", "--max", 1, "--order", 1, pool=POOL)
        until("the pool knows of a scaler", lambda: Request(POOL, "/health").reply().status == 200)
        request = Request(POOL, "/generate", {"hold": True})
        until("the preferred cluster is asked", lambda: site.slurm.jobs("near"))
        assert site.await_ready(1) == list(site.slurm.jobs("far"))
        site.slurm.run("scontrol", "update", "PartitionName=near", "State=UP")
        until("the other cluster gives way", lambda: not site.slurm.jobs("far"))
        site.finish_on(*site.slurm.jobs("near"), request)
        site.await_nothing_left()


def restarts_change_no_job() -> None:
    with new_site(gpu=2) as site:
        site.script_demand(100)
        scaler = site.scaler("gpu", "--max", 3)
        site.await_ready(2)
        jobs = site.slurm.jobs("gpu")
        assert sorted(jobs.values()) == ["PENDING", "RUNNING", "RUNNING"], jobs
        assert site.scaler("gpu", "--max", 3).wait(120) == 1 and site.scaler("gpu").wait(120) == 2

        site.user.run("down")
        scaler.kill()
        scaler.wait()
        site.scaler("gpu", "--max", 3)
        site.await_polls()
        site.user.run("up")
        site.await_ready(2)
        site.await_polls()
        assert site.slurm.jobs("gpu") == jobs
        site.stop_all()


def a_request_outlives_every_end_of_a_job() -> None:
    with new_site(gpu=2) as site:
        site.script_demand(2)
        site.scaler("gpu", "--max", 2)
        for is_orderly, command in ((True, "sbatch --partition=urgent --nodelist={node} --wrap=true"),
                                    (True, "scontrol update JobId={job} EndTime=now+100"),
                                    (False, "scancel {job}"), (False, "scancel --full --signal=KILL {job}")):
            islands = site.await_ready(2)
            request, island = site.begin_request(islands)
            islands.remove(island)
            node = site.slurm.run("squeue", "-h", "-j", job_of(island), "-o", "%N")
            site.slurm.run(*command.format(job=job_of(island), node=node).split())
            site.finish_on(islands[0], request)
            until("the job ends", lambda island=island: island not in [*site.slurm.jobs("gpu"), *site.ready()])
            assert not is_orderly or re.search("after the running requests.*has left the mesh", site.log(island), re.S), command
        site.await_ready(2)
        site.stop_all()


def islands_do_not_outlive_the_scaler_or_the_pool() -> None:
    with new_site(gpu=1) as site:
        site.script_demand(2)
        scaler = site.scaler("gpu", "--max", 2, "--grace", 15)
        site.await_ready(1)
        scaler.kill()
        until("all jobs have ended", lambda: not site.slurm.jobs("gpu"))
        site.scaler("gpu", "--max", 2, "--grace", 15)
        site.await_ready(1)
        site.user.run("down")
        until("all jobs have ended", lambda: not site.slurm.jobs("gpu"))
        site.user.run("up")
        site.stop_all()


def jobs_that_fail_are_submitted_ever_more_rarely() -> None:
    with new_site(gpu=1) as site:
        def pauses() -> list[str]:
            return re.findall(r"ended before it served.* for (\d+) s", site.scaler_log())

        site.script_demand(1)
        site.scaler("gpu", "--max", 1, engine="sglang --unknown")
        assert until("three failures", lambda: pauses()[2:] and pauses()[:3]) == ["1", "2", "4"]
        assert "unrecognized arguments" in site.log("gpu-1")
        assert site.report["gpu-1"] == {"island": "gpu-1", "state": "failed", "node": "gpu0", "seconds_left": None}, site.report
        site.script = {"islands": 0}
        site.await_polls()
        site.await_nothing_left()


def a_job_can_be_stopped_in_every_state() -> None:
    with new_site(can_boot=True, gpu=1) as site:
        def is_in(island: str, state: str) -> None:
            until(f"{island} is {state}", lambda: site.slurm.jobs("gpu").get(island) == state)
            site.await_polls()

        site.slurm.booting.touch()
        site.script_demand(1)
        site.script |= {"warnings": ["the moon is full"]}
        site.scaler("gpu", "--max", 1, "--sbatch=--partition=gpu --requeue")
        is_in(island := site.await_report("queued"), "CONFIGURING")
        site.stop(island)
        site.slurm.booting.unlink()

        island, = site.await_ready(1)
        site.slurm.run("scontrol", "suspend", job_of(island))
        is_in(island, "SUSPENDED")
        assert site.report[island]["state"] == "running"
        site.stop(island)

        island = site.await_report("running")
        until(f"{island} serves", lambda: island in site.ready())
        site.slurm.run("scontrol", "requeue", job_of(island))
        is_in(island, "PENDING")
        assert site.report[island]["state"] == "queued"
        site.stop(island)

        island = site.await_report("running")
        site.slurm.run("scontrol", "requeuehold", job_of(island))
        until("a job that Slurm holds is replaced", lambda: island not in site.slurm.jobs("gpu") and site.await_report("running"))

        island = site.await_report("running")
        site.slurm.run("scontrol", "update", "NodeName=gpu0", "State=DOWN", "Reason=test")
        until("the lost job is queued again", lambda: site.report[island]["state"] == "queued")
        site.script |= {"islands": 0}
        site.stop(island)
        assert site.scaler_log().count("the pool warns: the moon is full") == 1


def jobs_keep_off_the_nodes_to_avoid() -> None:
    with new_site(gpu=3) as site:
        site.script_demand(2)
        site.script |= {"avoid": ["gpu1"]}
        site.scaler("gpu", "--max", 3, "--sbatch=--partition=gpu -x gpu0")
        first, = site.await_ready(1)
        queued, = site.report.keys() - {first}
        assert site.report[first]["node"] == "gpu2"
        assert site.slurm.jobs("gpu")[queued] == "PENDING"
        site.script |= {"avoid": ["gpu2"]}
        site.await_ready(2)
        assert site.report[queued]["node"] == "gpu1"

        site.script |= {"avoid": ["gpu1", "gpu2"]}
        site.stop(first)
        until("an avoided node is tried again", lambda: len(site.ready()) == 2 and first not in site.ready())
        assert {job["node"] for job in site.report.values()} == {"gpu1", "gpu2"} and "every node" in site.scaler_log()


def a_node_that_hangs_does_not_keep_its_place() -> None:
    with new_site(gpu=2) as site:
        site.script_demand(1)
        site.scaler("gpu", "--max", 1)
        island, = site.await_ready(1)
        with site.slurm.hung(node := site.report[island]["node"]):
            site.script |= {"stop": [island], "fleet": [{"island": island, "state": "stuck"}]}
            until("the scaler gives the job up", lambda: site.report[island]["state"] == "failed", 300)
            assert site.slurm.jobs("gpu")[island] == "COMPLETING" and site.report[island]["node"] == node
            until("another island serves", lambda: set(site.ready()) - {island})


def a_short_job_serves_for_most_of_its_time() -> None:
    with new_site(gpu=1) as site:
        site.script_demand(1)
        scaler = site.scaler("gpu", "--max", 1, "--sbatch=--partition=gpu --time=1")
        island = site.await_report("running")
        assert 0 < site.report[island]["seconds_left"] <= 30, site.report
        site.script |= {"islands": 0}
        until("the job ends", lambda: island not in site.report)
        assert re.search("close to its time limit.*has left the mesh", site.log(island), re.S)
        assert site.slurm.field(island, "%T") == "COMPLETED"

        scaler.kill()
        scaler.wait()
        site.script |= {"islands": 1}
        site.scaler("gpu", "--max", 1, "--sbatch=--partition=gpu --time=10 --signal=B:TERM@300")
        island = site.await_report("running")
        assert 0 < site.report[island]["seconds_left"] <= 240, site.report


def released_tree() -> Path:
    return old_build().parent


def the_released_scaler_works_and_is_replaced() -> None:
    with new_site(trains=True, gpu=3) as site:
        training = Training(site.user, POOL)
        scaler = site.scaler("gpu", "--max", 3, pool=POOL, tree=released_tree())
        training.start()
        training.until("two islands generate", lambda: len(training.islands) >= ISLANDS)
        training.finish()
        site.await_nothing_left()

        training.is_running = True
        training.start()
        training.await_steps(2)
        scaler.kill()
        scaler.wait()
        before = set(site.ready())
        site.scaler("gpu", "--max", 3, pool=POOL)
        training.until("the pool knows the nodes", lambda: (nodes := site.serving()) and all(nodes.values()))
        training.await_steps(2)
        assert before & site.serving().keys()
        training.finish()
        site.await_nothing_left()


def the_scaler_works_with_the_released_pool() -> None:
    with new_site(godwit=released_tree() / "build/tools/godwit", gpu=1) as site:
        site.scaler("gpu", "--max", 1, pool=POOL)
        until("the pool knows of a scaler", lambda: Request(POOL, "/health").reply().status == 200)
        request = Request(POOL, "/generate", {"hold": True})
        site.finish_on(*site.await_ready(1), request)
        site.await_nothing_left()


class Unattended:
    """Nobody helps the job. The engine fails on the node gpu0 and hangs on gpu1, and no job may run for more than two minutes."""

    def __init__(self, site: Site) -> None:
        self.site, self.slurm, self.training = site, site.slurm, Training(site.user, POOL)
        (site.user.home / "node-faults/gpu0").write_text("fails")
        (site.user.home / "node-faults/gpu1").write_text("hangs")
        site.scaler("gpu", "--max", 6, "--sbatch=--partition=gpu --time=2", pool=POOL)
        self.training.start()

    def await_fleet(self, but: Collection[str] = ()) -> dict[str, str]:
        def fleet() -> dict[str, str] | None:
            serving = {name: node for name, node in self.site.serving().items() if name not in but}
            return serving if len(serving.keys() & self.training.islands) >= ISLANDS else None

        return self.training.until(f"{ISLANDS} islands generate", fleet)

    def broken_nodes_are_avoided(self) -> None:
        assert not {"gpu0", "gpu1"} & set(self.await_fleet().values())
        for node in "gpu0", "gpu1":
            self.training.until(f"{node} is avoided", lambda node=node: re.search(f"nodes to avoid: .*{node}", self.site.scaler_log()))

    def successors_serve_before_the_time_limit(self) -> None:
        def are_gone() -> bool:
            assert self.site.serving(), self.site.table()
            return not old.keys() & self.slurm.jobs("gpu").keys()

        old = self.await_fleet()
        self.training.until("the first islands have ended", are_gone)
        assert all(self.slurm.field(island, "%T") == "COMPLETED" for island in old)

    def a_node_hangs_while_it_generates(self) -> None:
        self.await_fleet()
        self.training.await_rollouts_under_way()
        island, node = max(self.site.serving().items(), key=lambda item: int(job_of(item[0])))
        with self.slurm.hung(node):
            self.await_fleet(but=[island])
            self.training.await_steps(2)

    def every_island_is_preempted_at_once(self) -> None:
        self.await_fleet()
        self.training.await_rollouts_under_way()
        old = self.slurm.jobs("gpu")
        self.slurm.run("sbatch", "--partition=urgent", f"--nodes={len(self.slurm.nodes)}", "--wrap=sleep 10")
        self.await_fleet(but=old)

    def every_island_is_killed_at_once(self) -> None:
        self.training.await_rollouts_under_way()
        old = self.slurm.jobs("gpu")
        self.slurm.run("scancel", *map(job_of, old))
        self.await_fleet(but=old)

    def the_pool_restarts(self) -> None:
        self.training.restart_pool()
        self.await_fleet()

    def an_evaluation_outlasts_a_resume_and_its_island(self) -> None:
        training = self.training
        evaluation = training.hold()
        island = training.evaluate(evaluation)
        training.until("the held island has reached its time limit", lambda: island not in self.slurm.jobs("gpu"))
        assert training.evaluate(evaluation) != island
        training.resume()
        training.evaluate(evaluation)
        self.site.user.run("hold", "--release")
        training.await_steps(2)

    def the_fleet_ends_at_zero(self) -> None:
        self.training.finish()
        self.site.await_nothing_left()


def a_job_trains_unattended() -> None:
    with new_site(trains=True, gpu=8) as site:
        job = Unattended(site)
        in_order(job.broken_nodes_are_avoided, job.successors_serve_before_the_time_limit, job.a_node_hangs_while_it_generates,
                 job.every_island_is_preempted_at_once, job.every_island_is_killed_at_once, job.the_pool_restarts,
                 job.an_evaluation_outlasts_a_resume_and_its_island, job.the_fleet_ends_at_zero)


def test() -> None:
    released_tree()  # It may have to be built.
    enter_own_network()  # Unlike apart(), this fails where there are no namespaces.
    apart(a_job_trains_unattended, the_pool_takes_two_clusters_from_none_to_none, restarts_change_no_job,
          a_request_outlives_every_end_of_a_job, islands_do_not_outlive_the_scaler_or_the_pool,
          jobs_that_fail_are_submitted_ever_more_rarely, a_job_can_be_stopped_in_every_state, jobs_keep_off_the_nodes_to_avoid,
          a_node_that_hangs_does_not_keep_its_place, a_short_job_serves_for_most_of_its_time,
          the_released_scaler_works_and_is_replaced, the_scaler_works_with_the_released_pool, at_once=5)


if __name__ == "__main__":
    main(test)
