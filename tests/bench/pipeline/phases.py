"""Splits the cost of one version into phases, at the times that the ledger has recorded."""
from dataclasses import dataclass

from meter import Account, Cost, Meter

from mesh import Json

Phases = dict[str, Cost]


@dataclass(frozen=True)
class Moments:
    """What the benchmark saw itself, in seconds since the epoch."""

    handed: float
    served: float
    idle: float
    unpacked: float | None = None
    restarted: float | None = None


@dataclass(frozen=True)
class Passage:
    """The way of one version from the trainer to the engine. Each host's phases end with their `total`."""

    wall: float
    trainer: Phases
    island: Phases
    before_head: float
    object_bytes: int


def split(account: Account, start: float, ends: list[tuple[str, float | None]]) -> Phases:
    """Each phase lasts until its end, and one without an end is left out."""
    phases, at = {}, start
    for name, end in ends:
        if end is not None:
            phases[name] = account.between(at, max(at, end))
            at = max(at, end)
    return {**phases, "total": account.between(start, at)}


def moment(entry: Json, host: str, field: str) -> float | None:
    ms = next(row for row in entry["hosts"] if row["name"] == host)[field]
    return None if ms is None else float(entry["published_ns"] / 1e9 + ms / 1e3)


def of_version(meter: Meter, seen: Moments, entry: Json, island: str) -> Passage:
    heard, fetched, staged, serving = (moment(entry, island, f"{step}_ms") for step in ("heard", "fetched", "staged", "serving"))
    assert heard
    serving = serving or seen.served
    start = seen.restarted or seen.handed
    signed, before_head = entry["published_ns"] / 1e9, meter.trainer.between(seen.handed, heard).written
    trainer = split(meter.trainer, start, [("restarting", seen.restarted and seen.handed), ("until signed", signed),
                                           ("until heard", heard), ("background", seen.idle)])
    ready, last = (("unpacking", seen.unpacked), "attaching") if seen.unpacked else (("staging", staged), "committing")
    ends = [("until heard", heard), ("fetching", fetched), ready, (last, serving), ("background", seen.idle)]
    return Passage(serving - seen.handed, trainer, split(meter.island, seen.handed, ends), before_head, entry["patch_bytes"])


def of_newcomer(meter: Meter, seen: Moments, entry: Json, island: str) -> Passage:
    """Here `handed` is the start of the newcomer's daemon, and the entry is that of the newest version."""
    ends = [("joining", moment(entry, island, "heard_ms")), ("until unpacked", seen.unpacked), ("attaching", seen.served),
            ("background", seen.idle)]
    return Passage(seen.served - seen.handed, split(meter.trainer, seen.handed, [("sending", seen.idle)]),
                   split(meter.island, seen.handed, ends), 0, 0)
