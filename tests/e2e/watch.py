#!/usr/bin/python3
"""`seed watch`: every preset publishes a version when its framework says that it is complete, and not before; watcher and daemon
are killed and go on; islands get the trainer's bytes in the base's files."""
import os
import time
from pathlib import Path
from typing import Callable

from harness import DATA, POLICY, Host, Process, check, in_order, main
from harness.publishing import Island, Weights, trainer_host
from exports import INDEX, SPECS, UP, Tensors, copy, delta, ends, seed, sharded, without, write_shard


Finish = Callable[[], object]


def single(folder: Path, w: Tensors) -> Path:
    """With what trainers keep beside their weights."""
    write_shard(folder / "model.safetensors", w)
    (folder / "global_step").mkdir()
    with (folder / "optimizer.pt").open("wb") as f:
        f.truncate(100 << 20)
    return folder


def index_last(folder: Path) -> Finish:
    hidden = (folder / INDEX).rename(folder / f"{INDEX}.tmp")
    return lambda: hidden.rename(folder / INDEX)


def verl(top: Path, n: int, w: Tensors, inside: str = "actor/huggingface") -> Finish:
    sharded(top / f"global_step_{n}" / inside, w)
    tracker = top / "latest_checkpointed_iteration.txt"
    tracker.write_text(str(n - 1))
    return lambda: tracker.write_text(str(n))


def presets(host: Host) -> None:
    w, top = Weights(SPECS), host.fleet.root / "presets"
    seed(host, "publish", w.save(host.fleet.root / "base"))
    island = Island(host)

    def waits_for(finish: Finish, n: int, *options: str, first: bool = False) -> None:
        ends(host, 5 if first else 0, ["could publish none"] * first, "seed", "watch", top, "--once", "--preset", *options)
        check(seed(host, "status")["version"] < n, f"{options}: published before it was complete")
        finish()
        ends(host, 0, [f"published version {n} "], "seed", "watch", top, "--once", "--preset", *options)
        island.equals(n, w)

    waits_for(index_last(sharded(top / "checkpoint-1", w.step())), 1, "hf", first=True)
    waits_for((single(top / "checkpoint-5", w.step()) / "trainer_state.json").touch, 5, "hf")
    waits_for(index_last(sharded(top / "weight_v000006", w.step())), 6, "slime", first=True)
    waits_for(index_last(delta(top, 7, copy(w), w.step(), "overwrite")), 7, "miles")
    waits_for((sharded(top / "step_8", w.step()) / "STABLE").touch, 8, "prime-rl", first=True)
    stale = sharded(top / "step_9", w.step()) / "STABLE"
    stale.touch()
    os.utime(stale, (1, 1))  # of an earlier try
    waits_for(stale.touch, 9, "prime-rl")
    waits_for(verl(top, 10, w.step()), 10, "verl", first=True)
    waits_for(index_last(sharded(top / "weight_update_v11", w.step())), 11, "areal", first=True)
    waits_for((single(top / "weight_update_v12", w) / ".complete").touch, 12, "areal")  # unchanged, yet rollouts wait for it
    folder = single(top / "weight_update_v13", w.step())
    waits_for(lambda: os.utime(folder / "model.safetensors", (1, 1)), 13, "areal", "--settle", "1h")
    folder = single(top / "v14.tmp", w.step())
    waits_for(lambda: folder.rename(top / "v14"), 14, "hf", "--prefix", "v", "--renamed")
    waits_for((sharded(top / "step_15", w.step()) / ".finished").touch, 15, "prime-rl")
    waits_for(verl(top, 16, w.step(), "actor/model/huggingface"), 16, "verl")
    waits_for((single(top / "weight_update_v17", w.step()) / "tokenizer_config.json").touch, 17, "areal")
    island.host.stop()

    seed(host, "publish", single(top / "whole", w.step()), "--export", "--anchor")
    fresh = Island(host)
    fresh.equals(18, w)
    check({f.name: f.read_bytes() for f in (fresh.host.state / "checkpoints" / POLICY / "CURRENT").iterdir()} ==
          {f.name: f.read_bytes() for f in w.save(top / "wanted").iterdir()}, "the island's folder is not the base's with new tensors")
    fresh.host.stop()


def goes_past_and_back(host: Host) -> None:
    w, top = Weights(SPECS, 2), host.fleet.root / "hf"
    once = ("seed", "watch", top, "--once", "--preset", "hf", "--run-name", "hf")
    (single(top / "checkpoint-8", w) / ".complete").touch()
    sharded(top / "checkpoint-9", without(w.step(), UP))
    index_last(sharded(top / "checkpoint-10", w.step()))
    sharded(top / "checkpoint-11", w.step())
    ends(host, 8, ["version 8 ", "cannot publish checkpoint-9", UP, "checkpoint-10 is not complete", "version 11 "], *once)
    ends(host, 0, [], *once)
    sharded(top / "checkpoint-11", w.step())
    ends(host, 0, ["version 12 "], *once, "--offset", 1)


def nothing_fits(host: Host) -> None:
    """verl's FSDP saves only its own shards by default; and a base that is published does not hide that no step follows."""
    top, base = host.fleet.root / "unfit", Weights(SPECS, 5).save(host.fleet.root / "unfit-base")
    (top / "global_step_1/actor/huggingface").mkdir(parents=True)
    (top / "global_step_1/actor/huggingface/config.json").write_text("{}")
    (top / "global_step_1/actor/model_world_size_1_rank_0.pt").touch()
    (top / "latest_checkpointed_iteration.txt").write_text("1")
    once = ("seed", "watch", top, "--once", "--base", base, "--preset")
    ends(host, 8, ["cannot publish global_step_1", "found 1 version in", "add hf_model"], *once, "verl", "--run-name", "verl")
    for n in (0, 1):
        sharded(top / f"step_{n}", Weights(SPECS, 5))
    ends(host, 5, ["found 2 versions in", "could publish none"], *once, "prime-rl", "--run-name", "prime-rl")
    ends(host, 0, [], *once, "slime", "--run-name", "prime-rl")  # It finds no version at all.


def resumes(host: Host) -> None:
    fleet, w, top = host.fleet, Weights(SPECS, 3), host.fleet.root / "slime"
    watcher = Process("watcher", fleet.logs / "watcher.log")
    argv = [fleet.tools.godwit, "seed", "watch", str(top), "--preset", "slime", "--base", str(w.save(fleet.root / "base")),
            "--run-name", "slime", "--every", "20ms"]
    fleet.at_end.callback(watcher.kill)

    def reaches(n: int) -> None:
        fleet.wait(f"version {n} is published", 30, lambda: seed(host, "status")["version"] == n)

    def says(words: str) -> None:
        fleet.wait(f"the watcher says: {words}", 30, lambda: words in watcher.log.read_text())

    watcher.start(argv)  # before the trainer has made its folder
    reaches(0)
    for n in range(1, 9):
        delta(top, n, copy(w), w.step())
        time.sleep(0.005 * n)
        if n % 2:
            watcher.kill()
            watcher.start(argv)
        else:
            host.kill()
            host.start()
    reaches(8)
    old, new = copy(w), copy(w.step())
    delta(top, 9, old, new, harm=lambda raw: raw[1:])
    delta(top, 10, new, w.step())
    says("cannot publish weight_v000010")
    delta(top, 9, old, new)
    reaches(10)
    Island(host).equals(10, w)
    seed(host, "publish", fleet.root / "base", "--run-name", "somebody-else")
    says("another run")


def wakes_without_polling(host: Host) -> None:
    """The next poll is an hour away, so only a notification can bring these versions."""
    fleet, w, top = host.fleet, Weights(SPECS, 4), host.fleet.root / "notified"
    seed(host, "publish", w.save(fleet.root / "notified-base"), "--run-name", "notified")
    watcher = Process("watcher", fleet.logs / "notified.log")
    fleet.at_end.callback(watcher.kill)
    sharded(top / "step_1", w.step())
    watcher.start([fleet.tools.godwit, "seed", "watch", str(top), "--preset", "prime-rl", "--every", "1h", "--run", str(host.sockets)])

    def completes(n: int) -> None:
        fleet.wait(f"the watcher has seen step_{n}", 30, lambda: f"step_{n} is not complete" in watcher.log.read_text())
        (top / f"step_{n}/STABLE").touch()
        fleet.wait(f"version {n} is published", 30, lambda: seed(host, "status")["version"] == n)

    completes(1)
    sharded(top / "step_2", w.step())
    completes(2)
    sharded(top / "hidden", w.step())
    (top / "hidden/STABLE").touch()
    (top / "hidden").rename(top / "step_3")
    fleet.wait("version 3 is published", 30, lambda: seed(host, "status")["version"] == 3)
    watcher.kill()


def mirror_recovers(host: Host) -> None:
    """The base misses the mirror, and the trainer has written no step yet."""
    fleet = host.fleet
    (top := fleet.root / "no-steps").mkdir()
    (obstacle := fleet.root / "repaired").touch()
    watcher = Process("watcher", fleet.logs / "repaired.log")
    fleet.at_end.callback(watcher.kill)
    watcher.start([fleet.tools.godwit, "seed", "watch", str(top), "--preset", "hf", "--base", str(DATA / "lr1e-6/bf16/v0"),
                   "--run-name", "repaired", "--mirror", str(obstacle / "mirror"), "--run", str(host.sockets)])
    fleet.wait("the mirror fails", 30, lambda: "version 0 is published, but the mirror" in watcher.log.read_text())
    run = host.json("seed", "status", ok=(0, 4))["run"]
    obstacle.unlink()
    (obstacle / "mirror").mkdir(parents=True)
    fleet.wait("the base is published again", 60, lambda: "already" in watcher.log.read_text())
    check(any(path.is_file() for path in obstacle.rglob("*")), "the mirror is empty")
    check(seed(host, "status")["run"] == run, "the repeat has begun another run")
    watcher.kill()


def mirror_fails(host: Host) -> None:
    """What the mesh has is not refused, and the next version follows."""
    said = host.fleet.tools.refused(8, "version 0 is published, but the mirror", "seed", "watch", str(DATA / "lr1e-6/bf16"),
                                    "--preset", "hf", "--prefix", "v", "--renamed", "--once",
                                    "--mirror", "/proc/nowhere", "--run", str(host.sockets))
    check("version 1 is published" in said and "refused" not in said and "cannot publish" not in said, said)


def test() -> None:
    with trainer_host() as host:
        mirror_fails(host)
        mirror_recovers(host)
    with trainer_host() as host:
        in_order(presets, goes_past_and_back, nothing_fits, resumes, wakes_without_polling, given=host)


main(test)
