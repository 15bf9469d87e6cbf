#!/usr/bin/python3
"""Provokes every finding of tools/cli/doctor/doctor.def, each from a host where nothing is found. Daemons, keys and ports are real;
/proc is a folder, and clock and free space are those of tests/probe/faulty.c."""
import json
import os
import shutil
import socket
import threading
from contextlib import contextmanager
from copy import deepcopy
from pathlib import Path
from typing import Iterator

from harness import BUILD, BULK, CONTROL, Fleet, Host, Process, in_order, main, pack, run, standalone_host
from tables import rows

FINDINGS = {code: (area, level, remedy) for area, code, level, remedy in rows("tools/cli/doctor/doctor.def", "GW_FINDING")}
DAY_S = 86400
LIMITS = "Max open files  1024  {}  files\nMax locked memory  {}  unlimited  bytes\n"
SYSTEM = {  # each file as it is well, as it is not, and what is found then
    "proc/meminfo": ("MemTotal: 9 kB\nMemAvailable:  600000 kB\n", "MemAvailable:  500000 kB\n", "memory_low"),
    "proc/self/cgroup": ("0::/a/b\n", "", ""),
    "sys/fs/cgroup/a/memory.max": ("max\n", "100000000\n", "memory_low"),
    "proc/self/limits": (LIMITS.format(20000, "unlimited"), LIMITS.format(4096, 0), "files_limited locking_limited"),
    "proc/sys/net/core/somaxconn": ("4096\n", "128\n", "backlog_short"),
    "proc/sys/net/ipv4/tcp_wmem": ("4096\t16384\t4194304\n", "4096\t16384\t1000000\n", "window_small"),
    "proc/sys/net/ipv4/tcp_rmem": ("4096\t16384\t6291456\n", "", "system_unseen"),
    "proc/sys/net/ipv4/tcp_slow_start_after_idle": ("0\n", "1\n", "slow_start"),
    "proc/sys/net/ipv4/tcp_allowed_congestion_control": ("reno bbr\n", "reno cubic\n", "bbr_forbidden"),
    "proc/0077/environ": ("A=b\0", "A=b\0VLLM_API_KEY=x\0", "engine_key"),
}


@contextmanager
def changed(path: Path, content: str | None) -> Iterator[None]:
    kept = path.rename(path.with_name("kept"))
    if content is not None:
        path.touch(0o600)
        path.write_text(content)
    yield
    kept.replace(path)


class Test:
    def __init__(self, fleet: Fleet) -> None:
        self.fleet, self.system = fleet, fleet.root / "system"
        self.seen: set[str] = set()
        self.a = a = fleet.add_host("a", "eu", island="i", serves="p", publishes=["p"])
        self.engine = fleet.at_end.enter_context(socket.create_server((a.address, 18000), backlog=512))
        a.set("gate", listen=f"{a.address}:18100", engine=f"{a.address}:18000", kind="vllm", health="0s")
        a.set("monitor", listen=f"{a.address}:17700")
        a.set("limits", tunnel_memory="4M")  # The default depends on this machine's memory.
        self.socket = f'--model-loader-extra-config {{"socket":"{a.sockets}/godwitd.sock"}}'
        self.vllm = f"python3 /bin/vllm serve m --load_format=godwit {self.socket}"
        for name, (well, _, _) in SYSTEM.items():
            (self.system / name).parent.mkdir(parents=True, exist_ok=True)
            (self.system / name).write_text(well)
        self.start_engine(self.vllm)
        fleet.start_first(a)
        a.stop()
        self.always = "daemon_down"

    def start_engine(self, line: str) -> None:
        (self.system / "proc/0077/cmdline").write_text(line.replace(" ", "\0") + "\0")

    def examine(self, *args: str, **env: int) -> tuple[set[str], str]:
        done = run([str(BUILD / "tests/probe/godwit"), "doctor", "--json", "--system", str(self.system),
                    *(args or ["--config", str(self.a.conf)])], env=os.environ | {k: str(v) for k, v in env.items()})
        found = [c for c in json.loads(done.stdout)["checks"] if c["level"] != "ok"]
        assert all((c["area"], c["level"], c["remedy"]) == FINDINGS[c["code"]] for c in found), found
        assert done.returncode == 4 * any(c["level"] == "error" for c in found), done
        return {c["code"] for c in found}, done.stdout

    def finds(self, codes: str, says: str = "", *args: str, **env: int) -> None:
        """These and nothing else."""
        found, text = self.examine(*args, **env)
        assert found == set(f"{codes} {self.always}".split()) and says in text, f"{codes}, {says}: {text}"
        self.seen |= found

    def comes_to(self, code: str, says: str) -> None:
        def there() -> bool:
            found, text = self.examine()
            return found == set(f"{code} {self.always}".split()) and says in text
        self.fleet.wait(f"{code}: {says}", 60, there, every=0.3)
        self.seen |= set(code.split())

    def with_keys(self, codes: str, says: str, section: str, **keys: object) -> None:
        before = deepcopy(self.a.settings)
        self.a.set(section, **{k: str(v) for k, v in keys.items()})
        self.a.write_conf()
        self.finds(codes, says)
        self.a.settings = before
        self.a.write_conf()

    def machine(self) -> None:
        self.finds("")
        for name, (_, ill, codes) in SYSTEM.items():
            with changed(self.system / name, ill):
                self.finds(codes)
        self.with_keys("memory_low", "may need 1.7 GB", "limits", tunnel_memory="1G")
        self.finds("clock_unsynchronised", UNSYNCHRONISED=1)
        self.finds("clock_behind", AHEAD_S=-DAY_S)
        self.finds("state_volatile", FS_TYPE=0x01021994)
        self.finds("disk_full", FREE_MIB=1)
        with (self.a.dir / "model.safetensors").open("wb") as f:
            f.truncate(20 * 10**9)
        self.with_keys("disk_low", "at least 6.0 GB", "serve", checkpoint=self.a.dir)
        for file, size in (("checkpoints/p/CURRENT/m.safetensors", "6.0"), ("objects/anchor/data", "20.0")):
            (self.a.dir / size / file).parent.mkdir(parents=True)
            (self.a.dir / size / file).symlink_to(self.a.dir / "model.safetensors")
            self.finds("disk_low not_joined", f"at least {size} GB", "--config", str(self.a.conf), "--state", str(self.a.dir / size),
                       FREE_MIB=2000)
        self.with_keys("not_joined", "is free", "host", state=self.a.dir / "not/yet")
        self.with_keys("not_joined state_unwritable", "Not a directory", "host", state=self.a.conf)
        self.with_keys("relay_files_limited", "about 166 hosts", "network", relay="yes", shared=f"{self.a.address}:17900",
                       shared_any=f"{self.a.address}:17900")
        self.with_keys("config_bad", "limits.rate = fast", "limits", rate="fast")

    def keys(self) -> None:
        self.finds("certificate_ending key_ending", "key of p expires in 10.0 days", AHEAD_S=80 * DAY_S)
        self.finds("certificate_ended key_ended", "root record expired 35.0 days ago", AHEAD_S=400 * DAY_S)
        for name, content, code in (("member", None, "not_joined"), ("member", "x", "record_bad"), ("root", "x", "record_bad"),
                                    ("host.key", None, "key_unusable")):
            with changed(self.a.state / name, content):
                self.finds(code)
        for kind, section, key in (("host", "host", "identity"), ("release", "publish", "release_key"), ("admission", "trust", "admission_key")):
            self.fleet.tools.call("keygen", "--kind", kind, "-o", str(self.a.dir / kind))
            self.with_keys("key_unknown", key, section, **{key: self.a.dir / kind})
        self.with_keys("key_unknown", "release key of typo", "serve", policy="typo")
        self.with_keys("certificate_differs", "host.region", "host", region="us")
        self.with_keys("key_unusable", "does not provide a secret release key", "publish", release_key=self.a.dir / "host")
        self.with_keys("key_unseen", "credential", "publish", release_key="/run/credentials/none.service/key")
        (self.a.dir / "host").chmod(0o640)
        self.with_keys("key_exposed", "publish.secret", "publish", secret=self.a.dir / "host")
        if os.geteuid():
            print("not root: keys of another user are not tried")
            return
        os.chown(self.a.state, 65534, -1)
        self.finds("key_unusable", "publish.release_key and the state directory have different owners")
        os.chown(self.a.state, 0, -1)

    def signer(self) -> None:
        signer, at = Process("signer", self.fleet.logs / "signer.log"), self.fleet.root / "sign"
        signer.start([self.fleet.tools.godwit, "sign", "--key", str(self.fleet.release_key), "--socket", str(at)])
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as s:
            self.fleet.wait("the signer", 30, lambda: s.connect_ex(str(at)) == 0)
        self.with_keys("", "key of p is valid for 90", "publish", release_key=at)
        signer.kill()
        self.with_keys("key_unusable", "unreachable", "publish", release_key=at)

    def ports(self) -> None:
        with socket.create_server((self.a.address, BULK)):
            self.finds("port_unusable", "network.bulk")
        with socket.create_server((self.a.address, 18100)):
            self.finds("port_unusable", "gate.listen")
        self.with_keys("port_unusable", "gate.listen", "gate", listen=f"{self.a.address}:{CONTROL}")
        self.with_keys("port_unusable", "gate.listen", "gate", listen=f"[::]:{CONTROL}")
        self.with_keys("port_unusable", "network.source", "network", source="192.0.2.99")
        self.with_keys("not_dialable", "", "network", control="*:*", bulk="*:*")
        # The daemon of another test may hold the default port and let it go at any time: so another key asks for it first.
        self.a.set("monitor", listen="")
        self.a.set("network", join="127.0.0.1:7600")
        self.a.write_conf()
        assert "monitor_taken" in self.examine()[0]
        self.seen.add("monitor_taken")
        del self.a.settings["network"]["join"]
        self.a.set("monitor", listen=f"{self.a.address}:17700")
        self.a.write_conf()

    def engines(self) -> None:
        sglang, reloads = f"sglang serve {self.socket}", "so it reloads each version from disk by itself"
        needs_disk = "so it follows versions only if python3 -m godwit_engines.disk runs beside it"
        for line, codes, says in (
                ("less vllm.log", "engine_unseen", ""),
                ("vllm serve m", "engine_flag_missing engine_socket", "--load-format=godwit"),
                (f"{self.vllm} --data-parallel-size 2 --offload-backend none --cpu-offload-gb 0", "", "has the right flags"),
                (f"{self.vllm} --cpu-offload-gb 4", "engine_flag_refused", f"--cpu-offload-gb, {reloads}"),
                (f"{self.vllm} --api-key x", "engine_key", ""),
                ("python3 -m sglang.launch_server", "engine_flag_missing engine_kind", "socket"),
                (f"{sglang} --dp-size 2 --enable-dp-attention --speculative-algorithm EAGLE --pp-size 1", "engine_kind", ""),
                (f"{sglang} --enable-memory-saver", "engine_flag_refused engine_kind", f"memory-saver, {reloads}"),
                (f"{sglang} --pp-size 2 --enable-lora --disaggregation-mode decode", "engine_kind", ""),
                (f"{sglang} --admin-api-key x", "engine_key engine_kind", ""),
                (f"{sglang} --enable-dp-attention-local-control-broadcast", "engine_flag_refused engine_kind", needs_disk),
                (self.vllm, "", "has the right flags")):
            self.start_engine(line)
            self.finds(codes, says)
        self.with_keys("engine_unreachable", ":18001", "gate", engine=f"{self.a.address}:18001")

    def starting_engines(self) -> None:
        """An engine that is loading has no port yet."""
        self.start_engine(f"{self.vllm} --port 18001")
        self.with_keys("engine_starting", ":18001", "gate", engine=f"{self.a.address}:18001")
        self.with_keys("engine_unreachable", ":18002", "gate", engine=f"{self.a.address}:18002")
        self.start_engine(self.vllm)

    def engines_of_other_hosts(self) -> None:
        path, other = self.a.dir / "other.sock", self.system / "proc/0078/cmdline"
        other.parent.mkdir()
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as daemon:
            daemon.bind(str(path))
            for named, port, codes in (path, 18001, ""), (path, 18000, "engine_socket"), (f"{path}-typo", 18001, "engine_socket"):
                line = f'vllm serve m --load-format godwit --port {port} --model-loader-extra-config {{"socket":"{named}"}} '
                other.write_text(line.replace(" ", "\0"))
                self.finds(codes)
        shutil.rmtree(other.parent)

    def odd_daemons(self) -> None:
        """One that hangs up, and one that knows neither ctl_config nor any other host."""
        def serve(replies: list[bytes]) -> None:
            with server.accept()[0] as c:
                while c.recv(4096) and replies:
                    c.send(replies.pop(0))
        self.always = ""
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as server:
            server.bind(str(self.a.dir / "control.sock"))
            server.listen()
            for code, replies in (("daemon_silent", []), ("daemon_older", [pack([160, -46, ""]), pack([168, [], False])])):
                threading.Thread(target=serve, args=[replies], daemon=True).start()
                self.finds(code, "", "--config", str(self.a.conf), "--run", str(self.a.dir))

    def running(self) -> None:
        self.a.start()
        self.finds("host_troubled", "no engine", "--run", str(self.a.sockets))
        self.with_keys("host_troubled config_not_loaded", "limits.rate", "limits", rate="1G")
        self.a.stop()
        self.a.serves = ""
        del self.a.settings["gate"]
        self.a.start()
        self.finds("", "the daemon is using it")
        text = self.a.call("doctor", ok=(0, 4))  # on the machine as it is
        assert {area for area, _, _ in FINDINGS.values()} <= {line.split()[1] for line in text.splitlines()}, text
        print(text)

    def without_a_mesh(self) -> None:
        with standalone_host() as h:
            self.finds("engine_socket", "", "--run", str(h.sockets))

    def again(self, h: Host, **network: str) -> None:
        h.stop()
        h.settings["network"] = network
        h.start()

    def regions(self) -> None:
        b, c = self.fleet.add_host("b", "us"), self.fleet.add_host("c", "us")
        b.join(self.a)
        self.comes_to("", "us: 1 of 1 hosts answer")
        with changed(self.a.state / "members", None):
            self.comes_to("", "reached by an unknown route")
        self.again(b, bulk_any=f"{b.address}:9")
        self.comes_to("bulk_blocked", f"{b.address}:9")
        self.again(b, control_any=f"{b.address}:9")
        self.comes_to("control_blocked", f"{b.address}:9")
        self.fleet.tools.godwitd, b.before = str(BUILD / "tests/probe/godwitd"), ["env", "AHEAD_S=30"]
        self.again(b, control="*:*", bulk="*:*")
        self.comes_to("clock_differs", "connected to 0 of 0")
        self.a.stop()
        self.finds("daemon_down region_untried")
        self.a.start()
        b.kill()
        c.join(self.a)
        self.again(c, control_any=f"{c.address}:9")
        self.comes_to("hosts_silent", "us: 1 of 2 hosts answer; this host cannot connect to any that it tested")
        self.again(c)
        self.comes_to("hosts_silent", "us: 1 of 2 hosts answer; reached directly")
        self.a.stop()
        self.finds("daemon_down", "us: connected to 1 of 1 hosts")
        c.kill()
        self.finds("daemon_down region_unreachable", c.address)

    def notices(self) -> None:
        """What the mesh was told counts, not only what was installed."""
        self.a.start()
        self.fleet.tools.call("mesh", "rotate", str(self.fleet.mesh), "--root-ttl", "500d")
        self.a.call("mesh", "spread", str(self.fleet.mesh / "root.v2"))
        self.a.call("mesh", "revoke", "c", "--dir", str(self.fleet.mesh))
        self.a.stop()
        c = self.fleet.hosts[-1]
        shutil.copy(self.a.state / "notices", c.state)
        found, text = self.examine("--config", str(c.conf))
        assert "revoked" in found and "root record is valid for 500" in text, text
        self.seen.add("revoked")


def test() -> None:
    with Fleet(regions=["eu", "us"], policies=["p"], has_trainer=False) as fleet:
        t = Test(fleet)
        in_order(t.machine, t.keys, t.signer, t.ports, t.engines, t.starting_engines, t.engines_of_other_hosts, t.odd_daemons,
                 t.running, t.without_a_mesh, t.regions, t.notices)
    t.seen.add("large_packets_lost")  # It needs a network of its own, which routes.py has.
    assert t.seen == set(FINDINGS), f"never provoked: {set(FINDINGS) - t.seen}"
    print(f"{len(FINDINGS)} findings")


main(test)
