#!/usr/bin/python3
"""The recipe under real Slurm, with real daemons and mock engines, in network namespaces that have only loopback."""

from __future__ import annotations

import json
import re
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/e2e"))

from harness import SERIES, Host, Json, Request, User, apart, finish_reason, hosts_of, install_mock, main, tail, until
from harness.slurm import Slurm

from wan.regions import enter_own_network  # isort: skip

POOL, SCRIPTED = ("127.0.0.1", 8000), ("127.0.0.1", 8001)


class Site:
    def __init__(self, user: User, slurm: Slurm) -> None:
        self.user, self.slurm = user, slurm
        self.script: Json = {}
        self.polls = 0
        user.run("up", "--publish", "tiny", "--pool", POOL[1])
        Host(user, "trainer").configure(pool={"wait": "3s"})
        user.run("up")
        user.run("mesh", "invite", "--ttl", "90d", "-o", "lasting.token")
        user.run("seed", "publish", SERIES / "v0")

    def script_demand(self, islands: int) -> None:
        """At SCRIPTED, the members of `script` replace those of the pool's answer."""
        site, self.script = self, {"islands": islands}

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                site.polls += 1
                try:
                    reply = Request(POOL, self.path).reply()
                    self.wfile.write(f"HTTP/1.0 {reply.status} -\r\n\r\n{json.dumps(reply.json() | site.script)}".encode())
                except (OSError, ValueError):
                    self.close_connection = True

        threading.Thread(target=ThreadingHTTPServer(SCRIPTED, Handler).serve_forever, daemon=True).start()

    def await_polls(self) -> None:
        """They are more than the scaler needs to act."""
        last = self.polls + 8
        until("the scaler polls", lambda: self.polls >= last)

    def scaler(self, partition: str, *options: object, pool: tuple[str, int] = SCRIPTED,
               engine: str = "sglang") -> subprocess.Popen[bytes]:
        return self.slurm.start_scaler(partition, "--pool", f"http://{pool[0]}:{pool[1]}", "--join", self.user.home / "lasting.token",
                                       "--interval", 0.5, *options, "--", *engine.split())

    def ready(self) -> list[str]:
        return sorted(Request(POOL, "/demand").reply().json().get("ready", []))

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
def new_site(**partitions: int) -> Iterator[Site]:
    with User() as user:
        install_mock(user, "sglang")
        try:
            with Slurm(user.home / "slurm", partitions, user.env) as slurm:
                yield Site(user, slurm)
        except BaseException:
            for log in sorted(user.home.glob("slurm/**/*.log")):
                print(f"--- {log}\n{tail(log)}")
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


def pending_jobs_go_first_and_held_islands_last() -> None:
    with new_site(gpu=2) as site:
        site.script_demand(100)
        scaler = site.scaler("gpu", "--max", 3)
        older, newer = site.await_ready(2)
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

        site.script = {"islands": 2}
        until("the pending job is cancelled", lambda: sorted(site.slurm.jobs("gpu")) == [older, newer])
        site.script = {"islands": 1, "held": [newer]}
        until("the held island remains", lambda: list(site.slurm.jobs("gpu")) == [newer])
        site.script = {"islands": 0}
        site.await_nothing_left()


def a_request_outlives_every_end_of_a_job() -> None:
    with new_site(gpu=2) as site:
        site.script_demand(2)
        site.scaler("gpu", "--max", 2)
        for is_orderly, command in ((True, "sbatch --partition=urgent --nodelist={node} --wrap=true"),
                                    (True, "scontrol update JobId={job} EndTime=now+140"),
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
        site.script = {"islands": 0}
        site.await_nothing_left()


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
        site.script = {"islands": 0}
        site.await_nothing_left()


def a_revoked_island_is_replaced() -> None:
    with new_site(gpu=1) as site:
        site.script_demand(1)
        scaler = site.scaler("gpu", "--max", 1)
        island, = site.await_ready(1)
        file = next(site.slurm.directory.glob("*/state.json"))
        until("the scaler has seen it serve", lambda: not json.loads(file.read_text())["starting"])
        site.user.run("mesh", "revoke", island, "--keep-token")
        absent = until("the scaler misses it", lambda: json.loads(file.read_text())["absent_since"])
        site.await_polls()
        scaler.kill()
        scaler.wait()
        state = json.loads(file.read_text())
        assert state["absent_since"] == absent and not state["draining_since"], state
        file.write_text(json.dumps(state | {"absent_since": {job: since - 3600 for job, since in absent.items()}}))
        site.scaler("gpu", "--max", 1)
        until("another island serves", lambda: set(site.ready()) - {island})
        site.script = {"islands": 0}
        site.await_nothing_left()


def jobs_that_fail_are_submitted_ever_more_rarely() -> None:
    with new_site(gpu=1) as site:
        def pauses() -> list[str]:
            return re.findall(r"ended before it served.* for (\d+) s", (site.slurm.directory / "gpu.log").read_text())

        site.script_demand(1)
        site.scaler("gpu", "--max", 1, engine="sglang --unknown")
        assert until("three failures", lambda: pauses()[2:] and pauses()[:3]) == ["1", "2", "4"]
        assert "unrecognized arguments" in site.log("gpu-1")
        site.script = {"islands": 0}
        site.await_polls()
        site.await_nothing_left()


if __name__ == "__main__":
    enter_own_network()  # Unlike apart(), this fails where there are no namespaces.
    main(lambda: apart(the_pool_takes_two_clusters_from_none_to_none, pending_jobs_go_first_and_held_islands_last,
                       a_request_outlives_every_end_of_a_job, islands_do_not_outlive_the_scaler_or_the_pool,
                       a_revoked_island_is_replaced, jobs_that_fail_are_submitted_ever_more_rarely))
