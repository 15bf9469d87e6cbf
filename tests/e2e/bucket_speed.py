#!/usr/bin/python3
"""How fast one host fetches an anchor from a bucket that is 100 ms away, beside curl in the same run.

The proxy delays every byte but has no congestion window, so curl's single request is the ceiling. The daemon's time runs
from its first request for the object until it holds every piece, verified. SIZES lists the anchors in MiB.
"""

import os
import queue
import socket
import statistics
import threading
import time

from harness import Fleet, main, run
from seaweed import BUCKET, KEYS, REGION, Seaweed, isolate, write_credentials

POLICY, ONE_WAY, ROUNDS = "tiny-rl", 0.05, 3


class Delay:
    """A TCP proxy that counts the requests for one object, and notes when the first arrived."""

    def __init__(self, weed):
        self.server, self.port = (weed.address, weed.port), weed.port + 4
        self.listener = socket.create_server((weed.address, self.port), backlog=128)
        self.name, self.requests = b"/objects/", []
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            near, far = self.listener.accept()[0], socket.create_connection(self.server)
            for source, sink in ((near, far), (far, near)):
                sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                line = queue.SimpleQueue()
                threading.Thread(target=self.take, args=(source, line, source is near), daemon=True).start()
                threading.Thread(target=self.give, args=(sink, line), daemon=True).start()

    def take(self, source, line, is_request):
        data = True
        while data:
            try:
                data = source.recv(1 << 20)
            except OSError:
                data = b""
            if is_request and self.name in data:
                self.requests.append(time.monotonic())
            line.put((time.monotonic() + ONE_WAY, data))

    def give(self, sink, line):
        try:
            while (item := line.get())[1]:
                if (wait := item[0] - time.monotonic()) > 0:
                    time.sleep(wait)
                sink.sendall(item[1])
            sink.shutdown(socket.SHUT_WR)
        except OSError:
            pass


def curl(fleet, url, size, ranges):
    """Fetches the ranges, eight at a time, and returns MB/s."""
    login = f'aws-sigv4 = "aws:amz:{REGION}:s3"\nuser = "READER:{KEYS["READER"][0]}"\n'
    common = f'{login}header = "x-amz-content-sha256: UNSIGNED-PAYLOAD"\nurl = "{url}"\noutput = /dev/null\nfail\n'
    (fleet.root / "curl").write_text("next\n".join(f"{common}range = {at}-{at + size - 1}\n" for at in ranges))
    began = time.monotonic()
    parallel = ["--parallel", "--parallel-immediate", "--parallel-max", "8"]
    done = run(["curl", "-q", "--no-progress-meter", *parallel, "--config", str(fleet.root / "curl")])
    assert not done.returncode, done.stderr
    return size * len(ranges) / (time.monotonic() - began) / 1e6


def measure(mib):
    with Fleet(regions=["eu", "us"], policies=[POLICY]) as fleet:
        isolate(fleet.root)
        weed = Seaweed(fleet)
        delay = Delay(weed)
        write_credentials(fleet.root / "credentials", "WRITER")
        trainer = fleet.trainer
        readers = [fleet.add_host(f"reader-{i}", "us", f"island-{i}", POLICY) for i in range(ROUNDS)]
        endpoint = f"http://{weed.address}:{delay.port}"
        for h in fleet.hosts:
            h.set("s3", endpoint=endpoint, region=REGION, credentials=fleet.root / "credentials")
        trainer.set("publish", mirror=f"s3://{BUCKET}")
        fleet.synthesise("big", "--bytes", str(mib << 20), "--steps", "0")
        fleet.start_trainer()
        for h in readers:
            h.join(trainer)
            h.stop()
            h.set("network", mirror=f"s3://{BUCKET}", mirror_poll="200ms")
            h.set("limits", mirror_rate="0")
        weed.create_bucket()
        trainer.publish(POLICY, next(p for p in (fleet.root / "big").iterdir() if p.is_dir()))
        fleet.wait("the bucket has the anchor", 300, lambda: weed.call("HEAD", f"heads/{POLICY}")[0] == 200, every=0.5)
        anchor = trainer.objects(POLICY)[0]
        trainer.stop()
        url, size = f"{endpoint}/{BUCKET}/objects/{anchor['manifest']}", anchor["bytes"]
        piece = 1 << (size // (anchor["pieces"] - 2)).bit_length() - 1
        rows = []
        for h in readers:
            ceiling = curl(fleet, url, size, [0])
            by_piece = curl(fleet, url, piece, range(0, 128 * piece, piece))
            delay.requests.clear()
            h.start()
            fleet.wait("the reader has the anchor", 300, lambda h=h: h.holds(POLICY, 0), every=0.04)
            rows.append((size / (time.monotonic() - delay.requests[0]) / 1e6, ceiling, by_piece, len(delay.requests)))
            h.stop()
        ours, ceiling, by_piece, requests = (statistics.median(column) for column in zip(*rows))
        print(
            f"{size / 1e6:.0f} MB in pieces of {piece >> 10} KiB: godwitd {ours:.0f} MB/s in {requests} requests; "
            f"curl {ceiling:.0f} MB/s in one request, and {by_piece:.1f} MB/s with one for each piece, eight at a time"
        )


def bench():
    for mib in os.environ.get("SIZES", "120 1024").split():
        measure(int(mib))


if __name__ == "__main__":
    main(bench)
