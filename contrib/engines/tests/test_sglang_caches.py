#!/usr/bin/env python3
"""A version drops the embeddings that SGLang holds between the chunks of a prefill. No real request can be stopped just there."""

import sys
from pathlib import Path

from served import restart_with_torch_of

sys.path.insert(0, str(Path(__file__).parents[1]))


def main():
    restart_with_torch_of("sglang")
    from godwit_engines.for_sglang.internals import drop_image_embeddings
    from sglang.srt.managers import mm_schedule

    held = mm_schedule._prefill_rows, mm_schedule._held_video_tails
    for rows in held:
        rows["request"] = {}
    drop_image_embeddings()
    assert held == ({}, {}), held
    print("  ok: held embeddings are dropped")


if __name__ == "__main__":
    main()
