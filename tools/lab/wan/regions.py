"""Regions as network namespaces around a middle one, in which the laboratory itself runs.

    region "eu": 10.77.1.1, .2, …  border ─── tbf ── eu   ┐
    region "us": 10.77.2.1, …      border ─── tbf ── us   ┤ the middle routes all to `far` (delay.c), which gives it back later
    region "ap": …                 border ─── tbf ── ap   ┘

Each border is capped on the way out and on the way in, by a token bucket with a queue of a round trip before it; hosts of one
region reach each other over its loopback device, uncapped. No namespace has a name or outlives this process, and the machine's own
network is not touched. Ordinary users may do this too, where the kernel lets them.
"""
import ctypes
import os
from pathlib import Path
from typing import Dict, List, NamedTuple, Optional, Sequence

from procs import LIBC, Failed, Process, run

CLONE_NEWNET, CLONE_NEWUSER = 0x40000000, 0x10000000
BURST = 70000  # bytes: more than the kernel sends at once
WAITING = 32000  # packets that delay.c has not read yet

SYSCTL = {"ip_forward": "1", "conf/all/rp_filter": "0", "conf/default/rp_filter": "0"}


class Missing(Exception):
    """This machine does not let us make such networks; the text says why."""


def _unshare(flags: int) -> None:
    if LIBC.unshare(flags):
        err = ctypes.get_errno()
        raise OSError(err, os.strerror(err))


def enter_own_network() -> None:
    """Takes this process into a network of its own, where it is root. Call it before there are threads."""
    uid, gid = os.getuid(), os.getgid()
    try:
        try:
            _unshare(CLONE_NEWNET)
        except PermissionError:
            _unshare(CLONE_NEWNET | CLONE_NEWUSER)
            Path("/proc/self/setgroups").write_text("deny")
            Path("/proc/self/uid_map").write_text(f"0 {uid} 1")
            Path("/proc/self/gid_map").write_text(f"0 {gid} 1")
        for name, value in SYSCTL.items():
            Path("/proc/sys/net/ipv4", name).write_text(value)
        with open("/dev/net/tun", "r+b", buffering=0):
            pass
    except OSError as e:
        raise Missing(f"{e.filename or 'unshare'}: {e.strerror}. Network namespaces and /dev/net/tun are needed: root has them, in "
                      "a container with CAP_SYS_ADMIN and CAP_NET_ADMIN") from e
    _do("ip link set lo up")


def _do(command: str, inside: Sequence[str] = ()) -> None:
    done = run([*inside, *command.split()])
    if done.returncode:
        raise Missing(f"{command}: {done.stderr.strip()}")


class Crossed(NamedTuple):
    """Bytes at a region's border, as its interface counts them."""

    into: int
    out: int


class Regions:
    """In a process that has entered its own network. Together with it all of this ends."""

    def __init__(self, names: Sequence[str], mbit: float, round_trip_ms: float, delay: str, log: Path, loss_percent: float = 0) -> None:
        self.names = list(names)
        self.spaces: Dict[str, str] = {}  # region → its namespace
        self.delay = Process("delay", log)
        self.middle = self._space()
        _do("ip tuntap add dev far mode tun vnet_hdr")
        _do(f"ip link set far txqueuelen {WAITING} up")
        _do("ip route add default dev far table 100")
        for number, name in enumerate(names, 1):
            self._add(name, number)
        self.round_trip_ms = round_trip_ms
        self.set_rate(mbit)
        self.delay.start([delay, "far", f"{round_trip_ms / 2:g}", f"{loss_percent:g}"])

    @staticmethod
    def _space() -> str:
        """The namespace that this process is in, as a path that holds it."""
        return f"/proc/{os.getpid()}/fd/{os.open('/proc/self/ns/net', os.O_RDONLY | os.O_CLOEXEC)}"

    def _add(self, name: str, number: int) -> None:
        _unshare(CLONE_NEWNET)
        self.spaces[name] = space = self._space()
        self.enter(None)
        gateway = f"10.77.{number}.254"
        _do(f"ip link add {name} type veth peer name border")
        _do(f"ip link set border netns {space}")
        _do(f"ip addr add {gateway}/24 dev {name}")
        _do(f"ip link set {name} up")
        _do(f"ip rule add iif {name} lookup 100")
        for command in ("ip link set lo up", "ip link set border up", f"ip addr add {self.address(name, 1)}/24 dev border",
                        f"ip route add default via {gateway}"):
            _do(command, self.inside(name))

    def set_rate(self, mbit: float) -> None:
        cap = f"root tbf rate {mbit:g}mbit burst {BURST} latency {self.round_trip_ms:g}ms"
        for name in self.names:
            _do(f"tc qdisc replace dev {name} {cap}")
            _do(f"tc qdisc replace dev border {cap}", self.inside(name))

    def enter(self, region: Optional[str]) -> None:
        """Moves the calling thread into that region, or back between the regions."""
        if LIBC.setns(int((self.spaces[region] if region else self.middle).rsplit("/", 1)[1]), CLONE_NEWNET):
            raise Failed(f"setns: {os.strerror(ctypes.get_errno())}")

    def lock_congestion_control(self, name: str) -> None:
        """Connections across borders use it from now on, whatever a program asks for."""
        for number, region in enumerate(self.names, 1):
            _do(f"ip route replace default via 10.77.{number}.254 congctl lock {name}", self.inside(region))

    def address(self, region: str, number: int) -> str:
        return f"10.77.{self.names.index(region) + 1}.{number}"

    def add_address(self, region: str, number: int) -> None:
        if number > 1:
            _do(f"ip addr add {self.address(region, number)}/24 dev border", self.inside(region))

    def inside(self, region: str) -> List[str]:
        """What to put before a command that is to run in that region."""
        return ["nsenter", f"--net={self.spaces[region]}"]

    @staticmethod
    def _counters() -> Dict[str, List[int]]:
        rows = (line.partition(":") for line in Path("/proc/self/net/dev").read_text().splitlines()[2:])
        return {name.strip(): [int(n) for n in numbers.split()] for name, _, numbers in rows}

    def lost(self) -> int:
        """Packets that the distance has lost. Only full borders are meant to: a measurement with others is one of this laboratory."""
        return self._counters()["far"][11]

    def crossed(self) -> Dict[str, Crossed]:
        """Since the start. Headers of segments that the kernel sends as one are counted once."""
        return {name: Crossed(into=n[8], out=n[0]) for name, n in self._counters().items() if name in self.names}
