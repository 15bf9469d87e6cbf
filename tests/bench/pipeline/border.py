"""What enters another region when a late host has the base, when a job resumes, and when the next job starts."""
from collections.abc import Iterator
from contextlib import contextmanager

from model import PATIENCE, Model
from harness import POLICY, DemoEngine, Fleet, Json, check
from report import Size, result
from serving import use_defaults

LATE_STEPS = 3


class Border:
    def __init__(self, fleet: Fleet, model: Model) -> None:
        self.fleet, self.model, self.models = fleet, model, 0.0
        self.trainer = fleet.trainer
        self.island = fleet.add_host("island", "us", "island", POLICY)
        self.engine = DemoEngine(self.island, model.folder(0))
        for host in self.trainer, self.island:
            use_defaults(host)
        self.island.set("serve", checkpoint=str(model.folder(0)))
        fleet.start_trainer()

    def publish(self, version: int, *options: str) -> Json:
        command = ["seed", "publish", str(self.model.folder(version)), "--version", str(version), *options]
        self.fleet.tools.call(*command, "--run", str(self.trainer.sockets), timeout=PATIENCE)
        return self.trainer.json("seed", "status")

    def wait_for(self, published: Json) -> None:
        def serves() -> bool:
            engine = self.island.must_status()["engine"]
            return bool((engine["state"], engine["run"], engine["served"]) == ("serving", published["run"], published["version"]))

        self.fleet.wait("the island serves the newest version", PATIENCE, serves, 0.2)
        answer = self.engine.ask(seconds=PATIENCE)
        check(answer["digest"] == self.model.digests[published["version"] % 2], f"the island has other weights: {answer}")

    @contextmanager
    def counted(self) -> Iterator[None]:
        """Sets `models` to what has entered the island's region meanwhile."""
        before = self.fleet.forwarder.settled().get(("eu", "us"), 0)
        yield
        self.models = (self.fleet.forwarder.settled().get(("eu", "us"), 0) - before) / self.model.bytes


def measure(model: Model, size: Size, keep: bool) -> None:
    print("\nModels across the border\n")
    with Fleet(regions=["eu", "us"], build=model.tools.build, keep=keep) as fleet:
        border = Border(fleet, model)
        for version in range(LATE_STEPS + 1):
            newest = border.publish(version, "--run-name", "first")
        patches = sum(o["bytes"] for o in border.trainer.objects(POLICY) if o["kind"] == "transition") / model.bytes
        with border.counted():
            border.island.join(border.trainer)
            border.engine.start()
            fleet.others.append(border.engine.process)
            border.wait_for(newest)
        result("border.late_host", border.models, "models", its_patches=patches, size=size)
        with border.counted():
            border.wait_for(border.publish(LATE_STEPS - 1, "--rewind"))
        result("border.resumed_job", border.models, "models", size=size)
        border.wait_for(border.publish(LATE_STEPS))
        with border.counted():
            border.wait_for(border.publish(0, "--run-name", "second"))
        result("border.next_job", border.models, "models", size=size)
