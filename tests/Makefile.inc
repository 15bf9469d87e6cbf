# Every test belongs to a layer, and `make check-LAYER` builds and runs only that layer's. To add a script, name it in
# scripts_of_LAYER, and nowhere else. A program of check_PROGRAMS must match a word of programs_of_LAYER, in which a % matches
# any part of a name. `deploy` is the packages, containers and services, and `tree` is the sources, documents and benchmarks.
TEST_LAYERS = base weights export patch trust wire report config mesh swarm board engine island gate pool node io \
	device lib publish daemon cli deploy tree
scripts_of_base = tests/py/check_log.py
programs_of_base = tests/unit/base
scripts_of_weights = tests/py/check_checkpoints.py tests/py/check_project.py tests/py/check_safetensors.py
programs_of_weights = tests/unit/weights tests/fuzz/index tests/fuzz/safetensors
scripts_of_export = tests/e2e/directories.py tests/e2e/folders.py tests/e2e/start_files.py
programs_of_export = tests/unit/startup tests/fuzz/delta tests/fuzz/model_config tests/fuzz/startup
scripts_of_patch = tests/check_places.sh tests/series.sh tests/py/check_patch.py
programs_of_patch = tests/unit/patch_% tests/crash/inplace tests/fuzz/batch tests/fuzz/diff \
	tests/fuzz/list tests/fuzz/patch tests/fuzz/redo tests/fuzz/tile
scripts_of_trust = tests/check_trust.sh tests/e2e/hostile.py tests/e2e/trust.py
programs_of_trust = tests/unit/trust tests/fuzz/fresh tests/fuzz/member tests/fuzz/record tests/fuzz/root \
	tests/fuzz/token
scripts_of_wire = tests/check_messages.sh
programs_of_wire = tests/unit/wire tests/fuzz/message
scripts_of_report = tests/e2e/crashes.py tests/e2e/fleet_view.py tests/e2e/health.py tests/e2e/health_screen.py tests/e2e/waits.py
programs_of_report = tests/unit/report tests/unit/steps tests/fuzz/health tests/fuzz/steps
scripts_of_config = tests/e2e/config.py
programs_of_config = tests/unit/config tests/fuzz/config tests/fuzz/s3
scripts_of_mesh = tests/e2e/addresses.py tests/e2e/behind.py tests/e2e/churn.py tests/e2e/clones.py
programs_of_mesh = tests/unit/mesh tests/sim/mesh_test tests/sim/many_test
scripts_of_swarm = tests/e2e/borders.py tests/e2e/costs.py tests/e2e/slow.py tests/e2e/spreading.py
programs_of_swarm = tests/unit/swarm tests/sim/cap_test tests/sim/field_test tests/sim/hostile_test \
	tests/sim/sim_test
scripts_of_board = tests/e2e/full.py tests/e2e/history.py tests/e2e/lagging.py tests/e2e/policies.py tests/e2e/whole_run.py
programs_of_board = tests/unit/board tests/unit/planner tests/sim/store_test
scripts_of_engine = tests/e2e/draft.py tests/e2e/engine_lies.py tests/e2e/following.py tests/e2e/prepared.py \
	tests/e2e/kept_changes.py tests/e2e/staging_costs.py
programs_of_engine = tests/unit/engine tests/fuzz/attach tests/fuzz/client tests/fuzz/engine tests/apply/parallel
scripts_of_island = tests/e2e/arrival.py tests/e2e/base.py tests/e2e/converted_base.py tests/e2e/early_staging.py \
	tests/e2e/island.py tests/e2e/local.py tests/e2e/reload.py tests/e2e/scrub.py tests/e2e/small_disks.py
programs_of_island = tests/unit/island tests/unit/island_reload tests/crash/folders tests/sim/flip_test tests/sim/island_test
scripts_of_gate = tests/e2e/adapters.py tests/e2e/adapter_calls.py tests/e2e/adapter_jobs.py \
	tests/e2e/gate.py tests/e2e/gate_island.py tests/e2e/gate_mesh.py \
	tests/e2e/gate_access.py \
	tests/e2e/gates.py tests/py/check_http.py tests/py/check_splice.py contrib/gate/test_proxies.py
programs_of_gate = tests/unit/gate tests/unit/gates tests/unit/http tests/unit/proxy tests/fuzz/adapters \
	tests/fuzz/gate tests/fuzz/http tests/fuzz/splice tests/fuzz/stamp tests/sim/gate_check
scripts_of_pool = tests/e2e/pool.py tests/e2e/pool_broken.py tests/e2e/pool_cluster.py tests/e2e/pool_continue.py \
	tests/e2e/pool_memory.py \
	tests/e2e/repeated_ids.py \
	tests/e2e/pool_holds.py tests/e2e/pool_precisions.py tests/e2e/step_records.py tests/e2e/run_totals.py \
	tests/e2e/pool_elastic.py tests/e2e/pool_promises.py tests/e2e/pool_pauses.py tests/e2e/two_jobs.py tests/e2e/pool_retries.py tests/e2e/replays.py \
	tests/e2e/pool_demand.py tests/e2e/pool_islands.py tests/e2e/pool_slowing.py \
	tests/e2e/pool_capacity.py tests/e2e/pool_compression.py tests/e2e/pool_crashes.py tests/e2e/stopping.py
programs_of_pool = tests/unit/adapter_list tests/unit/attempts tests/unit/crashes tests/unit/generation tests/unit/outlier tests/unit/pause_owner tests/unit/step_meter tests/unit/tunnels tests/fuzz/calls tests/sim/pool_test \
	tests/unit/quarantine tests/unit/sessions tests/unit/tunnel_limits tests/unit/tunnel_pair \
	tests/unit/base64_numbers tests/unit/pool_greeting tests/unit/spare_buffers \
	tests/fuzz/compression tests/fuzz/generation tests/sim/capacity_test tests/sim/demand_test tests/sim/fleet_test
scripts_of_node = tests/e2e/hostile_peer.py
programs_of_node = tests/unit/node tests/fuzz/node tests/sim/health_test
scripts_of_io = tests/e2e/lanes.py tests/e2e/rented.py tests/e2e/routes.py tests/py/lanes_ref.py
programs_of_io = tests/unit/io_http tests/unit/os tests/unit/zmq% tests/crash/store tests/fuzz/channel \
	tests/fuzz/lane tests/fuzz/ports
scripts_of_device = tests/check_kernels.sh tests/e2e/device.py tests/e2e/device_faults.py tests/e2e/gpu_selftest.py \
	tests/e2e/real_driver.py tests/gpu/test_run.py
programs_of_device = tests/apply/%
scripts_of_lib = tests/e2e/engine.py tests/e2e/put.py tests/e2e/put_exit.py tests/e2e/put_restart.py tests/e2e/put_owners.py \
	tests/e2e/put_jobs.py tests/e2e/put_from_gpu.py \
	tests/e2e/library_reference.py tests/e2e/put_recovery.py tests/e2e/put_fork.py contrib/engines/tests/test_plain.py \
	contrib/engines/tests/test_ignored_rules.py contrib/engines/tests/test_kv_stores.py contrib/engines/tests/test_machine.py \
	contrib/engines/tests/test_sources.py \
	contrib/python/test_client.py contrib/python/test_godwit.py contrib/python/test_openai.py
scripts_of_publish = tests/sim/publish_planted.sh tests/e2e/syncs.py tests/e2e/power_failure.py tests/e2e/open_files.py \
	tests/e2e/bridges.py tests/e2e/bucket.py tests/e2e/compact.py tests/e2e/damage.py \
	tests/e2e/draft_checkpoint.py \
	tests/e2e/fitting.py tests/e2e/mirror.py tests/e2e/mirror_bad.py tests/e2e/non_finite.py tests/e2e/put_bad.py \
	tests/e2e/precisions.py tests/e2e/put_projected.py tests/e2e/rewind.py tests/e2e/rollback.py tests/e2e/rules.py \
	tests/e2e/past_versions.py \
	tests/e2e/seed.py tests/e2e/steps.py tests/e2e/watch.py
programs_of_publish = tests/sim/publish_test tests/crash/publish tests/fuzz/mirror
scripts_of_daemon = tests/chaos/chaos.py tests/e2e/daemons.py tests/e2e/drills.py tests/e2e/kills.py tests/e2e/mainjob.py \
	tests/e2e/defaults.py tests/e2e/file_systems.py tests/e2e/monitor.py tests/e2e/page.py tests/e2e/state.py
programs_of_daemon = tests/unit/crash tests/unit/daemon tests/unit/hang tests/unit/object_table tests/unit/privileges tests/unit/web tests/crash/clocks \
	tests/crash/fetch tests/crash/harm tests/crash/whole tests/fuzz/state
scripts_of_cli = tests/cli_patch.sh tests/py/check_manual.py tests/py/check_study.py tests/e2e/bugreport.py \
	tests/e2e/demo_command.py tests/e2e/doctor.py tests/e2e/progress.py tests/e2e/readme.py tests/e2e/refusals.py \
	tests/e2e/departures.py tests/e2e/head_node.py tests/e2e/names.py tests/e2e/precision_choice.py \
	tests/e2e/isolation.py tests/e2e/logs.py tests/e2e/unattended.py \
	tests/e2e/restarts.py tests/e2e/serve.py tests/e2e/sharing.py tests/e2e/streams.py tests/e2e/try_command.py tests/e2e/up.py
programs_of_cli = tests/sim/serve_test
scripts_of_deploy = contrib/container/test_caches.py contrib/container/test_pod.py contrib/slurm/test_old_pool.py \
	contrib/systemd/test_boot.sh contrib/systemd/test_figures.py
scripts_of_tree = tests/check_dist.sh tests/check_layers.sh tests/check_lint.sh tests/check_planted.sh \
	tests/check_release.sh tests/py/check_docs.py tests/py/check_plugin_layers.py tests/py/check_plugin_hooks.py \
	tests/bench/check_codec.sh tests/bench/gpu_traffic.py \
	tests/bench/check_table.py tests/bench/pipeline/smoke.py
# Automake must see each name here, so a loop will not do.
SCRIPT_TESTS = $(scripts_of_base) $(scripts_of_weights) $(scripts_of_export) $(scripts_of_patch) $(scripts_of_trust) \
	$(scripts_of_wire) $(scripts_of_report) $(scripts_of_config) $(scripts_of_mesh) $(scripts_of_swarm) \
	$(scripts_of_board) $(scripts_of_engine) $(scripts_of_island) $(scripts_of_gate) $(scripts_of_pool) \
	$(scripts_of_node) $(scripts_of_io) $(scripts_of_device) $(scripts_of_lib) $(scripts_of_publish) \
	$(scripts_of_daemon) $(scripts_of_cli) $(scripts_of_deploy) $(scripts_of_tree)

# These tests only compute. They wait for nothing and have no time limit, so they may run at any priority, and tools/check runs them
# while the others wait. TEST_PART=batch limits a selection to these tests.
BATCH_TESTS = tests/sim/% tests/fuzz/% tests/apply/broken_kernels tests/apply/emulated tests/apply/hardships \
	tests/bench/check_codec.sh tests/check_layers.sh tests/check_lint.sh tests/check_planted.sh tests/series.sh \
	contrib/engines/tests/test_machine.py \
	$(patsubst %,tests/py/check_%.py,checkpoints http patch project safetensors splice)
batch_part = $(filter $(BATCH_TESTS),$1)
# These wait for the product's timers, and use about a tenth of a core or less, so tools/check runs them beside the others without
# taking a core from those. TEST_PART=idle selects them, and TEST_PART=live the tests that are in neither list.
IDLE_TESTS = $(patsubst %,tests/e2e/%.py,pool_broken pool_capacity pool_crashes pool_demand pool_islands put_exit put_fork put_jobs \
	put_restart routes stopping trust)
idle_part = $(filter $(filter-out $(tests_of_quick),$(IDLE_TESTS)),$1)
live_part = $(filter-out $(BATCH_TESTS) $(call idle_part,$1),$1)
whole_part = $1
# These would be among the last to start, and the run would then end with one long test and idle cores.
LONG_TESTS = tests/chaos/chaos.py tests/crash/fetch tests/crash/publish tests/crash/whole tests/e2e/bucket.py tests/e2e/serve.py \
	tests/sim/field_test
long_first = $(filter $(LONG_TESTS),$1) $(filter-out $(LONG_TESTS),$1)

members = $(filter $(scripts_of_$1) $(programs_of_$1) $(tests_of_$1),$(TESTS))
selected = $(strip $(call long_first,$(call $(or $(TEST_PART),whole)_part,$(call members,$1))))
STRAY_TESTS = $(filter-out $(foreach layer,$(TEST_LAYERS),$(call members,$(layer))),$(TESTS))
all-local:
	@$(if $(STRAY_TESTS),echo "These tests belong to no layer; add them to one in tests/Makefile.inc: $(STRAY_TESTS)" >&2; exit 1)

# `make check-quick` crosses all layers. CI runs it under the sanitizers, so each addition costs CI time.
HEAVY_UNIT_TESTS = $(addprefix tests/unit/,board daemon engine patch_file patch_property quarantine steps swarm)
tests_of_quick = tests/check_sanitizers.sh $(filter-out $(HEAVY_UNIT_TESTS),$(filter tests/unit/%,$(TESTS))) \
	tests/fuzz/% tests/crash/inplace \
	tests/sim/flip_test tests/sim/gate_check tests/sim/mesh_test \
	tests/cli_patch.sh tests/e2e/churn.py tests/e2e/engine.py tests/e2e/gate.py tests/e2e/gate_mesh.py \
	tests/e2e/lanes.py tests/e2e/put.py tests/e2e/up.py \
	tests/e2e/pool.py tests/sim/pool_test tests/sim/fleet_test
# CI leaves `make check-slow` to tools/check-release. These are large fleets, long runs and benchmarks, the costly stories of
# features that cheaper tests also touch, and the tests of the checks and the packaging themselves.
tests_of_slow = $(patsubst %,tests/sim/%_test,cap field hostile many store) tests/crash/whole tests/e2e/spreading.py \
	tests/e2e/history.py tests/e2e/small_disks.py tests/e2e/whole_run.py tests/bench/gpu_traffic.py tests/bench/pipeline/smoke.py \
	tests/crash/store tests/e2e/bucket.py tests/e2e/demo_command.py tests/e2e/fitting.py tests/e2e/following.py \
	$(patsubst %,tests/e2e/%.py,bridges kills past_versions put_recovery rules streams) tests/crash/publish \
	tests/check_planted.sh tests/sim/publish_planted.sh tests/gpu/test_run.py tests/install/wheel.sh
# CI runs all other tests without the sanitizers, as `make check-plain`. Of `make check-quick`, it repeats those that depend on the
# kind of build: they measure memory, meet the system call filter, run optimised code or have more rounds.
tests_of_plain = $(filter-out $(tests_of_quick) $(tests_of_slow),$(TESTS)) tests/fuzz/% tests/cli_patch.sh \
	$(patsubst %,tests/e2e/%.py,engine gate lanes pool put up) \
	tests/unit/patch_apply tests/unit/patch_print tests/unit/privileges tests/unit/weights tests/unit/wire
# These follow the paths that `make check-quick` leaves out. tools/check-release runs them under the sanitizers.
tests_of_further = $(HEAVY_UNIT_TESTS) tests/chaos/chaos.py tests/crash/harm tests/fuzz/% \
	tests/apply/hardships tests/apply/parallel tests/crash/fetch tests/crash/folders \
	tests/crash/store tests/sim/island_test tests/sim/sim_test \
	$(addprefix tests/e2e/,$(addsuffix .py,adapters base bridges early_staging health island mainjob mirror \
	pool_capacity pool_continue pool_crashes pool_holds pool_islands pool_memory pool_retries precisions put_projected rented replays rewind rollback rules \
	small_disks stopping watch))
SELECTIONS = $(TEST_LAYERS) further plain quick slow
# Test scripts run the programs of the ordinary build, so a selection that has scripts builds those first.
# `all` starts another make, so a goal beside it would compile the same objects at the same time.
$(SELECTIONS:%=build-%): build-%:
	@$(if $(call selected,$*),,echo "No test of $* is in the part $(TEST_PART). The parts are batch, idle and live." >&2; exit 1)
	@$(if $(filter %.py %.sh,$(call selected,$*)),$(MAKE) $(AM_MAKEFLAGS) all)
	@$(MAKE) $(AM_MAKEFLAGS) $(if $(filter %.py %.sh,$(call selected,$*)),$(check_LTLIBRARIES)) $(call selected,$*)
$(SELECTIONS:%=check-%): check-%: build-%
	@$(MAKE) $(AM_MAKEFLAGS) check-TESTS TESTS='$(call selected,$*)' check_PROGRAMS= check_LTLIBRARIES= \
		$(TEST_PART:%=TEST_SUITE_LOG=test-suite-%.log)
CLEANFILES += test-suite-batch.log test-suite-idle.log test-suite-live.log
.PHONY: $(SELECTIONS:%=build-%) $(SELECTIONS:%=check-%)

# `make SHORT=yes` gives the long checks the seeds and sizes of tools/check-release. Usage: $(call short_or_long,SHORT,LONG)
short_or_long = $(if $(SHORT),$1,$2)

check-long: check check-chaos check-long-sim check-long-crash check-long-e2e check-upgrade check-walk check-packages \
	check-container check-wheel check-monitoring

check-series: tools/godwit
	@[ -n "$(SERIES)" ] || { echo "make check-series SERIES=DIR"; exit 1; }
	@SERIES='$(SERIES)' top_srcdir='$(top_srcdir)' top_builddir='$(top_builddir)' $(top_srcdir)/tests/series.sh

# A tensor of more than 2^31 elements: minutes, and 9 GB of disk.
check-huge: tools/godwit
	@top_srcdir='$(top_srcdir)' top_builddir='$(top_builddir)' $(PYTHON3) $(top_srcdir)/tests/huge.py

check-memory: tools/godwit tools/lab/synth
	@top_srcdir='$(top_srcdir)' top_builddir='$(top_builddir)' PYTHON3='$(PYTHON3)' $(top_srcdir)/tests/memory.sh

distclean-local:
	rm -rf aarch64 older proxies roots study-runs toolchain venv-latest venv-megatron venv-openai venv-routers venv-trainers \
		venv-bench venv-quantisers venv-transformers venv-trl venv-trl-lora venv-verifiers

LAB_TOOLS = src/daemon/godwitd$(EXEEXT) tools/godwit$(EXEEXT) tools/demo_engine$(EXEEXT) tools/lab/forward$(EXEEXT) \
	tools/lab/synth$(EXEEXT)

dist-hook:
	find '$(distdir)' -name __pycache__ -prune -exec rm -r {} +

# Python keeps its bytecode, because compiling is at least half of each start of a test, a rank or an engine.
AM_TESTS_ENVIRONMENT = top_srcdir='$(top_srcdir)'; top_builddir='$(top_builddir)'; PYTHON3='$(PYTHON3)'; \
	CC='$(CC)'; CXX='$(CXX)'; AR='$(AR)'; NM='$(NM)'; PYTHONDONTWRITEBYTECODE=; CK_DEFAULT_TIMEOUT=60; \
	UNION_CFLAGS='$(UNION_CFLAGS)'; export top_srcdir top_builddir PYTHON3 CC CXX UNION_CFLAGS AR NM PYTHONDONTWRITEBYTECODE CK_DEFAULT_TIMEOUT;

if SANITIZED
# exitcode: by default a sanitizer exits with 1, which a test could take for an expected error.
# quarantine_size_mb: by default 256 MB of freed memory are held back, which breaks the tests' limits on memory.
# verify_asan_link_order: some tests preload tests/e2e/faults.c, which must come before the sanitizer's runtime.
# clear_shadow_mmap_threshold: saves page faults on each large allocation. Tests that may measure memory do without it.
# CK_MAX_MSG_SIZE: libcheck moves a buffer of twice this size for each assertion, and the sanitizer's memmove is slow.
AM_TESTS_ENVIRONMENT += export SANITIZE_FLAGS='$(SANITIZE_FLAGS)' CK_MAX_MSG_SIZE=1024 \
	ASAN_OPTIONS="exitcode=86:quarantine_size_mb=16:verify_asan_link_order=0:$(KEEP_SHADOW)$$ASAN_OPTIONS" \
	UBSAN_OPTIONS="exitcode=86:print_stacktrace=1:$$UBSAN_OPTIONS";
KEEP_SHADOW = $(if $(filter-out tests/unit/zmq%,$(filter tests/crash/% tests/fuzz/% tests/unit/%,$@)),clear_shadow_mmap_threshold=600000:)
scripts_of_tree += tests/check_sanitizers.sh
endif

EXTRA_DIST += tests/known_tangles.txt tests/py/check_structure.py
EXTRA_DIST += tests/README tests/data/README tests/data/lr1e-5 tests/data/lr1e-6 tests/data/state-1.tar.xz tests/data/states \
	tests/huge.py tests/memory.sh
.PHONY: check-huge check-long check-memory check-series
