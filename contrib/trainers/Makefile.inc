# By hand. AReaL, TRL and verl lie beside VENV, since engines behave otherwise where they find Ray.
venv-trainers/ready: contrib/trainers/packages.txt $(VENV)/ready
	rm -rf venv-trainers
	'$(VENV)/bin/pip' --quiet --disable-pip-version-check install --no-deps --no-compile --target venv-trainers \
		-r $(srcdir)/contrib/trainers/packages.txt
	touch $@

# Megatron has a directory of its own, since the frameworks import it wherever they find it. It asks for Python 3.12.
venv-megatron/ready: contrib/trainers/packages-megatron.txt $(VENV)/ready
	rm -rf venv-megatron
	'$(VENV)/bin/pip' --quiet --disable-pip-version-check install --no-deps --no-compile --target venv-megatron \
		--only-binary :all: --python-version 3.12 --ignore-requires-python -r $(srcdir)/contrib/trainers/packages-megatron.txt
	touch $@

# The oldest TRL that the hook supports.
venv-trl/ready: $(VENV)/ready
	'$(VENV)/bin/pip' --quiet --disable-pip-version-check install --no-deps --no-compile --upgrade --target venv-trl trl==1.20.0
	touch $@

# These have a directory of their own too, since the frameworks use a logger wherever they find it. Only SkyRL's tracker is run.
venv-loggers/ready: $(VENV)/ready
	'$(VENV)/bin/pip' --quiet --disable-pip-version-check install --no-deps --no-compile --upgrade --target venv-loggers \
		--ignore-requires-python absl-py platformdirs skyrl==0.5.0 tensorboard==2.22.0 tensorboardX wandb==0.32.0
	touch $@

RUN_STEP_METRICS = $(AM_TESTS_ENVIRONMENT) PYTHONPATH=venv-loggers:venv-trainers $(RUN_IN_VENV) \
	$(srcdir)/contrib/trainers/tests/test_step_metrics.py
EXTRA_DIST += contrib/trainers/tests/logged.py contrib/trainers/tests/test_step_metrics.py \
	$(addprefix contrib/trainers/godwit_trainers/,_skyrl_metrics.py _slime_metrics.py _step_axis.py _step_records.py \
	_trainer_metrics.py _verl_metrics.py)

# test_step_metrics.py needs root, or user namespaces.
check-trainers: check-families $(LAB_TOOLS) tests/apply/libcuda.la venv-loggers/ready venv-trainers/ready venv-megatron/ready venv-trl/ready
	$(AM_TESTS_ENVIRONMENT) PYTHONPATH=venv-trl:venv-trainers $(RUN_IN_VENV) $(srcdir)/contrib/trainers/tests/test_hooks.py \
		trl_ranks trl_async_ranks trl
	for path in venv-trl:venv-trainers venv-trainers; do \
		$(AM_TESTS_ENVIRONMENT) PYTHONPATH=$$path $(RUN_IN_VENV) $(srcdir)/contrib/trainers/tests/test_spreading.py || exit 1; \
	done
	$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/trainers/tests/test_post_write.py
	$(AM_TESTS_ENVIRONMENT) PYTHONPATH=venv-trainers $(RUN_IN_VENV) $(srcdir)/contrib/trainers/tests/test_hooks.py
	$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/trainers/tests/test_shares.py
	$(AM_TESTS_ENVIRONMENT) PYTHONPATH=venv-trainers $(RUN_IN_VENV) $(srcdir)/contrib/trainers/tests/test_second_device.py
	$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/trainers/tests/test_device_quantising.py
	$(AM_TESTS_ENVIRONMENT) PYTHONPATH=venv-megatron:venv-trainers $(RUN_IN_VENV) $(srcdir)/contrib/trainers/tests/test_megatron.py
	$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/trainers/tests/test_vllm_backend.py
	$(AM_TESTS_ENVIRONMENT) PYTHONPATH=venv-trainers $(RUN_IN_VENV) $(srcdir)/contrib/trainers/tests/test_callback.py
	$(AM_TESTS_ENVIRONMENT) PYTHONPATH=venv-trainers $(RUN_IN_VENV) $(srcdir)/contrib/trainers/tests/test_last_step.py
	$(AM_TESTS_ENVIRONMENT) PYTHONPATH=venv-trainers $(RUN_IN_VENV) $(srcdir)/contrib/trainers/tests/test_shared_run.py
	$(AM_TESTS_ENVIRONMENT) PYTHONPATH=venv-trainers $(RUN_IN_VENV) $(srcdir)/contrib/trainers/tests/test_long_waits.py
	$(RUN_STEP_METRICS)
	$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/trainers/tests/test_models.py
	$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/trainers/tests/test_hub.py
	$(AM_TESTS_ENVIRONMENT) $(RUN_IN_VENV) $(srcdir)/contrib/trainers/grpo.py $(top_builddir)

# The engines pin an older transformers. SLIME and MILES name the sources of those trainers, which are not on PyPI.
venv-transformers/ready: $(VENV)/ready
	rm -rf venv-transformers
	'$(VENV)/bin/pip' --quiet --disable-pip-version-check install --no-deps --no-compile --target venv-transformers \
		transformers==5.27.1 timm==1.0.32
	touch $@

# Only single files of these are run, so they are not on any path.
venv-quantisers/ready: $(VENV)/ready
	rm -rf venv-quantisers
	'$(VENV)/bin/pip' --quiet --disable-pip-version-check install --no-deps --no-compile --target venv-quantisers \
		--only-binary :all: transformer_engine==2.22.0 verl==0.10.0
	touch $@

check-trainers-quantisers: $(LAB_TOOLS) venv-trainers/ready venv-megatron/ready venv-transformers/ready venv-quantisers/ready
	$(AM_TESTS_ENVIRONMENT) PYTHONPATH=venv-transformers:venv-trainers:venv-megatron $(RUN_IN_VENV) \
		$(srcdir)/contrib/trainers/tests/test_quantisers.py

check-families: $(LAB_TOOLS) venv-transformers/ready
	$(AM_TESTS_ENVIRONMENT) PYTHONPATH=venv-transformers $(RUN_IN_VENV) $(srcdir)/contrib/trainers/tests/test_families.py

EXTRA_DIST += contrib/trainers/tests/test_families.py contrib/trainers/tests/test_quantisers.py \
	contrib/trainers/tests/test_device_quantising.py contrib/trainers/tests/test_second_device.py contrib/trainers/tests/test_last_step.py
EXTRA_DIST += contrib/trainers/tests/recipe_quantisers.py
.PHONY: check-families check-trainers-quantisers

bench-trainer: $(LAB_TOOLS) venv-trainers/ready
	@$(AM_TESTS_ENVIRONMENT) PYTHONPATH=venv-trainers $(RUN_IN_VENV) $(srcdir)/tests/bench/trainer.py

# TRAINERS_POOL_FLAGS=qwen3 leaves out the mixture of experts.
check-trainers-pool: all-am venv-trainers/ready
	$(AM_TESTS_ENVIRONMENT) PYTHONPATH=venv-trainers $(RUN_IN_VENV) $(srcdir)/contrib/trainers/tests/test_pool.py \
		$(TRAINERS_POOL_FLAGS)
	$(AM_TESTS_ENVIRONMENT) PYTHONPATH=venv-trainers $(RUN_IN_VENV) $(srcdir)/contrib/trainers/tests/test_trl_islands.py

# TRL_LORA_FLAGS='--wheel FILE' saves the build of the wheel.
venv-trl-lora/ready: $(VENV)/ready
	'$(VENV)/bin/pip' --quiet --disable-pip-version-check install --no-deps --no-compile --upgrade --target venv-trl-lora trl==1.21.1
	touch $@

check-trl-lora: all-am venv-trainers/ready venv-trl-lora/ready
	$(AM_TESTS_ENVIRONMENT) PYTHONPATH=venv-trl-lora:venv-trainers $(RUN_IN_VENV) \
		$(srcdir)/contrib/trainers/tests/test_trl_lora.py $(TRL_LORA_FLAGS)
	$(AM_TESTS_ENVIRONMENT) PYTHONPATH=venv-trl-lora:venv-trainers $(RUN_IN_VENV) \
		$(srcdir)/contrib/trainers/tests/test_lora_jobs.py $(TRL_LORA_FLAGS)
EXTRA_DIST += $(addprefix contrib/trainers/,tests/test_lora_jobs.py tests/test_shared_run.py tests/test_trl_lora.py \
	godwit_trainers/_shared_run.py godwit_trainers/_trl_adapters.py)
.PHONY: check-trl-lora

# TRL_ROLLBACK_FLAGS='--wheel FILE' tests that wheel instead of this tree.
check-trl-rollback: all-am venv-trainers/ready
	$(AM_TESTS_ENVIRONMENT) PYTHONPATH=venv-trainers $(RUN_IN_VENV) $(srcdir)/contrib/trainers/tests/test_trl_rollback.py \
		$(TRL_ROLLBACK_FLAGS)
.PHONY: check-trl-rollback

# It needs root, or user namespaces.
check-verl: all-am venv-trainers/ready
	$(AM_TESTS_ENVIRONMENT) PYTHONPATH=venv-trainers $(RUN_IN_VENV) $(srcdir)/contrib/trainers/tests/test_verl.py

check-verl-rollouts: all-am venv-trainers/ready
	$(AM_TESTS_ENVIRONMENT) PYTHONPATH=venv-trainers $(RUN_IN_VENV) $(srcdir)/contrib/trainers/tests/test_verl_rollouts.py

# It needs root. LAUNCHERS_FLAGS='srun ray' leaves out the other launchers.
check-launchers: all-am $(LAB_TOOLS) venv-trainers/ready
	$(AM_TESTS_ENVIRONMENT) PYTHONPATH=venv-trainers $(RUN_IN_VENV) $(srcdir)/contrib/trainers/tests/test_launchers.py \
		$(if $(SHORT),--short) $(LAUNCHERS_FLAGS)
EXTRA_DIST += contrib/trainers/tests/launched_job.py contrib/trainers/tests/test_launchers.py
.PHONY: check-launchers

# It needs root too. slime is not on PyPI, so SLIME and MEGATRON name the sources that tests/test_slime.py describes.
check-slime: all-am $(LAB_TOOLS) venv-loggers/ready venv-trainers/ready
	$(RUN_STEP_METRICS) slime=$(SLIME)
	$(AM_TESTS_ENVIRONMENT) PYTHONPATH=venv-trainers $(RUN_IN_VENV) $(srcdir)/contrib/trainers/tests/test_slime.py $(SLIME) $(MEGATRON)

# What prime-rl imports before it needs a GPU.
venv-prime-rl/ready: $(VENV)/ready
	'$(VENV)/bin/pip' --quiet --disable-pip-version-check install --no-deps --no-compile --upgrade --target venv-prime-rl \
		aiolimiter backports.zstd beartype jaxtyping loguru obstore prime-pydantic-config prime-runs prime-traces pyzstd \
		renderers==0.4.1 tomli tomli-w tyro verifiers==0.5.2 wadler-lindig wandb-workspaces
	touch $@

# MILES and PRIME_RL name the sources of those trainers, which are not on PyPI either. One of them is enough.
check-trainer-sources: all-am $(LAB_TOOLS) venv-loggers/ready venv-prime-rl/ready venv-trainers/ready
	$(AM_TESTS_ENVIRONMENT) PYTHONPATH=venv-loggers:venv-prime-rl:venv-trainers $(RUN_IN_VENV) \
		$(srcdir)/contrib/trainers/tests/test_sources.py $(MILES:%=miles=%) $(PRIME_RL:%=prime_rl=%)
.PHONY: check-trainer-sources

# It needs root, and installs everything anew. LATEST_FLAGS='--wheel FILE' saves two builds of the wheel.
# datasets can hash its tables only if pyarrow is in a directory named site-packages.
# verl's own requirements exclude the newest transformers, so it runs before that is installed.
RUN_LATEST = '$(abs_top_builddir)/venv-latest/bin/python'
ADD_LATEST = venv-latest/bin/uv pip install --quiet --system-certs --python venv-latest/bin/python --refresh --target venv-latest/site-packages
check-latest: all-am
	rm -rf venv-latest
	PYTHON='$(PYTHON3)' $(srcdir)/contrib/engines/venv.sh '$(abs_top_builddir)/venv-latest' newest newest
	sed -E 's/^(areal|trl|verl|TransferQueue)==.*/\1/' $(srcdir)/contrib/trainers/packages.txt | $(ADD_LATEST) --no-deps -r -
	$(AM_TESTS_ENVIRONMENT) PYTHONPATH=venv-latest/site-packages $(RUN_LATEST) $(srcdir)/contrib/trainers/tests/test_verl.py --short
	$(AM_TESTS_ENVIRONMENT) PYTHONPATH=venv-latest/site-packages $(RUN_LATEST) $(srcdir)/contrib/trainers/tests/test_hooks.py \
		verl_export verl verl_settings
	$(ADD_LATEST) transformers "$$(venv-latest/bin/pip freeze | grep '^numpy==')"
	$(AM_TESTS_ENVIRONMENT) PYTHONPATH=venv-latest/site-packages $(RUN_LATEST) $(srcdir)/contrib/trainers/tests/test_latest.py $(LATEST_FLAGS)
	$(AM_TESTS_ENVIRONMENT) $(RUN_LATEST) $(srcdir)/contrib/engines/tests/test_three_commands.py --engine sglang $(LATEST_FLAGS)

# It needs the same. REHEARSAL_FLAGS='--wheel FILE' saves the build of the wheel.
rehearsal: all-am venv-trainers/ready
	. $(srcdir)/tools/packages.sh && install_packages "$$SLURM_PACKAGES"
	$(AM_TESTS_ENVIRONMENT) TRAINERS_PATH=venv-trainers $(RUN_IN_VENV) \
		$(srcdir)/contrib/trainers/tests/rehearsal/run.py $(REHEARSAL_FLAGS)

EXTRA_DIST += contrib/trainers/train_with_trl.py $(addprefix contrib/trainers/tests/rehearsal/,elastic.py faults.py hosts.py observe.py \
	recompute.py report.py run.py)
EXTRA_DIST += contrib/trainers/tests/test_verl_rollouts.py contrib/trainers/godwit_trainers/_waits.py \
	contrib/trainers/godwit_trainers/_last_step.py contrib/trainers/godwit_trainers/_trl_spreading.py \
	contrib/trainers/tests/test_spreading.py contrib/trainers/tests/test_trl_islands.py
EXTRA_DIST += $(addprefix contrib/trainers/,train_with_slime.sh train_with_verl.sh tests/ray_nodes.py tests/slime_cpu.py \
	tests/test_latest.py tests/test_post_write.py tests/test_slime.py)
EXTRA_DIST += $(addprefix contrib/trainers/godwit_trainers/,_quantised.py _replacing.py _slime_updater.py)
EXTRA_DIST += $(addprefix contrib/trainers/godwit_trainers/,_long_waits.py _prime_rl_orchestrator.py _prime_rl_trainer.py \
	_trl_waiting.py examples.py miles.py prime_rl.py) contrib/trainers/tests/test_long_waits.py contrib/trainers/tests/test_sources.py
EXTRA_DIST += contrib/trainers/tests/test_verl.py contrib/trainers/tests/verl_cpu.py contrib/trainers/tests/forked_ranks.py

EXTRA_DIST += contrib/trainers/README contrib/trainers/godwit_trainers/__init__.py \
	contrib/trainers/godwit_trainers/common.py contrib/trainers/godwit_trainers/fsdp.py \
	contrib/trainers/godwit_trainers/slime.py contrib/trainers/godwit_trainers/trl.py \
	contrib/trainers/godwit_trainers/verl.py contrib/trainers/grpo.py contrib/trainers/packages.txt \
	contrib/trainers/pyproject.toml contrib/trainers/tests/test_hooks.py contrib/trainers/tests/test_hub.py \
	contrib/trainers/tests/test_models.py
EXTRA_DIST += contrib/trainers/godwit_trainers/waiting.py
EXTRA_DIST += contrib/trainers/godwit_trainers.pth contrib/trainers/godwit_trainers/py.typed
EXTRA_DIST += contrib/trainers/godwit_trainers/pool.py contrib/trainers/godwit_trainers/verl_pool.py \
	contrib/trainers/tests/test_pool.py contrib/trainers/tests/turns.py
EXTRA_DIST += contrib/trainers/godwit_trainers/ranks.py contrib/trainers/godwit_trainers/shares.py \
	contrib/trainers/godwit_trainers/agreement.py contrib/trainers/godwit_trainers/straddling.py \
	contrib/trainers/godwit_trainers/_rendezvous.py \
	contrib/trainers/godwit_trainers/_precision.py contrib/trainers/godwit_trainers/_replica_sums.py \
	contrib/trainers/godwit_trainers/_ownership.py contrib/trainers/tests/test_shares.py
EXTRA_DIST += contrib/trainers/godwit_trainers/vllm_backend.py contrib/trainers/tests/test_vllm_backend.py \
	contrib/trainers/godwit_trainers/skyrl.py contrib/trainers/godwit_trainers/callback.py \
	contrib/trainers/godwit_trainers/model_state.py contrib/trainers/tests/test_callback.py
EXTRA_DIST += contrib/trainers/godwit_trainers/adapter.py contrib/trainers/godwit_trainers/start_files.py
EXTRA_DIST += $(addprefix contrib/trainers/,godwit_trainers/megatron.py godwit_trainers/megatron_layout.py \
	packages-megatron.txt tests/megatron_cpu.py tests/test_megatron.py)
EXTRA_DIST += contrib/trainers/godwit_trainers/_rollbacks.py contrib/trainers/tests/test_trl_rollback.py
EXTRA_DIST += contrib/trainers/godwit_trainers/areal.py tests/bench/trainer.py
.PHONY: bench-trainer check-latest check-slime check-trainers check-trainers-pool check-verl check-verl-rollouts rehearsal
