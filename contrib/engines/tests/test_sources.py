#!/usr/bin/python3
"""The workers of an engine use the loader that the user has chosen only if all of them have the same files. It needs no torch.

The case `tp-sources` of test_hosts.py has a real engine and a loader that shares the reading."""

import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from godwit_engines.base.stream import compare_sources, needs_plain_loader


def plain_readers(*names):
    """Each host has a CURRENT that leads to the directory of that name. One with two hyphens is a stream's."""
    with tempfile.TemporaryDirectory(prefix="gw-sources-") as work:
        links, offers = [Path(work, f"host{number}", "CURRENT") for number in range(len(names))], []
        for link, name in zip(links, names, strict=True):
            link.with_name(name).mkdir(parents=True)
            link.symlink_to(name)
            if name.count("-") == 2:
                (link / ".godwit-stream").touch()
        for link in links:  # The first round only collects what each would send.
            compare_sources(str(link), lambda value: offers.append(value) or [value])
        for link in links:
            compare_sources(str(link), lambda _: offers)
        assert not needs_plain_loader(work), "a draft model of its own has lost its loader"
        assert all(needs_plain_loader(str(link)) == needs_plain_loader(str(link.resolve())) for link in links)
        return sum(needs_plain_loader(str(link)) for link in links)


def main():
    assert plain_readers("7-ab") == plain_readers("7-ab", "7-ab", "7-ab") == plain_readers("base", "base") == 0
    assert plain_readers("7-ab-1") == 1
    for names in ("base", "7-ab-1"), ("7-ab", "7-ab-1"), ("6-ab", "7-ab"), ("7-ab", "7-cd"), ("7-ab-1", "7-ab-1"):
        assert plain_readers(*names) == 2, names
    assert plain_readers("7-ab", "7-ab", "7-ab-1") == 3
    print("ok")


if __name__ == "__main__":
    main()
