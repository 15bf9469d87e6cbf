#!/usr/bin/python3
"""An engine under `godwit serve` cannot read its user's keys, and its plugin knows who calls its port.

contrib/engines/tests/test_serve.py calls the ports of the real engines as another user.
"""

from __future__ import annotations

import ctypes
import os
import socket
import struct
import sys
import tempfile
from pathlib import Path
from unittest import mock

from harness import GODWIT, SERIES, TOP, User, apart, install_mock, main, run, write_script
from harness.serving import begin, get, serving

sys.path.insert(0, str(TOP / "contrib/engines"))
from godwit_engines.serve.port_guard import is_allowed, owner_of

AS_ROOT = "unshare --map-root-user"
AS_USER = "unshare --map-user=1000 --map-group=1000"
WITHOUT_MOUNTS = f"{AS_ROOT} setpriv --bounding-set=-sys_admin"  # as in a container
ENGINE = '''
import os, pathlib, urllib.parse
from harness import mock_process

def answer(self, call, answer=mock_process.RemoteControlled.answer):
    if call.route != "/python":
        return answer(self, call)
    try:
        call.reply({"value": eval(urllib.parse.unquote(call.path.partition("?")[2]), {"os": os, "Path": pathlib.Path})})
    except OSError as error:
        call.reply({"value": None, "error": str(error)})

mock_process.RemoteControlled.answer, main = answer, mock_process.main
'''


def start(user: User, wrapper: str, *options: str) -> tuple[str, Path]:
    """Returns the engine's own URL, and the log."""
    token, log = begin(user), user.home / "serve.log"
    user.run("up", "--join", token, "--name", "gpu0")
    user.run("seed", "publish", SERIES / "v0")
    install_mock(user, "vllm", "curious_engine")
    (user.home / "site/curious_engine.py").write_text(ENGINE)
    write_script(user.home / "wrapped", f"{wrapper} {GODWIT}")
    user.godwit, user.env["GODWIT_TOKEN"] = user.home / "wrapped", "secret"
    user.start(log, "serve", "vllm", *options)
    user.godwit = GODWIT
    words = get(f"{serving(log, 1)}/v1/models")["words"]
    return f"http://127.0.0.1:{words[words.index('--port') + 1]}", log


def evaluate(engine: str, expression: str) -> object:
    return get(f"{engine}/python?{''.join(f'%{byte:02x}' for byte in expression.encode())}")["value"]


def check_hidden(wrapper: str) -> None:
    with User() as user:
        engine, log = start(user, wrapper)
        user.run("up", "--publish", "later", "--name", "later", "--advertise", "127.0.0.1")
        hosts = user.home / ".local/state/godwit"
        secrets = [*hosts.rglob("*.key"), *hosts.rglob("*.token")]
        assert {"gpu0/state/host.key", "trainer/keys/root-1.key", "trainer/join.token", "later/keys/admission.key"} <= {
            str(path.relative_to(hosts)) for path in secrets}, secrets
        for path in secrets:
            for way in f"'{path}'", f"f'/proc/{{os.getppid()}}/root{path}'":
                if wrapper != AS_ROOT or "/proc" not in way:  # Nothing stops root.
                    assert not evaluate(engine, f"len(Path({way}).read_bytes())"), way
        assert not evaluate(engine, f"os.link('{hosts}/gpu0/state/host.key', Path.home() / 'link') or 1")
        assert not evaluate(engine, "os.getenv('GODWIT_TOKEN')") and "can read" not in log.read_text()
        assert evaluate(engine, "os.environ['GODWIT_ENGINE_USERS'] == f'0,{os.geteuid()},{os.geteuid()}'")
        assert evaluate(engine, "os.environ['GODWIT_ENGINE_PORT']") == engine.rpartition(":")[2]

        # It still makes caches, moves files between directories, reads what the daemon writes later, and follows versions.
        assert evaluate(engine, "[(d := Path.home() / '.new').mkdir(), (d / 'in').mkdir(), (d / 'a').write_text('x'), "
                                "(d / 'a').rename(d / 'in/b').read_text()][-1]") == "x"
        (hosts / "gpu0/state/adapters").mkdir(exist_ok=True)
        (hosts / "gpu0/state/adapters/later").write_text("y")
        assert evaluate(engine, f"Path('{hosts}/gpu0/state/adapters/later').read_text()") == "y"
        user.run("down", "--name", "later")
        user.run("seed", "publish", SERIES / "v1", "--run", hosts / "trainer/run")
        user.run("wait", "--run", hosts / "gpu0/run", "--version", 1, "--timeout", 120)


def root_hides_keys_by_mounts() -> None:
    check_hidden(AS_ROOT)


def a_user_hides_keys_by_mounts() -> None:
    check_hidden(AS_USER)


def a_container_hides_keys_by_landlock() -> None:
    if ctypes.CDLL(None).syscall(444, None, 0, 1) < 2:
        print("Landlock is not tested, because this kernel does not have its second version")
    else:
        check_hidden(WITHOUT_MOUNTS)


def keys_that_cannot_be_hidden_are_reported() -> None:
    with User() as user:
        engine, log = start(user, AS_USER, "--kv-transfer-config", "{}")
        assert evaluate(engine, f"len(Path('{user.home}/.local/state/godwit/gpu0/state/host.key').read_bytes())")
        assert log.read_text().count("the engine can read this user's keys") == 1


def the_kernel_names_the_caller() -> None:
    me = os.geteuid()
    for host, family in ("127.0.0.1", socket.AF_INET), *[("::1", socket.AF_INET6)] * Path("/proc/net/if_inet6").exists():
        with socket.create_server((host, 0), family=family) as server:
            for is_reset in False, True:
                with socket.create_connection(server.getsockname()[:2]) as client, server.accept()[0]:
                    ends = {"client": client.getsockname()[:2], "server": server.getsockname()[:2]}
                    scope = ends | {"method": "POST", "path": "/collective_rpc"}
                    assert is_allowed(scope, {me}) and not is_allowed(scope, {me + 1})
                    assert is_allowed(scope | {"method": "GET", "path": "/metrics"}, ())
                    assert not is_allowed(scope | {"method": "GET", "path": "/metrics/../pause"}, ())
                    if family == socket.AF_INET:  # A server that listens on both families sees such addresses.
                        assert owner_of(*((f"::ffff:{host}", port) for host, port in ends.values())) == me
                    # A caller that has sent its request and left is nobody, although the kernel then names root.
                    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", is_reset, 0))
                    client.close()
                    assert not is_allowed(scope, {0, me})
            assert owner_of(server.getsockname()[:2], (host, 9)) is None
    for server_address in ("192.0.2.1", 8000), ("/run/engine.sock", None), None:
        assert is_allowed({"client": None, "server": server_address, "method": "POST", "path": "/pause"}, ())
    remote = {"client": ("192.0.2.2", 40000), "server": ("192.0.2.1", 8000), "method": "POST", "path": "/pause"}
    with mock.patch.dict(os.environ, GODWIT_ENGINE_PORT="8000"):
        assert not is_allowed(remote, {0, me}) and is_allowed(remote | {"method": "GET", "path": "/health"}, ())
        assert is_allowed(remote | {"server": ("192.0.2.1", 8998)}, ()), "another engine calls its bootstrap server"


def test() -> None:
    if run([*AS_USER.split(), "true"]).returncode:
        print("skipped, because this process may not make a user namespace")
        sys.exit(77)
    tempfile.tempdir = "/var/tmp"  # Landlock cannot hide what is in /tmp.
    os.environ.pop("TMPDIR", None)
    apart(the_kernel_names_the_caller, root_hides_keys_by_mounts, a_user_hides_keys_by_mounts, a_container_hides_keys_by_landlock,
          keys_that_cannot_be_hidden_are_reported)


if __name__ == "__main__":
    main(test)
