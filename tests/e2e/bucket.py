#!/usr/bin/python3
"""A private S3 bucket as a mirror, against SeaweedFS, which checks every signature.

The daemons reach it through proxies that record their requests. A proxy answers by itself only where the real server
cannot be made to: overload, redirects and session tokens.
"""

import itertools
import os
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor

from harness import Fleet, in_order, main, run, series
from seaweed import BUCKET, KEYS, REGION, Proxy, Seaweed, isolate, write_credentials
from mirror_ref import read_mirror

POLICY, OTHER = "tiny-rl", "other"
VERSIONS = series("lr1e-6/bf16", 4)
PREFIX = "runs/a b+c&d=é%41?#@~(1)/"
WRONG, TOKEN = "this/Secret+is0wrong", "Session/Token+" * 200


def refusal(status, code, **headers):
    return status, headers, f"<Error><Code>{code}</Code><Message>{TOKEN}</Message></Error>".encode()


class Story:
    def __init__(self, fleet):
        isolate(fleet.root)
        self.fleet, self.weed, self.numbers = fleet, Seaweed(fleet), itertools.count()
        self.writes, self.reads = Proxy(self.weed, self.weed.port + 4), Proxy(self.weed, self.weed.port + 5)
        self.credentials, self.version, self.output = fleet.root / "credentials", -1, ""
        self.trainer = fleet.trainer
        self.trainer.set("publish", mirror=f"s3://{BUCKET}/{PREFIX}", head_renew="1s", head_expiry="6s")
        self.trainer.set("s3", endpoint=self.writes.url, region=REGION, credentials=self.credentials, profile="train")
        self.reader = fleet.add_host("reader", "us", "island", POLICY)
        self.earlier = []
        self.sign_in("WRITER")
        fleet.synthesise("big", "--bytes", str(72 << 20), "--steps", "0")
        self.big = next(p for p in (fleet.root / "big").iterdir() if p.is_dir())
        fleet.start_forwarder()
        self.weed.create_bucket()

    def sign_in(self, key, **more):
        write_credentials(self.credentials, key, profile="train", **more)

    def godwit(self, *args, ok=(0,)):
        done = run([self.fleet.tools.godwit, *map(str, args)])
        self.output += done.stdout + done.stderr
        assert done.returncode in ok, (args, done)
        return done.stdout + done.stderr

    def seed(self, *args, ok=(0,)):
        return self.godwit("seed", *args, "--policy", POLICY, "--run", self.trainer.sockets, ok=ok)

    def publish(self, directory=None):
        """Publishes an anchor, which lets older objects go."""
        self.version += 1
        self.trainer.publish(POLICY, directory or VERSIONS[self.version % 4], anchor=True, as_is=True)

    def mirror(self):
        return self.trainer.json("seed", "status", "--policy", POLICY)["mirror"]

    def wait_mirrored(self):
        wanted = {"location": f"s3://{BUCKET}/{PREFIX}", "version": self.version, "error": ""}
        self.fleet.wait(f"the bucket has version {self.version}", 60, lambda: self.mirror() == wanted)

    def wait_behind(self, text):
        self.fleet.wait(f"seed status says {text}", 40, lambda: text in self.mirror()["error"])

    def trouble(self):
        host = next(h for h in self.trainer.must_status()["health"] if h["policy"] == POLICY)
        return (host["trouble"] or {}).get("code")

    def versions(self, prefix=PREFIX, policy=POLICY):
        """The independent reader checks every byte that the head refers to."""
        copy = self.weed.download(prefix, self.fleet.root / f"copy-{next(self.numbers)}")
        found = [m["to"] for m in read_mirror(copy, policy)]
        shutil.rmtree(copy)
        return found

    def objects_come_before_the_head(self):
        self.fleet.start_first(self.trainer)
        self.reader.join(self.trainer)
        self.trainer.publish(OTHER, VERSIONS[0])
        self.publish()
        self.wait_mirrored()
        self.fleet.wait("the reader has version 0", 30, lambda: self.reader.holds(POLICY, 0))
        assert self.versions() == [0]
        name = self.reader.objects(POLICY)[0]["manifest"]
        puts = [r.target for r in self.writes.seen("PUT") if name in r.target or r.target.endswith(POLICY)]
        assert [t.split("/")[-2] for t in puts[:3]] == ["objects", "manifests", "heads"], puts
        assert self.weed.call("GET", f"{PREFIX}heads/{POLICY}")[1]["Cache-Control"] == "no-store"
        assert self.weed.send("GET", puts[2], {}, b"")[0] == 403, "the bucket must be private"
        assert "at version 0" in self.seed("status") and self.trouble() is None

    def wrong_credentials_show_and_rotation_repairs_them(self):
        self.sign_in("WRITER", secret=WRONG)
        self.wait_behind("status 403 SignatureDoesNotMatch")
        self.publish()
        self.fleet.wait("the mesh has the version all the same", 30, lambda: self.reader.holds(POLICY, 1))
        assert self.trouble() == "mirror_behind" and "behind: cannot list" in self.seed("status")
        assert "SignatureDoesNotMatch" in self.godwit("health", "--policy", POLICY, "--run", self.trainer.sockets)
        assert self.versions() == [0]
        self.credentials.chmod(0o644)
        self.wait_behind("can be read by other users")
        self.sign_in("SECOND")
        self.wait_mirrored()
        self.fleet.wait("the trouble ends", 20, lambda: self.trouble() is None)
        assert "Credential=SECOND/" in self.writes.requests[-1].headers["authorization"]

    def a_session_token_is_signed_and_never_redirected(self):
        def redirect(request):
            if "x-amz-security-token" in request.headers:
                return refusal(307, "TemporaryRedirect", Location=f"{self.reads.url}/elsewhere")
            return None

        self.writes.fault = redirect
        self.sign_in("WRITER", token=TOKEN)
        self.wait_behind("status 307 TemporaryRedirect; check s3.region")
        assert next(r for r in self.writes.requests if r.status == 307).headers["x-amz-security-token"] == TOKEN
        assert not self.reads.requests
        self.godwit("config", "check", self.trainer.conf)
        self.godwit("config", "show", self.trainer.conf)
        (system := self.fleet.root / "system").mkdir()
        host = ("--config", self.trainer.conf, "--run", self.trainer.sockets, "--system", system)
        self.godwit("doctor", *host, ok=(0, 4))
        assert "mirror_behind" in self.godwit("bugreport", *host, "--log", self.trainer.process.log, "--json")
        self.sign_in("WRITER")
        self.wait_mirrored()

    def retry_after_is_honoured(self):
        replies = [refusal(503, "SlowDown", **{"Retry-After": "2"}), refusal(500, "InternalError")]
        self.writes.fault = lambda r: replies.pop(0) if replies and "/objects/" in r.target else None
        self.publish()
        self.wait_mirrored()
        tries = self.writes.seen("PUT", "/objects/")[-3:]
        assert [r.status for r in tries] == [503, 500, 200] and tries[1].time - tries[0].time >= 2, tries

    def a_failed_upload_is_aborted(self):
        self.reader.kill()
        self.writes.fault = lambda r: refusal(400, "InvalidPart") if "partNumber=2&" in r.target else None
        self.publish(self.big)
        self.wait_behind("InvalidPart")
        assert self.writes.seen("DELETE", "uploadId=")[0].status == 204
        assert self.versions()[0] == self.version - 1

    def a_hung_bucket_holds_up_nothing(self):
        hung, release = threading.Event(), threading.Event()

        def hang(request):
            if "partNumber=2&" not in request.target:
                return None
            hung.set()
            release.wait()
            return refusal(500, "InternalError")

        self.writes.fault = hang
        self.fleet.at_end.callback(release.set)
        assert hung.wait(30)
        self.trainer.stop()
        assert not self.weed.uploads(), "a daemon that stops must abort its upload"
        hung.clear()
        self.trainer.start()
        assert hung.wait(30)
        self.trainer.publish(OTHER, VERSIONS[1])
        self.wait_behind("has been under way for")
        self.fleet.wait("health shows the delay", 20, lambda: self.trouble() == "mirror_behind")
        self.trainer.kill()
        release.set()

    def a_restart_completes_the_mirror(self):
        assert len(self.weed.uploads()) == 1 and self.versions()[0] == self.version - 1
        late = [refusal(200, "InternalError")]
        self.writes.fault = lambda r: late.pop() if late and r.method == "POST" and "uploadId=" in r.target else None
        self.trainer.start()
        self.wait_mirrored()
        assert not late and not self.weed.uploads() and self.versions()[0] == self.version
        self.trainer.stop()

    def an_upload_survives_throttling_and_a_lost_reply(self):
        def completes(request):
            return request.method == "POST" and "uploadId=" in request.target

        def upload(fault):
            self.earlier += self.writes.requests
            self.writes.requests.clear()
            self.writes.fault = fault
            self.publish(self.big)
            self.wait_mirrored()
            assert len(self.writes.seen("POST", "uploads=")) == 1 and not self.writes.seen("DELETE", "uploadId=")
            assert self.versions()[0] == self.version

        def throttle_and_lose(request):
            if "partNumber=2&" in request.target and len(self.writes.seen("PUT", "partNumber=2&")) <= 6:
                return refusal(503, "SlowDown")
            if completes(request) and len(self.writes.seen("POST", "uploadId=")) > 1:
                return refusal(404, "NoSuchUpload")
            # The server hangs up, and completes the upload only after it has refused the next request.
            return completes(request) and (lambda forward, _: threading.Timer(1.5, forward).start())

        def never_finish(forward, handler):
            handler.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n" + b" " * 100000)
            forward()
            handler.rfile.read(1)

        self.trainer.start()
        upload(throttle_and_lose)
        upload(lambda r: completes(r) and never_finish)
        denied = [refusal(403, "AccessDenied")]
        upload(lambda r: r.method == "PUT" and "/manifests/" in r.target and denied and denied.pop())
        assert not denied
        self.writes.fault = lambda r: "partNumber=" in r.target and refusal(503, "SlowDown", **{"Retry-After": "500"})
        self.publish(self.big)
        # The other policy's head is renewed every second, so that part need not be the last request.
        self.fleet.wait("a part is throttled", 30, lambda: any(r.status == 503 for r in self.writes.seen("PUT", "partNumber=")))
        self.trainer.stop()
        assert not self.weed.uploads(), "a daemon that stops must abort its upload"
        self.writes.fault = lambda r: None
        self.trainer.start()
        self.wait_mirrored()

    def the_bucket_repairs_the_store(self):
        """The daemon has published nothing since its start, so it does not have the weights in memory."""
        self.fleet.wait("the anchor is open", 60, lambda: self.trainer.holds(POLICY, self.version))
        name = next(o["manifest"] for o in self.trainer.objects(POLICY) if o["to"] == self.version)
        anchor = self.trainer.state / "objects" / name / "data"
        os.truncate(anchor, anchor.stat().st_size - 200000)
        self.fleet.wait("the anchor is back", 60, lambda: self.trainer.log_has("repaired", name))
        assert self.writes.seen("GET", f"/objects/{name}")
        self.fleet.wait("health is content", 60, lambda: self.trainer.holds(POLICY, self.version) and not self.trouble())
        self.trainer.stop()

    def the_bucket_may_be_in_the_host_name(self):
        """libcurl resolves every name below localhost to the loopback address by itself."""
        proxy = Proxy(self.weed, 0, "127.0.0.1")
        late = self.fleet.add_host("late", "us", "late", POLICY)
        self.reader.stop()
        self.trainer.start()
        late.join(self.trainer)
        for host in (late, self.trainer):
            host.stop()
            host.set("s3", endpoint=f"http://localhost:{proxy.port}", addressing="virtual", region=REGION)
            host.set("s3", credentials=self.credentials, profile="train")
        self.trainer.start()
        self.version += 1
        self.seed("publish", VERSIONS[0], "--anchor", "--as-is", "--mirror", f"s3://{BUCKET}/virtual+host")
        self.trainer.stop()
        late.set("network", mirror=f"s3://{BUCKET}/virtual+host", mirror_poll="200ms")
        late.start()
        self.fleet.wait("a host reads it", 60, lambda: late.holds(POLICY, self.version))
        late.stop()
        assert {r.headers["host"] for r in proxy.requests} == {f"{BUCKET}.localhost:{proxy.port}"}
        assert proxy.seen("GET", "/objects/") and not [r for r in proxy.requests if r.target.startswith(f"/{BUCKET}")]
        self.earlier += proxy.requests
        self.trainer.set("s3", endpoint=self.writes.url, addressing="auto")

    def a_host_reads_with_credentials_from_its_environment(self):
        self.reader.set("network", mirror=f"s3://{BUCKET}/{PREFIX.rstrip('/')}", mirror_poll="200ms")
        os.environ.update(AWS_ENDPOINT_URL=self.reads.url, AWS_REGION=REGION, AWS_ACCESS_KEY_ID="READER")
        os.environ["AWS_SECRET_ACCESS_KEY"] = WRONG
        self.reader.start()
        self.fleet.wait("a 403 is logged", 30, lambda: self.reader.log_has("cannot be read", "SignatureDoesNotMatch"))
        self.reader.stop()
        os.environ["AWS_SECRET_ACCESS_KEY"] = KEYS["READER"][0]
        self.reader.process.log.rename(self.fleet.logs / "reader-refused.log")
        self.reads.requests.clear()
        replies = [refusal(503, "SlowDown", **{"Retry-After": "2"})]
        self.reads.fault = lambda r: replies.pop() if replies and r.method == "HEAD" else None
        self.reader.start()
        isolate(self.fleet.root)
        self.fleet.wait("the reader has the newest version", 60, lambda: self.reader.holds(POLICY, self.version))
        refused, again = (r.time for r in self.reads.seen("HEAD", self.reads.seen("HEAD")[0].target)[:2])
        assert again - refused >= 2, again - refused
        assert all(r.headers["cache-control"] == "no-cache" for r in self.reads.seen("GET", "/heads/"))
        big = max(self.reader.objects(POLICY), key=lambda o: (o["to"], o["pieces"]))
        ranges = [r.headers["range"][6:].split("-") for r in self.reads.seen("GET", f"/objects/{big['manifest']}")]
        size = sum(int(last) - int(first) + 1 for first, last in ranges)
        print(f"  {big['pieces']} pieces came in {len(ranges)} ranges, {size} bytes in all")
        assert 0 < len(ranges) < big["pieces"] and size < 1.1 * big["bytes"]
        self.reader.stop()

    def a_missing_head_is_no_error(self):
        self.reader.process.log.rename(self.fleet.logs / "reader-throttled.log")
        self.reader.set("s3", endpoint=self.reads.url, region=REGION, credentials=self.credentials, profile="train")
        self.reader.set("network", mirror=f"s3://{BUCKET}")
        self.reader.start()
        self.fleet.wait("three polls", 30, lambda: len(self.reads.seen("GET", f"/{BUCKET}/heads/{POLICY}")) >= 3)
        assert self.reads.seen("GET", f"/{BUCKET}/heads/")[0].status == 404
        assert not self.reader.log_has("cannot be read")
        self.reader.stop()
        self.reader.set("network", mirror="")

    def old_objects_are_removed(self):
        """Files that are not the publisher's stay. They also push its manifests to the second page of the listing."""
        foreign = [f"{PREFIX}manifests/-{i}" for i in range(1000)]
        with ThreadPoolExecutor(4) as pool:
            assert set(pool.map(lambda key: self.weed.call("PUT", key)[0], foreign)) == {200}
        before = set(self.weed.keys(f"{PREFIX}objects/"))
        self.trainer.start()
        self.reader.start()
        for _ in range(3):
            self.publish()
            self.fleet.wait("the reader follows", 30, lambda: self.reader.holds(POLICY, self.version))
        self.seed("gc", "--keep", "1")
        self.publish()
        self.wait_mirrored()
        self.trainer.stop()
        assert self.writes.seen("GET", "continuation-token=")
        with ThreadPoolExecutor(4) as pool:
            assert set(pool.map(lambda key: self.weed.call("HEAD", key)[0], foreign[::50])) == {200}
            list(pool.map(lambda key: self.weed.call("DELETE", key), foreign))
        ours, others, after = self.versions(), self.versions(policy=OTHER), set(self.weed.keys(f"{PREFIX}objects/"))
        assert ours[0] == self.version and others[0] == 1 and before - after, (ours, others)
        assert len(after) == len(self.weed.keys(f"{PREFIX}manifests/")) == len(ours) + len(others), (after, ours)

    def the_command_writes_a_snapshot(self):
        self.trainer.set("publish", mirror="", head_expiry="3m")
        self.trainer.start()
        directory = VERSIONS[(self.version + 1) % 4]
        assert "NoSuchBucket" in self.seed("publish", directory, "--mirror", "s3://no-such-bucket/x", ok=(8,))
        self.seed("publish", directory, "--mirror", f"s3://{BUCKET}/once")
        assert self.versions("once/")[0] == self.version + 1 and self.mirror() is None
        self.version += 1
        assert "s3.credentials" in self.seed("publish", directory, "--mirror", f"s3://A:{WRONG}@{BUCKET}", ok=(2,))
        watch = ("watch", self.fleet.root, "--preset", "hf", "--once", "--mirror", f"s3://{BUCKET}/once")
        assert "set publish.mirror" in self.seed(*watch, ok=(2,))
        self.trainer.stop()

    def bad_settings_are_refused(self):
        for section, key, value, text in [
            ("network", "mirror", f"s3://KEY:{WRONG}@{BUCKET}/x", "expected s3://BUCKET/PREFIX"),
            ("network", "mirror", f"s3://{BUCKET}/a/../b", "segment"),
            ("publish", "mirror", f"s3://{BUCKET}//b", "segment"),
            ("s3", "endpoint", f"http://KEY:{WRONG}@{self.weed.address}", "without a login"),
            ("s3", "addressing", "virtual", "needs a host name"),
            ("s3", "region", "eu:west", "name of a region"),
            ("s3", "profile", "absent", "expected a section [absent]"),
        ]:
            self.trainer.set("publish", mirror=f"s3://{BUCKET}/x")
            kept = self.trainer.settings.get(section, {}).get(key, "")
            self.trainer.set(section, **{key: value})
            self.trainer.write_conf()
            assert text in self.godwit("config", "check", self.trainer.conf, ok=range(1, 10)), value
            self.trainer.set(section, **{key: kept})

    def signatures_are_strict_and_secrets_stay_secret(self):
        secrets = [secret for secret, _ in KEYS.values()] + [WRONG]
        for request in self.earlier + self.writes.requests + self.reads.requests:
            assert any(request.signed_with(secret) for secret in secrets), request
        logs = "".join(p.read_text() for p in self.fleet.logs.iterdir() if p.name != "weed.log")
        assert "SignatureDoesNotMatch" in logs
        for secret in [*secrets, TOKEN[:28]]:
            assert secret not in logs + self.output, secret


def test():
    with Fleet(regions=["eu", "us"], policies=[POLICY, OTHER]) as fleet:
        story = Story(fleet)
        in_order(story.objects_come_before_the_head, story.wrong_credentials_show_and_rotation_repairs_them,
                 story.a_session_token_is_signed_and_never_redirected, story.retry_after_is_honoured, story.a_failed_upload_is_aborted,
                 story.a_hung_bucket_holds_up_nothing, story.a_restart_completes_the_mirror,
                 story.an_upload_survives_throttling_and_a_lost_reply, story.the_bucket_repairs_the_store,
                 story.a_host_reads_with_credentials_from_its_environment, story.a_missing_head_is_no_error,
                 story.old_objects_are_removed, story.the_command_writes_a_snapshot, story.the_bucket_may_be_in_the_host_name,
                 story.bad_settings_are_refused, story.signatures_are_strict_and_secrets_stay_secret)


if __name__ == "__main__":
    main(test)
