#!/usr/bin/env python3
"""test_hooks.py vllm|sglang [PART...]: renaming a hooked name in a copy of the engine never leads to wrong weights.

The part `rows` does so for every row of the table. The real engine is imported once. A fork for each row renames the name in the
copy's files and on the imported objects, runs the plugin's entry point and its loader up to the first weight, and must take the
way that the row declares. The other parts show that those ways are safe. Each renames some names throughout a copy, starts that as
a server, and compares it with a stock engine at two versions. The plugin gives up all rows of a loss if one is missing, so these
parts rename a row of every loss, apart from that of CHANGES_KERNELS.
"""

from __future__ import annotations

import gc
import importlib
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import traceback
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import zoo
from engines import ENGINES, Setup, differences
from served import OFFLINE, PATHS, end_on_signals, island, restart_with_torch_of, until
from test_zoo import route_of, stopped, wait_until_settled

sys.path[:0] = map(str, PATHS)
from godwit_engines.base.hooks import Outcome
from godwit_engines.base.sources import Sources
from godwit_engines.follow.session import Session

RENAMED = {
    "vllm": {
        "features": "_connector_finished _graphs_captured _handle_blocked_waiting_request _SwappableExecutor _weight_update_active "
                    "compile_factors _load_adapter checkpoint_prepare register_vllm_serve_api_routers shuffle_safetensors_files "
                    "kv_b_proj _should_share get_safetensors_params_metadata "
                    "init_snapshot nnodes enable_fault_tolerance register_engine",
        "reload": "cpu_offload_gb uses_meta_device initialize_online_processing",
        "restart": "_dummy_run set_weight_version word_embeddings_untied_by_checkpoint initialize_layerwise_reload "
                   "on_target_weights_replaced",
        "refusal": "_initialize_kv_caches"},
    "sglang": {
        "features": "_pp_ingest_requests _quant_info _build_chat_response create_abort_task cur_batch_for_debug find_printable_text "
                    "report_prefill_stats storage_namespace_seed _check_token_based_finish KimiK3LinearForCausalLM "
                    "speculative_algorithm speculative_draft_model_path dist_init_addr get_available_gpu_memory get_model "
                    "BaseModelLoader refresh_weight_copies sync_before_load",
        "reload": "offload_group_size",
        "restart": "_dummy_run record_weight_version_change _handle_batch_output _unsupported_derived_weight_cache_error",
        "refusal": "process_input_requests"}}
CHANGES_KERNELS = "check_cpu_sgl_kernel"
"""Without it vLLM packs its weights on a CPU, so they cannot be compared with the reference's. Only `rows` renames it."""
CANNOT_SAY_WHY = {"vllm": {"register_model_loader", "BaseModelLoader"}, "sglang": {"model_loader_extra_config"}}
"""Without these the plugin never sees its options, so only the log names the row, and the engine refuses the options itself."""


def table_of(name):
    return importlib.import_module(f"godwit_engines.for_{name}.hooks").TABLE


def copy_of(name, directory):
    """Its files are links, until they are renamed in."""
    directory.mkdir()
    subprocess.run(["cp", "-rs", table_of(name).sources.directory, directory], check=True)
    return directory / name


def rename_in(file, words):
    text = file.read_text()
    file.unlink()
    file.write_text(re.sub(rf"\b({'|'.join(words)})\b", r"\1_renamed", text))
    for compiled in file.parent.glob(f"__pycache__/{file.stem}.*"):
        compiled.unlink()


@contextmanager
def renamed_in_files(row, copy):
    """A class and its base may both define the name."""
    files = []
    while True:
        sources = Sources(row.loss.table.sources.package)
        sources.directory = copy
        if not (file := sources.file_that_defines(row.found)):
            break
        assert file not in files, f"{row.name} is still found in {file}"
        files.append(file)
        rename_in(file, [row.attribute])
    yield
    for file in files:
        file.unlink()
        file.symlink_to(row.loss.table.sources.directory / file.relative_to(copy))


def holder_of(row):
    """The module or class that has the row's name, if the name is one of a module or a class."""
    return None if re.search(r'[*"(]', row.found) else row._holder()


def rename_on_objects(row, instances):
    if (holder := holder_of(row)) is None:
        return
    own = [each for each in instances if isinstance(holder, type) and isinstance(each, holder)]
    for each in *own, *getattr(holder, "__mro__", [holder]):
        if row.attribute in vars(each):
            value = vars(each)[row.attribute]
            (type.__setattr__ if isinstance(each, type) else setattr)(each, f"{row.attribute}_renamed", value)
            (type.__delattr__ if isinstance(each, type) else delattr)(each, row.attribute)


class Loading(BaseException):
    """The engine is about to read its first weight."""


class VllmStart:
    def __init__(self, checkpoint, options, work):
        from vllm import distributed
        from vllm.config import set_current_vllm_config
        from vllm.engine.arg_utils import EngineArgs
        from vllm.model_executor import model_loader

        self.config = config = EngineArgs(str(checkpoint), skip_tokenizer_init=True, max_model_len=256).create_engine_config()
        config.load_config.load_format, config.load_config.model_loader_extra_config = "godwit", options
        with set_current_vllm_config(config):
            distributed.init_distributed_environment(1, 0, f"file://{work}/group", 0, "gloo")
        self.arguments, self.load_config, self.model_config = EngineArgs, config.load_config, config.model_config
        self.formats = model_loader._LOAD_FORMAT_TO_MODEL_LOADER
        EngineArgs.create_engine_config = lambda *args: config
        model_loader.DefaultModelLoader.load_model = mock.Mock(side_effect=Loading)
        self.instances = [config, *vars(config).values(), *vars(config.offload_config).values()]

    def use(self, option):
        from vllm.config import KVTransferConfig

        assert option in ("sleep mode", "LoRA", "a KV connector", "a draft model", "a CPU"), option
        self.config.model_config.enable_sleep_mode = option == "sleep mode"
        self.config.lora_config = SimpleNamespace() if option == "LoRA" else None
        self.config.speculative_config = SimpleNamespace() if option == "a draft model" else None
        self.config.kv_transfer_config = KVTransferConfig("NixlConnector", kv_role="kv_both") if option == "a KV connector" else None

    def run(self, row):
        importlib.import_module("godwit_engines.vllm_plugin").register()
        if configure := getattr(self.arguments, "create_engine_config", None):
            configure(None)
        if "godwit" not in self.formats:
            raise RuntimeError("vLLM does not know the load format")
        self.formats["godwit"](self.load_config).load_model(self.config, self.model_config)


class SglangStart:
    def __init__(self, checkpoint, options, work):
        from sglang.srt import runtime_context
        from sglang.srt.configs.load_config import LoadConfig
        from sglang.srt.configs.model_config import ModelConfig
        from sglang.srt.distributed import bootstrap
        from sglang.srt.model_loader import loader
        from sglang.srt.plugins import hook_registry
        from sglang.srt.server_args import ServerArgs

        os.environ["SGLANG_DISTRIBUTED_INIT_METHOD_OVERRIDE"] = f"file://{work}/group"
        arguments = ServerArgs(model_path=str(checkpoint), device="cpu", skip_tokenizer_init=True, attention_backend="torch_native")
        arguments.resolve_once()
        runtime_context.publish(arguments, role="scheduler", ranks=runtime_context.SpawnRanks(world_rank=0, gpu_id=0))
        bootstrap.init_parallel_runtime(server_args=arguments, device="cpu", dist_port=0)
        self.settings = runtime_context.get_context().resolved_server_args_dict()
        runtime_context.RuntimeContext.resolved_server_args_dict = lambda context: self.settings
        self.instances = [LoadConfig(model_loader_extra_config=json.dumps(options)), ModelConfig.from_server_args(arguments)]
        self.module, self.loader, self.apply_hooks = loader, loader.DefaultModelLoader, hook_registry.HookRegistry.apply_hooks
        hook_registry._propagate_patch = lambda *args: 0  # It takes long to search all modules for copies of a function.

    def use(self, option):
        self.settings |= {"a pipeline": {"pp_size": 2}, "LoRA": {"enable_lora": True}}[option]

    def run(self, row):
        if row and row.found.startswith(("arg_groups", "server_args")):
            self.settings.pop(row.attribute, None)
        importlib.import_module("godwit_engines.sglang_plugin").register()
        self.apply_hooks()
        if table_of("sglang").losses[0]:
            self.module.get_model_loader(*self.instances)
            raise Loading
        try:  # The renamed objects may be too broken for SGLang's own choice of a loader.
            self.loader(self.instances[0])
        except (AttributeError, ValueError) as error:
            raise RuntimeError("SGLang does not know the options") from error


def decide(name, start, row, option, copy):
    """Runs in a fork, and returns the outcome and what the user is told."""
    if option:
        start.use(option)
    if row:
        rename_on_objects(row, start.instances)
    for module in [module for module in sys.modules if module.startswith("godwit_engines.for_")]:
        del sys.modules[module]
        vars(sys.modules["godwit_engines"]).pop(module.split(".")[1], None)
    table_of(name).sources.directory = copy
    with mock.patch("godwit.notice") as notice, mock.patch.object(Session, "refuse_reloads", autospec=True) as refuse_reloads:
        try:
            start.run(row)
        except RuntimeError as error:
            told = [call.args[2] for call in notice.call_args_list]
            assert all(call.args[1].name == "HOOK_REQUIRED" for call in notice.call_args_list)
            assert all(text in str(error) for text in told), (told, error)
            return Outcome.REFUSAL, " ".join(told)
        except Loading:
            setup = sys.modules[f"godwit_engines.for_{name}.adapter"].STATE.rank.setup
            assert setup.lacks_hook == bool(setup.unsupported) and (setup.unsupported or not refuse_reloads.called)
            return (Outcome.RESTART if refuse_reloads.called else Outcome.RELOAD if setup.unsupported else Outcome.FEATURE,
                    " ".join([setup.unsupported, setup.lost]).strip())
    raise AssertionError("the engine has taken Godwit's options, and goes on without Godwit")


def forked(function, *arguments):
    with tempfile.TemporaryFile("w+") as answer, tempfile.TemporaryFile("w+") as log:
        if (pid := os.fork()) == 0:
            try:
                os.dup2(log.fileno(), 1)
                os.dup2(log.fileno(), 2)
                json.dump(function(*arguments), answer)
            except BaseException:
                json.dump([None, traceback.format_exc()], answer)
            answer.flush()
            os._exit(0)
        os.waitpid(pid, 0)
        answer.seek(0)
        return json.load(answer)


def check_row(name, start, row, copy):
    """Yields what is wrong. The same word may be a row of another loss too, and the worse outcome then counts."""
    with renamed_in_files(row, copy):
        for option in {row.loss.only_with, ""} - ({""} if row.loss.only_with == "a CPU" else set()):
            namesakes = [loss for loss in row.loss.table.losses for other in loss.rows if other.attribute == row.attribute]
            allowed = {loss.outcome_with([option, "a CPU"]) for loss in namesakes}
            outcome, told = forked(decide, name, start, row, option, copy)
            if outcome not in allowed or outcome < row.loss.outcome_with([option]):
                yield f"{row.name} with {option or 'the defaults'}: {outcome}, and not {row.loss.outcome_with([option])!r}: {told}"
            elif "lacks" not in told and row.attribute not in CANNOT_SAY_WHY[name]:
                yield f"{row.name}: the daemon is not told: {told}"


def rows(name, checkpoints, work):
    os.environ.update(OFFLINE | ENGINES[name].environment, GODWIT_CACHE=str(work / "cache"))
    sys.path.insert(0, str(Path(__file__).with_name("stubs")))
    table, copy = table_of(name), copy_of(name, work / "rows")
    assert not table.lost(), table.describe(table.lost())
    served = re.compile(rf"\b({'|'.join(' '.join([*RENAMED[name].values(), CHANGES_KERNELS]).split())})\b")
    unserved = [loss.text for loss in table.losses if not any(served.search(row.name) for row in loss.rows)]
    assert not unserved, f"RENAMED has no row of these losses: {unserved}"
    start = (VllmStart if name == "vllm" else SglangStart)(checkpoints[0], {"socket": str(work / "none")}, work)
    present = [row for loss in table.losses for row in loss.rows if row and row.attribute != "__init__"]  # That name is Python's.
    for row in present:  # This also imports them once for all forks.
        if (holder := holder_of(row)) is not None and not isinstance(holder, type):
            assert hasattr(holder, row.attribute), f"{row.name} is in the files, but not in the module"
    gc.freeze()
    assert (whole := forked(decide, name, start, None, "", copy)) == [Outcome.FEATURE, ""], whole
    wrong = [line for row in present for line in check_row(name, start, row, copy)]
    assert not wrong, "\n".join(wrong)
    print(f"  ok: {name}, {len(present)} rows:", ", ".join(
        f"{sum(row.loss.outcome is outcome for row in present)} {outcome.name.lower()}" for outcome in Outcome), flush=True)


def renamed_copy(name, words, directory):
    """Returns the environment of a server that runs the copy, and checks what the command says about that."""
    copy = copy_of(name, directory)
    patterns = [argument for word in words for argument in ("-e", word)]
    for file in subprocess.check_output(["grep", "-RlwF", "--include=*.py", *patterns, copy], text=True).splitlines():
        rename_in(Path(file), words)
    said = subprocess.run([sys.executable, "-m", "godwit_engines.hooks", name], capture_output=True, text=True,
                          env=os.environ | {"PYTHONPATH": f"{directory}:{PATHS[0]}"})
    assert said.returncode == 1 and all(re.search(rf"[.:]{word}\b", said.stdout) for word in words), said
    return {"PYTHONPATH": str(directory)}


def notice_of(fleet, words, seconds):
    """The notice must name one of the words, also in `godwit health`."""
    host = fleet.islands[0]
    notice = fleet.wait("the notice", seconds, lambda: host.must_status()["engine"]["notice"], 1)
    health = json.dumps(host.health(fleet.policy))
    assert any(word in notice and word in health for word in words), (notice, health)
    return notice


def serve(name, part, checkpoints, work):
    kind, words = ENGINES[name], RENAMED[name][part].split()
    env = renamed_copy(name, words, work / part)
    with island(checkpoints[0]) as (fleet, current, socket):
        host, server = fleet.islands[0], kind(current.resolve(), Setup(), {"socket": str(socket)}, forked=False, env=env)
        if part == "refusal":
            try:
                notice = notice_of(fleet, words, 600)
                until("the server ends", lambda: server.child.poll() is not None, 300)
                assert host.served() is None
            finally:
                server.__exit__(sys.exc_info()[0])
        else:
            with server:
                status, notice = wait_until_settled(host, server, 0), notice_of(fleet, words, 30)
                assert route_of(status) == ("in place" if part == "features" else "reload"), status
                assert not (wrong := differences(server.observe(), kind.fresh(checkpoints[0]))), wrong
                fleet.publish(checkpoints[1])
                assert stopped(wait_until_settled(host, server, 1)) == (part == "restart"), notice
                if part == "restart":
                    assert host.served() is None and "needs a restart" in notice, notice
                else:
                    assert not (wrong := differences(server.observe(), kind.fresh(checkpoints[1]))), wrong
    shutil.rmtree(work / part)
    print(f"  ok: {name}, {part}: {notice}", flush=True)


def main(name, *parts):
    end_on_signals()
    with tempfile.TemporaryDirectory(prefix="gw-hooks-") as work:
        checkpoints, parts = zoo.versions("qwen3", Path(work)), parts or (*RENAMED[name], "rows")
        for part in [part for part in parts if part != "rows"]:
            serve(name, part, checkpoints, Path(work))
        if "rows" in parts:  # It changes this process, so it comes last.
            rows(name, checkpoints, Path(work))


if __name__ == "__main__":
    restart_with_torch_of(sys.argv[1])
    main(*sys.argv[1:])
