#!/usr/bin/python3
"""Large objects between real daemons (proto/LANES.md): by direct lanes, several across a border, and in little memory; by CURVE to
a host that has none; and with bits flipped on the way. Skipped, saying why, on a processor without AES instructions.
"""
import ctypes
import ctypes.util
import filecmp
import signal
import sys
from pathlib import Path

from common import BUILD, KEEP, main
from monitored import POLICY, port_of, scrape

from mesh import BULK, Host, Lab
from noise import checkpoint
from procs import run

SIZE, CONNECTIONS = 128 << 20, 12
DIRECT = 'godwit_direct_bytes_total{direction="received"}'


def peak_bytes(h: Host) -> int:
    """Resident, mapped files included."""
    assert h.process.popen
    return int(Path(f"/proc/{h.process.popen.pid}/status").read_text().split("VmHWM:")[1].split()[0]) << 10


def bulk_connections(h: Host) -> int:
    return len(run(["ss", "-Htn", "state", "established", "src", f"{h.address}:{BULK}"]).stdout.splitlines())


def publish(trainer: Host, size: int) -> int:
    return int(trainer.publish(POLICY, checkpoint(trainer.lab.root / "model", size).parent, anchor=True, as_is=True)["version"])


def arrives(trainer: Host, h: Host, version: int) -> None:
    h.lab.wait(f"{h.name} holds version {version}", 120, lambda: h.holds(POLICY, version), every=0.2)
    data = next(Path("objects", o["manifest"], "data") for o in h.objects(POLICY) if o["to"] == version and o["have"] == o["pieces"])
    assert filecmp.cmp(trainer.state / data, h.state / data, shallow=False)


def play(lab: Lab) -> None:
    trainer, far = lab.add_host("trainer", "eu", publishes=[POLICY]), lab.add_host("far", "us")
    for h in lab.hosts:
        h.set("network", border_connections=str(CONNECTIONS))
    far.set("monitor", listen=port_of(far))
    far.set("limits", memory="32M")
    lab.start_forwarder("--corrupt", f"bulk={3 << 20}")
    lab.start_first(trainer)
    lab.join(far, trainer)

    before = peak_bytes(far)
    arrives(trainer, far, publish(trainer, SIZE))
    direct, grown = scrape(far)[DIRECT], peak_bytes(far) - before
    assert SIZE / 2 < direct < 1.1 * SIZE, direct
    assert max(map(bulk_connections, lab.hosts)) == 1 + CONNECTIONS
    assert grown < SIZE / 2, grown
    print(f"- {direct / SIZE:.2f} of {SIZE >> 20} MiB came by {CONNECTIONS} direct lanes, in {grown >> 20} MiB of memory")

    lab.forwarder.process.send(signal.SIGUSR2)
    version = publish(trainer, SIZE // 8)
    lab.wait("a lane ends", 30, lambda: far.log_has("failed authentication"))
    lab.forwarder.process.send(signal.SIGUSR2)
    arrives(trainer, far, version)
    said = scrape(far)
    assert said["godwit_banned_peers"] == said['godwit_discarded_bytes_total{why="bad"}'] == 0
    print("- bits flipped on the way ended a lane, reached no piece and had nobody banned")

    far.stop()
    far.set("network", direct_lanes="no")
    far.start()
    arrives(trainer, far, publish(trainer, SIZE // 8))
    assert scrape(far)[DIRECT] == 0
    print("- a host without direct lanes gets all by CURVE")


def test() -> None:
    sodium = ctypes.CDLL(ctypes.util.find_library("sodium"))
    if sodium.sodium_init() < 0 or not sodium.crypto_aead_aes256gcm_is_available():
        print("SKIP: libsodium has no AES-GCM on this processor, so all lanes keep CURVE")
        sys.exit(77)
    with Lab(BUILD, ["eu", "us"], [POLICY], KEEP) as lab:
        play(lab)


main(test)
