#!/usr/bin/python3
"""A serving host needs 0.3 models of disk with a base and 2 without, and fetches nothing if it has less. limits.space stands for the
size of the disk, and a thread watches what the state directory really takes."""

from __future__ import annotations

import contextlib
import functools
import json
import os
import runpy
import shutil
import signal
import threading
from collections.abc import Iterator
from pathlib import Path

from harness import GODWIT, POLICY, TOP, Fleet, Host, User, apart, freeze, main, run, series, wait_for, with_mount

OPAQUE = "model.layers.0.self_attn.q_proj.weight"


def bytes_below(root: Path) -> int:
    """A file that is renamed during the walk counts once."""
    blocks = {}
    for directory, _, names in os.walk(root):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                stat = os.lstat(os.path.join(directory, name))
                blocks[stat.st_ino] = stat.st_blocks
    return 512 * sum(blocks.values())


@contextlib.contextmanager
def peak_of(root: Path) -> Iterator[list[int]]:
    """Yields a list whose only entry is the most bytes that were seen below the directory so far."""
    peak, ended = [0], threading.Event()

    def watch() -> None:
        while not ended.wait(0.01):
            peak[0] = max(peak[0], bytes_below(root))

    thread = threading.Thread(target=watch)
    thread.start()
    try:
        yield peak
    finally:
        ended.set()
        thread.join()


def synthesise(fleet: Fleet, name: str, steps: int, seed: int = 1, density: float = 0.005,
               size: str = "16M") -> tuple[list[Path], int]:
    done = run([fleet.tools.synth, str(fleet.root / name), "--bytes", size, "--steps", str(steps), "--density", str(density),
                "--seed", str(seed)])
    assert not done.returncode, done.stderr
    return [fleet.root / name / f"v{i}" for i in range(steps + 1)], bytes_below(fleet.root / name / "v0")


def directory_version(host: Host) -> int | None:
    with contextlib.suppress(FileNotFoundError):
        return int((host.state / "checkpoints" / POLICY / "CURRENT").readlink().name.split("-")[0])
    return None


def health(host: Host) -> str:
    return run([str(GODWIT), "health", "--run", str(host.sockets)]).stdout


def has_anchor(host: Host) -> bool:
    return any(o["kind"] == "anchor" and o["have"] for o in host.objects(POLICY))


def start_on_disk_of(host: Host, size: int) -> None:
    """The daemon gets a copy of its state on a file system of that size, which only it can see."""
    host.before = with_mount(f"cd {host.state}; mount -t tmpfs -o size={size} none {host.state}; cp -a . {host.state}; cd /")
    host.start()


def a_host_with_a_base_stays_within_three_tenths() -> None:
    with Fleet({"us": 1}) as fleet:
        versions, model = synthesise(fleet, "series", 6)
        (host,) = fleet.islands
        host.set("serve", checkpoint=str(versions[0]), disk_every="2")
        host.set("limits", space=str(int(0.3 * model)))
        with peak_of(host.state) as peak:
            fleet.start_mesh()
            for number, version in enumerate(versions):
                fleet.publish(version)
                if not number:
                    fleet.start_engine(host)
                fleet.wait_served(number)
            fleet.prove(6)
        assert peak[0] <= 0.3 * model and not has_anchor(host), peak[0] / model


def a_host_without_one_stays_within_two_models() -> None:
    """Its directory follows in place, also for a reload, and gives way to the anchor of another model."""
    with Fleet({"us": 1}) as fleet:
        versions, model = synthesise(fleet, "series", 5)
        (host,) = fleet.islands
        host.set("serve", disk_every="2")
        host.set("limits", space=str(2 * model))
        with peak_of(host.state) as peak:
            fleet.start_serving(versions[0])
            fleet.wait("the anchor is evicted", 60, lambda: not has_anchor(host))
            for number in (1, 2):
                fleet.publish(versions[number])
                fleet.wait_served(number)
            fleet.wait("the directory follows", 60, lambda: directory_version(host) == 2)

            fleet.engines[host.name].kill()
            fleet.start_engine(host, opaque=OPAQUE)
            fleet.wait_served(2)
            for number in (3, 4):
                fleet.publish(versions[number])
                fleet.wait_served(number)
                fleet.prove(number)

            freeze(fleet.engines[host.name].process.pid)  # Its next reload takes long, and then it dies.
            fleet.publish(versions[5])
            fleet.wait("the reload is ordered", 60, lambda: directory_version(host) == 5 and "reloads" in health(host))
            (other, _), _ = synthesise(fleet, "other", 1, seed=2)
            fleet.folders[6] = other
            fleet.trainer.publish(POLICY, other, anchor=True, as_is=True)
            fleet.wait("health names the wait", 60, lambda: "until an engine has loaded" in health(host))
            assert directory_version(host) == 5
            fleet.engines.pop(host.name).kill()
            fleet.wait("the directory is replaced", 60, lambda: directory_version(host) == 6)
            fleet.start_engine(host)
            fleet.wait_served(6)
            fleet.prove(6)
        assert 1.5 * model < peak[0] <= 2 * model, peak[0] / model


def large_patches_bring_the_directory_forward_early() -> None:
    with Fleet({"us": 1}) as fleet:
        versions, model = synthesise(fleet, "series", 5, density=0.1)
        (host,) = fleet.islands
        host.set("limits", space=str(2 * model))
        fleet.start_serving(versions[0])
        for number in range(1, 6):
            fleet.publish(versions[number])
            fleet.wait_served(number)
        sizes = {o["to"]: o["bytes"] for o in fleet.trainer.objects(POLICY) if o["kind"] == "transition" and o["to"] == o["from"] + 1}
        assert sizes[1] < model / 10 < sum(sizes.values()), sizes
        fleet.wait("the directory follows", 60, lambda: directory_version(host))
        assert directory_version(host) != 1, "the directory follows at every step"
        fleet.prove(5)


def a_reload_takes_a_backlog_in_parts() -> None:
    """The redo log of all the patches at once might not fit, and the host would then lose its only directory."""
    with Fleet({"us": 1}) as fleet:
        versions, model = synthesise(fleet, "series", 5, density=0.1)
        (host,) = fleet.islands
        host.set("serve", disk_every="0")
        host.set("limits", space=str(2 * model))
        fleet.start_mesh()
        fleet.publish(versions[0])
        fleet.start_engine(host)
        for number in range(1, 6):
            fleet.wait_served(number - 1)
            fleet.publish(versions[number])
        fleet.wait_served(5)
        fleet.engines.pop(host.name).kill()
        host.stop()
        host.start()  # It measures its disk at once.
        fleet.start_engine(host, opaque=OPAQUE)
        host.await_log("event=checkpoint_advanced", "version=5")
        fleet.wait_served(5)
        fleet.prove(5)
        has_cumulative = any(o["kind"] == "transition" and (o["from"], o["to"]) == (0, 5) for o in host.objects(POLICY) if o["have"])
        assert host.process.log.read_text().count("event=checkpoint_advanced") > 1 or has_cumulative


def with_one_change(source: Path, target: Path, tensor: str) -> Path:
    for shard in shutil.copytree(source, target).glob("*.safetensors"):
        data = bytearray(shard.read_bytes())
        start = 8 + int.from_bytes(data[:8], "little")
        if entry := json.loads(data[8:start]).get(tensor):
            data[start + entry["data_offsets"][0]] ^= 1
            shard.write_bytes(data)
    return target


def a_reload_fetches_evicted_patches_again() -> None:
    """The host would otherwise wait for the next anchor."""
    with Fleet({"us": 1}) as fleet:
        versions, model = synthesise(fleet, "series", 1)
        (host,) = fleet.islands
        host.set("serve", checkpoint=str(versions[0]))
        host.set("limits", space=str(2 * model), disk="1")
        fleet.start_mesh()
        fleet.publish(versions[0])
        fleet.start_engine(host, opaque=OPAQUE)
        fleet.wait_served(0)
        fleet.publish(with_one_change(versions[0], fleet.root / "in-place", OPAQUE.replace("q_proj", "k_proj")))
        fleet.wait_served(1)
        fleet.wait("the patch is evicted", 60, lambda: not any(o["to"] == 1 and o["have"] for o in host.objects(POLICY)))
        assert directory_version(host) == 0
        fleet.publish(with_one_change(fleet.root / "in-place", fleet.root / "reloaded", OPAQUE))
        fleet.wait_served(2)
        fleet.prove(2)


def a_directory_stays_while_it_is_loaded_and_then_catches_up() -> None:
    """Another engine goes on meanwhile, so the directory's patches are evicted."""
    with Fleet({"us": 1}) as fleet:
        versions, model = synthesise(fleet, "series", 11, density=0.3, size="4M")
        (host,) = fleet.islands
        host.set("limits", space=str(2 * model))
        fleet.start_mesh()
        fleet.publish(versions[0])
        fleet.start_engine(host)
        plugin = runpy.run_path(str(TOP / "contrib/engines/godwit_engines/base/start_files.py"))
        lock = plugin["lock_checkpoints"](str(fleet.current(host)))
        with peak_of(host.state) as peak:
            for number in range(1, 12):
                fleet.publish(versions[number])
                fleet.wait_served(number)
            assert directory_version(host) == 0 and not all(host.holds(POLICY, number) for number in range(1, 12))
            lock.close()
            for number in range(1, 11):
                fleet.wait("the directory catches up", 60, lambda n=number: (directory_version(host) or 0) >= n)
        assert peak[0] <= 2 * model, peak[0] / model


def a_host_with_a_base_follows_a_rewind_on_a_disk_full_of_anchors() -> None:
    """Without a bridge from the base it keeps an anchor for new hosts, but has no room for the next one beside that."""
    with Fleet({"eu": 1}) as fleet:
        versions, model = synthesise(fleet, "series", 3, density=0.2, size="4M")
        (host,) = fleet.islands
        host.set("serve", checkpoint=str(versions[0]))
        host.set("limits", space=str(int(1.35 * model)))
        fleet.start_serving(versions[0])
        with peak_of(host.state) as peak:
            for number, options in (1, ["--anchor"]), (2, ["--anchor"]), (1, ["--rewind"]), (2, ["--anchor"]), (3, []):
                for reverse_bridge in fleet.trainer.state.glob("publish/*/reverse-*"):
                    reverse_bridge.unlink()
                fleet.folders[number] = versions[number]
                fleet.trainer.json("seed", "publish", str(versions[number]), "--version", str(number), *options)
                fleet.wait_served(number)
        fleet.prove(3)
        assert 0.6 * model < peak[0] <= 1.35 * model, peak[0] / model


def replace_an_earlier_directory(models: float) -> None:
    """A new run leads CURRENT back to the base, and the directory of the old run then takes the room for a new one."""
    with Fleet({"us": 1}) as fleet:
        versions, model = synthesise(fleet, "series", 2)
        (host,) = fleet.islands
        host.set("serve", checkpoint=str(versions[0]))
        host.set("limits", space=str(int(models * model)))

        def publish(run_name: str, number: int, directory: Path, *options: str) -> None:
            fleet.trainer.json("seed", "publish", str(directory), "--run-name", run_name, "--version", str(number), *options)
            fleet.folders[number] = directory

        with peak_of(host.state) as peak:
            fleet.start_mesh()
            publish("first", 0, versions[0])
            fleet.start_engine(host, opaque=OPAQUE)
            fleet.wait_served(0)
            publish("first", 1, versions[1])
            fleet.wait_served(1)
            host.stop()
            host.start()  # It measures its disk at once.
            fleet.wait_served(1)

            engine = fleet.engines[host.name].process
            engine.send(signal.SIGSTOP)
            publish("second", 10, versions[0])
            fleet.wait("CURRENT leads to the base", 60, lambda: directory_version(host) == 10)
            publish("second", 11, versions[2])
            fleet.wait("the step arrives", 60, lambda: host.holds(POLICY, 11))
            engine.send(signal.SIGCONT)
            fleet.wait_served(11)
            fleet.prove(11)
            assert not host.log_has("event=checkpoint_stuck")

            fleet.engines.pop(host.name).kill()
            publish("third", 20, versions[0])
            fleet.wait("CURRENT leads to the base again", 60, lambda: directory_version(host) == 20)
            (other, _), _ = synthesise(fleet, "other", 1, seed=2)
            publish("fourth", 30, other, "--anchor", "--as-is")
            fleet.wait("the anchor is unpacked", 60, lambda: directory_version(host) == 30)
        assert peak[0] <= models * model, peak[0] / model


def an_earlier_directory_gives_way_to_a_reload() -> None:
    replace_an_earlier_directory(2)


def an_earlier_directory_gives_way_to_an_anchor() -> None:
    """Two directories fit, but not with an anchor."""
    replace_an_earlier_directory(2.4)


def a_reload_without_room_says_how_much_it_needs() -> None:
    """The engine serves its old version meanwhile."""
    with Fleet({"us": 1}) as fleet:
        versions, model = synthesise(fleet, "series", 1)
        (host,) = fleet.islands
        host.set("serve", checkpoint=str(versions[0]))
        host.set("limits", space=str(model // 2))
        fleet.start_mesh()
        fleet.publish(versions[0])
        fleet.start_engine(host, opaque=OPAQUE)
        fleet.wait_served(0)
        fleet.publish(versions[1])
        host.await_log("event=checkpoint_stuck", "for an engine to reload")
        fleet.prove(0)
        assert host.process.log.read_text().count("event=checkpoint_stuck") == 1
        host.set("limits", space=str(2 * model))
        host.write_conf()
        host.call("config", "reload")
        fleet.wait_served(1)


def later_patches_give_way_to_the_next_on_a_full_disk() -> None:
    """The host needs every one of them, but stages none until it has stored the newest head."""
    with Fleet({"us": 1}) as fleet:
        versions, model = synthesise(fleet, "series", 6, density=0.3)
        (host,) = fleet.islands
        host.set("serve", checkpoint=str(versions[0]))
        fleet.start_mesh()
        fleet.publish(versions[0])
        fleet.current(host)
        host.stop()
        start_on_disk_of(host, model * 5 // 4)
        for number in range(1, 6):
            fleet.publish(versions[number])
            fleet.wait("the patch arrives", 60, functools.partial(host.holds, POLICY, number))
        disk = Path(f"/proc/{host.process.pid}/root{host.state}")
        with (disk / "ballast").open("wb", buffering=0) as ballast, contextlib.suppress(OSError):
            while ballast.write(bytes(4096)):
                pass
        fleet.publish(versions[6])
        fleet.wait("the last patch gives way", 60, lambda: not host.holds(POLICY, 5))
        fleet.start_engine(host)
        fleet.wait_served(6, 180)
        fleet.prove(6)


def what_a_killed_update_has_left_gives_way_to_an_anchor() -> None:
    with Fleet({"us": 1}) as fleet:
        versions, model = synthesise(fleet, "series", 1)
        (host,) = fleet.islands
        fleet.start_mesh()
        host.stop()
        leftover = host.state / "checkpoints" / POLICY / "next"
        leftover.mkdir(parents=True)
        (leftover / "model.safetensors").write_bytes(os.urandom(model * 3 // 2))
        start_on_disk_of(host, 2 * model + (256 << 10))
        fleet.publish(versions[0])
        host.await_log("event=checkpoint_ready")


def a_directory_gives_way_to_the_anchor_of_a_smaller_model() -> None:
    with Fleet({"us": 1}) as fleet:
        versions, model = synthesise(fleet, "series", 1)
        (smaller, _), smaller_model = synthesise(fleet, "smaller", 1, seed=2, size="11M")
        assert 0.62 < smaller_model / model < 0.71, "two directories of its size and its anchor must fit, but not beside the old one"
        (host,) = fleet.islands
        host.set("limits", space=str(2 * model))
        fleet.start_mesh()
        fleet.publish(versions[0])
        fleet.wait("only the directory is left", 60, lambda: directory_version(host) == 0 and not has_anchor(host))
        host.stop()
        host.start()  # It measures its disk at once.
        with peak_of(host.state) as peak:
            fleet.trainer.publish(POLICY, smaller, anchor=True, as_is=True)
            fleet.wait("the directory is replaced", 60, lambda: directory_version(host) == 1)
        assert peak[0] <= 2 * model, peak[0] / model


def a_host_with_less_says_so_and_fetches_nothing() -> None:
    with User() as user:
        token, versions = user.json("up", "--publish", "tiny", "--advertise", "127.0.0.1")["token"], series("lr1e-6/bf16", 2)
        host = user.json("up", "--join", token, "--region", "us", "--name", "gpu0")
        config = Path(host["config"])
        config.write_text(config.read_text() + "[limits]\nspace = 1000000\n")
        user.run("down", "--name", "gpu0")
        for version in versions:
            user.run("seed", "publish", version)

        said = user.run("up", "--name", "gpu0", code=1)
        assert "needs 7.5 MB for a model of 3.7 MB, but has only 1.0 MB" in said and "it would need 1.2 MB" in said, said
        assert "needs 7.5 MB" in user.run("health", "--run", host["run"], code=4)
        assert "needs 1.2 MB for a model of 3.7 MB" in user.run("up", "--name", "gpu0", "--base", versions[0], code=1)
        assert not list(Path(host["state"], "objects").iterdir())

        config.write_text(config.read_text().replace("space = 1000000", "space = 1200000"))
        again = user.json("up", "--name", "gpu0")
        assert not again["started"] and again["disk"]["allowance_bytes"] == 1200000 and again["disk"]["refusal"] is None, again
        wait_for("the patch arrives", 60, lambda: any(Path(host["state"], "objects").iterdir()), [])


def test() -> None:
    stories = [a_host_with_a_base_stays_within_three_tenths, a_host_without_one_stays_within_two_models,
               large_patches_bring_the_directory_forward_early, a_reload_takes_a_backlog_in_parts,
               an_earlier_directory_gives_way_to_a_reload, an_earlier_directory_gives_way_to_an_anchor,
               a_reload_without_room_says_how_much_it_needs, a_directory_gives_way_to_the_anchor_of_a_smaller_model,
               a_reload_fetches_evicted_patches_again, a_directory_stays_while_it_is_loaded_and_then_catches_up,
               a_host_with_a_base_follows_a_rewind_on_a_disk_full_of_anchors, a_host_with_less_says_so_and_fetches_nothing]
    if run([*with_mount("true"), "true"]).returncode:
        print("NOT RUN: disks that really fill, because no mount namespace can be made here")
    else:
        stories += [later_patches_give_way_to_the_next_on_a_full_disk, what_a_killed_update_has_left_gives_way_to_an_anchor]
    apart(*stories, at_once=4)  # These mostly compute. All at once, they starve each other and the tests beside them.


if __name__ == "__main__":
    main(test)
