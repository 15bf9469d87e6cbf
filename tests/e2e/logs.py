#!/usr/bin/python3
"""`godwit logs`, and what `doctor` says on a machine with two islands whose engines are starting."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import time
from datetime import datetime
from pathlib import Path

from harness import BUILD, Host, User, apart, main, standalone_host, wait_for
from harness.paths import SERIES
from harness.serving import begin, says, serving

PUBLISH = ("up", "--publish", "tiny", "--advertise", "127.0.0.1")
ROTATED_AT_BYTES = 16 << 20
LEVELS = {"3": "error", "4": "warning", "5": "notice", "6": "info"}
BEGAN = time.time()


def whole(log: Path) -> str:
    """Returns what `godwit logs` must print."""
    text = "".join(file.read_text() for file in (log.with_suffix(".log.1"), log) if file.exists())
    return re.sub(r"^<(\d)>", lambda level: f"{LEVELS[level[1]]:8}", text, flags=re.M)


def it_follows_across_rotation_and_restarts() -> None:
    with User() as user:
        log, seen = Path(user.json(*PUBLISH)["log"]), user.home / "seen"
        follower = user.start(seen, "logs", "-f", "-n", 1000)
        says(seen, "event=ready")
        with log.open("a") as file:
            # Some of these prefixes lie across the end of a read, and others are inside lines.
            file.write("<6>\n<4>x\n" * 65536 + f"{'<5>' * 341}\n" * (ROTATED_AT_BYTES // 1024))
        user.run("seed", "publish", SERIES / "v0")
        wait_for("the daemon rotates its log", 60, log.with_suffix(".log.1").exists)
        os.kill(Host(user, "trainer").daemon(), signal.SIGKILL)
        wait_for("the supervisor starts the daemon again", 60, lambda: seen.read_text().count("event=ready") == 2)
        user.run("down")
        user.run("up")
        user.run("down")
        wait_for("every line is printed once", 60, lambda: seen.read_text() == whole(log))
        assert follower.poll() is None and whole(log).count("event=ready") == 3
        assert user.run("logs") == whole(log)
        times = [datetime.fromisoformat(text).timestamp() for text in re.findall(r"^notice  godwitd: (\S+) ready", whole(log), re.M)]
        assert len(times) == 3 and BEGAN < times[0] < times[1] < times[2] < time.time(), times
        lines, current = whole(log).splitlines(keepends=True), log.read_text().count("\n")
        for count in 0, 1, current, current + 1, current + 200, len(lines) + 1:
            assert user.run("logs", "-n", count) == "".join(lines[max(0, len(lines) - count):]), count

        log.write_text("after a truncation\n")
        wait_for("the truncated file is followed", 60, lambda: seen.read_text().endswith("\nafter a truncation\n"))
        with subprocess.Popen([user.godwit, "logs", "--follow", "-n", "1"], env=user.env, stdout=subprocess.PIPE) as piped:
            assert piped.stdout and piped.stdout.readline() == b"after a truncation\n"
            piped.stdout.close()
            assert piped.wait(60) == 0


def it_chooses_the_host_as_other_commands_do() -> None:
    def name_in(*options: object) -> str:
        return next(line for line in user.run("logs", *options).splitlines() if "event=ready" in line).split("host=")[1].split()[0]

    with User() as user:
        assert "journalctl -u godwitd -f" in user.run("logs", "-f", "--run", user.home, code=1)
        token = user.json(*PUBLISH)["token"]
        island = user.json("up", "--join", token, "--name", "gpu0")
        assert (name_in(), name_in("--name", "gpu0"), name_in("--run", island["run"])) == ("trainer", "gpu0", "gpu0")
        assert user.run("logs").startswith("godwit logs: this is the log of trainer; --name chooses")
        user.run("down", "--name", "trainer")
        assert name_in() == "gpu0"
        user.run("down", "--all")
        assert (name_in(), name_in("--name", "gpu0")) == ("trainer", "gpu0")
        with Host(user, "gpu0").conf.open("a") as conf:
            conf.write("nonsense\n")
        assert name_in("--name", "gpu0") == "gpu0"
        user.run(*PUBLISH, "--name", "other")
        user.run("down", "--all")
        assert "--name" in user.run("logs", code=2)
        assert "nobody" in user.run("logs", "--name", "nobody", code=1)
        assert " -n few: expected an integer" in user.run("logs", "--name", "gpu0", "-n", "few", code=2)


def the_hint_after_a_failed_start_works() -> None:
    with User() as user:
        token = user.json(*PUBLISH)["token"]
        user.run("up", "--join", token, "--name", "gpu0")
        user.run("down", "--all")
        (user.home / ".local/state/godwit/gpu0/state/member").write_text("damaged")
        assert "`godwit logs --name gpu0`" in user.run("up", "--name", "gpu0", code=None)
        assert "event=start_failed" in user.run("logs", "--name", "gpu0")


def a_daemon_that_was_started_by_hand() -> None:
    with User() as user:
        with standalone_host() as host:
            assert "event=ready" in user.run("logs", "--run", host.sockets)
        command = [BUILD / "src/daemon/godwitd", "--state", user.home / "state", "--run", user.home / "run", "--base", SERIES / "v0",
                   "--base-version", "0"]
        with subprocess.Popen(command, stderr=subprocess.DEVNULL) as daemon:
            try:
                wait_for("the daemon listens", 60, (user.home / "run/control.sock").exists)
                assert f"(process {daemon.pid}), so it logs to its standard error" in user.run("logs", "--run", "run", code=1)
            finally:
                daemon.terminate()


def doctor_has_no_advice_for_healthy_islands() -> None:
    def advice(name: str) -> set[str]:
        checks = user.json("doctor", "--name", name, "--system", system, code=None)["checks"]
        return {check["code"] for check in checks if check["area"] == "engines" and check["code"]}

    with User() as user:
        token, system = begin(user), user.home / "system"  # Its /proc leaves out the engines of other tests.
        (system / "proc").mkdir(parents=True)
        serves = {}
        for name in "gpu0", "gpu1":
            user.run("up", "--join", token, "--name", name)
            serves[name] = user.start(user.home / f"{name}.log", "serve", "--name", name, "vllm")
            wait_for("serve waits for a version", 60, lambda name=name: advice(name) == {"engine_starting"})
        user.run("seed", "publish", SERIES / "v0")
        for name, serve in serves.items():
            serving(user.home / f"{name}.log", 1)
            for pid in Path(f"/proc/{serve.pid}/task/{serve.pid}/children").read_text().split():
                (system / "proc" / pid).symlink_to(f"/proc/{pid}")
        assert advice("gpu0") == advice("gpu1") == set()
        assert user.run("doctor", "--name", "gpu0", "--system", system, code=None).count("has the right flags") == 1
        serves["gpu1"].terminate()
        serves["gpu1"].wait()
        assert advice("gpu1") == {"engine_unseen", "engine_unreachable"}


if __name__ == "__main__":
    main(lambda: apart(it_follows_across_rotation_and_restarts, it_chooses_the_host_as_other_commands_do,
                       the_hint_after_a_failed_start_works, a_daemon_that_was_started_by_hand,
                       doctor_has_no_advice_for_healthy_islands))
