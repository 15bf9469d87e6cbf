"""Reads back what TensorBoard and Weights & Biases have written. Both give a metric's points, as pairs of a step and a value."""

from __future__ import annotations

import json
import struct
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from tensorboard.backend.event_processing.event_accumulator import EventAccumulator
from wandb.proto.wandb_internal_pb2 import Record

Points = dict[str, list[tuple[int, float]]]
BLOCK_BYTES, HEADER_BYTES, WHOLE, LAST = 32768, 7, 1, 4


def from_tensorboard(directory: Path) -> Points:
    points: Points = defaultdict(list)
    for file in sorted(directory.rglob("events.out.tfevents.*")):
        events = EventAccumulator(str(file)).Reload()
        for name in events.Tags()["scalars"]:
            points[name] += [(event.step, event.value) for event in events.Scalars(name)]
    return points


def wandb_records(file: Path) -> Iterator[Record]:
    """An offline run is a log in LevelDB's format, after a header of its own."""
    data, at, parts = file.read_bytes(), HEADER_BYTES, b""
    while at + HEADER_BYTES <= len(data):
        if (room := -at % BLOCK_BYTES) < HEADER_BYTES:
            at += room
        _, size, kind = struct.unpack_from("<IHB", data, at)
        parts += data[at + HEADER_BYTES:(at := at + HEADER_BYTES + size)]
        if kind in (WHOLE, LAST):
            yield Record.FromString(parts)
            parts = b""


def from_wandb(directory: Path, axis: str = "_step") -> Points:
    """The rows are those that remain after Weights & Biases has merged or dropped what it was given."""
    points: Points = defaultdict(list)
    file, = directory.rglob("*.wandb")
    for record in wandb_records(file):
        row = {item.key or ".".join(item.nested_key): json.loads(item.value_json) for item in record.history.item}
        for name, value in row.items() if axis in row else ():
            points[name].append((row[axis], value))
    return points
