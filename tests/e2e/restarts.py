#!/usr/bin/python3
"""The daemon of `godwit up` comes back when it dies or hangs, and the step that was being published is published once."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

from harness import TOP, Host, User, apart, freeze, hosts_of, is_gone, main, until
from harness.publishing import Weights, secret

from godwit import IN_DOUBT, GodwitError, Publisher

sys.path.insert(0, str(TOP / "contrib/trainers"))

from godwit_trainers.pool import Pool

SPECS = {"a": ("BF16", (512, 1024)), "b": ("F32", (300, 1024)), "c": ("U8", (5,))}
PORT = 17604


class Trainer(Host):
    def __init__(self, user):
        super().__init__(user, "trainer")
        self.w = Weights(SPECS)
        self.made = user.json("up", "--publish", "tiny", "--pool", PORT + 1)
        self.configure(publish={"listen": f"127.0.0.1:{PORT}", "secret": secret(user.home / "secret"), "non_finite": "warn"})
        self.publisher(checkpoint=self.w.save(user.home / "v0")).close()

    def publisher(self, **options):
        return Publisher("job", **{"daemon": self.made["run"], "timeout": 120} | options)

    def ranks(self, address=f"127.0.0.1:{PORT}"):
        return self.publisher(ranks=2), self.publisher(rank=1, ranks=2, daemon=address, secret=self.user.home / "secret")

    def kill(self):
        """Renewing the supervisor keeps its backoff from slowing the test down."""
        self.end_supervision()
        self.user.run("up")
        pid = self.daemon()
        os.kill(pid, signal.SIGKILL)
        until("the daemon has died", lambda: is_gone(pid))

    def has_published(self, version):
        done = self.user.json("seed", "publish", self.w.save(self.user.home / "next"), "--export", "--version", version)
        assert done["already"], done

    def own(self):
        return hosts_of(json.loads(self.user.run("health", "--json", code=None)))["trainer"]


class Cable:
    """Carries a rank's connections. After hold(), what the daemon sends gets through only up to its next preview."""

    def __init__(self, stack):
        self._listener, self._is_holding, self.has_held = stack.enter_context(socket.create_server(("127.0.0.1", 0))), False, False
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def hold(self):
        self._is_holding, self.has_held = True, False

    def _accept(self):
        with suppress(OSError):
            while rank := self._listener.accept()[0]:
                threading.Thread(target=self._carry, args=(rank,), daemon=True).start()

    def _carry(self, rank):
        def forward():
            with suppress(OSError):
                while data := rank.recv(1 << 16):
                    daemon.sendall(data)

        with suppress(OSError), socket.create_connection(("127.0.0.1", PORT)) as daemon, daemon.makefile("rb") as frames:
            threading.Thread(target=forward, daemon=True).start()
            rank.sendall(frames.read(40))
            long_frames = 0  # They are the coding tables, the preview and the answer.
            while length := frames.read(4):
                frame = length + frames.read(int.from_bytes(length, "little") + 16)
                long_frames += self._is_holding and len(frame) > 100
                if long_frames > 2:
                    self._is_holding, self.has_held = False, True
                else:
                    rank.sendall(frame)
        with suppress(OSError), rank:
            rank.shutdown(socket.SHUT_RDWR)


def put_step(trainer, ranks, *, between=lambda: None, after=lambda: None, **options):
    """One thread leads both ranks, as if they waited for each other in collectives. The step is partial."""
    w = trainer.w
    kept = w["c"].copy()
    w.step()["c"][:] = kept
    with ExitStack() as stack, ThreadPoolExecutor(2) as pool:
        blocks = [rank.version(partial=True, wait=False, background=True, **options) for rank in ranks]
        first, second = pool.map(stack.enter_context, blocks)
        first.put("a", w["a"][:256].copy(), (0, 0))
        between()
        first.put("a", w["a"][256:].copy(), (256, 0))
        second.put("b", w["b"].copy())
        after()


def ranks_outlive_their_daemon():
    with User() as user, ExitStack() as stack:
        trainer, cable = Trainer(user), Cable(stack)
        ranks = trainer.ranks(cable.address)

        def is_published(version):
            done = ranks[0].wait()  # The other rank makes no call meanwhile.
            assert (done.version, done.already) == (version, False) and ranks[1].wait() == done, done
            trainer.has_published(version)
            return done

        put_step(trainer, ranks, between=trainer.kill)
        is_published(1)
        trainer.kill()
        put_step(trainer, ranks)
        is_published(2)
        put_step(trainer, ranks, after=lambda: freeze(trainer.daemon()))
        os.kill(trainer.daemon(), signal.SIGKILL)
        old = is_published(3)

        # The daemon dies after the signature, and only one of the ranks has its answer.
        for version, options in (4, {}), (2, {"number": 2, "rewind": True}):
            put_step(trainer, ranks, after=cable.hold, **options)
            until("the answer is lost", lambda: cable.has_held)
            trainer.kill()
            assert (is_published(version).run != old.run) == bool(options)
        put_step(trainer, ranks)
        is_published(3)
        assert trainer.own()["crashes"]["killed"] == 5 and trainer.own()["trouble"]["code"] == "non_finite"


def changes_are_never_put_on_another_base():
    with User() as user:
        trainer = Trainer(user)
        try:
            with trainer.publisher().version() as version:
                version.put_all(Weights(SPECS).step(0.1))
                trainer.kill()
                assert user.json("seed", "publish", trainer.w.step().save(user.home / "other"))["version"] == 1
        except GodwitError as error:
            assert error.code != IN_DOUBT, error
        else:
            raise AssertionError("the changes to version 0 were published")
        until("the failed version is cleared away", lambda: not user.json("seed", "status", code=None)["publishing"])
        trainer.has_published(1)


def commands_wait_for_the_daemon():
    with User() as user:
        trainer, format_file = Trainer(user), user.home / ".local/state/godwit/trainer/state/format"
        good, pool = format_file.read_text(), Pool(f"http://127.0.0.1:{PORT + 1}")
        pool.pause()
        format_file.write_text("godwit-state 99\n")
        trainer.kill()
        until("health says why", lambda: "the daemon keeps failing: the daemon did not start" in user.run("health", code=3))
        with subprocess.Popen([user.godwit, "seed", "publish", trainer.w.step().save(user.home / "v1"), "--anchor"], env=user.env,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as command:
            assert "waiting until it is back" in command.stdout.readline()
            threading.Timer(0.5, format_file.write_text, [good]).start()
            pool.resume()
            assert trainer.publisher().newest in (0, 1)
            assert "published version 1 of tiny: an anchor" in command.stdout.read()
        trainer.has_published(1)


def a_daemon_that_hangs_is_replaced():
    with User() as user:
        trainer = Trainer(user)
        trainer.configure(limits={"stall": "1s"})
        Host(user, "trainer").end_supervision()
        frozen = user.json("up")["pid"]

        def trouble():
            return (trainer.own()["trouble"] or {}).get("code")

        with trainer.publisher().version() as version:
            until("health names the rank, and no longer a slow start", lambda: "rank 0" in trainer.own()["last_error"])
            until("health names the publication", lambda: trouble() == "not_published")
            assert "rank 0 has stopped sending" in trainer.own()["last_error"]
            freeze(frozen)
            with suppress(BlockingIOError):  # Probes and other commands fill the queue of its socket.
                while True:
                    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK) as probe:
                        probe.connect(f"{trainer.made['run']}/control.sock")
            version.put_all(trainer.w)
        assert version.published.version == 1 and is_gone(frozen)
        until("health is content", lambda: trouble() is None)
        assert len(Host(user, "trainer").supervisors()) == 1 and "already has a supervisor" in user.run("supervise", "trainer", code=1)

        Host(user, "trainer").end_supervision()
        os.kill(trainer.daemon(), signal.SIGKILL)
        until("health names the right socket", lambda: trainer.made["run"] in user.run("health", code=3))


if __name__ == "__main__":
    main(lambda: apart(ranks_outlive_their_daemon, changes_are_never_put_on_another_base, commands_wait_for_the_daemon,
                       a_daemon_that_hangs_is_replaced))
