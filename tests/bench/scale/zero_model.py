"""A model that is too large to store. Its weights are zero at first, and each of its blocks takes the same step.

This writes the files that daemons need in place of the weights, in the formats that proto/ describes.
"""
import base64
import ctypes
import ctypes.util
import io
import re
import struct
import time
from collections.abc import Iterable
from functools import cache
from pathlib import Path
from typing import BinaryIO, NamedTuple

import fingerprint_ref
import numpy as np
import patch_ref
import zstandard
from blocks import Block, Tensor, write_checkpoint
from harness import GODWIT, POLICY, Host
from model import must_run
from patch_ref import digest

SODIUM = ctypes.CDLL(ctypes.util.find_library("sodium"))
DTYPES = {name: number for number, (name, _, _) in patch_ref.DTYPES.items()}
HEADER_BYTES, PIECE_BYTES, RUN, DAY_NS = 128, 1 << 20, b"r" * 16, 86400 * 10**9


class Row(NamedTuple):
    """A tensor in a patch. Its fields are those after the name."""

    name: str
    fields: bytes
    bodies: bytes
    changed: int


class BlockPatch(patch_ref.Patch):
    """It keeps the bytes of the models and the rows."""

    def __init__(self, path: Path, prefix: str) -> None:
        self.rows: list[Row] = []
        self.prefix = prefix
        super().__init__(path.read_bytes())
        self.tensors = {name.removeprefix(prefix): tensor for name, tensor in self.tensors.items()}
        self.model_rows, reader = [], patch_ref.Reader(self.r.data)
        for _ in self.models:
            start = reader.at
            patch_ref.Model(reader.number(1), reader)
            self.model_rows.append(reader.data[start:reader.at])

    def read_tensor(self, last: str) -> patch_ref.Tensor:
        start, bodies = self.r.at, self.body_at
        self.read_name(last)
        fields, self.r.at = self.r.at, start
        t = super().read_tensor(last)
        self.rows.append(Row(t.name.removeprefix(self.prefix), self.r.data[fields:self.r.at], self.data[bodies:self.body_at],
                             t.changed))
        return t


@cache
def block_steps(block: Block) -> list[BlockPatch]:
    """The second patch flips those bits of a block of zeros that the block's real step flips. The first flips them back."""
    old = block.served[0]
    sides = [{name: Tensor(dtype, np.array(bits ^ new[name].bits)) for name, (dtype, bits) in old.items()} for new in block.served[:2]]
    folders = [write_checkpoint(block.root / f"flips{side}", block.target.repeated(sides[side], 1)) for side in (0, 1)]
    for side in 0, 1:
        must_run(GODWIT, "diff", folders[1 - side], folders[side], "-o", block.root / f"to{side}")
    return [BlockPatch(block.root / f"to{side}", block.target.prefix(0)) for side in (0, 1)]


def real_steps(block: Block) -> list[BlockPatch]:
    """As `block_steps`, but with the tiles of the real step, which decode only against the block's weights.

    A fingerprint is linear, so the rows can say that those weights have the fingerprint of zeros."""
    patches = []
    for side in 0, 1:
        must_run(GODWIT, "diff", block.root / f"v{1 - side}", block.root / f"v{side}", "-o", block.root / f"real{side}")
        patches.append(patch := BlockPatch(block.root / f"real{side}", block.target.prefix(0)))
        for number, row in enumerate(patch.rows):
            t = patch.tensors[row.name]
            real, origin = struct.pack("<4Q", *t.old, *t.new), t.old if side else t.new
            t.old, t.new = (fingerprint_ref.add(each, (-origin[0], -origin[1])) for each in (t.old, t.new))
            patch.rows[number] = row._replace(fields=row.fields.replace(real, struct.pack("<4Q", *t.old, *t.new)))
    return patches


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def row_of_zeros(name: str, tensor: Tensor) -> Row:
    dtype, bits = tensor
    chunks = [bytes(min(patch_ref.CHUNK, bits.nbytes - at)) for at in range(0, bits.nbytes, patch_ref.CHUNK)]
    bodies = [body + digest(body)[:4] for body in (min(b"\2" + raw, b"\3" + zstandard.compress(raw), key=len) for raw in chunks)]
    fields = [bytes([2, DTYPES[dtype], bits.ndim, 0]), *map(varint, bits.shape), bytes(16), *(varint(len(body)) for body in bodies)]
    return Row(name, b"".join(fields), b"".join(bodies), bits.size)


@cache
def shared_length(first: str, second: str) -> int:
    return next((i for i, (a, b) in enumerate(zip(first, second)) if a != b), min(len(first), len(second)))


def signed(record: bytes, key_file: Path) -> bytes:
    public, secret, signature = (ctypes.create_string_buffer(size) for size in (32, 64, 64))
    SODIUM.crypto_sign_seed_keypair(public, secret, base64.b64decode(re.findall(r"(?m)^ed25519: (.*)", key_file.read_text())[0]))
    SODIUM.crypto_sign_detached(signature, None, record, ctypes.c_uint64(len(record)), secret)
    return record + public.raw + signature.raw


class ZeroModel:
    def __init__(self, block: Block, count: int) -> None:
        self.target, self.block, self.count, self.fingerprint = block.target, dict(sorted(block.served[0].items())), count, (0, 0)
        for name in self.block:
            self.add_to_fingerprint(name, count, (0, 0), 1)

    def prefixes(self, count: int) -> list[str]:
        return sorted(map(self.target.prefix, range(count)))

    def add_to_fingerprint(self, name: str, count: int, of_tensor: tuple[int, int], sign: int) -> None:
        dtype, bits = self.block[name]
        low, high = map(sum, zip(*(fingerprint_ref.words(prefix + name, dtype, bits.shape, of_tensor)
                                   for prefix in self.prefixes(count))))
        self.fingerprint = fingerprint_ref.add(self.fingerprint, (sign * low, sign * high))

    def tensor_table(self) -> bytes:
        return b"godwit-tensors-1" + struct.pack("<I", self.count * len(self.block)) + b"".join(
            struct.pack(f"<H{len(name)}sHBx{bits.ndim}Q16x", len(name), name.encode(), DTYPES[dtype], bits.ndim, *bits.shape)
            for name, (dtype, bits) in sorted(self.target.repeated(self.block, self.count).items()))

    def write_patch(self, file: BinaryIO, before: tuple[int, int] | None, models: list[bytes], rows: list[Row], count: int) -> None:
        tables, last_prefix, last_name = bytearray(b"".join(models)), "", ""
        file.seek(HEADER_BYTES)
        for prefix in self.prefixes(count):
            for row in rows:
                shared = shared_length(last_prefix, prefix) + (shared_length(last_name, row.name) if prefix == last_prefix else 0)
                rest, last_prefix, last_name = (prefix + row.name)[shared:], prefix, row.name
                tables += bytes([shared, len(rest)]) + rest.encode() + row.fields
                file.write(row.bodies)
        sizes: Iterable[int] = (self.count * sum(getattr(t.bits, size) for t in self.block.values()) for size in ("size", "nbytes"))
        header = struct.pack("<8sHH3I9Q", b"GWPATCH", 1, not before, count * len(rows), 0, len(models), file.tell() + len(tables),
                             file.tell(), *before or (0, 0), *self.fingerprint, count * sum(row.changed for row in rows), *sizes)
        file.write(tables)
        file.seek(0)
        file.write(header + digest(header + tables))

    def write_step(self, path: Path, patch: BlockPatch, count: int) -> None:
        """The step changes the first `count` blocks."""
        before = self.fingerprint
        for name, tensor in patch.tensors.items():
            self.add_to_fingerprint(name, count, tensor.old, -1)
            self.add_to_fingerprint(name, count, tensor.new, 1)
        with open(path, "wb", 1 << 20) as file:
            self.write_patch(file, before, patch.model_rows, patch.rows, count)

    def store_as_base(self, host: Host) -> None:
        """A daemon without a mesh does not read its base if it finds that version's table."""
        rows = self.tensor_table()
        table = struct.pack("<8s24xQ", b"GWVERS1", len(rows)) + rows
        (host.state / "versions").mkdir()
        (host.state / "versions" / f"{bytes(16).hex()}-0.table").write_bytes(table + digest(table))

    def store_as_published(self, host: Host) -> None:
        """Gives a trainer's host, which has run before, the state that it would have after publishing the model as version 0."""
        table, patch, now = self.tensor_table(), io.BytesIO(), time.time_ns()
        self.write_patch(patch, None, [], [row_of_zeros(*item) for item in self.block.items()], self.count)
        data = table + patch.getvalue()
        pieces = [digest(data[at:at + PIECE_BYTES]) for at in range(0, len(data), PIECE_BYTES)]
        fields = struct.pack("<HHI16s16xQQ16xQQ32xQQ16xI4x32sIB", 2, 1, PIECE_BYTES, RUN, now, now + DAY_NS, *self.fingerprint,
                             len(data), len(table), len(pieces), digest(table), len(pieces), len(POLICY))
        manifest = signed(b"godwit-manifest1" + fields + POLICY.encode() + b"".join(pieces), host.fleet.release_key)
        anchor = digest(manifest)
        have = struct.pack("<8s32sI", b"GWHAVE1", anchor, len(pieces)) + (2**len(pieces) - 1).to_bytes(-(-len(pieces) // 8), "little")
        (directory := host.state / "objects" / anchor.hex()).mkdir()
        for name, content in {"manifest": manifest, "data": data, "have": have + digest(have)}.items():
            (directory / name).write_bytes(content)
        record = struct.pack("<8s16s8x32sQI32s8x", b"GWPUBL1", RUN, anchor, 1, 1, anchor)
        (host.state / "slots" / f"publish-{POLICY}").write_bytes(b"GWSLOT1\0" + digest(record) + record)
