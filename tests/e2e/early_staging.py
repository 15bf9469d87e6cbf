#!/usr/bin/python3
"""A patch is staged while it arrives. Until all of it is verified the engines serve their old version, whatever happens to
the transfer, and nothing that was begun holds up the next version."""

import os
import signal
from contextlib import contextmanager, suppress
from pathlib import Path

from harness import BUILD, POLICY, DemoEngine, Fleet, check, in_order, main
from harness.publishing import Weights


# The ranks and the options of each island's engine. The daemon opens the memory of the first two, and the third reads its own.
ENGINES = [(2, []), (2, ["--memory", "gpu"]), (1, ["--memory", "private"])]
# The dense tensors make a patch of many pieces from few elements, because the emulated GPU is slow.
SPARSE = {f"layers.{i}.sparse": ("I16", (64, 128)) for i in range(24)}
DENSE = {f"layers.{i}.dense": ("I64", (96, 128)) for i in range(24)}
SLOW = "256K"  # The transfer would take nine seconds, so even a busy emulator has staged a part of it well before its end.


def list_bytes(host):
    """The size of the write lists that the daemon holds."""
    total = 0
    for fd in Path(f"/proc/{host.process.pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            total += 512 * fd.stat().st_blocks if "godwit-list" in os.readlink(fd) else 0
    return total


class Story(Fleet):
    def __init__(self):
        super().__init__({"eu": len(ENGINES)})
        model = Weights(SPARSE | DENSE)
        model.save(self.weights(0))
        model.step().update(Weights(DENSE, seed=2))
        model.save(self.weights(1))
        self.version = 0
        self.start_mesh()
        self.publish(self.weights(0))
        for host, (ranks, options) in zip(self.islands, ENGINES):
            engine = self.engines[host.name] = DemoEngine(host, self.weights(0), ranks=ranks)
            engine.options = options
            self.current(host)
            engine.start()
        self.wait_served(0)

    def weights(self, version):
        return self.root / f"v{version % 2}"

    def limit(self, rate):
        self.trainer.set("limits", rate=rate)
        self.trainer.write_conf()
        self.trainer.call("config", "reload")

    def wait_lists(self, hosts):
        self.wait("tensors are staged", 60, lambda: all(list_bytes(h) > 64 << 10 for h in hosts), 0.01)

    @contextmanager
    def stalled_transfer(self):
        """Publishes the next version, and stops the trainer's host when every island has staged a part of it."""
        self.limit(SLOW)
        self.publish(self.weights(self.version + 1))
        self.wait_lists(self.islands)
        self.trainer.process.send(signal.SIGSTOP)
        check(not any(h.holds(POLICY, self.version + 1) for h in self.islands), "the patch was complete before it was staged")
        self.prove(self.version)
        yield
        self.prove(self.version)
        self.trainer.process.send(signal.SIGCONT)

    def finish_transfer(self):
        self.limit("0")
        self.version += 1
        self.wait_served(self.version)
        self.prove(self.version)
        for h in self.islands:
            h.await_log("event=early_staging_used", f" version={self.version} ")  # It has not staged the patch twice.

    def rewind(self):
        """The trainer resumes from the served version. Its anchor is cheaper than the patches and the bridge back."""
        return self.trainer.json("seed", "publish", str(self.weights(self.version)), "--policy", POLICY, "--rewind", "--version",
                                 str(self.version))["run"]


def a_scrub_runs_meanwhile(s):
    with s.stalled_transfer():
        for h in s.islands:
            h.call("scrub")
    s.finish_transfer()


def daemons_and_engines_end_meanwhile(s):
    killed, stopped, other = s.islands
    with s.stalled_transfer():
        killed.kill()
        stopped.stop()
        s.prove(s.version)
        engine = s.engines[other.name]
        engine.kill()
        s.wait("the lists of a dead engine are freed", 60, lambda: not list_bytes(other))
        engine.checkpoint = s.weights(s.version)
        for part in killed, stopped, engine:
            part.start()
        s.wait_served(s.version)
    s.wait_lists(s.islands)
    s.finish_transfer()


def the_patch_is_compact(s):
    s.trainer.stop()
    s.trainer.set("publish", compact="yes")
    s.trainer.start()
    with s.stalled_transfer():
        pass
    s.finish_transfer()


def a_newer_version_follows(s):
    with s.stalled_transfer():
        pass
    s.publish(s.weights(s.version + 2))
    s.limit("0")
    s.version += 2
    s.wait_served(s.version)
    s.prove(s.version)


def verified_pieces_are_damaged(s):
    """The bytes in the store are wrong, although their pieces count as verified."""
    with s.stalled_transfer():
        for h in s.islands:
            patch = next(o for o in h.objects(POLICY) if o["to"] == s.version + 1 and o["from"] == s.version)
            data = h.state / "objects" / patch["manifest"] / "data"
            with data.open("r+b") as file:
                file.write(bytes(data.stat().st_size))
    s.limit("0")
    for h in s.islands:  # A host that has found the damage and fetched the pieces again may still use its lists.
        s.wait(f"{h.name} ends early staging", 60, lambda h=h: h.log_has("event=early_staging_", f" version={s.version + 1} "))
    for engine in s.engines.values():
        s.check_answer(engine)
    s.version += 2
    s.folders[s.version] = s.weights(s.version)
    s.trainer.publish(POLICY, s.weights(s.version), anchor=True)
    s.wait_served(s.version, 120)
    s.prove(s.version)


def a_rewind_supersedes_the_patch(s):
    with s.stalled_transfer():
        s.trainer.kill()
        s.trainer.set("limits", rate="16K")
        s.trainer.start()
    for more in 2, 3:
        s.publish(s.weights(s.version + more))
    new_run = s.rewind()
    for h in s.islands:
        s.wait(f"{h.name} drops its lists", 60,
               lambda h=h: h.log_has("event=early_staging_dropped", f" version={s.version + 1} ") and not list_bytes(h))
    s.limit("0")
    for h in s.islands:
        s.wait(f"{h.name} serves the new run", 60, lambda h=h: h.log_has("event=engine_serves", new_run))
        tables = h.state / "versions"
        s.wait(f"{h.name} has no draft of a table left", 60, lambda t=tables: any(t.glob("*.table")) and not any(t.glob(".*")))
    s.prove(s.version)


def test():
    os.environ["LD_LIBRARY_PATH"] = f"{BUILD}/tests/apply/.libs:{os.environ.get('LD_LIBRARY_PATH', '')}"  # the test driver
    with Story() as story:
        in_order(a_scrub_runs_meanwhile, daemons_and_engines_end_meanwhile, the_patch_is_compact, a_newer_version_follows,
                 verified_pieces_are_damaged, a_rewind_supersedes_the_patch, given=story)


main(test)
