"""A trainer's rank, in a process of its own: rank.py SOCKETS V0 V1.

For each version number on standard input, it publishes that version and prints the number. Its weights are the mapped files.
If the word `background` follows the number, it publishes in the background, and also prints the seconds that the call took.
"""
import math
import os
import sys
import time
from pathlib import Path

import numpy as np
from sanitizer import preload_runtime

import example
from godwit import Publisher


def main(sockets: str, *folders: str) -> None:
    sides = [{name: np.ndarray(shape, f"u{len(bits) // math.prod(shape)}", bits)
              for name, _, shape, bits in example.checkpoint(Path(f))} for f in folders]
    for side in sides:
        for bits in side.values():
            bits.reshape(-1)[::2048].max()  # A trainer's weights cause no page faults.
    publisher = None
    print("ready", flush=True)
    for line in sys.stdin:
        publisher = publisher or Publisher(checkpoint=folders[0], daemon=sockets, timeout=1800)
        version = int(line.split()[0])
        if "background" in line:
            began = time.perf_counter()
            with publisher.version(version, wait=False, background=True) as step:
                step.put_all(sides[version % 2])
            blocked = time.perf_counter() - began
            publisher.wait()
            print(version, blocked, sep="\n", flush=True)
            continue
        if version:
            publisher.publish(sides[version % 2], version)
        print(version, flush=True)


if __name__ == "__main__":
    preload_runtime(os.environ["GODWIT_LIBRARY"])
    main(*sys.argv[1:])
