#!/usr/bin/python3
"""A run with three precisions stores more objects than its daemons may open files.

    open_files.py [STEPS LIMIT]
"""

from __future__ import annotations

import resource
import sys
from pathlib import Path

from harness import main
from harness.publishing import trainer_host
from precisions import ALL, FORMATS, Run

from godwit import Publisher

STEPS, LIMIT = map(int, sys.argv[1:] or (70, 384))


def test() -> None:
    """The daemon that starts in the middle finds all objects in its store."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (LIMIT, LIMIT))
    with trainer_host(FORMATS, precisions=ALL) as host:
        run = Run(host, {"fp8": FORMATS["fp8"]})
        with Publisher(timeout=60) as publisher:
            for version in range(1, STEPS + 1):
                with publisher.version(version) as open_version:
                    open_version.put_all(run.step())
        run.served(STEPS)
        objects = len([*(host.state / "objects").iterdir()])
        print(f"{objects} objects, and {len([*Path(f'/proc/{host.process.pid}/fd').iterdir()])} open files")
        assert 2 * objects > LIMIT
        host.restart()
        run.step()
        run.publish(run.saved())
        run.served(STEPS + 1)
        assert not any(each.log_has("too many open files") for each in host.fleet.hosts)


if __name__ == "__main__":
    main(test)
