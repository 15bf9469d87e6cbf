"""Every name of vLLM's that the plugin imports, replaces, or depends on for safety, by what is lost without it (base/hooks.py)."""

from ..base.hooks import Outcome, Table

TABLE = Table("vLLM", "vllm", oldest="0.24")

_LOADERS = "model_executor.model_loader"
_CORE, _SCHEDULER = "v1.engine.core:EngineCore", "v1.core.sched.scheduler:Scheduler"
_WORKER, _RUNNER = "v1.worker.gpu_worker:Worker", "v1.worker.gpu.model_runner:GPUModelRunner"
_CPU_RUNNER = "v1.worker.cpu.standalone_model_runner:StandaloneCPUModelRunner"
_FIRST_RUNNER = "v1.worker.gpu_model_runner:GPUModelRunner"
_CONFIG, _MODEL, _PARALLEL = "config.vllm:VllmConfig", "config.model:ModelConfig", "config.parallel:ParallelConfig"
_CHAT = "entrypoints.openai.chat_completion.serving:OpenAIServingChat"

# --- Without these, no route is safe. ---

ADAPTER = TABLE.loss(Outcome.REFUSAL, "The engine cannot start with Godwit")
REGISTER_LOADER = ADAPTER.row(f"{_LOADERS}:register_model_loader", "It is the official way to add --load-format godwit.")
BASE_LOADER = ADAPTER.row(f"{_LOADERS}.base_loader:BaseModelLoader", "Every loader derives from it.")
ADAPTER.public(f"{_LOADERS}:", "get_model_loader", "It makes the loader that reads the files.")
ADAPTER.public(f"{_LOADERS}.default_loader:", "DefaultModelLoader", "Godwit's loader derives from it.")
ADAPTER.public(f"{_LOADERS}.default_loader:DefaultModelLoader.", "load_model load_weights", "They are overridden to watch the load.")
ALL_WEIGHTS = ADAPTER.row(f"{_LOADERS}.default_loader:DefaultModelLoader.get_all_weights", "It is overridden to follow each tensor.")
ADAPTER.public("config.load:LoadConfig.", "load_format safetensors_load_strategy", "They are set to read the files as Godwit expects.")
OPTIONS = ADAPTER.row("config.load:LoadConfig.model_loader_extra_config", "It has Godwit's options.")
ADAPTER.public(f"{_CONFIG}.", "model_config", "It has the model's settings.")
ADAPTER.public(f"{_MODEL}.", "model", "It is set to the directory that CURRENT points to.")
ADAPTER.public("config:", "ModelConfig VllmConfig set_current_vllm_config", "Later loads run in the first one's context.")
ADAPTER.public("config.load:", "LoadConfig", "It has the loader's settings.")
ADAPTER.public("utils.torch_utils:", "set_default_torch_dtype", "Later loads run in the first one's context.")
ADAPTER.public(f"{_LOADERS}.utils:", "process_weights_after_loading", "It turns loaded tensors into the kernels' layouts.")
ADAPTER.public("platforms:", "current_platform", "It says whether the weights are on a GPU.")
ADAPTER.public("distributed.parallel_state:", "get_world_group", "The workers agree through it.")
ADAPTER.public("distributed.utils:", "StatelessProcessGroup", "Replicas on several hosts stop together through it.")
ADAPTER.public("utils.network_utils:", "get_ip", "Other hosts notice the loss of this one at that address.")
CONFIGURE = ADAPTER.row("engine.arg_utils:EngineArgs.create_engine_config", "It is wrapped to make all replicas one engine.")
WARM_UP = ADAPTER.row(f"{_CORE}._initialize_kv_caches", "It is wrapped to watch warm-up, and to run the self-test after it.")
CORE_PROCESS = ADAPTER.row(f"{_CORE}Proc", "Only a core in a process of its own follows by itself.")
TAKE_INPUT = ADAPTER.row(f"{_CORE}Proc._process_input_queue", "It is wrapped to start following.")
HANDLE_REQUEST = ADAPTER.row(f"{_CORE}Proc._handle_client_request", "It is replaced to hold clients' calls back during a pause.")
CALL = ADAPTER.row("v1.engine:EngineCoreRequestType.UTILITY", "It marks a client's call.")
ADAPTER.public(f"{_CORE}Proc.", "input_queue collective_rpc pause_scheduler resume_scheduler is_scheduler_paused",
               "The core is paused and resumed with them.")
ADAPTER.public("v1.core.sched.scheduler:", "Scheduler", "It keeps the version, and the salt of the prefix cache.")
ADAPTER.public(f"{_SCHEDULER}.", "pause_state set_pause_state has_requests", "The core is paused and resumed with them.")
ADAPTER.public(f"{_CORE}.", "reset_prefix_cache reset_encoder_cache", "They drop what an older version has computed.")
ADAPTER.public(f"{_MODEL}.", "is_multimodal_model", "Such a model has cached embeddings of an older version.")
LLM_ENGINE = ADAPTER.row("entrypoints.llm:LLM.llm_engine", "It is the engine that a program drives itself.")
OWN_CORE = ADAPTER.row("v1.engine.core_client:InprocClient.engine_core", "It is the core that runs in the caller's process.")
DP_GROUP = ADAPTER.row("v1.engine.core:DPEngineCoreProc.dp_group", "The cores of a MoE model must stop together.")
ADAPTER.public("v1.engine.core:DPEngineCoreProc.", "dp_store", "The cores of a MoE model must stop together.")
KV_TRANSFER = ADAPTER.row(f"{_CONFIG}.kv_transfer_config", "An external KV cache must respect the cache salt.")
KV_CONNECTOR = ADAPTER.row("config.kv_transfer:KVTransferConfig.kv_connector", "An external KV cache must respect the cache salt.")
KV_OPTIONS = ADAPTER.row("config.kv_transfer:KVTransferConfig.kv_connector_extra_config", "It lists a MultiConnector's members.")
ADAPTER.public(f"{_CONFIG}.", "lora_config speculative_config", "They say whether the rows for LoRA and draft models matter.")
DRAFT_CONFIG = ADAPTER.row("config.speculative:SpeculativeConfig.draft_model_config", "It says where a draft model comes from.")
ADAPTER.public(f"{_MODEL}.", "enable_sleep_mode", "The engine can then release its weights.")
CUMEM = ADAPTER.row(f"{_MODEL}.enable_cumem_allocator", "The engine can then release its weights.")
ADAPTER.public(f"{_MODEL}.", "quantization dtype", "Stamps say what the engine computes in.")
ONLINE = ADAPTER.row(f"{_MODEL}.quantization_config", "Stamps say if the engine quantises as it loads.")
ONLINE_LINEAR, ONLINE_EXPERTS = ADAPTER.public("config.quantization:QuantizationConfigArgs.", "linear moe", ONLINE.purpose)
ONLINE_TARGETS = ADAPTER.row("config.quantization:QuantizationConfigArgs.targets", ONLINE.purpose, since="0.32")
ONLINE_WEIGHT = ADAPTER.row("config.quantization:QuantSpec.weight", ONLINE.purpose)

SLEEP = TABLE.loss(Outcome.REFUSAL, "Sleep mode is refused", only_with="sleep mode")
_LEAVES = "The worker leaves the daemon before this call releases its weights."
WORKER_SLEEP = SLEEP.row(f"{_WORKER}.sleep", _LEAVES)
WORKER_DISCARD = SLEEP.row(f"{_WORKER}.discard", _LEAVES, since="0.32")
WORKER_CHECKPOINT = SLEEP.row(f"{_WORKER}.checkpoint_prepare", _LEAVES, since="0.29")
WEIGHTS_TAG = SLEEP.row('v1.worker.gpu_worker:"weights"', "It is the tag by which the weights' memory is discarded.")
CORE_SLEEP = SLEEP.row(f"{_CORE}.sleep", _LEAVES)
CORE_CHECKPOINT = SLEEP.row(f"{_CORE}Proc.checkpoint_prepare", _LEAVES, since="0.36")

LORA = TABLE.loss(Outcome.REFUSAL, "LoRA is refused", only_with="LoRA")
BASE_LAYER = LORA.row("lora.layers.base_linear:BaseLinearLayerWithLoRA.base_layer", "Godwit works on the model without its wrappers.")
PLAIN_METHOD = LORA.row("model_executor.layers.fused_moe.fused_moe_modular_method:FusedMoEModularMethod.old_quant_method",
                        "It is the experts' method that can process weights.")
LOAD_ADAPTER = LORA.row("lora.worker_manager:WorkerLoRAManager._load_adapter", "It is wrapped to refuse a partly used adapter.")
ADAPTER_MANAGER = LORA.row("lora.worker_manager:WorkerLoRAManager._adapter_manager", "It knows which modules are adapted.")
LAYER_WEIGHTS = LORA.row("lora.model_manager:LoRAModelManager._get_lora_layer_weights", "It finds an adapter's weights for a module.")
UNADAPTED = LORA.row("lora.model_manager:LoRAModelManager.disabled_embedding_modules", "The refusal says if embeddings are the cause.",
                     since="0.36")
LORA.public("model_executor.models.utils:", "get_pp_missing_layer_names", "Other pipeline stages check those layers.")

PREFIXES = TABLE.loss(Outcome.REFUSAL, "Running requests are computed anew after each update, and KV connectors are refused",
                      only_with="a KV connector")
ADD_REQUEST = PREFIXES.row(f"{_SCHEDULER}.add_request", "It is wrapped to give a request its version's salt.")
RESET_PREFIXES = PREFIXES.row(f"{_SCHEDULER}.reset_prefix_cache", "It is wrapped to change the salt instead.")
CONNECTOR_FINISHED = PREFIXES.row(f"{_SCHEDULER}._connector_finished", "It is wrapped to tell a decode server the version.")
PREFIXES.public("v1.request:", "RequestStatus", "A request that waits for its KV cache keeps its salt.")
PREFIXES.public("v1.request:Request.", "cache_salt block_hashes update_block_hashes kv_transfer_params", "Blocks are named anew.")
REMOTE_PREFILL, REMOTE_DECODE = PREFIXES.public(
    "distributed.kv_transfer.kv_connector.v1.nixl.pull_scheduler:", '"do_remote_prefill" "do_remote_decode"',
    "Such a request's KV cache travels between servers, which may have different versions.")

# --- Without these, the weights of a running engine must not change. ---

UPDATES = TABLE.loss(Outcome.RESTART, "Each version needs a restart")
EPLB = UPDATES.row(f"{_PARALLEL}.enable_eplb", "Load balancing moves experts, and a reload would put them back.")
RETIES = UPDATES.row(f"{_MODEL}.word_embeddings_untied_by_checkpoint", "It is cleared, or vLLM would tie an equal head and embedding.",
                     since="0.29")
SET_VERSION = UPDATES.row(f"{_CORE}.set_weight_version", "It labels the replies.", since="0.29")
KERNELS = UPDATES.row(f"{_CONFIG}.kernel_config", "The self-test's remembered results hold only for the same kernels.")
UPDATES.public(f"{_WORKER}.", "reload_weights", "It reloads the model.")
BEGIN_RELOAD = UPDATES.row(f"{_LOADERS}.reload:initialize_layerwise_reload", "It begins the reload of a draft model.")
END_RELOAD = UPDATES.row(f"{_LOADERS}.reload:finalize_layerwise_reload", "It ends the reload of a draft model.")

DRAFT = TABLE.loss(Outcome.RESTART, "With a draft model, each version needs a restart", only_with="a draft model")
RENEW_DRAFT = DRAFT.row(f"{_RUNNER}.on_target_weights_replaced", "It renews a draft model's quantised copy of the head.", since="0.36")

FORWARD = TABLE.loss(Outcome.RESTART, "Each version needs a restart, since the self-test has no forward pass")
DUMMY_RUN = FORWARD.row(f"{_RUNNER}._dummy_run", "It is the self-test's forward pass.")
BATCH = FORWARD.row("v1.worker.gpu.model_runner:InputBatch", "It makes the dummy batch.")
MAKE_DUMMY = FORWARD.row("v1.worker.gpu.input_batch:InputBatch.make_dummy", "It is wrapped to put real tokens into the batch.")
IS_PADDING = FORWARD.row("v1.worker.gpu.input_batch:InputBatch.is_padding", "It is cleared, or no expert would get a token.",
                         since="0.26")
MODEL_STATE = FORWARD.row(f"{_RUNNER}.model_state", "It makes a multimodal model's dummy input.")
DUMMY_EMBEDDINGS = FORWARD.row("v1.worker.gpu.model_states.interface:ModelState.dummy_inputs_embeds", "It is wrapped to avoid zeros.",
                               since="0.26")
STAGE_INPUT = FORWARD.row(f"{_RUNNER}.intermediate_tensors", "It is filled, or a later pipeline stage would compute with zeros.")
FORWARD.public("sequence:IntermediateTensors.", "tensors", STAGE_INPUT.purpose)
FORWARD.public(f"{_MODEL}.", "is_hybrid is_attention_free", "Such a model keeps a state between passes.")
LAYER_STATE = FORWARD.row("model_executor.layers.mamba.abstract:MambaBase.kv_cache", "It is that state, which is cleared.")
TOKENS = FORWARD.row(f"{_FIRST_RUNNER}.input_ids", "The first runner's dummy tokens are set there.", until="0.33")
WITH_ATTENTION = FORWARD.row(f"{_FIRST_RUNNER}._dummy_run(force_attention)", "The first runner skips attention.", until="0.33")

CPU_FORWARD = TABLE.loss(Outcome.RESTART, "On a CPU, each version needs a restart", only_with="a CPU")
_AS_ON_GPUS = "The runner for CPUs must have the same name as the one for GPUs."
CPU_FORWARD.public(f"{_CPU_RUNNER}.", "_dummy_run model_state intermediate_tensors on_target_weights_replaced", _AS_ON_GPUS, "0.36")
CPU_FORWARD.public("v1.worker.cpu.standalone_model_runner:", "InputBatch", _AS_ON_GPUS, "0.36")
CPU_FORWARD.public("v1.worker.cpu.input_batch:InputBatch.", "make_dummy is_padding", _AS_ON_GPUS, "0.36")
CPU_FORWARD.public("v1.worker.cpu.model_states.interface:ModelState.", "dummy_inputs_embeds", _AS_ON_GPUS, "0.36")

# --- Without these, nothing is patched in place. ---

IN_PLACE = TABLE.loss(Outcome.RELOAD, "Each version is reloaded from disk")
ELASTIC = IN_PLACE.row(f"{_PARALLEL}.enable_elastic_ep", "Elastic expert parallelism moves experts.")
OFFLOAD = IN_PLACE.row(f"{_CONFIG}.offload_config", "Offloaded weights move.")
OFFLOAD_BACKEND, OFFLOAD_UVA, OFFLOAD_PREFETCH = IN_PLACE.public("config.offload:OffloadConfig.", "offload_backend uva prefetch",
                                                                 OFFLOAD.purpose)
OFFLOAD_SIZE = IN_PLACE.row("config.offload:UVAOffloadConfig.cpu_offload_gb", OFFLOAD.purpose)
OFFLOAD_GROUP = IN_PLACE.row("config.offload:PrefetchOffloadConfig.offload_group_size", OFFLOAD.purpose)
QUANT_METHOD = IN_PLACE.row("model_executor.layers.linear:LinearBase.quant_method", "Layers with different methods are no twins.")
QUANTISES = IN_PLACE.row("model_executor.layers.quantization.base_config:QuantizeMethodBase.uses_meta_device",
                         "Such a layer is quantised as it is loaded.")
BEGIN_QUANTISING = IN_PLACE.row(f"{_LOADERS}.reload.layerwise:initialize_online_processing", "It prepares such a layer for a load.")
END_QUANTISING = IN_PLACE.row(f"{_LOADERS}.reload:finalize_layerwise_processing", "It ends the load of such a layer.")

# --- Without these, the weights are updated and tested as usual. ---

LATENT = TABLE.loss(Outcome.FEATURE, "More of latent attention goes through the loader")
KV_B_PROJ = LATENT.row("model_executor.models.deepseek_v2:DeepseekV2MLAAttention.kv_b_proj", "Its product is watched.")
PRODUCT = LATENT.row("model_executor.layers.linear:LinearMethodBase.apply", "It is wrapped to watch that product.")

RUN_DRAFT = TABLE.loss(Outcome.FEATURE, "The engine cannot use the run's draft model", since="0.36")
CONFIGURE_DRAFT = RUN_DRAFT.row("engine.arg_utils:EngineArgs.create_speculative_config", "It is wrapped to choose that draft.")
SPECULATION, SPEC_METHOD, SPEC_MODEL = RUN_DRAFT.public("engine.arg_utils:EngineArgs.", "speculative_config spec_method spec_model",
                                                        "They say whether the user wants EAGLE-3, and names a draft.")
SHOULD_SHARE = RUN_DRAFT.row("v1.worker.gpu.spec_decode.eagle.utils:_should_share",
                             "It is wrapped, or vLLM would drop a draft's embedding that equals the policy's.")

_TIED_HEAD = TABLE.loss(Outcome.FEATURE, "A policy with a tied head does not start if its run has a draft model")
STORED_TENSORS = _TIED_HEAD.row("transformers_utils.config:get_safetensors_params_metadata", "It is wrapped to hide the draft's head.")

GRAPHS = TABLE.loss(Outcome.FEATURE, "The engine cannot fall back to running without CUDA graphs")
GRAPH_MANAGER = GRAPHS.row(f"{_RUNNER}.cudagraph_manager", "It holds the graphs.")
HAS_GRAPHS = GRAPHS.row("v1.worker.gpu.cudagraph_utils:CudaGraphManager._graphs_captured", "It is cleared to compute eagerly.")

PLAIN_GEMM = TABLE.loss(Outcome.FEATURE, "On a CPU, each version may need a restart")
ONEDNN = PLAIN_GEMM.row("_cpu_ops:_supports_onednn", "It is cleared, so that oneDNN packs no weights.",
                        older={"_custom_ops:_supports_onednn": "0.36"})
CPU_KERNEL = PLAIN_GEMM.row("model_executor.layers.utils:check_cpu_sgl_kernel", "It is replaced, so that vLLM packs no weights.")

ROOM = TABLE.loss(Outcome.FEATURE, "The KV cache may leave too little GPU memory for updates")
BUDGET = ROOM.row(f"{_WORKER}.requested_memory", "It is lowered to leave room for the loader.")
ROOM.public(f"{_WORKER}.", "init_snapshot", "It has the free memory.")
FIXED_CACHE = ROOM.row("config.cache:CacheConfig.kv_cache_memory_bytes", "The user has then sized the KV cache.")

_ORDER = TABLE.loss(Outcome.FEATURE, "A streamed start may read its shards out of order")
SHUFFLE = _ORDER.row("config.load:LoadConfig.shuffle_safetensors_files", "It is cleared for a stream.", since="0.36")

COMPILE_CACHE = TABLE.loss(Outcome.FEATURE, "A start from another version compiles the model again")
CACHE_KEY = COMPILE_CACHE.row(f"{_CONFIG}.compile_factors", "It is wrapped to leave the model's path out.",
                              older={f"{_CONFIG}.compute_hash": "0.36"})
COMPILE_CACHE.public(f"{_MODEL}.", "hf_config hf_text_config", "Copies without what trainers rewrite stand in for them.")

_HOSTS = TABLE.loss(Outcome.FEATURE, "The workers are polled every second, which takes processor time")
NODES = _HOSTS.row(f"{_PARALLEL}.nnodes", "Only workers on other hosts have to be polled.")

WATCHDOG = TABLE.loss(Outcome.FEATURE, "An engine that has lost a worker may hang instead of ending")
HAS_FAILED = WATCHDOG.row("v1.executor.multiproc_executor:MultiprocExecutor.is_failed", "It says that a worker has died.")
SHUTDOWN_S = WATCHDOG.row("envs:VLLM_WORKER_SHUTDOWN_TIMEOUT_SECONDS", "vLLM gets that long to end by itself.")
FAULT_TOLERANT = WATCHDOG.row(f"{_PARALLEL}.enable_fault_tolerance", "Such a core stays to report its failure.", since="0.29")

TRANSFER = TABLE.loss(Outcome.FEATURE, "The engine has no weight transfer backend godwit")
ENGINE_BACKENDS = TRANSFER.row("distributed.weight_transfer.factory:WeightTransferEngineFactory.register_engine",
                               "It is the official way to add the backend.")
TRANSFER.public("distributed.weight_transfer.base:", "WeightTransferEngine WeightTransferInitInfo WeightTransferUpdateInfo",
                "The backend derives from them.")
TRANSFER_CONFIG = TRANSFER.row(f"{_CONFIG}.weight_transfer_config", "The backend implies --load-format godwit.")
UPDATE_CALL = TRANSFER.row(f"{_WORKER}.update_weights", "This call is held back until its version is served.")
IN_UPDATE = TRANSFER.row(f"{_WORKER}._weight_update_active", "It shows that the last trainer died during an update.")

_TRAINER = TABLE.loss(Outcome.FEATURE, "Trainers have no weight transfer backend godwit")
TRAINER_BACKENDS = _TRAINER.row("distributed.weight_transfer.factory:WeightTransferTrainerFactory.register_engine",
                                "It is the official way to add the backend.", since="0.26")

ABORT = TABLE.loss(Outcome.FEATURE, "A host that stops cannot hand over the tokens of running requests")
ADD_ROUTES = ABORT.row("entrypoints.serve:register_vllm_serve_api_routers",
                       "It is wrapped to add /abort_requests. An endpoint plugin would load only if the user named it.")
DEV_MODE = ABORT.row("envs:VLLM_SERVER_DEV_MODE", "vLLM then has that route itself.")
ABORT.public("v1.engine.output_processor:OutputProcessor.", "request_states parent_requests", "They list the running requests.")

RESUMPTION = TABLE.loss(Outcome.FEATURE, "A pool cannot continue chat completions on another island", since="0.36")
PREPROCESS = RESUMPTION.row(f"{_CORE}.preprocess_add_request", "It is wrapped to give a request its earlier tokens.")
UNBLOCK = RESUMPTION.row(f"{_SCHEDULER}._handle_blocked_waiting_request", "It is wrapped to advance the grammar over them.")
NEW_STATE = RESUMPTION.row("v1.engine.output_processor:RequestState.from_new_request", "It is wrapped to detokenize them.")
RESUMPTION.public("v1.engine.output_processor:RequestState.", "sent_tokens_offset weight_version_starts",
                  "They say which tokens the client has, and of which versions.")
RESUMPTION.public("v1.request:", "RequestStatus", "It says that the grammar is awaited.")
RESUMPTION.public("v1.structured_output.request:StructuredOutputRequest.", "grammar", "It is set to an error if it rejects them.")
RESUMPTION.public("sampling_params:SamplingParams.", "extra_args", "It carries the earlier tokens to the scheduler.")
RESUMPTION.public("logprobs:", "Logprob", "The earlier tokens get placeholders.")
RESUMPTION.public("outputs:RequestOutput.", "outputs", "A result is split into the earlier steps.")
RESUMPTION.public("outputs:CompletionOutput.", "text token_ids logprobs finish_reason routed_experts",
                  "A result is split into the earlier steps.")
CREATE_CHAT = RESUMPTION.row(f"{_CHAT}.create_chat_completion", "It is wrapped to report and replay the steps.")
PROMPT_PARTS = RESUMPTION.row(f"{_CHAT}._extract_prompt_components", "Only the same prompt can be resumed.")
RESUMPTION.public(f"{_CHAT}.", "engine_client", "A stand-in for it gives the earlier steps to the parsers.")
PARSERS = RESUMPTION.public("parser.abstract_parser:Parser.", "reasoning_parser_cls tool_parser_cls",
                            "A stream is resumed only with the same parsers.")
CHOICES = RESUMPTION.row("entrypoints.openai.chat_completion.protocol:ChatCompletionResponse.choices", "An error has none.")
WANTS_VERSIONS = RESUMPTION.row("entrypoints.openai.chat_completion.protocol:ChatCompletionRequest.return_weight_versions",
                                "Only then does a stream report its versions.")
CREATE_COMPLETION = RESUMPTION.row("entrypoints.openai.completion.serving:OpenAIServingCompletion.create_completion",
                                   "It is wrapped to report defaults and versions.")
SERVE_TOKENS = RESUMPTION.row("entrypoints.scale_out.token_in_token_out.serving:ServingTokens.serve_tokens",
                              "It is wrapped to report defaults and versions.")

PROMPT_CLOCK = TABLE.loss(Outcome.FEATURE, "A chat cannot move to an island with another date", since="0.36")
RENDER = PROMPT_CLOCK.row("renderers.base:_SwappableExecutor.submit", "It is wrapped to pass the clock to the renderer's threads.")
HARMONY_CLOCK = PROMPT_CLOCK.row("entrypoints.openai.parser.harmony_utils:datetime", "It is replaced for gpt-oss's date.")
