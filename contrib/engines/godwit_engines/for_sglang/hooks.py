"""Every name of SGLang's that the plugin imports, replaces, or depends on for safety, by what is lost without it (base/hooks.py)."""

from ..base.hooks import Hook, Loss, Outcome, Table

TABLE = Table("SGLang", "sglang.srt", oldest="0.5.15")

_LOADER, _RUNNER = "model_loader.loader:DefaultModelLoader", "model_executor.model_runner:ModelRunner"
_SCHEDULER, _REQUEST = "managers.scheduler:Scheduler", "managers.schedule_batch:Req"
_PARTS, _UPDATER = "managers.scheduler_components", "model_executor.model_runner_components.weight_updater"
_MANAGER, _CHAT = "managers.tokenizer_manager:TokenizerManager", "entrypoints.openai.serving_chat:OpenAIServingChat"


def _setting(loss: Loss, name: str, purpose: str, since: str = "") -> Hook:
    return loss.row(f"arg_groups.fields:*.{name}", purpose, since, older={f"server_args:ServerArgs.{name}": "1.0.1"})


def _of_drafter(name: str, purpose: str) -> Hook:
    module = "speculative.eagle_worker_v2"
    return RUN_DRAFT.row(f"{module}:EAGLEWorkerV2.{name}", purpose, older={f"{module}:EagleDraftWorker.{name}": "1.0.2"})


# --- Without these, no route is safe. ---

ADAPTER = TABLE.loss(Outcome.REFUSAL, "The engine cannot start with Godwit")
ADAPTER.public("plugins.hook_registry:", "HookRegistry HookRegistry.register HookRegistry.apply_hooks HookType HookType.AROUND",
               "They are the official way to wrap SGLang's functions.")
CHOOSE_LOADER = ADAPTER.row("model_loader.loader:get_model_loader", "It is wrapped to return Godwit's loader.")
ADAPTER.public("model_loader.loader:", "DefaultModelLoader", "Godwit's loader derives from it.")
NEW_LOADER = ADAPTER.row(f"{_LOADER}.__init__", "It is wrapped to take Godwit's keys out of the settings.")
ALL_WEIGHTS = ADAPTER.row(f"{_LOADER}._get_all_weights", "It is overridden to read the directory that CURRENT points to.")
LOAD = ADAPTER.row(f"{_LOADER}.load_weights_and_postprocess", "It is overridden to watch the load, and it runs later loads.")
ADAPTER.public(f"{_LOADER}.", "load_model", "It is overridden to watch the loaders that do not derive from this one.")
ADAPTER.public("configs.load_config:", "LoadConfig LoadFormat", "They have the loader's settings.")
ADAPTER.public("configs.load_config:LoadConfig.", "load_format", "It is set for a streamed start.")
OPTIONS = ADAPTER.row("configs.load_config:LoadConfig.model_loader_extra_config", "It has Godwit's options.")
ADAPTER.public("configs.model_config:ModelConfig.", "model_path", "It is set to the directory that CURRENT points to.")
ADAPTER.public("configs.model_config:ModelConfig.", "quantization dtype", "Stamps say what the engine computes in.")
ADAPTER.public("model_loader.utils:", "set_default_torch_dtype", "Later loads run in the first one's context.")
LOAD_WEIGHTS = ADAPTER.row("models.llama:LlamaForCausalLM.load_weights", "It is the method by which every model is loaded.")
LOAD_MODEL = ADAPTER.row(f"{_RUNNER}.load_model", "It is wrapped to find the model runners.")
CONTEXT = ADAPTER.row("runtime_context:get_context", "It has the settings.")
SETTINGS = ADAPTER.row("runtime_context:RuntimeContext.resolved_server_args_dict", "It returns the settings that are in force.",
                       since="0.5.17")
PARALLEL = ADAPTER.row("runtime_context:get_parallel", "It knows this process's place among the others.")
DP_RANK = ADAPTER.row("arg_groups.fields:*.dp_rank", "It is the number of this replica.", since="0.5.23")
RUNNER_RANKS = ADAPTER.row(f"{_RUNNER}.ps", "Some releases keep the number of the replica there.", since="0.5.17", until="0.5.23")
TP_GROUP = ADAPTER.row("arg_groups.fields:*.tp_group", "The ranks agree through it.",
                       older={"runtime_context:ParallelContext.tp_group": "0.5.23"})
READY = ADAPTER.row(f"{_SCHEDULER}.get_init_info", "It is wrapped to run the self-test after warm-up.")
TAKE_REQUESTS = ADAPTER.row(f"{_SCHEDULER}.process_input_requests", "It is wrapped to stop between two steps.")
QUEUE_REQUEST = ADAPTER.row(f"{_SCHEDULER}._add_request_to_queue", "It is wrapped to give a request its version's cache.")
IDLE = ADAPTER.row(f"{_SCHEDULER}.maybe_sleep_on_idle", "It is wrapped so that an idle scheduler takes versions too.")
ADAPTER.public(f"{_SCHEDULER}.", "pause_generation continue_generation", "The scheduler is paused and resumed with them.")
ADAPTER.public("managers.io_struct:", "PauseGenerationReqInput ContinueGenerationReqInput", "They are the arguments for that.")
PAUSE_STATE = ADAPTER.row(f"{_SCHEDULER}.pause_state", "A client's pause outlasts Godwit's.", since="1.0.1")
IS_PAUSED = ADAPTER.row(f"{_PARTS}.pause_state:PauseState.paused", PAUSE_STATE.purpose,
                        older={f"{_SCHEDULER}._engine_paused": "1.0.1"})
ADAPTER.public(f"{_SCHEDULER}.", "waiting_queue disaggregation_mode", "They say which requests have no KV cache yet.")
ADAPTER.public(f"{_REQUEST}.", "extra_key bootstrap_room", "The prefix cache is kept apart by that key.")
_OVERWRITES = "The engine leaves the daemon before this request changes its weights."
RELEASE = ADAPTER.row("managers.io_struct:ReleaseMemoryOccupationReqInput", _OVERWRITES)
WEIGHTS_TAG = ADAPTER.row('constants:"weights"', "It is the tag by which that request releases the weights.")
CHECK_WEIGHTS = ADAPTER.row("managers.io_struct:CheckWeightsReqInput", _OVERWRITES)
RESET_ACTION = ADAPTER.row('model_executor.weight_checker:"reset_tensors"', "It is the action by which that request does so.",
                           older={'utils.weight_checker:"reset_tensors"': "1.0.1"})
OWN_UPDATES = [*ADAPTER.public("managers.io_struct:", "UpdateWeightFromDiskReqInput UpdateWeightsFromDistributedReqInput "
                               "UpdateWeightsFromTensorReqInput UpdateWeightsFromIPCReqInput", _OVERWRITES),
               ADAPTER.row("managers.io_struct:BeginWeightUpdateReqInput", _OVERWRITES, since="0.5.23"),
               ADAPTER.row("managers.io_struct:PluginWeightUpdateReqInput", _OVERWRITES, since="1.0.1")]
DEVICE = _setting(ADAPTER, "device", "It says whether the weights are on a GPU.")
QUANTIZATION = _setting(ADAPTER, "quantization", "The daemon is told the engine's format.")
STAGES = _setting(ADAPTER, "pp_size", "The stages of a pipeline must be drained for a pause.")
REPLICAS = _setting(ADAPTER, "dp_size", "All replicas are one engine to the daemon.")
DP_ATTENTION = ADAPTER.row(
    'server_args:"enable_dp_attention"', "The replicas then compute together.",
    older=dict.fromkeys(("arg_groups.fields:*.enable_dp_attention", "server_args:*.enable_dp_attention"), "1.0.1"))
HOST, PORT = (_setting(ADAPTER, name, "The replicas of one server are recognised by it.") for name in ("host", "port"))
LOCAL_CONTROL = _setting(ADAPTER, "enable_dp_attention_local_control_broadcast", "The ranks then cannot stop at the same step.")
ENABLE_LORA = _setting(ADAPTER, "enable_lora", "It says whether the rows for LoRA matter.")
_STORE = "This external KV cache does not keep versions apart."
STORES = [_setting(ADAPTER, "enable_flexkv", _STORE, since="0.5.17"), _setting(ADAPTER, "radix_cache_backend", _STORE)]
_STORE = "This external KV cache keeps versions apart only in a release with namespaces."
STORES_WITH_NAMESPACES = [_setting(ADAPTER, "hicache_storage_backend", _STORE), _setting(ADAPTER, "enable_lmcache", _STORE),
                          _setting(ADAPTER, "enable_unified_cache_external_linker", _STORE, since="0.5.20")]

PIPELINE = TABLE.loss(Outcome.REFUSAL, "Pipeline parallelism is refused", only_with="a pipeline", since="1.0.1")
STAGE_STEP = PIPELINE.row(f"{_SCHEDULER}._pp_ingest_requests", "It is wrapped to stop before a stage's step.")
MAY_LAUNCH = PIPELINE.row(f"{_PARTS}.pause_state:PauseState.may_launch", "It is wrapped to drain the pipeline.")
PIPELINE.public(f"{_SCHEDULER}.", "pp_loop_size", "Draining takes that many steps.")

LORA = TABLE.loss(Outcome.REFUSAL, "LoRA is refused", only_with="LoRA")
LORA_WRAPPER = LORA.row("lora.layers:BaseLayerWithLoRA", "Godwit loads into the model without these wrappers.")
LORA.public("lora.layers:BaseLayerWithLoRA.", "base_layer", LORA_WRAPPER.purpose)
LORA_COPIES = LORA.row("lora.layers:FusedMoEWithLoRA._quant_info", "It may hold copies of the experts' weights.")
LOAD_ADAPTER = LORA.row("lora.lora_manager:LoRAManager.load_lora_weights", "It is wrapped to refuse a partly used adapter.")
LORA_POOL = LORA.row("lora.lora_manager:LoRAManager.memory_pool", "The adapted modules are fixed once it exists.")
LORA.public("lora.lora_manager:LoRAManager.", "loras target_modules", "They say which of an adapter's tensors are used.")

# --- Without these, the weights of a running engine must not change. ---

UPDATES = TABLE.loss(Outcome.RESTART, "Each version needs a restart")
IMAGE_CACHE = UPDATES.row("managers.mm_schedule:embedding_cache", "It is cleared, since it has an older version's embeddings.",
                          older={"managers.mm_utils:embedding_cache": "0.5.23"})
DROP_HELD_ROWS = UPDATES.row("managers.mm_schedule:drop_held_video_tails", "It drops the embeddings that chunked prefills hold.",
                             since="1.0.2")
PREFILL_QUEUE = UPDATES.row("disaggregation.prefill:PrefillBootstrapQueue.queue", "These requests get the new version's cache.")
PREFILL_WAITERS = UPDATES.row("disaggregation.prefill:PrefillBootstrapQueue.room_waiters", PREFILL_QUEUE.purpose, since="1.0.1")
RESTORE = UPDATES.row(f"{_LOADER}.restore_weights_before_loading", "It undoes the kernels' layouts before a reload.", since="0.5.23")
UPDATER = UPDATES.row(f"{_RUNNER}.weight_updater", "It has the context for loading into a running model.", since="0.5.17")
WEIGHT_SCOPE = UPDATES.row(f"{_UPDATER}:WeightUpdater.weight_scope", "It is that context.", since="1.0.1")
HIDDEN_CACHES = UPDATES.row(f"{_UPDATER}:_unsupported_derived_weight_cache_error", "It reports caches that no update refreshes.",
                            since="0.5.17")
CACHE_ERROR = UPDATES.row("layers.quantization.fp8:*._derived_weight_cache_error", "A module declares such a cache with it.",
                          since="0.5.23")
HC_PARTS = UPDATES.row("models.deepseek_v4:*._hc_attn_bf16_parts", "It is such a cache, but one that Godwit follows.", since="0.5.23")

LABELS = TABLE.loss(Outcome.RESTART, "Each version needs a restart, since replies could name an older one")
TAKE_OUTPUT = LABELS.row(f"{_MANAGER}._handle_batch_output", "It is wrapped to take the version from the scheduler.")
SET_LABEL = LABELS.row(f"{_MANAGER}._update_weight_version_if_provided", "It sets the server's label.")
GET_LABEL = LABELS.row(f"{_MANAGER}.config_value", "It reads the server's label.", since="0.5.17")
LABELS.public("managers.io_struct:", "BatchTokenIDOutput", "The label travels in the outputs.")
LABEL_CARRIER = LABELS.row("managers.io_struct:BatchTokenIDOutput.customized_info", "The label travels in the outputs.")
PICKLE, UNPICKLE = (LABELS.row(f"managers.io_struct:{name}", "Some releases pickle the field that has the label.", until="1.0.2")
                    for name in ("wrap_as_pickle", "unwrap_from_pickle"))
LABELS.public(f"{_SCHEDULER}.", "ipc_channels", "It leads to the sender of the outputs.")
LABELS.public(f"{_PARTS}.ipc_channels:SchedulerIpcChannels.", "send_to_detokenizer", "It is the sender of the outputs.")
SEND_OUTPUT = LABELS.row(f"{_PARTS}.output_sender:SenderWrapper.send_output", "It is wrapped to add the label.")
LABEL_CALL = LABELS.row("managers.io_struct:UpdateWeightVersionReqInput", "A late call must not set an older label.")
LABELS.public("managers.io_struct:UpdateWeightVersionReqInput.", "new_version", LABEL_CALL.purpose)
RECORD_VERSION = LABELS.row(f"{_SCHEDULER}.record_weight_version_change", "It marks where each request's new tokens begin.",
                            since="0.5.20")
STEPS_IN_FLIGHT = LABELS.row(f"{_SCHEDULER}.inflight_steps", "Their tokens count for the older version.", since="1.0.1")
ACCEPTED = LABELS.row("managers.utils:GenerationBatchResult.accept_lens", "A speculative step has that many tokens.")

FORWARD = TABLE.loss(Outcome.RESTART, "Each version needs a restart, since the self-test has no forward pass")
EAGER_RUNNER = FORWARD.row(f"{_RUNNER}.eager_runner", "It runs the self-test's forward pass.")
DUMMY_RUN = FORWARD.row("model_executor.runner.eager_runner:EagerRunner._dummy_run", "It is that pass.")
DUMMY_BUFFERS = FORWARD.row("model_executor.runner.eager_runner:EagerRunner._alloc_dummy_decode_buffers", "It makes the pass's input.")
MODEL_FORWARD = FORWARD.row("models.llama:LlamaForCausalLM.forward", "It is wrapped to catch the pass's result.")
FILL_VALUE = FORWARD.row("layers.attention.base_attn_backend:AttentionBackend.get_cuda_graph_seq_len_fill_value",
                         "It is replaced, since not every backend has one.")
STAGE_INPUT = FORWARD.row("models.llama:LlamaForCausalLM.forward(pp_proxy_tensors)", "It is filled, or a later stage would get zeros.")
FORWARD.public("model_executor.forward_batch_info:PPProxyTensors.", "tensors", STAGE_INPUT.purpose)
STATE_POOL = FORWARD.row("mem_cache.memory_pool:HybridReqToTokenPool.mamba_pool", "It keeps a state between passes.")
LAYER_STATE = FORWARD.row("mem_cache.memory_pool:MambaPool.mamba_cache", "It is that state, which is cleared.")
LOGITS = FORWARD.row("layers.logits_processor:LogitsProcessorOutput.next_token_logits", "It is the last stage's result.")
DRAFT_TOKENS = _setting(FORWARD, "speculative_num_draft_tokens", "The dummy batch has that many tokens for each request.")

# --- Without these, nothing is patched in place. ---

IN_PLACE = TABLE.loss(Outcome.RELOAD, "Each version is reloaded from disk")
IN_PLACE.public("layers.linear:LinearBase.", "quant_method", "Layers with different methods are no twins.")
QUANT_CONFIG = IN_PLACE.row("models.llama:LlamaForCausalLM.quant_config", "The loader reads it, also of a part of the model.")
_EXPERTS, _WEIGHTS = "With another value, experts move.", "With another value, weights move."
USUAL = {_setting(IN_PLACE, "enable_eplb", _EXPERTS): False, _setting(IN_PLACE, "init_expert_location", _EXPERTS): "trivial",
         _setting(IN_PLACE, "ep_num_redundant_experts", _EXPERTS): 0, _setting(IN_PLACE, "elastic_ep_backend", _EXPERTS): None,
         _setting(IN_PLACE, "cpu_offload_gb", _WEIGHTS): 0, _setting(IN_PLACE, "offload_group_size", _WEIGHTS): -1,
         _setting(IN_PLACE, "weight_cache_mode", _WEIGHTS, since="0.5.17"): "off"}
"""Weights can only be patched in place with these values."""

# --- Without these, the weights are updated and tested as usual. ---

FINISHING = TABLE.loss(Outcome.FEATURE, "DeepSeek-V4 and Kimi K3 may fail the self-test of the loader")
_ALL_LAYERS = "This model would process every layer again after each load."
FINISHING_MODELS = [FINISHING.row("models.deepseek_v4:DeepseekV4ForCausalLM", _ALL_LAYERS),
                    FINISHING.row("models.kimi_k3:KimiK3LinearForCausalLM", _ALL_LAYERS, since="0.5.17")]
FINISH = FINISHING.row("models.deepseek_v4:DeepseekV4ForCausalLM.post_load_weights", "It is run for one layer at a time.")
FINISHING.public("models.deepseek_v4:DeepseekV4Model.", "start_layer end_layer", "They are set to that layer.")
FINISHING.public("layers.utils.common:", "PPMissingLayer", "It stands in for the other layers.")

GRAPHS = TABLE.loss(Outcome.FEATURE, "The engine cannot fall back to running without CUDA graphs")
GRAPH_RUNNERS = GRAPHS.public(f"{_RUNNER}.", "decode_cuda_graph_runner prefill_cuda_graph_runner", "It is cleared to compute eagerly.")
SPECULATES = _setting(GRAPHS, "speculative_algorithm", "Speculative decoding relies on its graphs.")

_DRAFT = TABLE.loss(Outcome.FEATURE, "A draft model that follows no versions is not reported")
DRAFT_PATH = _setting(_DRAFT, "speculative_draft_model_path", "It is that model's path.")

RUN_DRAFT = TABLE.loss(Outcome.FEATURE, "The engine cannot use the run's draft model", since="1.0.1")
ADD_STEP = RUN_DRAFT.row("arg_groups.resolution_hooks:register_resolution_hook", "It is the official way to complete the settings.")
FIND_MODELS = RUN_DRAFT.row('arg_groups.resolution_hooks:"handle_model_source_paths"', "The draft is chosen before this step.")
DECLARE = RUN_DRAFT.row("arg_groups.overrides:declare_resolution", "It sets the draft's path.")
ALGORITHM, GIVEN_DRAFT = (_setting(RUN_DRAFT, name, "It says whether the user wants EAGLE-3, and names a draft.")
                          for name in ("speculative_algorithm", "speculative_draft_model_path"))
TOKEN_MAP = RUN_DRAFT.row("models.llama_eagle3:LlamaForCausalLMEagle3.hot_token_id", "It is made from d2t, and kept at one address.")
CHECK_TOKEN_MAP = _of_drafter("_init_draft_probs_vocab_scatter", "It is wrapped, since it reads that table only once.")
WORKER_TOKEN_MAP = _of_drafter("hot_token_id", "It is that table.")
MAPS_TOKENS = _of_drafter("draft_probs_need_vocab_scatter", "It is set, so that any version's table is applied.")

DRAFT_COPIES = TABLE.loss(Outcome.FEATURE, "A draft's copy of the policy's head follows no versions", since="1.0.2")
SPEC_WORKER = DRAFT_COPIES.row(f"{_SCHEDULER}.spec_worker", "It runs the draft, if there is one.")
REFRESH_COPIES = DRAFT_COPIES.row("speculative.base_spec_worker:BaseSpecWorker.refresh_weight_copies",
                                  "It is called for each version, as after SGLang's own updates.")

_HOSTS = TABLE.loss(Outcome.FEATURE, "The loss of one of the engine's hosts is not noticed")
FIRST_HOST = _setting(_HOSTS, "dist_init_addr", "The other hosts reach the first one there.")

OWN_PATHS = TABLE.loss(Outcome.FEATURE, "An engine on several hosts starts only if their checkpoints have one path", since="1.0.2")
_LOAD_PARTS = "model_executor.model_runner_components.load_model_utils"
AGREE_ON_LOAD = OWN_PATHS.row(f"{_LOAD_PARTS}:sync_before_load", "It is wrapped to leave the path out of what the ranks compare.")
COMPARED_PATH = OWN_PATHS.row(f"{_LOAD_PARTS}:requested_model_path", "It is replaced meanwhile.")

_NAMESPACES = TABLE.loss(Outcome.FEATURE, "HiCache's stores and LMCache are refused")
NAMESPACES = _NAMESPACES.row("mem_cache.utils:storage_namespace_seed", "It puts a request's extra key into the keys of the stores.",
                             since="0.5.20")

_REFUSALS = TABLE.loss(Outcome.FEATURE, "Only the engine's log would say why it is refused")
ANY_LOADER = _REFUSALS.row("model_loader.loader:BaseModelLoader.__init__", "It is wrapped to refuse an engine without the adapter.")

_WATCHDOG = TABLE.loss(Outcome.FEATURE, "SGLang may end itself in a pause of more than five minutes")
CURRENT_BATCH = _WATCHDOG.row(f"{_SCHEDULER}.cur_batch_for_debug", "It is cleared, which disarms SGLang's watchdog.",
                              older={f"{_SCHEDULER}.cur_batch": "0.5.23"})

_STATISTICS = TABLE.loss(Outcome.FEATURE, "The loader may be slower")
FREE_MEMORY = _STATISTICS.row("model_loader.loader:get_available_gpu_memory", "It is replaced, since it empties torch's cache.")
ADDRESSES = _STATISTICS.row("model_loader.loader:_registered_data_ptrs", "It is replaced, since it would rule out the fast paths.",
                            since="1.0.2")

_TUNING = TABLE.loss(Outcome.FEATURE, "A start from another version tunes FlashInfer's kernels again")
TUNED_MODEL = _TUNING.row("model_executor.runner.flashinfer_autotune:get_model", "It is wrapped to leave the model's path out.",
                          since="0.5.20")

QUIET_POLLS = TABLE.loss(Outcome.FEATURE, "The engine logs a line for each health check")
REPORT_BATCH = QUIET_POLLS.row(f"{_PARTS}.metrics_reporter:SchedulerMetricsReporter.report_prefill_stats", "It is wrapped to skip it.")
LOGS_BATCHES = QUIET_POLLS.row(f"{_PARTS}.metrics_reporter:SchedulerMetricsReporter.is_stats_logging_rank", "It is cleared meanwhile.")
IS_HEALTH_CHECK = QUIET_POLLS.row("managers.utils:is_health_check_generate_req", "It recognises a health check.")

CONTINUATION = TABLE.loss(Outcome.FEATURE, "A pool continues requests only as it does on an engine without the plugin")
ABORT_TASK = CONTINUATION.row(f"{_MANAGER}.create_abort_task", "It is wrapped so that an ended stream does not abort its successor.")
CONTINUATION.public(f"{_MANAGER}.", "abort_request rid_to_state", "They abort and list the running requests.")
UPDATE_FINISH = CONTINUATION.row(f"{_REQUEST}.update_finish_state", "It is wrapped so that an abort hides no end.")
CONTINUATION.public(f"{_REQUEST}.", "to_finish", "It has the pending abort.")
ABORT_MESSAGE = CONTINUATION.row("managers.schedule_batch:FINISH_ABORT.message", "It tells an abort from an error.")

DEFAULTS = TABLE.loss(Outcome.FEATURE, "A pool is not told the engine's defaults", since="1.0.1")
PRINTABLE = DEFAULTS.row("managers.incremental_detokenize:find_printable_text", "It is replaced so that no text ends in a character.")
GENERATE = DEFAULTS.row(f"{_MANAGER}.generate_request", "It is wrapped to report the defaults.")
DEFAULTS.public("environ:", "envs", "It has SGLang's own limit on tokens.")

IGNORED_STOP = TABLE.loss(Outcome.FEATURE, "A continued reply's ignored_stop misses earlier tokens", since="1.0.1")
FIND_STOP = IGNORED_STOP.row(f"{_REQUEST}._check_token_based_finish", "It finds a stop token among the earlier ones.")
IGNORED_STOP.public(f"{_REQUEST}.", "ignored_stop_token_len", "It is where that function notes an ignored one.")

RESUMPTION = TABLE.loss(Outcome.FEATURE, "A pool cannot continue chat completions on another island", since="1.0.1")
HANDLE_CHAT = RESUMPTION.row(f"{_CHAT}.handle_request", "It is wrapped to report and replay the steps.")
RESUMPTION.public(f"{_CHAT}.", "tokenizer_manager", "A stand-in for it gives the earlier steps to the parsers.")
RENDER = RESUMPTION.row(f"{_CHAT}._convert_to_internal_request", "It is wrapped to render the prompt with the first one's date.")
PROMPT_CACHE = RESUMPTION.row(f"{_CHAT}._chat_template_cache", "It may have the prompt with another date.")
STREAM_STEP = RESUMPTION.row(f"{_CHAT}._generate_stream_content", "It is wrapped to join the events of a step.")
BUILD_REPLY = RESUMPTION.row(f"{_CHAT}._build_chat_response", "It is wrapped to add the step to a whole reply.")
PARSES_TOOLS = RESUMPTION.row(f"{_CHAT}._tool_call_parsing_active", "Only then must the tool parser be the same.", since="1.0.1")
METADATA = RESUMPTION.row("entrypoints.openai.protocol:ChatCompletionResponse.metadata", "It carries the step. An error has none.")
UNJOINABLE = RESUMPTION.public("entrypoints.openai.protocol:ChatCompletionRequest.",
                               "return_flat_raw_output_top_logprobs return_flat_raw_sampling_mask",
                               "A pool cannot join such replies.", since="1.0.1")
RESUMPTION.public("managers.io_struct:GenerateReqInput.", "rid", "A resumed request keeps its id.")
RESUMPTION.public(f"{_REQUEST}.", "is_retracted logprob_start_len", "A resumed request is taken like a preempted one.")
COUNT_REASONING = RESUMPTION.row(f"{_PARTS}.batch_result_processor:SchedulerBatchResultProcessor._maybe_update_reasoning_tokens",
                                 "It counts the earlier tokens of reasoning.")
