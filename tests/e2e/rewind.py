#!/usr/bin/python3
"""From one job to the next: trainers that continue, resume, start again, bring another model, or die and leave processes behind."""

import copy
import itertools
import json
import logging
import os
import shutil
import signal
from pathlib import Path
from unittest import TestCase

from harness import POLICY, Host, Process, check, in_order, main
from harness.publishing import Island, Weights, from_afar, refused, together, trainer_host
from exports import INDEX, SPECS, UP, delta, ends, seed, sharded, write_shard
from put_owners import held_bytes

from godwit import Publisher

WARNINGS: list[str] = []


def series(steps: int, start: Weights, seed_: int) -> list[Weights]:
    """`start`, and the weights after each further step."""
    out = [copy.deepcopy(start)]
    out[0].rng = Weights({}, seed_).rng
    for _ in range(steps):
        out.append(copy.deepcopy(out[-1]).step())
    return out


def where(host: Host) -> tuple[str, int]:
    state = seed(host, "status")
    return state["run"], state["version"]


def sibling(w: Weights, folder: Path) -> Path:
    (w.save(folder) / "config.json").write_text('{"rope_theta": 10000}')
    return folder


def describe(folder: Path) -> Path:
    (folder / "config.json").write_text('{"rope_theta": 100}')
    (folder / "tokenizer_config.json").write_text('{"chat_template": "A"}')
    return folder


def a_publisher_resumes(host: Host) -> None:
    root, lost = host.fleet.root, series(5, Weights(SPECS), 1)
    base = lost[0].save(root / "base")
    first, island = Publisher("job", checkpoint=base), Island(host)
    for step in range(1, 6):
        old = first.publish(lost[step], step)
    island.equals(5, lost[5])

    second = Publisher("job", checkpoint=base)
    check(second.newest == 5 and "'job'" in WARNINGS[-1] and "version 5" in WARNINGS[-1], f"continuing is not logged: {WARNINGS}")
    with TestCase().assertLogs("godwit", logging.INFO) as logs, Publisher():
        check([(r.levelno, "'job'" in r.getMessage()) for r in logs.records] == [(logging.INFO, True)], logs.output)
    with TestCase().assertNoLogs("godwit"):  # Hooks connect several times.
        Publisher("job", checkpoint=base).close()
    for step in 4, 5:
        with refused("rewind=True"):
            second.publish(lost[3], step)
    with refused("needs the number"):
        second.publish(lost[3], rewind=True)
    done = second.publish(lost[5], 5, rewind=True)
    check(done.already and done.run == old.run, "resuming from the newest step has begun a run")

    kept = series(2, lost[3], 2)
    done = second.publish(kept[0], 3, rewind=True)
    check(done.version == 3 and done.run != old.run and seed(host, "status")["run_name"] == "job", f"not rewound: {done}")
    island.equals(3, kept[0], done.run)
    with refused("has rewound it"):
        first.publish(lost[5], 6)
    host.kill()
    host.start()
    for step in 4, 5:
        check(second.publish(kept[step - 3])[:2] == (done.run, step), f"step {step} has another number")
    island.equals(5, kept[2], done.run)
    Island(host).equals(5, kept[2], done.run)

    ranks = [Publisher("job", checkpoint=base, rank=r, ranks=2, **(from_afar(host) if r else {})) for r in range(2)]
    for step, w, rewind in (5, lost[5], True), (6, lost[4], False):
        told = together(ranks, lambda r, p, step=step, w=w, rewind=rewind: p.publish(
            {name: bits for name, bits in w.items() if (name == UP) == r}, step, rewind=rewind))
        check(told[0] == told[1] and told[0].run != done.run, f"the ranks were told {told}")
        island.equals(step, w, told[0].run)

    third = Publisher("job", checkpoint=base, rewind=True)
    run = where(host)[0]
    check(third.newest == 0, "the script's second start does not begin at version 0")
    island.equals(0, lost[0], run)
    Publisher("job", checkpoint=base, rewind=True)
    check(where(host) == (run, 0), "a job that had not begun to train sends its anchor again")
    island.host.stop()


def another_model_is_never_ignored(host: Host) -> None:
    root, w = host.fleet.root, series(2, Weights(SPECS, 7), 3)
    base = describe(w[0].save(root / "own"))
    publisher = Publisher("model", checkpoint=base)
    for stage in range(2):
        for name in "model", None:
            with refused("the weights differ", "new run name"):
                Publisher(name, checkpoint=Weights(SPECS, 8).save(root / "other"))
            with refused("the configuration"):
                Publisher(name, checkpoint=sibling(w[0], root / "sibling"))
        with refused("the weights differ"):
            Publisher("model", checkpoint=Weights({"x": ("F32", (3,))}).save(root / "shapes"))
        ends(host, 6, ["is not the checkpoint"], "seed", "watch", root, "--preset", "hf", "--once", "--base", root / "sibling")
        publisher.publish(w[stage + 1])
        host.kill()
        host.start()
    moved = shutil.copytree(base, root / "moved")
    (moved / "config.json").write_text('{"rope_theta": 100, "transformers_version": "5.0", "use_cache": false}')
    for same in base, moved, w[2].save(root / "newest"):
        check(Publisher("model", checkpoint=same).newest == 2, f"{same} does not continue the run")
    with refused("the weights differ", "rewind"):
        Publisher("model", checkpoint=w[1].save(root / "earlier"))
    before = where(host)
    for options in {}, {"first_version": 1, "rewind": True}, {"first_version": 9, "rewind": True}:
        for file, text in ("config.json", '{"rope_theta": 5}'), ("chat_template.jinja", "B"):
            edited = describe(w[2].save(root / "edited"))
            (edited / file).write_text(text)
            with refused("new run name"):
                Publisher("model", checkpoint=edited, **options)
            (edited / file).unlink()
    check(where(host) == before, "a refused checkpoint has changed the run")
    with refused("cannot verify", "checkpoint=None"):
        Publisher("model", checkpoint=root / "gone")
    base.rename(root / "aside")
    check(Publisher("model", checkpoint=base).newest == 2, "the run ends with its first checkpoint")
    (root / "aside").rename(base)

    Publisher("model", checkpoint=root / "sibling", rewind=True)
    island = Island(host)
    island.equals(0, w[0])
    check(json.loads((island.host.state / "checkpoints" / POLICY / "CURRENT/config.json").read_text()) == {"rope_theta": 10000},
          "the sibling is served with the first model's configuration")
    island.host.stop()
    with refused("the configuration"):
        Publisher("model", checkpoint=base)
    (w[1].save(root / "scaled") / "config.json").write_text('{"rope_theta": 500}')
    ends(host, 6, ["another rope_theta", "new run name"], "seed", "publish", root / "scaled", "--export")


def an_export_is_of_the_runs_model(host: Host) -> None:
    """Engines keep the run's files, so an export may differ from them only in what does not change the computation."""
    def saved(config: dict[str, object], template: str = "A", tokens: str = "ab") -> Path:
        directory = w.step().save(host.fleet.root / f"export-{next(numbers)}")
        (directory / "config.json").write_text(json.dumps(config))
        (directory / "chat_template.jinja").write_text(template)
        vocabulary = {token: tokens.index(token) for token in sorted(tokens, reverse=config is same)}
        (directory / "tokenizer.json").write_text(json.dumps({"model": {"vocab": vocabulary}}))
        return directory

    w, numbers = Weights(SPECS, 11), itertools.count()
    common = {"model_type": "llama", "hidden_act": "silu", "max_position_embeddings": 8192, "eos_token_id": 2, "head_dim": 4}
    old = common | {"rope_theta": 100, "rope_scaling": None, "torch_dtype": "bfloat16", "transformers_version": "4.50",
                    "architectures": ["LlamaForCausalLM"], "use_cache": True, "hidden_dropout": 0.1, "_name_or_path": "org/model"}
    rope = {"rope_theta": 1e2, "rope_type": "default"}
    new = common | {"rope_parameters": rope, "dtype": "float32", "transformers_version": "5.19", "use_cache": False,
                    "architectures": ["FSDPLlamaForCausalLM"], "hidden_dropout": 0, "_name_or_path": "/ckpt", "mlp_bias": False,
                    "max_position_embeddings": 2048, "eos_token_id": [2, 3], "head_dim": None, "added_by_a_release": 1}
    yarn = {"rope_type": "yarn", "factor": 4.0}
    for run, same, others in (
            (old, new, {"rope_theta": new | {"rope_parameters": rope | {"rope_theta": 5}}, "hidden_act": new | {"hidden_act": "gelu"},
                        "rope_scaling": new | {"rope_parameters": rope | yarn}, "model_type": new | {"model_type": "gemma"}}),
            (old | {"rope_scaling": {"type": "yarn", "factor": 4}}, new | {"rope_parameters": rope | yarn},
             {"rope_scaling": new, "factor": new | {"rope_parameters": rope | yarn | {"factor": 2}}}),
            ({"model_type": "gemma3", "text_config": old}, new | {"model_type": "gemma3_text"},
             {"rope_theta": {"text_config": old | {"rope_theta": 5}}})):
        seed(host, "publish", base := saved(run), "--run-name", base.name)
        before = where(host)
        for name, config in others.items():
            ends(host, 6, [f"{name} than the run"], "seed", "publish", saved(config), "--export")
        ends(host, 6, ["another chat template"], "seed", "publish", saved(same, "B"), "--export")
        ends(host, 6, ["another vocabulary"], "seed", "publish", saved(same, tokens="ba"), "--export")
        check(where(host) == before, "a refused export has changed the run")
        seed(host, "publish", saved(same), "--export")


def an_export_has_the_runs_added_tokens(host: Host) -> None:
    """Loading a tokenizer adds the tokens that only its other files name, and saving it puts them into tokenizer.json."""
    def saved(added: dict[str, int], **config: object) -> Path:
        directory = w.step().save(host.fleet.root / f"tokens-{next(numbers)}")
        table = [{"id": number, "content": token} for token, number in added.items()]
        (directory / "tokenizer.json").write_text(json.dumps({"added_tokens": table, "model": {"vocab": vocabulary}}))
        (directory / "tokenizer_config.json").write_text(json.dumps(config))
        return directory

    w, numbers = Weights(SPECS, 12), itertools.count()
    for vocabulary in {"a": 0, "b": 1}, [["a", -1.0], ["b", -2.0]]:  # noqa: B007 (saved() reads it.)
        base = saved({"<x>": 2}, added_tokens_decoder={"3": {"content": "<y>"}}, eos_token={"content": "<end>"})
        seed(host, "publish", base, "--run-name", base.name)
        loaded = {"b": 1, "<x>": 2, "<y>": 3, "<end>": 4}
        for same in saved(loaded), saved(loaded | {"[PAD]": 5, "<unk>": 6}, pad_token="[PAD]", unk_token="<unk>"):
            seed(host, "publish", same, "--export")
        for other in (saved({"<y>": 2, "<x>": 3}), saved({"<x>": 4}), saved({"a": 4}), saved({"<end>": 1}),
                      saved(loaded | {"<tool>": 5}), saved(loaded | {"<stop>": 5}, eos_token="<stop>"),
                      saved({"[PAD]": 2}, pad_token="[PAD]"), saved(loaded, added_tokens_decoder={"5": {"content": "<tool>"}})):
            ends(host, 6, ["another set of added tokens"], "seed", "publish", other, "--export")


def a_directory_rewinds(host: Host) -> None:
    root, w = host.fleet.root, series(3, Weights(SPECS, 9), 4)
    for step in range(4):
        seed(host, "publish", w[step].save(root / f"d{step}"), "--run-name", "directories")
    island, before = Island(host), where(host)
    ends(host, 2, ["--rewind needs --version"], "seed", "publish", root / "d1", "--rewind")
    for step in 1, 3:
        ends(host, 2, ["--rewind"], "seed", "publish", root / "d1", "--version", step)
    (root / "d1/model.safetensors").write_bytes(b"cut")
    ends(host, 1, [], "seed", "publish", root / "d1", "--version", 1, "--rewind")
    check(where(host) == before, "a refused call has changed the run")
    for options in (), ("--export",), ("--anchor",), ("--as-is",):
        ends(host, 0, ["went back from version 3 to 2"], "seed", "publish", root / "d2", "--version", 2, "--rewind", *options)
        island.equals(2, w[2], where(host)[0])
        check(seed(host, "publish", root / "d3")["version"] == 3, "the next step is not version 3")
    island.equals(3, w[3])
    island.host.stop()


def a_rewind_before_a_job_loads_no_model(host: Host) -> None:
    root, w = host.fleet.root, Weights({f"t{i}": ("I16", (1 << 18,)) for i in range(4)}, 14)
    base, start = w.save(root / "large"), copy.deepcopy(w)
    (base / "merges.txt").touch()
    seed(host, "publish", base, "--run-name", "large", "--version", 0, "--rewind")
    island, later = Island(host), series(1, w, 9)[1]
    shutil.copytree(base, root / "large-1", ignore=lambda *_: ["model.safetensors"])
    sharded(root / "large-1", later, dtypes=dict.fromkeys(w, "I16"))
    for directory, number, *options in ((base, 0), (root / "large-1", 1, "--export"), (base, 1), (root / "large-1", 1),
                                        (base, 0, "--run-name", "larger")):
        with Publisher(checkpoint=base) as publisher:
            publisher.publish(w.step())
        done = seed(host, "publish", directory, "--version", number, "--rewind", *options)
        check(done["patch_bytes"] < 200_000, f"the trainer has waited for an anchor: {done}")
        host.fleet.wait("the anchor follows", 60, lambda: seed(host, "status")["anchors"])
        check(not held_bytes(host), f"the daemon holds a model after rewinding to {directory} with {options}")
        check(seed(host, "publish", directory, "--version", number, "--rewind", *options)["already"], "it is not the directory")
        island.equals(number, start if directory == base else later, done["run"])
    island.host.stop()


def a_watcher_goes_by_content(host: Host) -> None:
    root, lost = host.fleet.root, series(5, Weights(SPECS, 10), 5)
    top, kept = root / "steps", series(3, lost[2], 6)
    watch = ("seed", "watch", top, "--preset", "hf", "--run-name", "watched", "--base", lost[0].save(root / "watched"))

    def write(step: int, w: Weights) -> None:
        """The file system's clock stands still, and the files keep their inodes and sizes."""
        write_shard(top / f"checkpoint-{step}/model.safetensors", w)
        (top / f"checkpoint-{step}/.complete").touch()
        for file in (top / f"checkpoint-{step}").iterdir():
            os.utime(file, (1, 1))

    for step in range(1, 5):
        write(step, lost[step])
    ends(host, 0, ["version 4 "], *watch, "--once")
    island, before = Island(host), where(host)
    write(5, lost[5])  # The trainer crashes before this step is published.
    write(1, lost[1])
    write(3, kept[1])
    host.kill()
    host.start()
    for words in ["went back from version 4 to 3"], ["continuing the run 'watched' at version 3"]:
        write(4, lost[4])  # Copying or touching an abandoned step does not revive it.
        ends(host, 0, [*words, "checkpoint-4 is left", "checkpoint-5 is left"], *watch, "--once")
    run = where(host)[0]
    check(where(host) == (run, 3) and run != before[0], f"the run is at {where(host)}")
    island.equals(3, kept[1], run)

    watcher = Process("watcher", host.fleet.logs / "rewinding.log")
    host.fleet.at_end.callback(watcher.kill)
    watcher.start([host.fleet.tools.godwit, *map(str, watch), "--every", "20ms"])
    host.fleet.wait("the watcher has looked", 30, lambda: "checkpoint-5 is left" in watcher.log.read_text())
    for step in 4, 5:
        check(where(host) == (run, step - 1), f"an abandoned step was published: {where(host)}")
        write(step, kept[step - 2])
        island.equals(step, kept[step - 2], run)
    write(5, lost[5])
    host.fleet.wait("the newest step is replaced", 30, lambda: where(host)[0] != run)
    island.equals(5, lost[5], where(host)[0])

    # A job script rewinds the run, and a deterministic trainer then writes the same steps again.
    host.fleet.wait("the watcher is idle", 30, lambda: not seed(host, "status")["publishing"])
    run = seed(host, "publish", root / "watched", "--version", 0, "--rewind")["run"]
    island.equals(0, lost[0], run)
    write(1, lost[1])
    island.equals(1, lost[1], run)
    watcher.kill()
    island.host.stop()


def a_watcher_takes_over_a_run(host: Host) -> None:
    top, w = host.fleet.root / "taken", series(4, Weights(SPECS, 13), 8)
    watch = ("seed", "watch", top, "--preset", "hf", "--once")
    for step in 1, 2:
        seed(host, "publish", sharded(top / f"checkpoint-{step}", w[step]), "--run-name", "taken", "--version", step)
    before = where(host)
    sharded(top / "checkpoint-2", w[3])
    ends(host, 0, ["checkpoint-2 differs from the newest version", "--rewind"], *watch)
    sharded(top / "checkpoint-2", w[2])
    ends(host, 0, ["nothing was published"], *watch)
    os.utime(sharded(top / "checkpoint-2", w[4]) / INDEX, (1, 1))
    ends(host, 0, ["checkpoint-2 is not complete"], *watch)
    check(where(host) == before, "the run has changed")
    (top / "checkpoint-2" / INDEX).touch()
    ends(host, 0, ["published version 2"], *watch)
    island = Island(host)
    island.equals(2, w[4], where(host)[0])
    island.host.stop()


def a_watcher_rewinds_to_deltas(host: Host) -> None:
    start = Weights(SPECS, 11)
    for bits in start.values():
        bits >>= 2  # A run that begins with NaN waits for its anchor.
    root, lost = host.fleet.root, series(3, start, 7)
    top = root / "deltas"
    watch = ("seed", "watch", top, "--once", "--preset", "slime", "--run-name", "deltas", "--base", lost[0].save(root / "hf"))
    for step in range(1, 4):
        delta(top, step, lost[step - 1], lost[step])
    ends(host, 0, ["version 3 "], *watch)
    island = Island(host)
    for step, before in (3, lost[2]), (3, lost[2]), (1, lost[0]), (1, lost[0]):  # Only the first time is that version in the store.
        w = series(1, before, int(where(host)[0][:6], 16))[1]
        delta(top, step, before, w)
        ends(host, 0, [f"published version {step} ", "a patch is sent now"], *watch)
        island.equals(step, w, where(host)[0])
        host.fleet.wait("the anchor follows", 60, lambda: seed(host, "status")["anchors"])
    island.host.stop()


def a_dead_trainer_blocks_nobody(host: Host) -> None:
    w = Weights(SPECS, 12)
    Publisher("orphans", checkpoint=w.save(host.fleet.root / "orphans")).close()
    for number, end in enumerate((signal.SIGKILL, signal.SIGSTOP), 1):
        reader, writer = os.pipe()
        trainer = os.fork()
        if not trainer:
            try:
                with Publisher(timeout=3600).version() as v:
                    v.put(UP, ~w[UP])
                    if os.fork():
                        os.kill(os.getpid(), end)
                    os.close(writer)
                    os.read(reader, 1)  # A data loader has inherited the connection, and lives until the test lets it go.
            finally:
                os._exit(1)
        os.waitpid(trainer, os.WUNTRACED)
        try:
            if end == signal.SIGKILL:
                host.fleet.wait("the version is given up", 60, lambda: not seed(host, "status")["publishing"])
            check(Publisher(timeout=120).publish(w.step()).version == number, "something else was published")
        finally:
            os.close(writer)
            if end == signal.SIGSTOP:
                os.kill(trainer, signal.SIGKILL)
                os.waitpid(trainer, 0)

    old = [Publisher(rank=r, ranks=2, timeout=120) for r in range(2)]
    together(old, lambda _, p: p.publish(w))
    old[0].close()
    old[1]._do("begin", 4, 0)  # This rank waits for a rank 0 that will never come.
    new = [Publisher(rank=r, ranks=2, timeout=120) for r in range(2)]
    for _ in range(2):
        done = together(new, lambda _, p: p.publish(w))[0]
    with refused("another trainer has taken the place"):
        old[1]._answer()
    Island(host).equals(done.version, w)


def test() -> None:
    handler = logging.Handler()
    handler.emit = lambda record: WARNINGS.append(record.getMessage())
    logging.getLogger("godwit").addHandler(handler)
    with trainer_host() as host:
        in_order(a_dead_trainer_blocks_nobody, a_publisher_resumes, another_model_is_never_ignored, a_directory_rewinds,
                 a_watcher_goes_by_content, a_watcher_takes_over_a_run, a_watcher_rewinds_to_deltas,
                 a_rewind_before_a_job_loads_no_model, an_export_is_of_the_runs_model, an_export_has_the_runs_added_tokens,
                 given=host)


main(test)
