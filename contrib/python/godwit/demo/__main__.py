"""The steps of `godwit demo`. That command parses the user's options, and runs this module."""

from __future__ import annotations

import os
import sys
import time
from pathlib import Path

from .. import GodwitError, Publisher
from ..hub import snapshot_of
from ..library import open_library
from . import DemoError, complain, human_bytes, model
from .engine import DemoEngine
from .hosts import Host, Hosts
from .keeper import run_and_clean_up
from .resources import count_engines

POLICY = "demo"
TRAINER_REGION = "us-west"
ISLANDS = (("eu-1", "eu-west"), ("us-1", "us-east"), ("us-2", "us-east"), ("ap-1", "ap-south"))
STEPS = 4
_SLOWEST_BYTES_PER_SECOND = 5e6


def say(text: str = "") -> None:
    print(text, flush=True)


def start_hosts(hosts: Hosts, count: int) -> tuple[Host, list[Host]]:
    def up(name: str, *arguments: str) -> Host:
        say(f"  $ godwit up {' '.join('TOKEN-FILE' if os.path.isabs(word) else word for word in arguments)}")
        return hosts.up(name, *arguments)

    say(f"\nStarting a trainer's host and {count} island{'s' * (count > 1)} on loopback:")
    trainer = up("trainer", "--publish", POLICY, "--advertise", "127.0.0.1", "--region", TRAINER_REGION)
    return trainer, [up(name, "--join", trainer.token, "--region", region, "--name", name) for name, region in ISLANDS[:count]]


def start_engine(hosts: Hosts, island: Host) -> DemoEngine:
    checkpoint = Path(island.state, "checkpoints", POLICY, "CURRENT")
    hosts.wait_until(checkpoint.exists, f"{island.name} to fetch the anchor")
    engine = DemoEngine(island.name, island.sockets)
    engine.load(checkpoint)
    hosts.wait_until(engine.try_to_attach, f"the engine on {island.name} to attach")
    return engine


def follow(hosts: Hosts, engines: list[DemoEngine], version: int) -> None:
    def all_serve_it() -> bool:
        for engine in engines:
            engine.handle_events()
        return all(engine.version == version for engine in engines)

    hosts.wait_until(all_serve_it, f"all engines to serve version {version}")


def verify(engines: list[DemoEngine], trainer: model.Trainer) -> None:
    wrong = [f"\n    {engine.host}, version {engine.version}: {difference}" for engine in engines
             if (difference := engine.first_difference(trainer.memory))]
    if wrong:
        raise DemoError(f"the weights of {len(wrong)} of {len(engines)} engines differ from the trainer's:{''.join(wrong)}", 6)


def train(hosts: Hosts, publisher: Publisher, trainer: model.Trainer, engines: list[DemoEngine], model_bytes: int) -> None:
    say(f"\nPublishing {STEPS} simulated training steps. After each, every engine's memory is compared with the trainer's.\n")
    row = "  {:>7}  {:>19}  {:>9}  {:>12}  {:>14}  {:>13}".format
    say(row("VERSION", "WEIGHTS CHANGED", "PATCH", "OF THE MODEL", "IN ALL ENGINES", "BIT-IDENTICAL"))
    for _ in range(STEPS):
        trainer.step()
        began = time.monotonic()
        done = publisher.publish(trainer.state_dict())
        follow(hosts, engines, done.version)
        seconds = time.monotonic() - began
        verify(engines, trainer)
        say(row(done.version, f"{done.changed:,} ({done.changed / done.elements:.2%})", human_bytes(done.patch_bytes),
                f"{done.patch_bytes / model_bytes:.2%}", f"{seconds:.2f} s", f"{len(engines)} of {len(engines)}"))


def show_health(hosts: Hosts, host: Host) -> None:
    hosts.command("wait", "--version", str(STEPS), "--timeout", "10", "--run", str(host.sockets))
    done = hosts.command("health", "--run", str(host.sockets))
    say(f"\n  $ godwit health\n{done.stdout.rstrip()}")
    if done.returncode:
        raise DemoError(f"`godwit health` exited with code {done.returncode}. {done.stderr}".strip(), 4)


def demonstrate(hosts: Hosts, given: Path | None) -> None:
    began = time.monotonic()
    open_library()
    checkpoint = snapshot_of(given.absolute()) if given else hosts.directory / "model"
    if not given:
        model.generate(checkpoint)
    tensors = model.list_tensors(checkpoint)
    size, dtypes = sum(tensor.size for tensor in tensors), ", ".join(sorted({tensor.dtype for tensor in tensors}))
    count = count_engines(size, hosts.directory, len(ISLANDS))
    hosts.patience += size / _SLOWEST_BYTES_PER_SECOND
    say(f"{'The model' if given else 'The generated model'} has {human_bytes(size)} in {len(tensors)} tensors ({dtypes}).")
    if count < len(ISLANDS):
        say("To save time and memory, the demo runs fewer engines than usual.")

    trainer_host, islands = start_hosts(hosts, count)
    say("\nPublishing the full checkpoint as version 0, the anchor. Each island fetches it and starts an engine.")
    anchor_began = time.monotonic()
    with Publisher("demo", checkpoint=checkpoint, daemon=trainer_host.sockets, timeout=hosts.patience) as publisher:
        engines = [start_engine(hosts, island) for island in islands]
        say(f"  All engines serve it after {time.monotonic() - anchor_began:.1f} s.")
        trainer = model.Trainer(tensors)
        verify(engines, trainer)
        train(hosts, publisher, trainer, engines, size)
    show_health(hosts, trainer_host)
    say("\n  $ godwit down --all")
    hosts.down()
    say(f"\nPASSED in {time.monotonic() - began:.1f} s. Every engine held exactly the trainer's weights at all {STEPS + 1} versions.")


def work(directory: Path, short: Path) -> int:
    hosts = Hosts(sys.argv[1], directory, short)
    try:
        demonstrate(hosts, Path(sys.argv[2]) if sys.argv[2:] else None)
    except BrokenPipeError:
        return 1
    except MemoryError:
        raise DemoError("out of memory; use a smaller model") from None
    except GodwitError as error:
        hosts.check_running()  # If a daemon has died, its log says more than the lost connection does.
        raise DemoError(str(error)) from None
    return 0


def main() -> int:
    """The arguments are the path of the godwit command and, optionally, that of a checkpoint."""
    if len(sys.argv) not in (2, 3) or not os.path.isabs(sys.argv[1]):
        return complain(DemoError("run this module through the command `godwit demo`", 2))
    return run_and_clean_up(work)


if __name__ == "__main__":
    sys.exit(main())
