#!/usr/bin/python3
"""What `health`, `wait` and the table of members say about hosts that leave or vanish, and about an engine that hangs."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import textwrap

from harness import GODWIT, TOP, Host, Request, User, apart, finish_reason, free_port, hosts_of, is_gone, main, until
from harness.mock_process import install_mock
from harness.paths import SERIES
from stopping import FOR_EVER, Story, begin_down, status


class Departures(Story):
    def ask(self, *words, code=0):
        return self.user.run(*words, "--run", self.trainer.sockets.resolve(), code=code)

    def health(self, *options, code=0):
        return self.user.health(*options, "--run", self.trainer.sockets.resolve(), code=code)

    def hosts(self):
        return hosts_of(json.loads(self.health("--json", code=None)))

    def await_serving(self, name):
        """`serve` restarts its daemon to open the gate, and the trainer's host takes it for gone until they are connected again."""
        until(f"the trainer's host sees {name} serve", lambda: self.hosts().get(name, {}).get("served") == 0)

    def trouble(self, name):
        return (self.hosts()[name]["trouble"] or {}).get("code")

    def members(self, *options):
        return {member["name"]: member["state"] for member in json.loads(self.ask("mesh", "members", "--json", *options))["members"]}


def a_host_that_stops_in_order_has_left():
    with User() as user:
        fleet = Departures(user)
        a, b = fleet.a, fleet.b
        a.start(FOR_EVER)
        b.start(FOR_EVER)
        fleet.await_serving("a")
        fleet.await_serving("b")

        held = a.hold(a.gate)
        a.serve.terminate()
        a.await_drain()
        assert (fleet.hosts()["a"]["state"], fleet.trouble("a")) == ("draining", "draining")
        down = begin_down(a)  # A second notice by another way does not cut the requests off.
        a.release()
        assert finish_reason(held.reply()) == "stop" and a.serve.wait(120) == 0 and down.wait(120) == 0
        until("a has left", lambda: fleet.members()["a"] == "left")
        assert "1 of 1 islands" in fleet.ask("wait", "--version", 0, "--timeout", 120) and "a" not in fleet.hosts()
        fleet.health()

        # The next command brings the host back, however it names it. Ctrl-C ends only the engine, which is not missed.
        a.serve = user.start(a.output, "serve", "--run", a.sockets.resolve(), "sglang", "--port", a.engine[1])
        until("a serves again", lambda: status(a.gate, "/generate", {}) == 200 and "a" in fleet.hosts())
        assert fleet.hosts()["a"]["crashes"] is None
        a.serve.send_signal(signal.SIGINT)
        a.serve.wait(120)
        assert "1 of 1 islands" in fleet.ask("wait", "--version", 0, "--timeout", 120)
        until("a reports that it has no engine", lambda: fleet.trouble("a") == "no_engine")
        fleet.health()

        # A second signal is an orderly stop too, and a restart of the only host that is left forgets nothing.
        user.run("down", "--name", "a")
        b.hold(b.gate)
        daemon = b.daemon()
        os.kill(daemon, signal.SIGTERM)
        b.await_drain()
        os.kill(daemon, signal.SIGINT)
        until("both have left", lambda: fleet.members() == {"trainer": "alive", "a": "left", "b": "left"})
        user.run("down", "--name", "trainer")
        user.run("up", "--name", "trainer")
        fleet.health()
        assert fleet.members() == {"trainer": "alive"} and fleet.members("--all")["b"] == "left"
        assert not Host(user, "a").supervisors()
        until("the supervisor of b ends", lambda: not Host(user, "b").supervisors())


def a_stopped_island_is_shown_as_such_until_an_engine_loads():
    def await_state(state):
        until(f"the island is {state}", lambda: [(island["state"], island["in_pool"]) for island in json.loads(
            user.health("--json", "--name", "trainer", code=None))["fleet"]["islands"]] == [(state, True)])

    with User() as user:
        install_mock(user, "vllm")
        token = user.json("up", "--publish", "tiny", "--advertise", "127.0.0.1", "--pool", free_port())["token"]
        user.run("up", "--join", token, "--region", "us", "--name", "gpu0")
        user.run("seed", "publish", SERIES / "v0")
        serve = user.start(user.home / "first.log", "serve", "vllm")
        await_state("serving")
        serve.send_signal(signal.SIGINT)
        serve.wait(120)
        await_state("stopped")
        assert "1 island: 0 serving the newest version, 1 stopped" in user.health("--name", "trainer", code=None)
        os.mkfifo(pipe := user.home / "loading")
        user.start(user.home / "second.log", "serve", "vllm", "--loads-until", pipe)
        await_state("restarting")
        pipe.write_bytes(b"")
        await_state("serving")


def a_container_is_stopped():
    """All other processes of a PID namespace are killed when its first one ends."""
    if subprocess.run(["unshare", "--pid", "--mount-proc", "--fork", "true"], check=False).returncode:
        print("NOT RUN: a container needs a PID namespace")
        return
    with User() as user:
        fleet = Departures(user)
        a = fleet.a
        user.run("down", "--name", "a")
        script = f"{GODWIT} up --name a && exec {GODWIT} serve --name a --gate {a.gate[1]} sglang"
        with subprocess.Popen(["unshare", "--pid", "--mount-proc", "--kill-child", "sh", "-c", script], env=user.env, cwd=user.home,
                              stdout=subprocess.DEVNULL) as container:
            try:
                until("the island serves", lambda: status(a.gate, "/generate", {}) == 200)
                fleet.await_serving("a")
                with open(f"/proc/{container.pid}/task/{container.pid}/children") as children:
                    os.kill(int(children.read()), signal.SIGTERM)
                assert container.wait(120) == 0
            finally:
                container.kill()
        until("a has left", lambda: fleet.members()["a"] == "left")
        fleet.health()
        assert "was killed" not in user.run("up", "--name", "a")


def the_advice_about_a_vanished_host_does_no_harm():
    with User() as user:
        fleet = Departures(user)
        Host(user, "a").end_supervision()
        until("the trainer knows both", lambda: len(fleet.members()) == 3)
        assert "not known to be dead" in fleet.ask("mesh", "forget", "a", code=1)
        os.kill(fleet.a.daemon(), signal.SIGKILL)
        until("a is dead", lambda: fleet.members()["a"] == "dead")
        fleet.ask(*re.search(r"`godwit (.*) HOST`", fleet.hosts()["a"]["trouble"]["remedy"])[1].split(), "a")
        fleet.health()
        until("b has heard", lambda: " left " in user.run("mesh", "members", "--run", fleet.b.sockets.resolve()))
        user.run("up", "--name", "a")
        until("a is back", lambda: fleet.members()["a"] == "alive")
        assert "stays valid" in fleet.ask("mesh", "revoke", "a", "--keep-token")
        assert "new ones need a new token" in fleet.ask("mesh", "revoke", "b")


def an_engine_that_generates_nothing_is_restarted():
    with User() as user:
        fleet = Departures(user)
        a, file = fleet.a, user.home / ".config/godwit/a.conf"
        file.write_text(file.read_text() + "\n[limits]\nstall = 1s\n[gate]\nhealth = 500ms\n")
        a.start(FOR_EVER, "--watchdog-timeout", "5")
        until("serve has seen its engine", lambda: "godwit: serving" in a.output.read_text())
        fleet.await_serving("a")
        worker = a.ask_engine("/deadlock")["worker"]
        request = Request(a.gate, "/generate", {})
        until("health names the engine", lambda: "generates nothing" in fleet.hosts()["a"]["last_error"])
        assert "engine_silent" in fleet.health(code=4)
        until("the restart", lambda: is_gone(worker) and status(a.gate, "/generate", {}) == 200)
        assert finish_reason(request.reply()) == "abort" and "has to be restarted" in a.output.read_text()
        until("health is content", lambda: fleet.trouble("a") is None)


def the_slurm_recipe_passes_its_warning_on():
    recipe = textwrap.dedent(re.search(r"^    #!/bin/sh\n(?:    .*\n)+", (TOP / "contrib/docs/rented.md").read_text(), re.M)[0])
    with User() as user:
        (user.home / "train.sh").write_text(f"trap '{GODWIT} status >saved; exit 7' TERM; : >training; while sleep 0.1; do :; done")
        script = re.sub(r"export .*| --via \S+| --pool \d+", "", recipe).replace("python train.py", "sh train.sh")
        with subprocess.Popen(["sh", "-c", script.replace("godwit ", f"{GODWIT} ")], env=user.env, cwd=user.home,
                              stdout=subprocess.DEVNULL) as job:
            until("the trainer runs", (user.home / "training").exists)
            job.terminate()
            assert job.wait(120) == 7
            assert "engine:" in (user.home / "saved").read_text()
        assert "No host" in user.run("down")


if __name__ == "__main__":
    main(lambda: apart(a_host_that_stops_in_order_has_left, a_stopped_island_is_shown_as_such_until_an_engine_loads,
                       a_container_is_stopped, the_advice_about_a_vanished_host_does_no_harm,
                       an_engine_that_generates_nothing_is_restarted, the_slurm_recipe_passes_its_warning_on))
