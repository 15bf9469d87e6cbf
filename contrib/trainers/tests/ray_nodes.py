"""A Ray cluster of two nodes, which are network namespaces without a route to anywhere else."""

import os
import secrets
import subprocess
import sys
from contextlib import ExitStack, suppress
from importlib.util import find_spec
from pathlib import Path

from served import until

from machines import ip  # isort: skip

HEAD, HERE = "10.88.1.1", Path(__file__).resolve().parent
STARTED = "runtime started"
PATHS = [HERE, HERE.parent, HERE.parents[1] / "python", Path(find_spec("ray").origin).absolute().parents[1]]


def start_ray(stack: ExitStack, home: Path, second: list[str], address: str, more: dict[str, str]) -> dict[str, str]:
    """Returns the environment of a driver on the first node. Each node pretends to have one GPU. Their user has no daemon."""
    ip("route del default", second)
    (home := home / "u").mkdir()
    (home / "ray_bootstrap_config.yaml").write_text("{}")  # Without it, Ray asks the metadata addresses of clouds where it runs.
    env = os.environ | more | {
        "HOME": str(home), "PYTHONPATH": os.pathsep.join(map(str, PATHS)), "OMP_NUM_THREADS": "1",
        "GLOO_SOCKET_IFNAME": "to1", "RAY_ADDRESS": f"{HEAD}:6379", "RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN": secrets.token_hex(),
        "RAY_USAGE_STATS_ENABLED": "0", "RAY_enable_worker_prestart": "0", "RAY_prestart_worker_first_driver": "0",
        "RAY_worker_niceness": "0", "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    ray = [sys.executable, "-m", "ray.scripts.scripts", "start", "--block", "--num-cpus=8", "--num-gpus=1",
           f"--object-store-memory={200 << 20}"]
    head = [*ray, "--head", f"--node-ip-address={HEAD}", "--include-dashboard=false", f"--temp-dir={home}/ray"]
    other = [*second, "unshare", "--uts", "sh", "-c", 'hostname second && exec "$@"', "sh",
             *ray, f"--address={HEAD}:6379", f"--node-ip-address={address}"]
    for command, interface in ((head, "to1"), (other, "out")):
        log = home / f"ray-{interface}.log"
        node = stack.enter_context(subprocess.Popen(command, env=env | {"GLOO_SOCKET_IFNAME": interface, "PYTHONUNBUFFERED": "1"},
                                                    stdout=stack.enter_context(log.open("w")), stderr=subprocess.STDOUT))
        stack.callback(node.terminate)
        with suppress(AssertionError):  # The assertion below also shows Ray's log.
            until("Ray", lambda log=log, node=node: STARTED in log.read_text() or node.poll() is not None, 600)
        assert node.poll() is None and STARTED in log.read_text(), f"Ray did not start on {interface}:\n{log.read_text()}"
    return env
