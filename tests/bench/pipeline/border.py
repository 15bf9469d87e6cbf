"""What enters another region when a late host has the base, when a job resumes, and when the next job starts."""
from collections.abc import Iterator
from contextlib import contextmanager

from model import PATIENCE, Model
from putting import POLICY, check
from report import Size, aim, result
from serving import use_defaults

from demo import Engine
from mesh import Json, Lab

LATE_STEPS, MOST_FOR_A_RUN = 3, 0.05


class Border:
    def __init__(self, lab: Lab, model: Model) -> None:
        self.lab, self.model, self.models = lab, model, 0.0
        self.trainer = lab.add_host("trainer", "eu", publishes=[POLICY])
        self.island = lab.add_host("island", "us", "island", POLICY)
        self.engine = Engine(self.island, model.folder(0))
        lab.at_end.callback(self.engine.kill)
        for host in self.trainer, self.island:
            use_defaults(host)
        self.island.set("serve", checkpoint=str(model.folder(0)))
        lab.start_forwarder()
        lab.start_first(self.trainer)

    def publish(self, version: int, *options: str) -> Json:
        command = ["seed", "publish", str(self.model.folder(version)), "--version", str(version), *options]
        self.lab.tools.call(*command, "--run", str(self.trainer.sockets), timeout=PATIENCE)
        return self.lab.tools.json("seed", "status", "--run", str(self.trainer.sockets))

    def wait_for(self, published: Json) -> None:
        def serves() -> bool:
            engine = self.island.must_status()["engine"]
            return bool((engine["state"], engine["run"], engine["served"]) == ("serving", published["run"], published["version"]))

        self.lab.wait("the island serves the newest version", PATIENCE, serves, 0.2)
        answer = self.engine.ask(seconds=PATIENCE)
        check(answer["digest"] == self.model.digests[published["version"] % 2], f"the island has other weights: {answer}")

    @contextmanager
    def counted(self) -> Iterator[None]:
        """Sets `models` to what has entered the island's region meanwhile."""
        before = self.lab.forwarder.settled().get(("eu", "us"), 0)
        yield
        self.models = (self.lab.forwarder.settled().get(("eu", "us"), 0) - before) / self.model.bytes


def measure(model: Model, size: Size, keep: bool) -> None:
    print("\nModels across the border\n")
    with Lab(model.tools.build, ["eu", "us"], [POLICY], keep) as lab:
        border = Border(lab, model)
        for version in range(LATE_STEPS + 1):
            newest = border.publish(version, "--run-name", "first")
        patches = sum(o["bytes"] for o in border.trainer.objects(POLICY) if o["kind"] == "transition") / model.bytes
        with border.counted():
            lab.join(border.island, border.trainer)
            border.engine.start()
            lab.others.append(border.engine.process)
            border.wait_for(newest)
        result("border.late_host", border.models, "models", its_patches=patches, size=size)
        with border.counted():
            border.wait_for(border.publish(LATE_STEPS - 1, "--rewind"))
        aim("border.resumed_job", border.models, MOST_FOR_A_RUN, "models", size)
        border.wait_for(border.publish(LATE_STEPS))
        with border.counted():
            border.wait_for(border.publish(0, "--run-name", "second"))
        aim("border.next_job", border.models, MOST_FOR_A_RUN, "models", size)
