#!/usr/bin/python3
"""How `godwit serve` starts and restarts an engine. contrib/engines/tests/test_three_commands.py does it with the real ones."""

from __future__ import annotations

import http.client
import json
import os
import shutil
import signal
import socket
from pathlib import Path

from harness import Host, User, apart, freeze, hosts_of, install_mock, is_gone, main, series, wait_for
from harness.mock_process import IGNORED
from harness.serving import begin, get, ready_to_serve, says, serving

VERSIONS = series("lr1e-6/bf16", 2)


def check_mistakes(user: User) -> None:
    for words, text in [(("triton",), "vllm or sglang"), (("vllm", "org/model"), "comes from the mesh"),
                        (("vllm", "--load_format=dummy"), "--load-format"), (("vllm", "--port", "x"), "--port"),
                        (("vllm", "--model-loader-extra-config", "[]"), "JSON object"), (("vllm", "--gate", "9"), "before")]:
        assert text in user.run("serve", *words, code=2), words
    assert "sglang is not installed" in user.run("serve", "sglang", code=1)
    (old_plugin := user.home / "site/godwit_engines").mkdir()
    for name in "__init__.py", "_stream.py":  # Release 0.5.0 had no packages.
        (old_plugin / name).touch()
    assert "upgrade godwit" in user.run("serve", "vllm", code=None)
    shutil.rmtree(old_plugin)
    assert "serves no policy" in user.run("serve", "--name", "trainer", "vllm", code=7)


def an_engine_needs_a_tokenizer() -> None:
    """A policy's first version has no earlier one to be compared with, and only `serve` knows if the engine has its own."""
    with User() as user:
        user.run("up", "--join", begin(user), "--region", "us", "--name", "gpu0")
        model = shutil.copytree(VERSIONS[0], user.home / "bare")
        (model / "config.json").write_text(json.dumps(json.loads((model / "config.json").read_text()) | {"eos_token_id": 2}))
        user.run("seed", "publish", model)
        assert "has no tokenizer" in user.run("serve", "vllm", code=1)
        user.start(log := user.home / "serve.log", "serve", "vllm", "--tokenizer", "org/model")
        serving(log, 1)


def check_supervision(user: User, log: Path) -> None:
    """It begins with an engine that serves, and has written `log` from its start."""
    gate = serving(log, 1)
    first = get(f"{gate}/v1/models")

    # A daemon that dies is started again and reaped, even if its supervisor has died too. The engine goes on.
    for times in (2, 3):
        daemon = Host(user, "gpu0").daemon()
        if times == 2:
            Host(user, "gpu0").end_supervision()
        os.kill(daemon, signal.SIGKILL)
        serving(log, times)
    assert not Path(f"/proc/{daemon}").exists() and get(f"{gate}/v1/models")["pid"] == first["pid"]

    # One that is stopped on purpose stays down.
    user.run("down", "--name", "gpu0")
    says(log, "waiting until `godwit up` starts it again")
    assert (user.home / ".local/state/godwit/gpu0/godwitd.log").read_text().count("event=daemon_died") == 2
    user.run("up", "--name", "gpu0")
    serving(log, 4)

    # Another run of the same model needs no restart. Its siblings do, more often than failures may happen in a row.
    for job, theta in enumerate([None, 1, 2, 3, 4, 5, 6]):
        model = shutil.copytree(VERSIONS[0], user.home / f"job{job}")
        config = json.loads((model / "config.json").read_text()) | ({"rope_theta": theta} if theta else {"use_cache": False})
        (model / "config.json").write_text(json.dumps(config))
        run = user.json("seed", "publish", model, "--run-name", f"job{job}")["run"]
        serving(log, 4 + job)
        wait_for("the new run", 120,
                 lambda run=run: user.json("status", "--run", Host(user, "gpu0").sockets.resolve())["engine"]["run"] == run, [])
        last = get(f"{gate}/v1/models")
        assert last["config"].get("rope_theta") == theta and (last["pid"] == first["pid"]) == (not theta), last
    assert log.read_text().count("has to be restarted: the new version has another config.json") == 6
    assert "to avoid reloads" not in log.read_text()

    os.kill(last["worker"], signal.SIGKILL)
    assert get(f"{serving(log, 11)}/v1/models")["pid"] != last["pid"] and "lost a worker" in log.read_text()

    # A daemon that cannot start is tried again with its error shown, until `down` says that it is not wanted.
    format_file = user.home / ".local/state/godwit/gpu0/state/format"
    format_file.write_text("godwit-state 99\n")
    os.kill(Host(user, "gpu0").daemon(), signal.SIGKILL)
    says(log, "the daemon keeps failing: the daemon did not start")
    user.run("down", "--all")
    wait_for("serve waits", 120, lambda: log.read_text().rstrip().endswith("until `godwit up` starts it again"), [])
    assert not Host(user, "gpu0").supervisors()


def a_hung_engine_is_restarted_although_its_daemon_has_died() -> None:
    with ready_to_serve() as user:
        log = user.home / "serve.log"
        user.env["VLLM_EXECUTE_MODEL_TIMEOUT_SECONDS"] = "1"
        user.start(log, "serve", "vllm")
        hung = get(f"{serving(log, 1)}/v1/models")["pid"]
        freeze(hung)
        os.kill(Host(user, "gpu0").daemon(), signal.SIGKILL)
        wait_for("the hung engine ends", 300, lambda: is_gone(hung), [])
        assert get(f"{serving(log, 2)}/v1/models")["pid"] != hung


def a_checkpoint_stays_until_its_engine_has_loaded_it() -> None:
    with ready_to_serve() as user:
        current, pipe = user.home / ".local/state/godwit/gpu0/state/checkpoints/tiny/CURRENT", user.home / "pipe"
        os.mkfifo(pipe)
        user.start(user.home / "serve.log", "serve", "vllm", "--loads-until", pipe)
        with pipe.open("w"):
            first = current.resolve()
            for number in 1, 2:
                user.run("seed", "publish", VERSIONS[number % 2], "--anchor", "--as-is")
                wait_for("the next checkpoint", 120, lambda n=number: current.resolve().name.startswith(f"{n}-"), [])
            assert first.exists()
        wait_for("the old checkpoint is removed", 120, lambda: not first.exists(), [])


def a_planned_restart_is_no_trouble() -> None:
    """Each start reads the pipe, and the version after the first needs a restart."""
    def code() -> str:
        return (hosts_of(user.json("health", code=None))["gpu0"]["trouble"] or {}).get("code", "")

    with ready_to_serve() as user:
        log, pipe = user.home / "serve.log", user.home / "pipe"
        os.mkfifo(pipe)
        user.start(log, "serve", "vllm", "--loads-until", pipe)
        pipe.open("w").close()
        serving(log, 1)
        model = shutil.copytree(VERSIONS[0], user.home / "other")
        (model / "config.json").write_text(json.dumps(json.loads((model / "config.json").read_text()) | {"rope_theta": 1}))
        user.run("seed", "publish", model, "--run-name", "other")
        with pipe.open("w"):
            assert "the new version has another config.json" in log.read_text()
            assert code() in ("no_engine", "reloads"), user.run("health", code=None)
            os.kill(Host(user, "gpu0").daemon(), signal.SIGTERM)
            says(log, "waiting until `godwit up` starts it again")
            user.run("up", "--name", "gpu0")
            wait_for("the new daemon learns that the engine is starting", 60, lambda: code() == "no_engine")
        pid = get(f"{serving(log, 2)}/v1/models")["pid"]
        os.kill(pid, signal.SIGKILL)
        with pipe.open("w"):
            wait_for("a death is a trouble", 60, lambda: code() == "engine_gone")


def a_signal_counts_while_the_daemon_restarts() -> None:
    """The first `serve` restarts the daemon to open a gate. The signal comes as soon as the new one exists."""
    with ready_to_serve() as user:
        serve = user.start(log := user.home / "serve.log", "serve", "--name", "gpu0", "vllm")
        children = Path(f"/proc/{serve.pid}/task/{serve.pid}/children")
        says(log, "restarting the daemon")
        new = wait_for("the new daemon", 60, lambda: children.read_text().split(), every=0.001)[0]
        serve.terminate()
        assert serve.wait(120) == 0, log.read_text()
        assert is_gone(int(new)) and "gpu0 has left the mesh" in log.read_text() and "starting vllm" not in log.read_text()


def only_the_first_node_has_a_gate() -> None:
    with User() as user:
        token, logs = begin(user), [user.home / f"gpu{n}.log" for n in range(3)]
        for name in "gpu0", "gpu1":
            user.run("up", "--join", token, "--region", "us", "--name", name, "--island", "both")
        user.run("seed", "publish", VERSIONS[0])
        assert "leave out --gate" in user.run("serve", "--name", "gpu1", "--gate", "9", "vllm", "--node-rank", "1", code=2)

        # The host has had a gate before.
        first = user.start(logs[1], "serve", "--name", "gpu1", "vllm")
        serving(logs[1], 1)
        first.terminate()
        first.wait(60)
        user.start(logs[0], "serve", "--name", "gpu0", "--gate", 8300, "vllm", "--nnodes", "2", "--node-rank", "0")
        second = user.start(logs[1], "serve", "--name", "gpu1", "vllm", "-n", "2", "-r", "1")
        says(logs[1], "at the gate of the engine's first node")
        assert "--headless" not in get(f"{serving(logs[0], 1)}/v1/models")["words"]
        wait_for("the arguments", 60, lambda: (user.home / "headless.json").exists(), [])
        user.run("seed", "publish", VERSIONS[1])
        user.run("wait", "--run", Host(user, "gpu0").sockets.resolve(), "--version", 1, "--timeout", 120)
        assert "--port" not in json.loads((user.home / "headless.json").read_text())
        assert not user.json("config", "show", user.home / ".config/godwit/gpu1.conf")["gate"]["listen"]
        assert "the only one of the island" not in logs[0].read_text() + logs[1].read_text()
        second.terminate()
        assert second.wait(60) == 0

        user.run("up", "--join", token, "--region", "us", "--name", "gpu2")
        user.start(logs[2], "serve", "--name", "gpu2", "vllm", "--headless")
        says(logs[2], "the only one of the island gpu2")


def a_self_test_costs_one_restart_and_is_shown() -> None:
    with ready_to_serve() as user:
        log = user.home / "serve.log"
        user.start(log, "serve", "vllm", "--faulty-gpu")
        words = get(f"{serving(log, 1)}/v1/models")["words"]
        assert log.read_text().count("starting vllm again") == 1

        def is_shown() -> bool:
            get(f"http://127.0.0.1:{words[words.index('--port') + 1]}/slow")
            return "by a slower route than patching them in place: layers.0.scale is in doubt" in log.read_text()

        wait_for("serve shows the notice", 120, is_shown, [])


def a_cost_is_shown_and_is_no_trouble() -> None:
    with ready_to_serve() as user:
        log, text = user.home / "serve.log", "A draft model stays."
        user.start(log, "serve", "vllm")
        words = get(f"{serving(log, 1)}/v1/models")["words"]

        def is_shown() -> bool:
            get(f"http://127.0.0.1:{words[words.index('--port') + 1]}/cost")
            host = user.json("status", "--run", Host(user, "gpu0").sockets.resolve())["health"][0]
            return (f"godwit: {text}" in log.read_text() and text in " ".join(user.run("health").split())
                    and host["notice"] == text and not host["trouble"] and not host["last_error"])

        wait_for("serve and health show the cost", 120, is_shown, [])


def a_start_that_dies_is_repeated_unwatched_and_then_reported() -> None:
    with ready_to_serve() as user:
        log, trainer = user.home / "serve.log", ("--run", user.home / ".local/state/godwit/trainer/run")
        assert "again" not in user.run("serve", "vllm", "--unknown", code=1)
        assert "See root cause above" in user.run("serve", "vllm", "--broken", code=1)
        error = "vllm has ended with status 9: torch.OutOfMemoryError: CUDA out of memory"
        for host in trainer, ("--run", Host(user, "gpu0").sockets.resolve()):
            wait_for("health has the error", 60, lambda host=host: error in user.run("health", *host, code=None), [])
            assert "engine_failed" in user.run("health", "--json", *host, code=4)
            assert user.run("wait", "--version", 0, "--timeout", 3, *host, code=5).count(f"gpu0: {error}") == 1

        # The second watched start shows that the first death was no chance.
        user.start(log, "serve", "vllm", "--dies-when-watched")
        for start, deaths in (1, 1), (2, 2), (3, 2):
            engine = get(f"{serving(log, start)}/v1/models")
            assert engine["unwatched"].endswith("RuntimeError: cannot compile during capture"), engine
            assert log.read_text().count("Traceback") == deaths
            wait_for("health forgets the error", 60, lambda: "has ended" not in user.run("health", *trainer, code=None), [])
            os.kill(engine["pid"], signal.SIGKILL)


def an_engine_that_ignores_weights_is_not_started_again() -> None:
    with ready_to_serve() as user:
        log, trainer = user.home / "serve.log", ("--run", user.home / ".local/state/godwit/trainer/run")
        serve = user.start(log, "serve", "vllm", "--ignores-weights")
        wait_for("health names them", 60, lambda: IGNORED in user.run("health", *trainer, code=None), [])
        assert serve.wait(120) == 1
        said = log.read_text()
        assert IGNORED in said.splitlines()[-1] and "again" not in said and "godwit: serving" not in said, said
        host = hosts_of(json.loads(user.run("health", "--json", *trainer, code=4)))["gpu0"]
        assert host["served"] is None and IGNORED in host["last_error"], host
        user.start(log, "serve", "vllm")  # The notice of the last engine must not stop this one.
        serving(log, 1)


def an_engine_that_lacks_a_hook_is_not_started_again() -> None:
    with ready_to_serve() as user:
        said = user.run("serve", "vllm", "--lacks-hook", code=1)
        assert "Scheduler.pause" in said.splitlines()[-1] and "again" not in said, said


def only_real_work_keeps_a_stalled_engine() -> None:
    with User() as user:
        token, logs, engines = begin(user), {how: user.home / f"{how}.log" for how in ("loads", "compiles", "spins")}, {}
        user.run("seed", "publish", VERSIONS[0])
        user.env["VLLM_EXECUTE_MODEL_TIMEOUT_SECONDS"] = "8"
        for how, log in logs.items():
            user.run("up", "--join", token, "--region", "us", "--name", how)
            with (user.home / f".config/godwit/{how}.conf").open("a") as file:
                file.write("\n[limits]\nstall = 1s\n")
            user.start(log, "serve", "--name", how, "vllm")
            words = get(f"{serving(log, 1)}/v1/models")["words"]
            engines[how] = f"http://127.0.0.1:{words[words.index('--port') + 1]}"
        for how, log in logs.items():
            get(f"{engines[how]}/{how}")
            says(log, "does not answer its gate")
        serving(logs["spins"], 2)
        assert "it has completed no work for more than 8 s" in logs.pop("spins").read_text()
        for how, log in logs.items():
            assert "has to be restarted" not in log.read_text(), how
            get(f"{engines[how]}/finish")
        user.run("seed", "publish", VERSIONS[1])
        user.run("wait", "--run", user.home / ".local/state/godwit/trainer/run", "--version", 1, "--timeout", 120)


def a_worker_that_its_server_has_reaped_is_lost_but_a_helper_is_none() -> None:
    with User() as user:
        token, logs, pids = begin(user), {lost: user.home / f"{lost}.log" for lost in ("helper", "worker")}, {}
        user.run("seed", "publish", VERSIONS[0])
        for lost, log in logs.items():
            user.run("up", "--join", token, "--region", "us", "--name", lost)
            user.start(log, "serve", "--name", lost, "vllm", "--reaps")
            pids[lost] = get(f"{serving(log, 1)}/v1/models")
        get(f"http://127.0.0.1:{pids['helper']['words'][pids['helper']['words'].index('--port') + 1]}/spins")
        for lost in logs:
            os.kill(pids[lost][lost], signal.SIGKILL)
        assert get(f"{serving(logs['worker'], 2)}/v1/models")["pid"] != pids["worker"]["pid"]
        assert "it has lost a worker" in logs["worker"].read_text() and "has to be restarted" not in logs["helper"].read_text()


def options_in_a_file_count() -> None:
    with ready_to_serve() as user:
        log, file = user.home / "serve.log", user.home / "e.yaml"
        for text, error in ("a: [", "expected a YAML file"), ("text", "expected a YAML file"), ("port: x", "--port x"):
            file.write_text(text)
            assert error in user.run("serve", "vllm", "--config", file, code=2)
        file.write_text("\ufeffserved_model_name: mine\r\nport: 8765\r\nmodel: org/other\r\nheadless: false\r\n"
                        "load-format: dummy\r\n"
                        "model-loader-extra-config: {recompute: true}\r\n")
        user.start(log, "serve", "vllm", f"--config={file}", "--model-loader-extra-config.trust", "gpu")
        words = get(f"{serving(log, 1)}/v1/models")["words"]
        assert get("http://127.0.0.1:8765/v1/models")["words"] == words and "tiny" not in words, words
        assert json.loads(words[3]).items() > {"recompute": True, "trust": "gpu"}.items(), words
        assert "is not used, because the model comes from the mesh" in log.read_text()


def an_engine_with_lora_can_load_adapters() -> None:
    with ready_to_serve() as user:
        install_mock(user, "sglang")
        for number, (words, is_allowed, added, said) in enumerate((
                (["vllm"], False, "", ""),
                (["vllm", "--enable-lora"], True, "--max-loras 2 --enable-mixed-moe-lora-format", ""),
                (["vllm", "--enable-lora", "-asc", "2"], False, "", "VLLM_ALLOW_RUNTIME_LORA_UPDATING"),
                (["sglang", "--enable-lora"], False, "--lora-target-modules all", "gate.engine_key_file"))):
            serve = user.start(log := user.home / f"serve{number}.log", "serve", *words)
            engine = get(f"{serving(log, 1)}/v1/models")
            assert (b"VLLM_ALLOW_RUNTIME_LORA_UPDATING=1" in Path(f"/proc/{engine['pid']}/environ").read_bytes()) == is_allowed, words
            assert added in " ".join(engine["words"]) and ("--max-loras" in engine["words"]) == is_allowed, engine["words"]
            assert said in log.read_text()
            serve.terminate()
            serve.wait(60)


def a_watcher_finds_a_daemon_that_starts_after_it() -> None:
    with User() as user:
        log, watched = user.home / "watch.log", user.home / "watched"
        begin(user)
        user.run("down", "--name", "trainer")
        shutil.copytree(VERSIONS[0], watched / "checkpoint-0")
        user.start(log, "seed", "watch", watched, "--preset", "hf", "--renamed")
        says(log, "no daemon answers")
        user.run("up", "--name", "trainer")
        wait_for("the version", 120, lambda: user.json("seed", "status")["version"] == 0, [])


def starts_and_restarts() -> None:
    with User() as user:
        log, token = user.home / "serve.log", begin(user)
        check_mistakes(user)
        user.run("up", "--join", token, "--region", "us", "--name", "gpu0")

        serve = user.start(log, "serve", "vllm", "--model_loader_extra_config", '{"recompute": true}', "--chat-template", "$a; b")
        says(log, "waiting for the first version")
        user.run("down", "--name", "trainer")
        says(log, "the trainer's host is down or unreachable")
        user.run("up", "--name", "trainer")
        assert "already runs" in user.run("serve", "vllm", code=1)
        user.run("seed", "publish", VERSIONS[0])
        gate = serving(log, 1)
        first = get(f"{gate}/v1/models")
        words = first["words"]
        assert words[-2:] == ["--chat-template", "$a; b"] and words[words.index("--served-model-name") + 1] == "tiny", words
        assert json.loads(words[words.index("--model-loader-extra-config") + 1]).keys() == {"recompute", "socket"}, words

        # An engine that dies is started again, without its old workers.
        os.kill(first["pid"], signal.SIGKILL)
        second = get(f"{serving(log, 2)}/v1/models")
        assert is_gone(first["worker"])
        user.run("seed", "publish", VERSIONS[1])
        user.run("wait", "--version", 1, "--timeout", 120)

        # So is one that says that it has stopped. The plugin repeats that for as long as it is true.
        engine = f"http://127.0.0.1:{words[words.index('--port') + 1]}"

        def has_been_restarted() -> bool:
            try:
                return get(f"{engine}/stop")["pid"] != second["pid"]
            except (OSError, http.client.HTTPException):
                return is_gone(second["pid"])

        wait_for("the restart", 120, has_been_restarted, [])
        third = get(f"{serving(log, 3)}/v1/models")
        assert "has to be restarted: a self-test changed the engine" in log.read_text()
        serve.terminate()
        assert serve.wait(60) == 0 and is_gone(third["pid"])
        wait_for("the worker ends", 30, lambda: is_gone(third["worker"]), [])

        said = user.run("serve", "vllm", "--broken", code=1)
        assert "status 9" in said and said.count("starting vllm again") == 1, said
        with socket.create_server(("127.0.0.1", 0)) as taken:
            assert "another program" in user.run("serve", "vllm", "--port", taken.getsockname()[1], code=1)

        install_mock(user, "sglang")
        log = user.home / "sglang.log"
        user.start(log, "serve", "sglang")
        assert serving(log, 1) == gate and get(f"{gate}/v1/models")["words"][0] == "--model-path"
        assert user.json("config", "show", user.home / ".config/godwit/gpu0.conf")["gate"]["kind"] == "sglang"
        check_supervision(user, log)


if __name__ == "__main__":
    main(lambda: apart(starts_and_restarts, only_the_first_node_has_a_gate, a_self_test_costs_one_restart_and_is_shown,
                       a_watcher_finds_a_daemon_that_starts_after_it, a_hung_engine_is_restarted_although_its_daemon_has_died,
                       a_start_that_dies_is_repeated_unwatched_and_then_reported, options_in_a_file_count,
                       only_real_work_keeps_a_stalled_engine, a_cost_is_shown_and_is_no_trouble, an_engine_with_lora_can_load_adapters,
                       a_checkpoint_stays_until_its_engine_has_loaded_it, an_engine_that_ignores_weights_is_not_started_again,
                       a_worker_that_its_server_has_reaped_is_lost_but_a_helper_is_none, an_engine_needs_a_tokenizer,
                       an_engine_that_lacks_a_hook_is_not_started_again, a_planned_restart_is_no_trouble,
                       a_signal_counts_while_the_daemon_restarts))
