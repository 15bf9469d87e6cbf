#!/usr/bin/python3
"""What hosts meet when a scheduler starts them and nobody watches."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import threading
from contextlib import ExitStack, suppress
from pathlib import Path

from harness import BUILD, GODWIT, LIBC, SERIES, User, apart, hosts_of, main, run, until

from wan.regions import Missing, enter_own_network  # isort: skip

CLONE_NEWNS = 0x20000


def forward_slowly(listener: socket.socket, port: int) -> None:
    def copy(source: socket.socket, target: socket.socket) -> None:
        with source, suppress(OSError):
            while data := source.recv(1 << 16):
                threading.Event().wait(0.04)
                target.sendall(data)
            target.shutdown(socket.SHUT_RDWR)

    with suppress(OSError):
        while True:
            ends = listener.accept()[0], socket.create_connection(("127.0.0.1", port))
            for pair in ends, ends[::-1]:
                threading.Thread(target=copy, args=pair, daemon=True).start()


def eight_hosts_join_at_once_over_a_long_path() -> None:
    """Like batch jobs, they do not see each other's configurations. On loopback addresses they would choose ports at random."""
    try:
        enter_own_network()
    except Missing as missing:
        print(f"NOT RUN: {missing}")
        return
    subprocess.run(["ip", "address", "add", "192.0.2.1/32", "dev", "lo"], check=True)
    with User() as trainer, socket.create_server(("127.0.0.1", 7000)) as listener, ExitStack() as stack:
        token = trainer.json("up", "--publish", "tiny", "--advertise", "127.0.0.1:7000", "--port", 7001)["token"]
        threading.Thread(target=forward_slowly, args=(listener, 7001), daemon=True).start()
        users = [stack.enter_context(User()) for _ in range(8)]
        commands = [user.start(user.home / "up.log", "up", "--join", token, "--name", f"gpu{i}", "--advertise", "192.0.2.1")
                    for i, user in enumerate(users)]
        for user, command in zip(users, commands):
            assert command.wait(300) == 0, (user.home / "up.log").read_text()


def keys_avoid_a_volume_that_ignores_permissions() -> None:
    with ExitStack() as stack:
        volume = stack.enter_context(User()).home
        if (not shutil.which("bindfs") or LIBC.unshare(CLONE_NEWNS) or run(["mount", "--make-rprivate", "/"]).returncode or
                run(["bindfs", "--no-allow-other", "--perms=a+rwX", "--chmod-ignore", str(volume), str(volume)]).returncode):
            print("NOT RUN: a volume without permissions needs bindfs, a mount namespace and FUSE")
            return
        stack.callback(run, ["umount", "--lazy", str(volume)])
        trainer, island = (stack.enter_context(User(env={"XDG_STATE_HOME": str(volume / name)})) for name in "ab")
        token = trainer.json("up", "--publish", "tiny", "--cluster", "127.0.0.1", "--pool", "0.0.0.0:8000")["token"]
        trainer.run("mesh", "invite")
        trainer.run("seed", "publish", SERIES / "v0")
        current = Path(island.json("up", "--join", token)["state"], "checkpoints/tiny/CURRENT")
        until("the checkpoint is on the volume", current.exists)
        assert volume in current.resolve().parents
        assert not [name for _, _, names in os.walk(volume) for name in names
                    if name.endswith((".key", ".token", ".secret", ".sock")) or name == "cluster"]

        # A container comes back with only its volume.
        island.run("down")
        written = current.stat().st_mtime_ns
        shutil.rmtree(*island.home.glob(".godwit-keys-*"))
        island.run("up", "--join", token)
        assert current.stat().st_mtime_ns == written
        island.run("down")

        secrets, = island.home.glob(".godwit-keys-*")
        secrets.chmod(0o777)
        assert "your own directory" in island.run("up", code=None)
        secrets.chmod(0o700)

        # The volume is erased, and the home directories stay.
        trainer.run("down")
        for name in "ab":
            shutil.rmtree(volume / name)
        island.run("up", "--join", trainer.json("up", "--publish", "tiny")["token"])
        island.run("down")
        island.run("remove", "--yes")
        assert not list(island.home.glob(".godwit-keys-*"))
        trainer.run("down")
        shutil.rmtree(*trainer.home.glob(".godwit-keys-*"))
        assert "restore them" in trainer.run("up", "--publish", "tiny", code=None)
        trainer.run("remove", "--yes")


def the_trainers_host_comes_back_at_another_address() -> None:
    with User() as trainer, User() as island:
        token = trainer.json("up", "--publish", "tiny", "--advertise", "127.0.0.2")["token"]
        trainer.run("seed", "publish", SERIES / "v0")
        # Nothing leads from that port to the island, so the trainer's host cannot call it.
        island.run("up", "--join", token, "--name", "gpu", "--advertise", "127.0.0.9:7009", "--port", 7010)
        until("they are connected", lambda: hosts_of(trainer.json("health", code=None)).get("gpu", {}).get("fetched") == 0)
        island.health()
        assert "Warning" not in trainer.run("up", "--advertise", "127.0.0.2")
        assert "still look for this host at 127.0.0.2" in trainer.run("up", "--advertise", "127.0.0.3")
        until("the island says so", lambda: "cut off from new versions" in island.health(code=None))
        assert "--join" in island.health(code=4)
        assert "new address" in " ".join(island.run("doctor", code=None).split())
        island.run("up", "--join", token, "--name", "gpu")
        until("the island is back", lambda: (report := island.json("health", code=None))["healthy"] and "trainer" in hosts_of(report))


def up_starts_a_program_that_has_been_replaced() -> None:
    with User() as user:
        def install(suffix: bytes) -> None:
            (user.home / "godwitd").unlink(missing_ok=True)
            (user.home / "godwitd").write_bytes((BUILD / "src/daemon/godwitd").read_bytes() + suffix)
            (user.home / "godwitd").chmod(0o755)

        user.godwit = Path(shutil.copy(GODWIT, user.home))
        install(b"")
        pid = user.json("up", "--publish", "tiny")["pid"]
        install(b"")
        assert user.json("up")["pid"] == pid
        install(b"another build")
        assert "another godwitd has been installed" in user.run("up")
        after = user.json("up")
        assert after["pid"] != pid and not after["started"]


def the_token_of_the_recipes_can_be_revoked() -> None:
    with User() as user:
        user.run("up", "--publish", "tiny")
        user.run("mesh", "invite", "--ttl", "90d", "--member-ttl", "180d", "-o", "lasting")
        user.run("up", "--join", "lasting", "--name", "first")
        user.run("mesh", "revoke", "lasting")
        assert "revoked" in user.run("up", "--join", "lasting", "--name", "second", code=None)


def test() -> None:
    apart(up_starts_a_program_that_has_been_replaced)  # A program cannot start while another thread's child has it open for writing.
    apart(eight_hosts_join_at_once_over_a_long_path, keys_avoid_a_volume_that_ignores_permissions,
          the_trainers_host_comes_back_at_another_address, the_token_of_the_recipes_can_be_revoked)


if __name__ == "__main__":
    main(test)
