#!/usr/bin/python3
"""Which files a step makes the trainer's daemon and an island's sync, and in which order. Each sync may take milliseconds."""
import re

from harness import Fleet, Host, check, main

POLICY = "tiny"
# Each file is listed under the name that it will have.
RECORDING = [f"publish/{POLICY}/unsynced", f"slots/publish-{POLICY}", "slots"]
HEARING = ["slots/board", "slots"]
FIRST_GROUP_SYNC = ["objects/ID/data", "objects/ID/manifest", "objects", "objects/ID/have", "objects/ID"]
LATER_GROUP_SYNC = "objects/ID/data objects/ID/have objects/ID "
TABLE_SYNCS_MAX = 4


def synced(host: Host) -> list[str]:
    """The ledger, the step records, the runs' totals and their directory are left out, because a timer writes them."""
    paths = re.findall(rf"f(?:data)?sync\(\d+<{re.escape(str(host.state))}/?([^>]*)>", (host.dir / "trace").read_text())
    names = (re.sub(r"[0-9a-f]{64}", "ID", re.sub(r"\.([^/]+)\.tmp-[0-9a-f]+", r"\1", path)) for path in paths)
    return [name for name in names if name not in ("ledger", "steps", "earlier-steps", "runs", "")]


def under(directory: str, names: list[str]) -> list[str]:
    return [name for name in names if name.startswith(directory)]


def for_objects(names: list[str]) -> list[str]:
    """A fetch that is still under way at its first group sync needs further ones."""
    return " ".join([*under("objects", names), ""]).replace(LATER_GROUP_SYNC, "").split()


def has_stored(names: list[str], version: int) -> bool:
    tables = " ".join(under("versions", names))
    return tables.endswith(f"-{version}.table versions") and "objects" in names and under("objects", names)[-1] == "objects/ID"


def step(f: Fleet, island: Host) -> tuple[list[str], list[str]]:
    trainer_before, island_before = len(synced(f.trainer)), len(synced(island))
    f.publish()
    f.wait("the island has synced the version", 60, lambda: has_stored(synced(island)[island_before:], f.version))
    return synced(f.trainer)[trainer_before:], synced(island)[island_before:]


def test() -> None:
    with Fleet(policies=[POLICY]) as f:
        island = f.add_gated("island")
        for host in f.trainer, island:
            host.before = ["strace", "-Dfy", "-o", str(host.dir / "trace"), "--trace=fsync,fdatasync"]
        f.trainer.set("publish", head_expiry="1h", head_renew="10m")  # A renewed head would add to the syncs.
        f.start_forwarder()
        f.start_first(f.trainer)
        f.publish()
        f.start_island(island)
        f.wait("the island has synced the anchor", 60, lambda: "objects/ID" in synced(island))
        step(f, island)
        made, received = step(f, island)
    print(f"A step takes {len(made)} syncs on the trainer's host and {len(received)} on the island's, besides the ledgers.")
    check(made == RECORDING + HEARING + FIRST_GROUP_SYNC, f"the trainer's host synced {made}")
    check(for_objects(received) == FIRST_GROUP_SYNC, f"the island synced {received} for the patch")
    check(len(under("versions", received)) <= TABLE_SYNCS_MAX, f"the island synced {received} for the table")
    check([name for name in received if not name.startswith(("objects", "versions"))] == HEARING, f"the island synced {received}")


if __name__ == "__main__":
    main(test)
