#!/usr/bin/python3
"""Reads the worked record of proto/LANES.md by that page alone, without libsodium. tests/unit/layers/io/zmq_direct.c makes the same bytes."""
import hashlib
import re
from pathlib import Path

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

PAGE = Path(__file__).resolve().parents[2] / "proto/LANES.md"


def read(record: bytes, secret: bytes, number: int, forth: bool) -> bytes:
    n, tag, body = int.from_bytes(record[:4], "little"), record[4:20], record[20:]
    assert n == len(body)
    key = hashlib.blake2b(digest_size=32, key=secret, salt=number.to_bytes(16, "little"), person=b"gw-forth" if forth else b"gw-back.")
    return AESGCM(key.digest()).decrypt(bytes(12), body + tag, None)


def main() -> None:
    rows = re.findall(r"^    ((?:[0-9a-f]{2} )+)", PAGE.read_text(encoding="utf-8").split("## Worked bytes")[1], re.M)
    assert read(bytes.fromhex("".join(rows)), bytes(range(32)), 1, forth=True) == b"godwit"
    print("lanes: the worked bytes read as the page says")


main()
