#!/usr/bin/python3
"""`seed status` says what is published, `seed gc` leaves all that a newcomer needs, and `wait` counts islands."""
from concurrent.futures import ThreadPoolExecutor

from harness import Host, check, main
from harness.publishing import Island, Weights, trainer_host
from exports import SPECS, ends, seed


def collects(host: Host, w: Weights) -> None:
    def stored() -> int:
        return len(list((host.state / "objects").iterdir()))

    check(seed(host, "status")["version"] is None and not seed(host, "gc")["objects"], "something before the first version")
    for n in range(8):
        seed(host, "publish", w.step().save(host.fleet.root / "w"), "--run-name", "first", *(["--anchor", "--as-is"] if n in (3, 5) else []))
    host.fleet.wait("the first anchor stays for the past versions", 60, lambda: seed(host, "status")["objects"] == 8 == stored())
    s = seed(host, "status")
    check((s["version"], s["run_name"], s["objects"], [a["to"] for a in s["anchors"]]) == (7, "first", 8, [3, 5]), f"status: {s}")
    ends(host, 0, ["version  7", "anchor   5", "8 objects"], "seed", "status")
    for options, objects in (((), 0), (("--keep", 0, "--dry-run"), 3), (("--keep", 6), 2), (("--keep", 0), 1), (("--keep", 0), 0)):
        said = seed(host, "gc", *options)
        check(said["objects"] == objects, f"gc {options}: {said}")
    host.fleet.wait("three have left the disk", 20, lambda: stored() == 5)
    host.kill()
    host.start()
    seed(host, "publish", w.step().save(host.fleet.root / "w"))


def waits(host: Host, w: Weights) -> None:
    fleet = host.fleet
    ends(host, 2, ["--fraction"], "wait", "--version", 8, "--fraction", 75)
    ends(host, 5, ["0 of 0"], "wait", "--version", 8, "--timeout", "200ms")
    fleet.add_host("other", "eu", "other", "another-policy").join(host)
    quick, slow = Island(host), Island(host)
    for island in (quick, slow):
        island.equals(8, w)
    ends(host, 0, ["2 of 2"], "wait", "--version", 7, "--timeout", 60)
    with ThreadPoolExecutor() as pool:
        every = pool.submit(ends, quick.host, 0, ['"serving": 2'], "wait", "--version", 9, "--timeout", 60, "--json")
        seed(host, "publish", w.step().save(fleet.root / "w"))
        quick.equals(9, w)
        ends(host, 0, ["1 of 2"], "wait", "--version", 9, "--fraction", 0.5, "--timeout", 60)
        ends(host, 5, ["1 of 2", slow.host.name], "wait", "--version", 9, "--fraction", 0.51, "--timeout", 0)
        check(not every.done(), "it did not wait for the second island")
        slow.equals(9, w)
        every.result()
    slow.host.kill()
    ends(host, 5, ["1 of 2", slow.host.name], "wait", "--version", 9, "--timeout", 0)
    Island(host).equals(9, w)
    ends(host, 0, ["2 of 2", "left out 1 host that is gone"], "wait", "--version", 9, "--timeout", 120)
    seed(host, "publish", w.step().save(fleet.root / "w"), "--run-name", "second", "--version", 3)
    ends(host, 5, ["0 of 2", "left out 1"], "wait", "--version", 3, "--timeout", 0)


def test() -> None:
    with trainer_host() as host:
        w = Weights(SPECS)
        collects(host, w)
        waits(host, w)


main(test)
