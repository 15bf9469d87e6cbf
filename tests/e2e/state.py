#!/usr/bin/python3
"""What each release has stored (tests/data/states, from record_state.py) is read and carried on. What is written has the forms that
the last release knows, and state of a later format is refused untouched. See proto/UPGRADE.md."""
import functools
import json
import os
import re
import shutil
import threading
import time
from concurrent.futures import ProcessPoolExecutor
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Dict, Set
from unittest import mock

import numpy as np
from harness import BUILD, DATA, POLICY, Failed, Fleet, Host, Json, User, ask, body_of, expect, main, run
from exports import write_shard
from old_build import LAST_RELEASE
from record_state import ARCHIVES, HELD, INTRODUCED, NEWEST, Mesh, write_version

MAGIC = re.compile(rb"GW[A-Z]{4,5}\d|godwit-[a-z-]+\d")


def one_host(fleet: Fleet) -> None:
    """It publishes and serves, so that it writes every kind of file."""
    fleet.trainer.island, fleet.trainer.serves = "one", POLICY
    fleet.islands, fleet.there = [fleet.trainer], [fleet.trainer]
    fleet.release_key = fleet.trainer.state / "release.key"
    for version in range(4):
        weights = np.arange(0x3C00, 0x3D00, dtype="<u2").reshape(16, 16)
        weights[0, :version] ^= 1
        fleet.folders[version] = fleet.root / f"v{version}"
        write_shard(fleet.folders[version] / "model.safetensors", {"model.embed_tokens.weight": weights})


def files(h: Host) -> Dict[Path, bytes]:
    return {f.relative_to(h.state): f.read_bytes() for f in h.state.rglob("*") if f.is_file()}


def forms(h: Host) -> Dict[str, Set[bytes]]:
    """The names of formats, with their versions, in each kind of file."""
    found: Dict[str, Set[bytes]] = {}
    for path, content in files(h).items():
        found.setdefault(re.sub(r"[0-9a-f]{32,}|\d+", "#", str(path)), set()).update(MAGIC.findall(content))
    return found


def carry_on(fleet: Fleet) -> None:
    h = fleet.trainer
    shutil.rmtree(h.state)
    run(["tar", "--no-same-owner", "-xf", str(DATA / "state-1.tar.xz"), "-C", str(h.dir)])
    h.start()
    fleet.start_engine(h)
    fleet.wait_served(2)
    fleet.publish(fleet.folders[3])
    fleet.wait_served(3)
    fleet.prove(3)
    assert {m["name"] for m in fleet.tools.json("mesh", "members", "--run", str(h.sockets))["members"]} == {"trainer", "other"}
    h.stop()
    assert not h.log_has("damaged") and not h.log_has("skipped"), h.process.log.read_text()
    assert (h.state / "format").read_text() == "godwit-state 1\n"
    print("- state from before the first release is read, and the run goes on")


def refuse(h: Host) -> None:
    for text, named in (("godwit-state 2\n", "format 2"), ("godwit-state 10\nmore\n", "format 10"), ("", "damaged")):
        (h.state / "format").write_text(text)
        before = files(h)
        for more in ([], ["--check"]):
            done = run([h.fleet.tools.godwitd, "--config", str(h.conf), *more], 30)
            if done.returncode != 7 or named not in done.stderr or files(h) != before:
                raise Failed(f"{text!r} {more} is not refused untouched: status {done.returncode}, {done.stderr}")
    print("- a later format is refused, and no file is changed")


def unpack(mesh: Mesh, home: Path) -> Json:
    """Returns the facts of the recording. Files name their new places, and all programs get the clock of that time."""
    for host in mesh.hosts:
        shutil.rmtree(host.state)
    shutil.rmtree(mesh.mesh)
    done = run(["tar", "--no-same-owner", "-xpf", str(ARCHIVES / f"{mesh.commit}.tar.xz"), "-C", str(mesh.root)])
    assert not done.returncode, done.stderr
    facts = json.loads((mesh.root / "facts.json").read_text())
    moves = [(facts["root"], mesh.root)]
    if facts["home"]:
        shutil.copytree(mesh.root / "home", home, symlinks=True, dirs_exist_ok=True)
        moves.append((facts["home"], home))
    for old, new in moves:
        for path in list(new.rglob("*")):
            if path.is_symlink() and (target := os.readlink(path)).startswith(old):
                path.unlink()
                path.symlink_to(target.replace(old, str(new)))
            elif path.suffix == ".conf":
                path.write_text(path.read_text().replace(old, str(new)))
    behind_ns = facts["time_ns"] - time.time_ns()
    (mesh.root / "faults").write_bytes((behind_ns + 60 * 10**9).to_bytes(8, "little", signed=True) + bytes(24))
    os.environ.update(LD_PRELOAD=str(BUILD / "tests/e2e/.libs/faults.so"), GW_FAULTS=str(mesh.root / "faults"))
    return facts


def open_patches(mesh: Mesh) -> None:
    directory, result = mesh.root / "files", (mesh.root / "v1/model.safetensors").read_bytes()
    for name in "plain", *["compact"] * ("compact" in mesh.features):
        mesh.tools.call("apply", directory / f"{name}.patch", mesh.root / "v0", "-o", directory / name)
        assert (directory / name / "model.safetensors").read_bytes() == result
    # Only the redo log can repair a checkpoint that is neither the patch's base nor its result.
    torn = directory / "torn/model.safetensors"
    torn.write_bytes(torn.read_bytes()[:-8] + result[-8:])
    mesh.tools.call("apply", directory / "plain.patch", torn.parent, "--in-place")
    assert torn.read_bytes() == result and not (directory / ".torn.godwit-redo").exists()


class Files(SimpleHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        pass


def open_mirror(mesh: Mesh) -> None:
    """No other host runs yet, and this one has never seen a version."""
    handler = functools.partial(Files, directory=mesh.root / "mirror")
    with ThreadingHTTPServer((mesh.reader.address, 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        mesh.reader.set("network", mirror=f"http://{mesh.reader.address}:{server.server_port}", mirror_poll="100ms")
        mesh.reader.start()
        mesh.start_engine(mesh.reader, ranks=1)
        mesh.await_version(mesh.reader, NEWEST)
        server.shutdown()


def open_mesh(mesh: Mesh, facts: Json) -> None:
    trainer, is_held = mesh.trainer, "holds" in mesh.features
    for host in mesh.gates:  # They serve from their own stores.
        host.start()
        mesh.start_scripted(host)
        mesh.await_version(host, HELD if is_held and host is mesh.second else NEWEST)
    trainer.start()
    expect("the run", trainer.health(POLICY)["run"], facts["run"])
    assert not trainer.log_has("event=pool_table_lost")
    if "crashes" in mesh.features:
        assert "SIGSEGV" in mesh.first.call("health", "--json", "--policy", POLICY, ok=(0, 4, 8))
    if "steps" in mesh.features:
        records = zip(trainer.json("ledger", "--steps", ok=(0, 8))["steps"], facts["steps"], strict=False)
        expect("the step records", [{name: now[name] for name in then} for now, then in records], facts["steps"])
        steps = sum(not record["adapter"] or record["version"] > 0 for record in facts["steps"][1:])
        mesh.wait("the run's totals have the stored steps", 60, lambda: [steps] == [
            run["steps"] for run in trainer.json("ledger", ok=(0, 8))["runs"] if not run["adapter"]])
    if is_held:
        mesh.wait_ready(1)
        expect("the evaluation", ask(mesh.port, body_of(""), f"exact={HELD}").stamp(), (HELD, HELD))
        trainer.call("hold", "--release")
    mesh.newcomer.start(mesh.newcomer.token)
    mesh.start_engine(mesh.newcomer, ranks=1)
    published = mesh.publish(write_version(mesh.root / "next", NEWEST + 1))
    expect("the next version", (published["run"], published["version"]), (facts["run"], NEWEST + 1))
    for host in *mesh.gates, mesh.reader, mesh.newcomer:
        mesh.await_version(host, NEWEST + 1)
    mesh.prove(NEWEST + 1)
    members = {member["name"] for member in trainer.json("mesh", "members")["members"]}
    expect("the members", members, {host.name for host in mesh.hosts if host is not mesh.revoked})
    for host in mesh.hosts:
        if host is not mesh.revoked:
            host.stop()
            assert not host.log_has("damaged") and not host.log_has("skipped"), host.process.text()


def open_home(mesh: Mesh, user: User) -> None:
    user.env |= {name: os.environ[name] for name in ("LD_PRELOAD", "GW_FAULTS")}
    user.run("up")
    expect("the host's next version", user.json("seed", "publish", mesh.root / "next")["version"], 2)
    user.run("down")


def open_release(commit: str) -> None:
    with Mesh(commit) as mesh, User() as user, mock.patch.dict(os.environ):
        facts = unpack(mesh, user.home)
        before = {host: forms(host) for host in (mesh.trainer, *mesh.gates)}
        open_patches(mesh)
        open_mirror(mesh)
        open_mesh(mesh, facts)
        if "home" in mesh.features:
            open_home(mesh, user)
        for host, known in before.items() if commit == LAST_RELEASE else ():
            for kind, now in forms(host).items():
                if now - known.get(kind, now):
                    raise Failed(f"{kind} now holds {now - known[kind]}, which the last release cannot read")
    print(f"- all that {commit} has stored is read, and the run goes on")


def test() -> None:
    assert LAST_RELEASE in INTRODUCED, "record the last release with record_state.py"
    with ProcessPoolExecutor(len(INTRODUCED)) as processes:  # Each sets the clock in its own environment.
        list(processes.map(open_release, INTRODUCED))
    with Fleet() as fleet:
        one_host(fleet)
        carry_on(fleet)
        refuse(fleet.trainer)


if __name__ == "__main__":
    main(test)
