#!/usr/bin/python3
"""Memory, the store and the log stay within what the machine has, and a request that is refused is told why."""

from __future__ import annotations

import gzip
import os
import re
import shutil
import socket
import sys
from contextlib import ExitStack, suppress
from pathlib import Path
from types import SimpleNamespace

from harness import TOP, Fleet, Request, User, apart, ask, body_of, error_of, main, run, series, wait_for, with_mount, write
from harness.serving import begin

sys.path[:0] = [str(TOP / "contrib/python")]

POLICY, MIB = "tiny", 1 << 20


def budgets_follow_the_control_group() -> None:
    in_512_mib = with_mount(f"mount -t tmpfs none /sys/fs/cgroup; echo {512 * MIB} >/sys/fs/cgroup/memory.max")
    with Fleet(policies=[POLICY]) as f, ExitStack() as clients:
        f.add_pool()
        f.trainer.before = in_512_mib
        f.start_trainer()
        f.publish()
        assert ask(f.port, b"{}", path="/pause").status == 200
        for _ in range(2):
            client = clients.enter_context(socket.create_connection(("127.0.0.1", f.port), 60))
            client.sendall(b"POST /v1/completions HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n" % (50 * MIB))
        _, text = f.wait("the second request waits for memory", 30, f.pool_trouble, every=0.3)
        assert f"pool.body_budget is {128 * MIB} bytes" in text and f.metric("waiting") == 1, text
        said = run([*in_512_mib, f.tools.godwit, "doctor", "--json", "--run", str(f.trainer.sockets)]).stdout
        assert re.search(r"may need 30\d(\.\d)? MB", said), said


def doctor_knows_both_kinds_of_control_group() -> None:
    with Fleet(policies=[POLICY]) as f:
        f.add_pool(body_budget="1G")
        f.trainer.write_conf()
        for line, limit in ("0::/a", "a/memory.max"), ("4:memory:/a", "memory/a/memory.limit_in_bytes"):
            system = f.root / line[0]
            for name, text in ("proc/self/cgroup", line), (f"sys/fs/cgroup/{limit}", 512 * MIB):
                (system / name).parent.mkdir(parents=True)
                (system / name).write_text(f"{text}\n")
            said = run([f.tools.godwit, "doctor", "--json", "--config", str(f.trainer.conf), "--system", str(system)]).stdout
            assert re.search(r"may need 1\.\d+ GB, but .* allows only 53\d", said), said


def a_refusal_names_its_cause() -> None:
    with Fleet(policies=[POLICY]) as f:
        f.add_pool()
        large, small = f.add_gated("large"), f.add_gated("small")
        small.set("gate", body_max="1M")
        f.start_trainer()
        f.publish()
        f.start_island(small)
        f.wait_ready(1)
        reply = ask(f.port, body_of("id=1", image="x" * 2 * MIB))
        assert reply.status == 413 and "1048576 bytes, which is gate.body_max on the host small" in error_of(reply), reply
        for port in f.port, f.gates[small]:
            reply = Request(("127.0.0.1", port), "/v1/completions", gzip.compress(body_of("id=2")), Content_Encoding="gzip").reply()
            assert reply.status == 415 and "gzip" in error_of(reply), reply
        assert Request(("127.0.0.1", f.port), "/v1/completions", body_of("id=3"), Content_Encoding="utf-8").reply().status == 200
        f.kill_island(small)
        f.start_island(large)
        f.wait("the other island serves", 60, lambda: ask(f.port, body_of("id=4")).status == 200)
        reply = ask(f.port, body_of("id=5", image="x" * 24 * MIB))
        assert reply.status == 200, reply


def a_publisher_leaves_room_on_its_disk() -> None:
    with Fleet(policies=[POLICY, "large"]) as fleet:
        trainer = fleet.trainer
        fleet.start_forwarder()
        state = trainer.state
        trainer.before = with_mount(f"cd {state}; mount -t tmpfs -o size=36m none {state}; cp -a . {state}; cd /")
        fleet.start_first(trainer)
        header = b'{"weight":{"dtype":"U8","shape":[%d],"data_offsets":[0,%d]}}' % (12 * MIB, 12 * MIB)
        large = len(header).to_bytes(8, "little") + header + os.urandom(12 * MIB)
        (write(fleet.root / "large", 0) / "model.safetensors").write_bytes(large)
        trainer.publish("large", fleet.root / "large")
        for version in range(14):
            with (write(fleet.root / f"v{version}", 0) / "model.safetensors").open("r+b") as weights:
                weights.seek(-MIB - 8, os.SEEK_END)
                weights.write(bytes(b & 0x3F for b in os.urandom(MIB)))
            trainer.publish(POLICY, fleet.root / f"v{version}", anchor=version == 13)
        disk = f"/proc/{trainer.process.pid}/root{trainer.state}"
        fleet.wait("old patches give way", 60, lambda: shutil.disk_usage(disk).free > 15 * MIB, every=0.5)
        assert trainer.holds(POLICY, 13) and not trainer.holds(POLICY, 1)
        assert trainer.holds(POLICY, 12), "a large anchor has pushed out recent patches, although there is room"


def the_log_of_a_running_daemon_is_rotated() -> None:
    with User() as user:
        begin(user)
        log = user.home / ".local/state/godwit/trainer/godwitd.log"

        def is_new() -> bool:
            with suppress(FileNotFoundError):
                return 0 < log.stat().st_size < MIB
            return False

        for version in series("lr1e-6/bf16", 2):
            os.truncate(log, 16 * MIB)
            user.run("seed", "publish", version)
            wait_for("a new log begins", 60, is_new)
        assert sorted(path.name for path in log.parent.glob("godwitd.log*")) == ["godwitd.log", "godwitd.log.1"]
        log.unlink()
        user.run("config", "reload")
        wait_for("a log that was removed comes back", 60, lambda: log.exists() and "config_reloaded" in log.read_text())


def a_partial_download_saves_no_room() -> None:
    from godwit import GodwitError, hub

    with User() as user:
        size, part = 2 * shutil.disk_usage(user.home).free, Path(user.home, "models--a--b/blobs/c.1234abcd.incomplete")
        part.parent.mkdir(parents=True)
        part.touch()
        os.truncate(part, size)
        try:
            hub._check_room("a/b", [SimpleNamespace(lfs=SimpleNamespace(size=size, sha256="c"))], str(user.home))
        except GodwitError as e:
            assert "*.incomplete" in str(e), e
        else:
            raise AssertionError("a download that does not fit was accepted")


def test() -> None:
    stories = [doctor_knows_both_kinds_of_control_group, a_refusal_names_its_cause, the_log_of_a_running_daemon_is_rotated,
               a_partial_download_saves_no_room]
    if run([*with_mount("true"), "true"]).returncode:
        print("NOT RUN: a small control group and a small disk, because no mount namespace can be made here")
    else:
        stories += [budgets_follow_the_control_group, a_publisher_leaves_room_on_its_disk]
    apart(*stories)


main(test)
