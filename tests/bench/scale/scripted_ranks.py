"""All ranks of a large trainer in one process. They send what remote ranks send for a step (proto/PUBLISH.md), but have no weights."""
import ctypes
import hashlib
import itertools
import os
import signal
import socket
import struct
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path
from typing import Any

from harness import Host, check
from harness.publishing import PORT
from messages_ref import unpack
from model import PATIENCE
from patch_ref import digest
from processes import Usage, minus, usage_reader
from zero_model import SODIUM, BlockPatch, ZeroModel

HELLO, WELCOME, BEGIN, BEGUN, BATCH, TAKEN, RECEIPT, PROCEED, PUBLISHED = 224, 225, 226, 227, 230, 231, 232, 236, 166
CLAIM, PROPOSAL, TILE, BODY = 4, 6, 7, 8
BATCH_BYTES, BAND_ELEMENTS, TAG_BYTES = 245760, 1 << 21, 16
FIRST_CLAIMS = 256  # A rank sends its first batch when it has fingerprinted 128 MB.
BATCHES_AT_ONCE = 4  # A rank has up to 32 under way, but a socket's buffers hold fewer.


def pack(value: int | str | bytes) -> bytes:
    if isinstance(value, int):
        return bytes([0xc2 + value]) if isinstance(value, bool) else struct.pack(">BQ", 0xcf, value)
    tag, data = (0xdb, value.encode()) if isinstance(value, str) else (0xc6, value)
    return struct.pack(">BI", tag, len(data)) + data


class Channel:
    def __init__(self, host: Host) -> None:
        self.socket = host.fleet.at_end.enter_context(socket.create_connection((host.address, PORT), PATIENCE))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.file = self.socket.makefile("rb")
        public, secret, *keys = (ctypes.create_string_buffer(32) for _ in range(4))
        SODIUM.crypto_kx_keypair(public, secret)
        self.socket.sendall(b"GWRANK1\0" + public.raw)
        SODIUM.crypto_kx_client_session_keys(*keys, public, secret, self.file.read(40)[8:])
        shared = digest((host.fleet.root / "secret").read_bytes())
        self.key_in, self.key_out = (hashlib.blake2b(key.raw, digest_size=32, key=shared).digest() for key in keys)
        self.nonces_in, self.nonces_out = ((n.to_bytes(12, "little") for n in itertools.count()) for _ in range(2))
        self.batches = 0

    def seal(self, *fields: int | str | bytes) -> bytes:
        plain = struct.pack(">BH", 0xdc, len(fields)) + b"".join(map(pack, fields))
        sealed = ctypes.create_string_buffer(len(plain) + TAG_BYTES)
        SODIUM.crypto_aead_chacha20poly1305_ietf_encrypt(sealed, None, plain, ctypes.c_uint64(len(plain)), None, ctypes.c_uint64(0),
                                                         None, next(self.nonces_out), self.key_out)
        return struct.pack("<I", len(plain)) + sealed.raw

    def send(self, *fields: int | str | bytes) -> None:
        self.socket.sendall(self.seal(*fields))

    def expect(self, number: int) -> None:
        plain = ctypes.create_string_buffer(int.from_bytes(self.file.read(4), "little"))
        sealed = self.file.read(len(plain) + TAG_BYTES)
        failed = SODIUM.crypto_aead_chacha20poly1305_ietf_decrypt(plain, None, None, sealed, ctypes.c_uint64(len(sealed)), None,
                                                                  ctypes.c_uint64(0), next(self.nonces_in), self.key_in)
        check(not failed, "the daemon has closed a rank's connection")
        message = unpack(plain.raw, 0)[0]
        check(message[0] == number, f"a rank expected message {number}, but got {message}")


def batched(records: Iterable[bytes]) -> list[bytes]:
    batches = [bytearray()]
    for record in records:
        if len(batches[-1]) + len(record) > BATCH_BYTES:
            batches.append(bytearray())
        batches[-1] += record
    return [bytes(batch) for batch in batches if batch]


class ScriptedRanks:
    """Each holds whole blocks. One more rank is expected, which holds nothing. The daemon only adds up the fingerprints of a tensor's
    claims and of its tiles, so the first of each carries the whole sum."""

    def __init__(self, host: Host, model: ZeroModel, count: int) -> None:
        SODIUM.sodium_init()
        self.host, self.model, self.channels = host, model, []
        self.program = Path(f"/proc/{host.process.pid}/exe").resolve()
        self.shares = [range(rank * model.count // count, (rank + 1) * model.count // count) for rank in range(count)]
        self.bands = [(name, band) for name in model.block if "input_scale" not in name for band in self.bands_of(name)]
        for rank in range(count):
            self.channels.append(channel := Channel(host))
            channel.send(HELLO, 1, "", "", rank, count + 1, "", 0, model.target.keep, False, bytes(32), False, 0, 0, 0,
                         os.getpid())
            channel.expect(WELCOME)

    def bands_of(self, name: str) -> list[tuple[int, ...]]:
        """The library quantises and claims master weights in bands of rows."""
        if not (shape := self.model.block[name].bits.shape):
            return [()]
        target = self.model.target
        rows = max(1, shape[0] * BAND_ELEMENTS // (target.hidden * target.inner))
        return [(first, min(rows, shape[0] - first), 0, shape[1]) for first in range(0, shape[0], rows)]

    def claims(self, share: range, changed: dict[str, Any]) -> Iterator[bytes]:
        names = list(self.model.block)
        rests = [(names.index(name), struct.pack(f"<{len(band)}Q16x2Q", *band,
                                                 *changed[name].new if name in changed and not any(band[:1]) else (0, 0)))
                 for name, band in self.bands]
        return (struct.pack("<BI", CLAIM, block * len(names) + number) + rest for block in share for number, rest in rests)

    def tiles(self, blocks: int, patch: BlockPatch) -> Iterator[bytes]:
        claimed = [name for name, _ in self.bands]
        for block, (name, tensor) in itertools.product(range(blocks), patch.tensors.items()):
            bodies = [(tile, body) for tile, body in enumerate(tensor.tiles) if body.size]
            for i, (tile, body) in enumerate(bodies):
                yield struct.pack("<B4I12x2QBI", TILE, block * len(claimed) + claimed.index(name), tile, body.size,
                                  (tensor.changed + i) // len(bodies), *(0, 0) if i else tensor.new, BODY,
                                  body.size) + patch.data[body.at:body.at + body.size]

    def send_batches(self, batches: list[list[bytes]]) -> None:
        """The daemon is stopped while each rank sends some batches. These then wait together, as they do whenever the daemon is
        slower than the wire. Only then does its speed matter."""
        for first in range(0, max(map(len, batches)), BATCHES_AT_ONCE):
            turns, unsent = [own[first:first + BATCHES_AT_ONCE] for own in batches], []
            self.host.process.send(signal.SIGSTOP)
            for channel, turn in zip(self.channels, turns):
                frames = b"".join(channel.seal(BATCH, 0, 0, batch) for batch in turn)
                unsent.append(frames[channel.socket.send(frames):])
                channel.batches += len(turn)
            self.host.process.send(signal.SIGCONT)
            for channel, rest in zip(self.channels, unsent):
                channel.socket.sendall(rest)
            for channel, turn in zip(self.channels, turns):
                for _ in turn:
                    channel.expect(TAKEN)

    def end_pass(self, answer: int) -> None:
        for channel in self.channels:
            channel.send(RECEIPT, channel.batches, 0, True)
        for channel in self.channels:
            channel.expect(answer)

    def publish(self, version: int, patch: BlockPatch | None) -> Usage:
        """The weights must still be zero. Without a patch, they stay so. Returns what the daemon has used for the bodies before
        any rank had ended its pass."""
        records = (self.claims(share, patch.tensors if patch else {}) for share in self.shares)
        claims = [batched(itertools.islice(own, FIRST_CLAIMS)) + batched(own) for own in records]
        proposals = batched(struct.pack("<BIQ", PROPOSAL, 8 + len(row), 1) + row for row in (patch.model_rows if patch else ()))
        tiles = cache(lambda blocks: batched(self.tiles(blocks, patch) if patch else ()))
        for token, channel in enumerate(self.channels, version << 16 | 1):
            channel.batches = 0
            channel.send(BEGIN, version, bytes(16), version, False, 1000 * PATIENCE, False, False, True, False, token, False, 0, 0,
                         True, False, False, 1)
            channel.expect(BEGUN)
        for batches in claims, [proposals] * len(self.shares):
            self.send_batches(batches)
            self.end_pass(PROCEED)
        bodies, usage = [tiles(len(share)) for share in self.shares], usage_reader(self.host.process.pid, self.program)
        before = usage()
        self.send_batches(bodies)
        intake = minus(usage(), before)
        self.end_pass(PUBLISHED)  # This is only the preview.
        for channel in self.channels:
            channel.expect(PUBLISHED)
        return intake
