#!/usr/bin/env python3
"""After any update a model computes what a fresh load computes, or its host stops serving and says why.

The layers of toy.py derive tensors in ways that the zoo's models do not on a CPU. `make check-engines` runs this; it needs PyTorch.
"""

from __future__ import annotations

import gc
import os
import sys
import tempfile
import weakref
from collections import OrderedDict
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

from served import PATHS, end_on_signals, island, until

sys.path[:0] = map(str, PATHS)
import godwit  # noqa: E402
import torch  # noqa: E402
import toy  # noqa: E402
from safetensors.torch import load_file, save_file  # noqa: E402

from godwit_engines.base import run_draft  # noqa: E402
from godwit_engines.verify import verdicts  # noqa: E402
from godwit_engines.trace import caches, stamps  # noqa: E402
from godwit_engines.trace.checkpoint import Checkpoint  # noqa: E402
from godwit_engines.plan.loading import Watched  # noqa: E402
from godwit_engines.follow.session import ASLEEP  # noqa: E402

IN_PLACE = [toy.Plain, toy.Widened, toy.CopiedInLoad, toy.Repacked, toy.Lazy, toy.LazyInPlace, toy.Unseen, toy.UnseenWords]
BY_LOADER = [toy.PlusOne, toy.Requantised, toy.UnseenUniform]
TENSOR_BYTES = 2 * toy.WIDTH**2
VLLM_REFUSAL = "Updating weights layer by layer needs about 4.2 GiB of free device memory"


def check(engine, directory, kinds, version):
    until(f"version {version}", lambda: engine.follower.served == version)
    with engine.computing:
        for rank, net in enumerate(engine.nets):
            assert torch.equal(net(), toy.fresh(directory, kinds, rank, len(engine.nets))), f"version {version}, rank {rank}"


def shares(host):
    """In tensors: verified in place, handled by the loader, and not verified."""
    engine = host.must_status()["engine"]
    return tuple(engine[f"bytes_{way}"] / TENSOR_BYTES for way in ("in_place", "by_loader", "unverified"))


def trouble(host, code):
    def found():
        health = host.must_status()["health"][0]
        return health if (health["trouble"] or {}).get("code") == code else None
    return until(f"the trouble {code}", found)["notice"]


def from_memory(work, ranks, warm_up):
    kinds = IN_PLACE + BY_LOADER
    one_changed = {kind.__name__: 2 for kind in kinds} | {"Requantised": 3, "Plain": 3}
    versions = [toy.checkpoint(work / f"v{n}", kinds, seeds) for n, seeds in enumerate((0, 1, 2, one_changed, 0))]
    with island(versions[0]) as (fleet, current, socket), toy.Engine(current, socket, kinds, ranks, warm_up) as engine:
        check(engine, versions[0], kinds, 0)
        addresses = [t.data_ptr() for net in engine.nets for t in (*net.parameters(), *net.buffers())]
        directories = set(current.parent.iterdir())
        for number, directory in enumerate(versions[1:], 1):
            toy.LOADED.clear()
            fleet.publish(directory)
            until("the version", lambda number=number: engine.follower.served == number)
            wanted = {"Requantised"} if number == 3 else {kind.__name__ for kind in BY_LOADER}
            assert set(toy.LOADED) == wanted, f"the loader must get the changed opaque tensors only, not {toy.LOADED}"
            check(engine, directory, kinds, number)
        assert addresses == [t.data_ptr() for net in engine.nets for t in (*net.parameters(), *net.buffers())]
        assert directories == set(current.parent.iterdir()), "a checkpoint was written"
        assert shares(fleet.islands[0]) == (len(IN_PLACE), len(BY_LOADER), 0)
        assert sum(session.models[0].copies.size for session in engine.sessions) == len(BY_LOADER) * TENSOR_BYTES

        # The engine is brought back after its daemon was killed.
        fleet.islands[0].kill()
        fleet.islands[0].start()
        fleet.publish(versions[1])
        check(engine, versions[1], kinds, len(versions))


def by_tested_reload(work, kinds, unsupported, named):
    versions = [toy.checkpoint(work / f"v{n}", kinds, n) for n in range(3)]
    with island(versions[0]) as (fleet, current, socket), toy.Engine(current, socket, kinds, unsupported=unsupported) as engine:
        for number, directory in enumerate(versions):
            if number:
                fleet.publish(directory)
            check(engine, directory, kinds, number)
        assert named in trouble(fleet.islands[0], "engine_fallback")
        assert shares(fleet.islands[0]) == ((0, 0, len(kinds)) if unsupported else (1, 1, 1))


def reload_that_fails(work, kinds, unsupported, named, does_damage):
    """The first start stops if the test has done damage. The second has lost its cache, and serves until a version needs the
    reload. The third has loaded that version."""
    versions = [toy.checkpoint(work / f"v{n}", kinds, n) for n in range(2)]
    with island(versions[0]) as (fleet, current, socket):
        host = fleet.islands[0]
        with toy.Engine(current, socket, kinds, unsupported=unsupported) as engine:
            text = trouble(host, "engine_stopped" if does_damage else "engine_fallback")
            assert named in text and '"trust": [' in text and "estart" in text, text
            if does_damage:
                until("the stop", engine.computing.locked)
                assert host.served() is None
        os.environ["GODWIT_CACHE"] = "/proc/no cache"
        with toy.Engine(current, socket, kinds, unsupported=unsupported) as engine:
            check(engine, versions[0], kinds, 0)
            toy.LOADED.clear()
            fleet.publish(versions[1])
            until("the notice", lambda: "cannot load version 1" in trouble(host, "engine_stopped"))
            assert engine.computing.locked() and not toy.LOADED and host.served() is None
        with toy.Engine(current, socket, kinds, unsupported=unsupported) as engine:
            check(engine, versions[1], kinds, 1)


def out_of_memory(work, error, loads, named):
    """The loader fails in the self-test, after `loads` tensors. If that has cost a restart, it does not cost another. A start
    with other settings has enough memory, and must know nothing of it."""
    kinds, load = [toy.Plain, toy.PlusOne], toy.Net.load
    versions = [toy.checkpoint(work / f"v{n}", kinds, n) for n in range(2)]

    def short(net, weights, only=None):
        if not hasattr(net, "_godwit"):  # the engine's first load
            return load(net, weights, only)
        load(net, [(name, tensor * 0) for name, tensor in weights][:loads], only)
        raise error

    with island(versions[0]) as (fleet, current, socket):
        with mock.patch.object(toy.Net, "load", short), toy.Engine(current, socket, kinds) as engine:
            assert named in trouble(fleet.islands[0], "engine_stopped" if loads else "engine_fallback")
            if not loads:
                check(engine, versions[0], kinds, 0)
        with mock.patch.object(toy.Net, "load", short), toy.Engine(current, socket, kinds) as engine:
            check(engine, versions[0], kinds, 0)
        with mock.patch.dict(os.environ, {"VLLM_USE_LESS": "1"} if loads else {}), toy.Engine(current, socket, kinds) as engine:
            fleet.publish(versions[1])
            check(engine, versions[1], kinds, 1)
            assert shares(fleet.islands[0]) == (1, 1, 0)


def unordered_sums(work):
    """A reload is allowed although no two forward passes are equal. One that really changes the result is still found."""
    kinds = [toy.Plain, toy.Unordered]
    versions = [toy.checkpoint(work / f"v{n}", kinds, n) for n in range(2)]
    with island(versions[0]) as (fleet, current, socket):
        with mock.patch.object(toy.Unordered, "noise", 1e-3):
            engine = toy.Engine(current, socket, kinds, unsupported="a setting")
        with engine:
            fleet.publish(versions[1])
            check(engine, versions[1], kinds, 1)
        with mock.patch.multiple(toy.Unordered, noise=1e-3, load=lambda layer, tensor: layer.weight.data.copy_(tensor),
                                 process=lambda layer: setattr(layer, "columns", torch.randperm(toy.WIDTH).tolist())), \
                toy.Engine(current, socket, kinds, unsupported="another setting"):
            assert "changes the result of a forward pass" in trouble(fleet.islands[0], "engine_stopped")


def loader_that_does_damage(work, trust):
    """The loader overwrites another layer when it is given a part of the model. The reload repairs that, and takes its place."""
    kinds, load = [toy.Plain, toy.PlusOne], toy.Net.load
    versions = [toy.checkpoint(work / f"v{n}", kinds, n) for n in range(2)]

    def careless(net, weights, only=None):
        load(net, weights, only)
        if only is not None and hasattr(net, "_godwit"):  # after the probing
            (net.unused if trust else net.layers["Plain"].weight.data).add_(1)

    def build(net, *arguments, build=toy.Net.__init__):
        build(net, *arguments)
        net.register_buffer("unused", torch.zeros(4), persistent=False)

    with island(versions[0]) as (fleet, current, socket), mock.patch.multiple(toy.Net, load=careless, __init__=build), \
            toy.Engine(current, socket, kinds, trust=trust) as engine:
        fleet.publish(versions[1])
        check(engine, versions[1], kinds, 1)
        assert shares(fleet.islands[0]) == ((1, 1, 0) if trust else (1, 0, 1))
        if not trust:
            text = trouble(fleet.islands[0], "engine_fallback")
            assert "reloaded from disk" in text and '"trust": ["layers.Plain.weight"]' in text, text


def upgrade(work):
    """A remembered failure holds for one build of libgodwit."""
    library, verdict = work / "library", verdicts.Verdict("it failed")
    with mock.patch.object(verdicts, "library_file", lambda: str(library)):
        library.write_bytes(b"old")
        assert verdicts.Memory([], "", str(work / "socket")).remember({"device": verdict})
        assert verdicts.Memory([], "", str(work / "socket")).recall("device")
        library.write_bytes(b"new")
        assert verdicts.Memory([], "", str(work / "socket")).recall("device") is None
    assert Path(verdicts.library_file()).samefile(os.environ["GODWIT_LIBRARY"])


def new_tensor(work):
    """Nobody knows what a fresh load would do with a tensor that the engine has never seen."""
    kinds = [toy.Plain]
    first, second = (toy.checkpoint(work / f"v{n}", kinds, n) for n in range(2))
    save_file(load_file(second / "model.safetensors") | {"bias": torch.ones(4)}, second / "model.safetensors")
    with island(first) as (fleet, current, socket), toy.Engine(current, socket, kinds) as engine:
        check(engine, first, kinds, 0)
        fleet.trainer.publish(fleet.islands[0].serves, second, as_is=True)
        assert "bias" in trouble(fleet.islands[0], "engine_stopped")
        assert engine.computing.locked()


def new_tensor_of_draft(work):
    """Without its prefix, the tensor has the name of one of the policy's. The adapters remove that before their loaders."""
    kinds, load = [toy.Plain], toy.Net.load
    first, policy, both = (toy.checkpoint(work / f"v{n}", kinds, min(n, 1)) for n in range(3))
    tensors = load_file(policy / "model.safetensors")
    save_file(tensors | {"draft_model.Plain": -tensors["Plain"]}, both / "model.safetensors")
    with island(first) as (fleet, current, socket), \
            mock.patch.object(toy, "Watched", partial(Watched, is_given=run_draft.tensors_for(str(current)))), \
            mock.patch.object(toy.Net, "load", lambda net, weights, only=None: load(net, run_draft.unprefixed(weights), only)), \
            toy.Engine(current, socket, kinds, unsupported="a setting") as engine:
        check(engine, first, kinds, 0)
        fleet.trainer.publish(fleet.islands[0].serves, both, as_is=True)
        check(engine, policy, kinds, 1)


def asleep(work):
    """An engine that releases its weights leaves the daemon, and stays usable without it."""
    first = toy.checkpoint(work / "v0", [toy.Plain], 0)
    with island(first) as (fleet, current, socket), toy.Engine(current, socket, [toy.Plain]) as engine:
        check(engine, first, [toy.Plain], 0)
        engine.sessions[0].leave(ASLEEP)
        assert trouble(fleet.islands[0], "engine_not_following") == ASLEEP
        until("the daemon lets go", lambda: fleet.islands[0].served() is None)
        assert not engine.computing.locked()


def gpu_fault(work):
    """The error is that of libgodwit after a sticky CUDA error, which tests/e2e/device_faults.py provokes."""
    first, text = toy.checkpoint(work / "v0", [toy.Plain], 0), "The engine's CUDA context has failed."
    fault, ended = godwit.GodwitError(godwit.DEVICE_FAILED, text), []
    with island(first) as (fleet, current, socket), toy.Engine(current, socket, [toy.Plain]) as engine:
        check(engine, first, [toy.Plain], 0)
        failing = mock.patch.object(engine.sessions[0].engine, "events", side_effect=fault)
        with mock.patch("threading.excepthook", ended.append), failing:
            until("the error reaches the engine's loop", lambda: ended)
        assert [end.exc_value for end in ended] == [fault]
        assert text in trouble(fleet.islands[0], "engine_stopped")
        until("the daemon lets go", lambda: fleet.islands[0].served() is None)


def too_old(work):
    """An engine whose version no patch leads on from takes a whole checkpoint without its own reload."""
    kinds = IN_PLACE + BY_LOADER
    first, second = (toy.checkpoint(work / f"v{n}", kinds, n) for n in range(2))
    with toy.Engine(first, work / "no daemon", kinds, ranks=2) as engine:
        for rank, session in enumerate(engine.sessions):
            session.models[0].write(Checkpoint(str(second)))
            session.models[0].updated()
            assert torch.equal(engine.nets[rank](), toy.fresh(second, kinds, rank, 2))


def loader_foreseen(work):
    for kind in (toy.Plain, toy.Widened, toy.CopiedInLoad, toy.Repacked, toy.Unseen, *BY_LOADER):
        weights, net = load_file(toy.checkpoint(work / kind.__name__, [kind], 0) / "model.safetensors"), toy.Net([kind])
        with godwit.Engine("/nowhere") as engine:
            watched = Watched(engine, net)
            with watched.recorder:
                net.load(watched.sources(weights.items()))
            watched.processed()
            assert watched.may_need_loader() == (kind in (toy.Unseen, *BY_LOADER)), kind.__name__


def nothing_replaced_stays_alive(work):
    kinds = [toy.Repacked, toy.Requantised]
    weights, net = load_file(toy.checkpoint(work / "v0", kinds, 0) / "model.safetensors"), toy.Net(kinds)
    old = [weakref.ref(thing) for p in net.parameters() for thing in (p, p.untyped_storage())]
    with godwit.Engine("/nowhere") as engine:
        watched = Watched(engine, net)
        with watched.recorder:
            net.load(watched.sources(weights.items()))
        assert not any(ref() is not None for ref in old), "a replaced parameter is alive while the next layer is processed"
        watched.plan(weights)
        gc.collect()
        assert {area.segment.bytes.nbytes for area in watched.placement.areas.values()} == {TENSOR_BYTES}


def caches_in_any_holder(_, has_versions):
    """A search reads only the modules that were written, and finds a cache wherever and whenever it has appeared."""
    def layer():
        module = torch.nn.Module()
        vars(module).update(slot=None, empty={}, table={"old": 0}, ordered=OrderedDict(old=0), none=[], one=[None],
                            helper=SimpleNamespace(slot=None))
        return module

    def found():
        return [cache.module for cache in watched.find()]

    ways = [lambda m, t: setattr(m, "slot", t), lambda m, t: setattr(m, "new", t), lambda m, t: setattr(m.helper, "slot", t),
            lambda m, t: m.empty.update({"new": t}), lambda m, t: m.table.update(old=t), lambda m, t: m.ordered.update(old=t),
            lambda m, t: m.none.append(t), lambda m, t: m.one.__setitem__(0, t), lambda m, t: m.register_buffer("buffer", t),
            lambda m, t: m.register_parameter("parameter", torch.nn.Parameter(t))]
    with mock.patch.object(stamps, "_HAS_VERSIONS", has_versions and stamps._HAS_VERSIONS):
        watched = caches.Caches(modules := {name: layer() for name in "abc"})
        for number, keep in [*enumerate(ways)] * 2:
            keep(modules["b"], torch.ones(2))
            if number % 2:
                watched.accept(["a"])
            assert found() == found() == ["b"], number
            watched.drop()
            assert found() == [], number
            with mock.patch.object(caches._Module, "changes", side_effect=AssertionError("an untouched module is read")):
                assert found() == []
        modules["c"].later = []
        assert found() == []
        modules["c"].later.append(torch.ones(2))  # No stamp covers this list.
        assert found() == ["c"]
        tensor = weakref.ref(modules.pop("c").later[0])
        watched.forget("c")
        assert tensor() is None and found() == []


def main():
    end_on_signals()
    torch.set_num_threads(1)
    stories = {
        "in place and by the loader": (from_memory, 1, True),
        "the same on two ranks, with caches that appear while serving": (from_memory, 2, False),
        "caches in any holder": (caches_in_any_holder, True),
        "the same where dictionaries have no versions": (caches_in_any_holder, False),
        "a copy outside the model": (by_tested_reload, [toy.Plain, toy.PlusOne, toy.Global], "", "Global"),
        "an unsupported setting": (by_tested_reload, [toy.Plain, toy.PlusOne, toy.Lazy], "a setting", "a setting"),
        "a reload that changes a tensor": (reload_that_fails, [toy.Plain, toy.Requantised], "a setting", "layers.Requantised", True),
        "a reload that leaves a stale copy": (reload_that_fails, [toy.Plain, toy.GlobalOnce], "", "stale copy", False),
        "a GPU without free memory": (out_of_memory, torch.OutOfMemoryError("CUDA"), 0, "too little free memory"),
        "a reload that vLLM refuses": (out_of_memory, RuntimeError(VLLM_REFUSAL), 0, "too little free memory"),
        "memory that runs out in the middle of a reload": (out_of_memory, MemoryError(), 1, "ran out of memory"),
        "a loader that does damage": (loader_that_does_damage, []),
        "damage that the user knows to be harmless": (loader_that_does_damage, ["unused"]),
        "an upgrade": (upgrade,),
        "sums that are not repeatable": (unordered_sums,),
        "a tensor that is new": (new_tensor,),
        "a draft's tensor that is new": (new_tensor_of_draft,),
        "an engine that is put to sleep": (asleep,),
        "a GPU that has faulted": (gpu_fault,),
        "a whole version, written as patches are": (too_old,),
        "the record shows whether the loader is needed": (loader_foreseen,),
        "replaced parameters are freed": (nothing_replaced_stays_alive,),
    }
    for name, (story, *arguments) in stories.items():
        with tempfile.TemporaryDirectory(prefix="gw-updates-") as work:
            os.environ["GODWIT_CACHE"] = f"{work}/cache"
            story(Path(work), *arguments)
        print(f"  ok: {name}", flush=True)


if __name__ == "__main__":
    main()
