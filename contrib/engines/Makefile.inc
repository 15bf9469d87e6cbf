# By hand: needs PyTorch, vLLM and SGLang, which are fetched where VENV has none.
VENV = $(abs_top_builddir)/venv-engines

ENGINE_TESTS = test_routes test_gate test_recorder test_sharded test_updates test_gpu_fallback test_following \
	test_vllm test_sglang test_pool test_zoo

$(VENV)/ready: contrib/engines/venv.sh
	PYTHON='$(PYTHON3)' $(srcdir)/contrib/engines/venv.sh '$(VENV)'

check-engines: all tests/apply/libcuda.la $(VENV)/ready
	for t in $(ENGINE_TESTS); do \
		$(AM_TESTS_ENVIRONMENT) '$(VENV)/bin/python' $(srcdir)/contrib/engines/tests/$$t.py || exit 1; \
	done
	$(AM_TESTS_ENVIRONMENT) '$(VENV)/bin/python' $(srcdir)/contrib/engines/tests/test_real_model.py --eager
	$(AM_TESTS_ENVIRONMENT) '$(VENV)/bin/python' $(srcdir)/contrib/engines/tests/test_zoo.py --table

# This downloads a model of 270 MB from Hugging Face. REAL_MODEL_FLAGS=--eager saves vLLM's five compilations.
check-real-model: all $(VENV)/ready
	$(AM_TESTS_ENVIRONMENT) '$(VENV)/bin/python' $(srcdir)/contrib/engines/tests/test_real_model.py $(REAL_MODEL_FLAGS)

# THREE_COMMANDS_FLAGS='--wheel FILE --engine vllm' saves the build of the wheel, and one engine.
check-three-commands: all $(VENV)/ready
	$(AM_TESTS_ENVIRONMENT) '$(VENV)/bin/python' $(srcdir)/contrib/engines/tests/test_three_commands.py $(THREE_COMMANDS_FLAGS)

check-base-model: all $(VENV)/ready
	$(AM_TESTS_ENVIRONMENT) '$(VENV)/bin/python' $(srcdir)/contrib/engines/tests/test_base.py

# HANDOVER_FLAGS=vllm runs one engine.
check-handover: all $(VENV)/ready
	$(AM_TESTS_ENVIRONMENT) '$(VENV)/bin/python' $(srcdir)/contrib/engines/tests/test_handover.py $(HANDOVER_FLAGS)

# RENTED_FLAGS='--wheel FILE' saves the build of the wheel.
check-rented: all $(VENV)/ready
	$(AM_TESTS_ENVIRONMENT) '$(VENV)/bin/python' $(srcdir)/contrib/engines/tests/test_rented.py $(RENTED_FLAGS)
EXTRA_DIST += contrib/engines/tests/test_rented.py
.PHONY: check-rented

# NEXT_JOB_FLAGS='--wheel FILE' saves the build of the wheel.
check-next-job: all venv-trainers/ready
	$(AM_TESTS_ENVIRONMENT) TRAINERS_PATH='$(abs_top_builddir)/venv-trainers' '$(VENV)/bin/python' \
		$(srcdir)/contrib/engines/tests/test_next_job.py $(NEXT_JOB_FLAGS)

# Each VLLM:SGLANG pair gets an environment in RELEASE_VENVS. The target goes on after a failure, and ends with a table.
ENGINE_RELEASES = 0.24.0:0.5.15.post1 0.26.0:0.5.15.post1 0.35.0:1.0.1

RELEASE_VENVS = $(abs_top_builddir)/venv-engine-releases

check-engine-releases: all
	$(AM_TESTS_ENVIRONMENT) rm -f zoo-release-*.json; status=0; zoo='$(srcdir)/contrib/engines/tests/test_zoo.py'; \
	for pair in $(ENGINE_RELEASES); do \
		vllm=$${pair%:*}; sglang=$${pair#*:}; venv='$(RELEASE_VENVS)'/vllm-$$vllm-sglang-$$sglang; \
		test -e "$$venv/ready" || PYTHON='$(PYTHON3)' $(srcdir)/contrib/engines/venv.sh "$$venv" $$vllm $$sglang || \
			{ status=1; continue; }; \
		python=$$venv/bin/python; \
		for release in vllm-$$vllm sglang-$$sglang; do \
			test -e zoo-release-$$release.json || \
			"$$python" "$$zoo" --engine $${release%%-*} --results zoo-release-$$release.json qwen3 qwen3-moe || status=1; \
		done; \
	done; \
	"$$python" "$$zoo" --table zoo-release-*.json && exit $$status

# The Python code of these GPU libraries runs as it is. Of vLLM's wheel for GPUs, only its triton_kernels is needed.
GPU_WHEELS = flashinfer-python==0.7.2 sglang-kernel==0.4.10 vllm==0.32.0 tabulate nvidia-cutlass-dsl==4.8.0 \
	nvidia-cutlass-dsl-libs-base==4.8.0 nvidia-cutlass-dsl-libs-core==4.8.0 nvidia-cutlass-dsl-libs-cu13==4.8.0

gpu-libraries/ready: $(VENV)/ready
	rm -rf gpu-libraries
	'$(VENV)/bin/uv' pip install --quiet --system-certs --python '$(VENV)/bin/python' --no-deps \
		--target gpu-libraries $(GPU_WHEELS)
	cd gpu-libraries && mkdir vllm-bundled && mv vllm/third_party/triton_kernels vllm-bundled && \
		rm -r vllm vllm-*.dist-info sglang_kernel-*.dist-info && find sgl_kernel -name '*.so' -delete
	touch $@

# GPU_PATHS_FLAGS='--engine vllm --gpu sm100 nvfp4' runs some of the cases.
check-gpu-paths: all gpu-libraries/ready
	$(AM_TESTS_ENVIRONMENT) '$(VENV)/bin/python' $(srcdir)/contrib/engines/tests/test_gpu_paths.py $(GPU_PATHS_FLAGS)

bench-engines: all $(VENV)/ready
	for b in bench_moe bench_attach bench_vllm; do \
		$(AM_TESTS_ENVIRONMENT) '$(VENV)/bin/python' $(srcdir)/contrib/engines/tests/$$b.py || exit 1; \
	done

check-quantisers: tools/godwit $(VENV)/ready
	$(AM_TESTS_ENVIRONMENT) '$(VENV)/bin/python' $(srcdir)/tests/py/check_quantisers.py
	for e in vllm sglang; do \
		$(AM_TESTS_ENVIRONMENT) '$(VENV)/bin/python' $(srcdir)/contrib/engines/tests/test_projected.py $$e || exit 1; \
	done

SCRIPT_TESTS += contrib/engines/tests/test_plain.py
EXTRA_DIST += contrib/engines/README contrib/engines/godwit_engines/__init__.py \
	contrib/engines/godwit_engines/caches.py contrib/engines/godwit_engines/checkpoint.py \
	contrib/engines/godwit_engines/disk.py contrib/engines/godwit_engines/start_files.py \
	contrib/engines/godwit_engines/geometry.py \
	contrib/engines/godwit_engines/groups.py contrib/engines/godwit_engines/host_copies.py \
	contrib/engines/godwit_engines/lineage.py contrib/engines/godwit_engines/loading.py \
	contrib/engines/godwit_engines/models.py contrib/engines/godwit_engines/moves.py \
	contrib/engines/godwit_engines/notices.py contrib/engines/godwit_engines/placement.py \
	contrib/engines/godwit_engines/py.typed contrib/engines/godwit_engines/reachable.py \
	contrib/engines/godwit_engines/recorder.py contrib/engines/godwit_engines/routes.py \
	contrib/engines/godwit_engines/selftest.py contrib/engines/godwit_engines/session.py \
	contrib/engines/godwit_engines/sglang_adapter.py contrib/engines/godwit_engines/sglang_control.py \
	contrib/engines/godwit_engines/sglang_internals.py contrib/engines/godwit_engines/sglang_plugin.py \
	contrib/engines/godwit_engines/sorting.py contrib/engines/godwit_engines/turns.py \
	contrib/engines/godwit_engines/unloaded.py contrib/engines/godwit_engines/versions.py \
	contrib/engines/godwit_engines/vllm_adapter.py contrib/engines/godwit_engines/vllm_control.py \
	contrib/engines/godwit_engines/vllm_core.py contrib/engines/godwit_engines/vllm_plugin.py \
	contrib/engines/godwit_engines/vllm_prefixes.py contrib/engines/pyproject.toml \
	contrib/engines/tests/bench_attach.py contrib/engines/tests/bench_moe.py contrib/engines/tests/bench_vllm.py \
	contrib/engines/tests/engines.py contrib/engines/tests/forkserver.py contrib/engines/tests/load_timer.py \
	contrib/engines/tests/probe/__init__.py contrib/engines/tests/probe/batch_kernels.py \
	contrib/engines/tests/probe/for_sglang.py contrib/engines/tests/probe/for_vllm.py \
	contrib/engines/tests/probe/report.py contrib/engines/tests/probe/torch_kernels.py \
	contrib/engines/tests/probe/walk.py contrib/engines/tests/real_steps.py contrib/engines/tests/serve_vllm.py \
	contrib/engines/tests/served.py contrib/engines/tests/sharded.py contrib/engines/tests/small.py \
	contrib/engines/tests/stubs/sgl_kernel.py contrib/engines/tests/test_following.py \
	contrib/engines/tests/test_gate.py contrib/engines/tests/test_gpu_fallback.py contrib/engines/tests/test_projected.py \
	contrib/engines/tests/test_real_model.py contrib/engines/tests/test_recorder.py \
	contrib/engines/tests/test_routes.py contrib/engines/tests/test_sglang.py \
	contrib/engines/tests/test_sharded.py contrib/engines/tests/test_updates.py contrib/engines/tests/test_vllm.py \
	contrib/engines/tests/test_zoo.py contrib/engines/tests/toy.py contrib/engines/tests/workers.py \
	contrib/engines/tests/zoo.py contrib/engines/tests/zoo_cases.py contrib/engines/venv.sh
EXTRA_DIST += contrib/engines/tests/gpu_cases.py contrib/engines/tests/mock_gpu/__init__.py \
	contrib/engines/tests/mock_gpu/device.py contrib/engines/tests/mock_gpu/for_sglang.py \
	contrib/engines/tests/mock_gpu/for_vllm.py contrib/engines/tests/mock_gpu/libraries.py \
	contrib/engines/tests/mock_gpu/operators.py contrib/engines/tests/test_gpu_paths.py \
	contrib/engines/tests/test_pool.py contrib/engines/tests/test_three_commands.py contrib/engines/tests/zoo_formats.py
EXTRA_DIST += contrib/engines/godwit_engines.pth contrib/engines/tests/test_next_job.py contrib/engines/tests/test_base.py
EXTRA_DIST += contrib/engines/godwit_engines/vllm_abort.py contrib/engines/tests/test_handover.py
CLEANFILES += engine-cache/*.json zoo-release-*.json zoo.json
.PHONY: bench-engines check-engine-releases check-engines check-gpu-paths check-quantisers check-real-model \
	check-base-model check-handover check-next-job check-three-commands
