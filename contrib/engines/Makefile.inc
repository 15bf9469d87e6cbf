# By hand: needs PyTorch, vLLM and SGLang, which are fetched where VENV has none.
VENV = $(abs_top_builddir)/venv-engines
RUN_IN_VENV = '$(VENV)/bin/python'

# The short settings name some stories of the tests that start real engines, because every start takes most of a minute.
ENGINE_TESTS = test_routes test_gate test_recorder test_probing test_sharded test_updates test_twins test_preparation test_fast_paths \
	test_derived test_modes test_unwatched test_resumption test_shortcuts test_gpu_fallback test_hosts_toy test_following test_shards \
	test_sglang_caches \
	'test_hooks vllm $(call short_or_long,rows features,)' 'test_hooks sglang $(call short_or_long,rows features,)' \
	'test_vllm $(call short_or_long,in-process http,)' \
	'test_vllm_serving $(call short_or_long,pause room,)' \
	'test_sglang $(call short_or_long,experts,)' \
	'test_sglang_serving $(call short_or_long,direct_calls long_stop,)' \
	'test_draft $(call short_or_long,three_steps reloaded,)' \
	'test_pool calls $(call short_or_long,sglang,)' \
	'test_zoo $(call short_or_long,deepseek-v3 qwen3-moe-fp8-tp,)' 'test_zoo --table'

$(VENV)/ready: contrib/engines/venv.sh contrib/engines/tests/stubs/standalone_runner.py
	PYTHON='$(PYTHON3)' $(srcdir)/contrib/engines/venv.sh '$(VENV)'

check-engines: all-am tests/apply/libcuda.la $(VENV)/ready
	$(AM_TESTS_ENVIRONMENT) for t in $(ENGINE_TESTS); do \
		set -- $$t; script=$(srcdir)/contrib/engines/tests/$$1.py; shift; \
		case $$script in */test_zoo.py) layers=4;; *) layers=2;; esac; \
		ZOO_LAYERS=$$layers $(RUN_IN_VENV) $$script "$$@" || exit 1; \
	done

# This downloads a model of 270 MB from Hugging Face. REAL_MODEL_FLAGS=--eager leaves Inductor out of vLLM's five compilations.
check-real-model: all-am $(VENV)/ready
	$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/engines/tests/test_real_model.py $(REAL_MODEL_FLAGS)

# THREE_COMMANDS_FLAGS='--wheel FILE --engine vllm' saves the build of the wheel, and one engine.
check-three-commands: all-am $(VENV)/ready
	$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/engines/tests/test_three_commands.py $(THREE_COMMANDS_FLAGS)

# TRY_FLAGS='--wheel FILE --engine vllm stale' runs one case, and --source needs no wheel.
check-try: all-am $(VENV)/ready
	$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/engines/tests/test_try.py $(TRY_FLAGS)

# MOCK_FLAGS=vllm runs one engine.
check-mock: all-am $(VENV)/ready
	$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/engines/tests/test_mock.py $(MOCK_FLAGS)

check-base-model: all-am $(VENV)/ready
	$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/engines/tests/test_base.py

# HOSTS_FLAGS='--engine vllm tp' runs one case.
check-engine-hosts: all-am fast-loaders/ready
	$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/engines/tests/test_hosts.py $(HOSTS_FLAGS)

# HANDOVER_FLAGS=vllm runs one engine.
check-long-step: all-am $(VENV)/ready
	$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/engines/tests/test_long_step.py $(LONG_STEP_FLAGS)

check-handover: all-am $(VENV)/ready
	$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/engines/tests/test_handover.py $(HANDOVER_FLAGS)

# SERVE_FLAGS=vllm runs one engine. It needs root.
check-serve: all-am $(VENV)/ready
	$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/engines/tests/test_serve.py $(SERVE_FLAGS)

venv-verifiers/ready: contrib/engines/tests/verifiers.txt $(VENV)/ready
	rm -rf venv-verifiers
	'$(VENV)/bin/pip' --quiet --disable-pip-version-check install --no-deps --no-compile --target venv-verifiers \
		-r $(srcdir)/contrib/engines/tests/verifiers.txt
	touch $@

# AGENTS_FLAGS=vllm runs one engine.
check-agents: all-am venv-verifiers/ready
	$(AM_TESTS_ENVIRONMENT) PYTHONPATH=venv-verifiers $(RUN_IN_VENV) $(srcdir)/contrib/engines/tests/test_agents.py $(AGENTS_FLAGS)

fast-loaders/ready: $(VENV)/ready
	rm -rf fast-loaders
	'$(VENV)/bin/uv' pip install --quiet --system-certs --python '$(VENV)/bin/python' --no-deps --target fast-loaders \
		runai-model-streamer==0.18.1 humanize
	touch $@

# LOADERS_FLAGS=vllm runs one engine.
check-loaders: all-am fast-loaders/ready
	$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/engines/tests/test_loaders.py $(LOADERS_FLAGS)

# ROLLOUTS_FLAGS=vllm runs one engine.
check-rollouts: all-am $(VENV)/ready
	$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/engines/tests/test_pool.py rollouts images $(ROLLOUTS_FLAGS)

# RENTED_FLAGS='--wheel FILE' saves the build of the wheel.
check-rented: all-am $(VENV)/ready
	$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/engines/tests/test_rented.py $(RENTED_FLAGS)

# NEXT_JOB_FLAGS='--wheel FILE' saves the build of the wheel.
check-next-job: all-am venv-trainers/ready
	$(AM_TESTS_ENVIRONMENT) TRAINERS_PATH='$(abs_top_builddir)/venv-trainers' $(RUN_IN_VENV) \
		$(srcdir)/contrib/engines/tests/test_next_job.py $(NEXT_JOB_FLAGS)

# Each VLLM:SGLANG pair gets an environment in RELEASE_VENVS. The target goes on after a failure, and ends with a table.
ENGINE_RELEASES = 0.24.0:0.5.15.post1 $(call short_or_long,,0.26.0:0.5.15.post1 0.32.0:0.5.23 0.36.0:1.0.1)

RELEASE_VENVS = $(abs_top_builddir)/venv-engine-releases

check-engine-releases: all-am
	$(AM_TESTS_ENVIRONMENT) rm -f zoo-release-*.json; status=0; zoo='$(srcdir)/contrib/engines/tests/test_zoo.py'; \
	for pair in $(ENGINE_RELEASES); do \
		vllm=$${pair%:*}; sglang=$${pair#*:}; venv='$(RELEASE_VENVS)'/vllm-$$vllm-sglang-$$sglang; \
		test "$$venv/ready" -nt $(srcdir)/contrib/engines/venv.sh || \
			PYTHON='$(PYTHON3)' $(srcdir)/contrib/engines/venv.sh "$$venv" $$vllm $$sglang || \
			{ status=1; continue; }; \
		python=$$venv/bin/python; \
		for release in vllm-$$vllm sglang-$$sglang; do \
			PYTHONPATH=$(srcdir)/contrib/engines "$$python" -m godwit_engines.hooks $${release%%-*} || status=1; \
			test -e zoo-release-$$release.json || \
			"$$python" "$$zoo" --engine $${release%%-*} \
				--results zoo-release-$$release.json qwen3 $(call short_or_long,,qwen3-moe) || status=1; \
		done; \
	done; \
	"$$python" "$$zoo" --table zoo-release-*.json && exit $$status

# The Python code of these GPU libraries runs as it is. Of vLLM's wheel for GPUs, only its triton_kernels is needed.
GPU_WHEELS = flashinfer-python==0.7.8.post1 sglang-kernel==0.4.12 vllm==0.36.0 quack-kernels==0.6.5 tabulate nvidia-cutlass-dsl==4.8.0 \
	nvidia-cutlass-dsl-libs-base==4.8.0 nvidia-cutlass-dsl-libs-core==4.8.0 nvidia-cutlass-dsl-libs-cu13==4.8.0

gpu-libraries/ready: $(VENV)/ready
	rm -rf gpu-libraries
	'$(VENV)/bin/uv' pip install --quiet --system-certs --python '$(VENV)/bin/python' --no-deps \
		--target gpu-libraries $(GPU_WHEELS)
	cd gpu-libraries && mkdir vllm-bundled && mv vllm/third_party/triton_kernels vllm-bundled && \
		rm -r vllm vllm-*.dist-info sglang_kernel-*.dist-info && find sgl_kernel -name '*.so' -delete
	touch $@

# GPU_PATHS_FLAGS='--engine vllm --gpu sm100 nvfp4' runs some of the cases, and --real the models of real shapes.
check-gpu-paths: all-am check-second-device gpu-libraries/ready venv-trainers/ready
	$(AM_TESTS_ENVIRONMENT) ZOO_LAYERS=4 $(RUN_IN_VENV) $(srcdir)/contrib/engines/tests/test_gpu_paths.py $(GPU_PATHS_FLAGS)
	$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/engines/tests/test_gpu_start.py \
		$(if $(filter --real,$(GPU_PATHS_FLAGS)),qwen3/bf16,$(GPU_PATHS_FLAGS))
	$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/engines/tests/test_vllm_lora.py
	$(AM_TESTS_ENVIRONMENT) TRAINERS_PATH='$(abs_top_builddir)/venv-trainers' $(RUN_IN_VENV) \
		$(srcdir)/contrib/engines/tests/test_expert_adapters.py $(call short_or_long,qwen3-moe,)
	$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/engines/tests/test_gpu_warm_up.py
	for e in vllm sglang; do \
		$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/engines/tests/test_cache_keys.py $$e || exit 1; \
		$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/engines/tests/test_costs.py $$e || exit 1; \
		$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/engines/tests/test_conversion.py $$e || exit 1; \
		$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/engines/tests/test_ignored.py $$e || exit 1; \
	done

bench-engines: all-am gpu-libraries/ready
	for b in bench_moe bench_packed bench_prepare bench_attach bench_load bench_vllm; do \
		$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/engines/tests/$$b.py || exit 1; \
	done

check-quantisers: check-trainers-quantisers tools/godwit $(VENV)/ready
	$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/tests/py/check_quantisers.py
	for e in vllm sglang; do \
		$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/engines/tests/test_projected.py $$e || exit 1; \
	done

EXTRA_DIST += contrib/engines/README contrib/engines/ROUTES.md contrib/engines/godwit_engines contrib/engines/godwit_engines.pth \
	contrib/engines/pyproject.toml contrib/engines/tests contrib/engines/venv.sh
CLEANFILES += engine-cache/*.json zoo-release-*.json zoo.json
.PHONY: bench-engines check-engine-releases check-engines check-gpu-paths check-quantisers check-real-model \
	check-base-model check-engine-hosts check-handover check-long-step check-mock check-next-job check-rented check-serve \
	check-three-commands check-try check-loaders check-agents check-rollouts
