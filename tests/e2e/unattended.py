#!/usr/bin/python3
"""What hosts meet when a scheduler starts them and nobody watches."""

from __future__ import annotations

import json
import os
import shutil
import socket
import subprocess
import threading
from contextlib import ExitStack, suppress
from pathlib import Path

from harness import BUILD, GODWIT, LIBC, SERIES, User, apart, ask, hosts_of, main, run, until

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


def mount_with_fs_group(volume: Path) -> None:
    """The kubelet gives the group reading and writing on everything but links."""
    for path in volume, *volume.rglob("*"):
        if not path.is_symlink():
            path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o660))


def up_tightens_its_own_files_after_a_mount() -> None:
    def modes(*paths: Path) -> list[int]:
        return [path.stat().st_mode & 0o777 for path in paths]

    with User() as trainer, User() as island:
        options = "--publish", "tiny", "--cluster", "127.0.0.1", "--pool", "0.0.0.0:8000"
        host = trainer.json("up", *options)
        island.run("up", "--join", host["token"])
        directory = Path(host["log"]).parent
        private = [path for path in directory.rglob("*") if path.suffix in (".key", ".token", ".secret") or path.name == "cluster"]
        assert len(private) == 10, private
        # These are the user's files, although the group has put names for two of them among the host's.
        foreign = [trainer.home / name for name in ("own.key", "linked", "named-twice")]
        for path in foreign:
            path.touch(0o600)
        (directory / "keys/planted.key").symlink_to(foreign[1])
        (directory / "planted.key").hardlink_to(foreign[2])

        for has_configuration in True, False:
            for user in trainer, island:
                user.run("down")
                mount_with_fs_group(user.home)
            if not has_configuration:
                Path(host["config"]).unlink()
            assert "10 secret files of trainer" in trainer.run("up", *options)
            assert "1 secret file of" in island.run("up")
            assert set(modes(*private)) == {0o600} and set(modes(*foreign)) == {0o660}
            assert not any(mode & 0o020 for mode in modes(directory, directory / "keys", directory / "state", Path(host["config"])))
            assert "secret file" not in trainer.run("up")
            trainer.run("seed", "publish", SERIES / ("v0" if has_configuration else "v1"))

        # No mount does this, and the key may have been read.
        trainer.run("down")
        (key := directory / "keys/release-tiny.key").chmod(0o664)
        assert "chmod 600" in trainer.run("up", code=None) and modes(key) == [0o664]


def the_pools_root_is_a_link() -> None:
    with User() as user:
        def update(status: int, path: str = "/update_weights_from_disk", **body: object) -> str:
            reply = ask(8000, json.dumps(body).encode(), path=path)
            assert reply.status == status, reply
            return str(reply.json()["message"])

        for step in 0, 1:
            shutil.copytree(SERIES / f"v{step}", user.home / f"disk/job/step_{step}")
        (user.home / "outputs").symlink_to("disk/job")
        said = user.run("up", "--publish", "tiny", "--pool", 8000, "--pool-root", "outputs")
        assert f"root is {user.home.resolve()}/disk/job" in said, said
        configuration = Path(user.json("up")["config"])
        configuration.write_text(configuration.read_text().replace("[pool]", "[pool]\nupdate_timeout = 3s"))
        user.run("up")
        for path in "outputs/step_0", "./outputs/step_0/", "../outputs/step_0", "~/outputs/step_0":
            assert "an absolute path" in update(403, model_path=path)
        assert "an absolute path" in update(403, "/pull_weights", source_dir="outputs", target_version=1)
        assert "once links are resolved" in update(403, model_path=f"{user.home}/outputs/..")
        # There is no island, so an update that is published still times out.
        for step, path in enumerate((f"{user.home}/outputs/step_0", "step_1")):
            update(504, model_path=path)
            until(f"{path} is published", lambda step=step: user.json("seed", "status")["version"] == step)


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
          the_trainers_host_comes_back_at_another_address, the_token_of_the_recipes_can_be_revoked,
          up_tightens_its_own_files_after_a_mount, the_pools_root_is_a_link)


if __name__ == "__main__":
    main(test)
