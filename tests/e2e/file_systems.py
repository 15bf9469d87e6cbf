#!/usr/bin/python3
"""No thread that serves waits for a file system or a log, and a daemon copes if its sockets are removed."""

from __future__ import annotations

import fcntl
import json
import os
import re
import shutil
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import Asked, Fleet, Host, Process, ask, body_of, free_port, main, together, write
from hung_mount import NoMounts, enter_own_mounts, hung, hung_reads

POLICY = "tiny"
# Every other thread counts as one that serves.
MAY_WAIT = {"gw-worker", "gw-pool", "gw-token", "gw-credentials", "gw-socket", "gw-log", "gw-fs-observer", "gw-probe", "gw-state",
            "gw-waiter", "claim"}
# What serving threads still touch once the daemon is ready, all in its own state directory. Only remove entries.
STILL_TOUCHED = {
    "godwitd": r"objects/[^/]+/data",  # mapping a file that is already open
    "gw-lane-in": r"objects/.*",
    "gw-lane-out": r"objects/.*",
}
# The same for the event loop of a trainer's host, between two jobs of a publication.
TOUCHED_TO_PUBLISH = r"""
    slots(/\.?(publish|sources|bridges|chain|owners|rules)[^/]*)? | claim/.*  # its records, and the claim before a head is signed
    | objects/[^/]+/manifest
    | publish/[^/]+/[^/]+                                  # removing the reverse bridge of a discarded anchor
"""


def troubles(asked: Host) -> dict[str, tuple[str, str]]:
    return {h["name"]: (h["trouble"]["code"], h["last_error"]) for r in asked.health(POLICY)["regions"] for i in r["islands"]
            for h in i["hosts"] if h["trouble"]}


def await_named(h: Host, path: Path) -> None:
    def is_named() -> bool:
        code, text = troubles(h).get(h.name, ("", ""))
        return code == "file_system" and str(path) in text

    h.fleet.wait(f"health names {path}", 60, is_named, every=0.5)


def secret(path: Path, text: str) -> str:
    path.parent.mkdir(exist_ok=True)
    path.write_text(text)
    path.chmod(0o600)
    return str(path)


class Story(Fleet):
    """A trainer with a pool, and one island. Both have only one worker."""

    def __init__(self) -> None:
        super().__init__(policies=[POLICY])
        self.island, self.user = self.add_gated("island"), self.root / "user"
        for name in "root", "mirror", "cache/models--a--b/snapshots/c":
            (self.user / name).mkdir(parents=True)
        self.island.state.mkdir(0o700, parents=True, exist_ok=True)
        (self.island.state / "adapters").mkdir()  # It is then swept every second.
        self.add_pool(root=str(self.user / "root"), allow="127.0.0.0/8",
                      token_file=secret(self.user / "secrets/token", "a-token-for-the-pool"))
        self.island.set("gate", engine_key_file=secret(self.user / "secrets/key", "a-key"))
        self.island.before = ["env", f"HF_HUB_CACHE={self.user}/cache"]
        for h in self.trainer, self.island:
            h.set("limits", workers="1", stall="2s")
        self.start_forwarder()

    def run(self) -> None:
        self.start_first(self.trainer)
        self.publish()
        self.start_island(self.island)
        self.wait_ready(1)

    def update(self, name: str) -> Asked:
        return Asked(self.port, json.dumps({"model_path": name}).encode(), path="/update_weights_from_disk", timeout=120)

    def serves_the_next_version(self) -> None:
        self.publish()
        reply = ask(self.port, body_of("id=1"), f"min={self.version}, wait=30000ms")
        assert reply.status == 200 and reply.stamp()[0] == self.version, reply


def only_the_work_that_needs_a_hung_mount_waits() -> None:
    with Story() as f:
        f.trainer.set("publish", mirror=str(f.user / "mirror"))
        f.trainer.conf = f.user / "secrets/trainer.conf"
        f.run()
        write(f.user / "root/next", 2)
        with hung(f.user / "root"):
            call = f.update("next")
            await_named(f.trainer, f.user / "root")
            assert ask(f.port, path="/health", method="GET").status == 200
            f.serves_the_next_version()
        assert call.reply().json()["weight_version"] == "2"
        f.version = 2
        with hung(f.user / "secrets"):
            f.trainer.process.send(signal.SIGHUP)
            for h in f.trainer, f.island:
                await_named(h, f.user / "secrets")
            with hung(f.user / "mirror"):  # Health names only the longest wait, and the mirror may still be taking version 2.
                f.serves_the_next_version()
                f.serves_the_next_version()
        f.wait("the reload goes on", 60, lambda: f.trainer.log_has("config_reloaded"))
        f.wait("health is content", 60, lambda: not troubles(f.trainer), every=0.5)
        watcher = Process("watch", f.logs / "watch.log")
        f.at_end.callback(watcher.kill)
        with hung(f.user / "cache"):
            watcher.start([f.tools.godwit, "seed", "watch", str(f.user / "cache"), "--preset", "prime-rl", "--run",
                           str(f.trainer.sockets)])
            await_named(f.trainer, f.user / "cache")
            watcher.kill()
        with hung(f.user / "mirror"):
            f.trainer.kill()
            f.trainer.start()
            await_named(f.trainer, f.user / "mirror")
            f.serves_the_next_version()
            f.trainer.stop()
        assert not list(f.trainer.sockets.iterdir())


def a_host_goes_on_serving_while_its_state_directory_hangs() -> None:
    with Story() as f, ThreadPoolExecutor(1) as background:
        monitors = {h: free_port() for h in (f.trainer, f.island)}
        for h, port in monitors.items():
            h.set("monitor", listen=f"127.0.0.1:{port}")
        f.trainer.set("publish", head_renew="500ms")
        f.run()

        def served(least: int) -> int:
            reply = ask(f.port, body_of("id=1"), f"min={least}, wait=30000ms")
            assert reply.status == 200, reply
            return reply.stamp()[0]

        for h, peer in (f.island, f.trainer), (f.trainer, f.island):
            old = served(f.version)
            with hung(h.state):
                await_named(h, h.state)
                publication = background.submit(f.publish)
                if h is f.island:
                    publication.result()
                    f.wait("the head is not durable", 60, lambda: f.island.log_has("state_not_durable"))
                assert ask(monitors[h], path="/metrics", method="GET").status == 200 and h.status()
                f.wait("its peer hears why", 60, lambda h=h, peer=peer: troubles(peer).get(h.name, ("",))[0] == "file_system")
                f.wait_ready(1)
                assert served(old) == old
            publication.result()
            assert served(old + 1) == old + 1
            f.wait("health is content", 60, lambda h=h: not troubles(h), every=0.5)


def a_hung_page_fault_holds_up_no_other_policy() -> None:
    with Fleet(policies=[POLICY, "other"]) as fleet, ThreadPoolExecutor(1) as background:
        trainer = fleet.trainer
        trainer.set("limits", workers="1", stall="2s")
        fleet.start_trainer()
        trainer.publish(POLICY, write(fleet.root / "v0", 0))
        with hung_reads(write(fleet.root / "v1", 1), 256 << 10) as answers:
            stuck = background.submit(trainer.publish, POLICY, fleet.root / "v1")
            await_named(trainer, fleet.root / "v1")
            assert trainer.publish("other", fleet.root / "v0")["version"] == 0 and not stuck.done()
            answers.set()
            assert stuck.result()["version"] == 1


def a_host_starts_while_its_cache_or_its_base_hangs() -> None:
    with Story() as f:
        with hung(f.user / "cache"):
            f.run()
            await_named(f.island, f.user / "cache")
            f.serves_the_next_version()
        f.kill_island(f.island)
        base = write(f.user / "base", 1)
        shutil.rmtree(f.island.state / "checkpoints")
        f.island.set("serve", checkpoint=str(base))
        f.start_island(f.island)
        current = f.island.state / "checkpoints" / POLICY / "CURRENT"
        assert current.resolve() == base.resolve()
        f.island.kill()
        with hung(base):
            f.island.start()
            await_named(f.island, f.root)
        f.wait("the base is used again", 60, lambda: current.exists() and current.resolve() == base.resolve())


def touched_files(h: Host) -> set[tuple[str, str]]:
    """The thread and the path of each call since the daemon became ready."""
    trace = (h.dir / "trace").read_text()
    calls = re.findall(r"^(\d+) +\w+\((.*)", trace.partition("event=ready")[2], re.MULTILINE)
    names = dict(re.findall(r'write\(\d+</proc/\d+/task/(\d+)/comm>, "([^"]*)"', trace))  # Some threads last only for a step.
    names |= {task.name: (task / "comm").read_text().strip() for task in Path(f"/proc/{h.process.pid}/task").iterdir()}
    return {(names.get(thread, "one that has ended"), path) for thread, arguments in calls
            for path in re.findall(r"^\d+<(/[^>]*)>" if arguments[:1].isdigit() else r'"(/[^"]*)"', arguments)
            if not re.match("/(proc|sys|dev|memfd)", path)}


def serving_threads_touch_only_the_listed_files() -> None:
    with Story() as f:
        monitor = free_port()
        f.trainer.set("publish", mirror=str(f.user / "mirror"))
        f.trainer.set("gate", idle="10m")
        f.trainer.set("monitor", listen=f"127.0.0.1:{monitor}")
        f.island.set("network", mirror="s3://bucket/prefix", mirror_poll="100ms")
        f.island.set("s3", endpoint=f"http://127.0.0.1:{monitor}", credentials=secret(
            f.user / "secrets/s3", "[default]\naws_access_key_id = a\naws_secret_access_key = b\n"))
        calls = "%file,write,read,pread64,pwrite64,fsync,fdatasync,ftruncate,getdents64,sendto,setsockopt"
        for h in f.trainer, f.island:
            h.before += ["strace", "-Dfy", "-s200", "-o", str(h.dir / "trace"), f"--trace={calls}"]
        f.run()
        write(f.user / "root/next", 1)
        assert f.update("next").reply().status == 200
        f.version = 1
        f.serves_the_next_version()
        assert ask(monitor, path="/metrics", method="GET").status == 200
        for h in f.trainer, f.island:
            h.call("config", "reload")
            assert h.status() and h.health(POLICY)
        f.wait("the island has asked its mirror", 60, lambda: "GET /bucket/" in (f.island.dir / "trace").read_text())
        f.wait("the adapters are swept", 60, lambda: ("gw-state", f"{f.island.state}/adapters") in touched_files(f.island))
        for h in f.trainer, f.island:
            f.wait("the secrets are read again", 60,
                   lambda h=h: any(thread == "gw-token" and "secrets" in path for thread, path in touched_files(h)))
            touched = touched_files(h)
            allowed = [*STILL_TOUCHED.items(), *([("godwitd", TOUCHED_TO_PUBLISH)] if h is f.trainer else [])]
            wrong = {(thread, path) for thread, path in touched if thread not in MAY_WAIT and not any(
                thread == name and re.fullmatch(rf"{h.state}/({files})", path, re.VERBOSE) for name, files in allowed)}
            assert not wrong, (h.name, sorted(wrong))
        assert "TCP_USER_TIMEOUT, [600000]" in (f.trainer.dir / "trace").read_text()


def a_log_that_nobody_reads_loses_only_lines() -> None:
    with Story() as f:
        monitor, pipe = free_port(), f.root / "log"
        os.mkfifo(pipe)
        with open(os.open(pipe, os.O_RDWR | os.O_NONBLOCK), "rb", buffering=0) as log:
            fcntl.fcntl(log, fcntl.F_SETPIPE_SZ, 4096)
            f.trainer.before = ["sh", "-c", f'exec "$@" 2>{pipe}', "-"]
            f.trainer.set("monitor", listen=f"127.0.0.1:{monitor}")
            f.run()
            for _ in range(400):
                assert f.update("x" * 1000).reply().status == 403
            f.serves_the_next_version()
            metrics = ask(monitor, path="/metrics", method="GET").body.decode()
            assert re.search(r"^godwit_log_dropped_lines_total [1-9]", metrics, re.MULTILINE), metrics
            text = bytearray()
            f.wait("the log counts what it has dropped", 60,
                   lambda: text.extend(log.read(1 << 16) or b"") or b"event=lines_dropped" in text, every=0.002)
            assert all(line.count(b"godwitd: ") == 1 for line in text.splitlines())


def removed_runtime_files_come_back() -> None:
    with Story() as f:
        f.run()
        for h in f.trainer, f.island:
            before = {path: path.stat().st_mode for path in (h.sockets, *h.sockets.iterdir())}
            h.sockets.rename(h.dir / "removed")
            shutil.rmtree(h.dir / "removed")
            (h.state / "lock").unlink()
            f.wait("the sockets are back", 60,
                   lambda h=h, before=before: h.process.log.read_text().count("socket_restored") == len(before) - 1)
            assert {path: path.stat().st_mode for path in before} == before
            second = subprocess.run([f.tools.godwitd, "--config", h.conf], capture_output=True, text=True, timeout=60, check=False)
            assert "in use by another process" in second.stderr, second
        f.scripted.pop(f.island).stop()
        f.start_scripted(f.island)
        f.serves_the_next_version()


def a_mirror_is_swept_only_at_the_start() -> None:
    with Fleet(policies=[POLICY]) as fleet:
        trainer, objects = fleet.trainer, fleet.root / "mirror/objects"
        trainer.set("publish", mirror=str(objects.parent))
        fleet.start_trainer()
        of_another_policy = objects / ".a.tmp-1"
        of_another_policy.touch()
        trainer.publish(POLICY, write(fleet.root / "v0", 0))
        fleet.wait("the mirror has the head", 60, (objects.parent / "heads" / POLICY).exists)
        assert of_another_policy.exists()
        trainer.restart()
        fleet.wait("the file is removed", 60, lambda: not of_another_policy.exists())


def test() -> None:
    stories = [a_log_that_nobody_reads_loses_only_lines, removed_runtime_files_come_back, a_mirror_is_swept_only_at_the_start]
    try:
        enter_own_mounts()
        stories += [only_the_work_that_needs_a_hung_mount_waits, a_hung_page_fault_holds_up_no_other_policy,
                    a_host_goes_on_serving_while_its_state_directory_hangs,
                    a_host_starts_while_its_cache_or_its_base_hangs, serving_threads_touch_only_the_listed_files]
    except NoMounts as e:  # Only root can trace a daemon, too.
        print(f"NOT RUN: hung mounts and the trace of file calls, because: {e}")
    together(*stories)


main(test)
