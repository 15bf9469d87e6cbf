"""An island: a daemon with the default configuration, and a demonstration engine that attaches to it."""
import json
import shutil
import socket

from meter import Account
from model import PATIENCE, Model
from putting import POLICY, check

from mesh import Host, Json
from procs import Process


def use_defaults(host: Host) -> None:
    """Removes the settings with which the laboratory departs from the default configuration."""
    host.set("limits", eager_max="", workers="")


def pid_of(process: Process) -> int:
    assert process.popen
    return process.popen.pid


def restart(host: Host, account: Account) -> None:
    with account.reaping(pid_of(host.process)):
        check(host.process.stop(PATIENCE) == 0, f"the daemon of {host.name} did not stop cleanly")
    host.start()
    account.watch(pid_of(host.process))


class Island:
    def __init__(self, name: str, trainer: Host, account: Account) -> None:
        self.lab, self.account = trainer.lab, account
        self.host = self.lab.add_host(name, trainer.region, name, POLICY)
        self.engine, self.listen = Process(f"{name}'s engine", self.lab.logs / f"{name}.engine.log"), self.lab.root / f"{name}.engine"
        self.lab.others.append(self.engine)
        self.lab.at_end.callback(self.engine.kill)
        self.loaded = -1  # The version from which the engine started.
        use_defaults(self.host)
        self.lab.invite(self.host, trainer)

    def join(self) -> None:
        self.host.start(self.host.token)
        self.account.watch(pid_of(self.host.process))

    def load(self) -> float:
        """Starts the engine as soon as there is a checkpoint, and returns when that was."""
        current = self.host.state / "checkpoints" / POLICY / "CURRENT"
        self.lab.wait(f"{self.host.name} has a checkpoint", PATIENCE, current.exists, 0.01)
        unpacked, folder = self.account.sample(), current.resolve()
        self.loaded = int(folder.name.split("-")[0])
        self.engine.start([self.lab.tools.engine, "--checkpoint", str(folder), "--socket",
                           str(self.host.sockets / "godwitd.sock"), "--listen", str(self.listen)])
        return unpacked

    def ask(self, line: str) -> Json:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(PATIENCE)
            connection.connect(str(self.listen))
            connection.sendall(f"{line}\n".encode())
            answer: Json = json.loads(connection.makefile().readline())
        return answer

    def serves(self, version: int) -> bool:
        try:
            state = self.ask("state")
        except (FileNotFoundError, ConnectionRefusedError):  # The engine is still loading.
            return False
        return bool(state["state"] == "serving" and state["version"] == version)

    def wait_for(self, version: int) -> float:
        self.lab.wait(f"{self.host.name} serves version {version}", PATIENCE, lambda: self.serves(version), 0.02)
        return self.account.sample()

    def verify(self, model: Model, version: int) -> None:
        answer = self.ask("gen 0")
        check((answer["version"], answer["digest"]) == (version, model.digests[version % 2]),
              f"the weights of {self.host.name} are not those of version {version}: {answer}")

    def remove(self) -> None:
        self.engine.kill()
        with self.account.reaping(pid_of(self.host.process)):
            self.host.kill()
        shutil.rmtree(self.host.state)
