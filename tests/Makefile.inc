# `make check-LAYER` builds and runs only the tests of one layer. A % matches any part of a test's name.
TEST_LAYERS = base weights export patch trust wire report config mesh swarm board engine island gate node io device lib \
	daemon cli
tests_of_base = tests/unit/base tests/py/check_log.py
tests_of_weights = tests/unit/weights tests/fuzz/safetensors tests/fuzz/index tests/py/check_safetensors.py \
	tests/py/check_checkpoints.py tests/py/check_project.py
tests_of_export = tests/fuzz/delta tests/fuzz/model_config tests/fuzz/startup tests/unit/startup \
	tests/e2e/start_files.py tests/e2e/folders.py tests/e2e/directories.py
tests_of_patch = tests/unit/patch_% tests/crash/inplace tests/fuzz/patch tests/fuzz/tile tests/fuzz/diff \
	tests/fuzz/redo tests/fuzz/list tests/fuzz/batch
tests_of_trust = tests/unit/trust tests/fuzz/record tests/fuzz/root tests/fuzz/member tests/fuzz/token tests/fuzz/fresh
tests_of_wire = tests/unit/wire tests/fuzz/message tests/check_messages.sh
tests_of_report = tests/unit/report tests/fuzz/health
tests_of_config = tests/unit/config tests/fuzz/config
tests_of_mesh = tests/unit/mesh tests/sim/mesh_test
tests_of_swarm = tests/unit/swarm tests/sim/sim_test
tests_of_board = tests/unit/board tests/sim/store_test
tests_of_engine = tests/unit/engine tests/fuzz/attach tests/fuzz/engine tests/fuzz/client tests/apply/parallel
tests_of_island = tests/unit/island tests/sim/island_test tests/sim/flip_test
tests_of_gate = tests/unit/gate tests/unit/http tests/fuzz/http tests/fuzz/splice tests/fuzz/stamp tests/fuzz/gate \
	tests/fuzz/calls tests/sim/pool_test tests/e2e/pool.py \
	tests/fuzz/adapters tests/sim/gate_check tests/unit/outlier
tests_of_node = tests/unit/node tests/fuzz/node tests/sim/health_test
tests_of_io = tests/unit/os tests/unit/io_http tests/unit/zmq% tests/crash/store tests/fuzz/lane \
	tests/fuzz/ports tests/e2e/rented.py \
	tests/fuzz/channel
tests_of_device = tests/apply/% tests/check_kernels.sh
tests_of_lib = contrib/python/test_godwit.py tests/e2e/engine.py tests/e2e/put.py
tests_of_daemon = tests/unit/daemon tests/unit/proxy tests/unit/gates tests/unit/web tests/unit/privileges \
	tests/unit/tunnels tests/fuzz/state tests/fuzz/mirror tests/e2e/mainjob.py
tests_of_cli = tests/cli_patch.sh tests/py/check_manual.py tests/py/check_study.py tests/e2e/config.py \
	tests/e2e/doctor.py tests/e2e/refusals.py tests/e2e/serve.py tests/e2e/up.py
# `make check-quick` crosses all layers. CI runs it under the sanitizers, so each addition costs CI time.
tests_of_quick = tests/check_sanitizers.sh tests/unit/% tests/fuzz/% tests/crash/harm tests/crash/inplace \
	tests/sim/flip_test tests/sim/gate_check tests/sim/mesh_test tests/sim/sim_test \
	tests/cli_patch.sh tests/e2e/churn.py tests/e2e/engine.py tests/e2e/gate.py tests/e2e/gate_mesh.py \
	tests/e2e/health.py tests/e2e/lanes.py tests/e2e/mainjob.py tests/e2e/mirror.py tests/e2e/put.py tests/e2e/up.py \
	tests/e2e/pool.py tests/sim/pool_test
# CI runs `make check-plain` without the sanitizers. Of the unit tests it has only those that depend on the kind of build.
tests_of_plain = $(filter-out tests/unit/%,$(TESTS)) tests/unit/patch_apply tests/unit/patch_print tests/unit/privileges \
	tests/unit/weights tests/unit/wire
# These follow the paths that `make check-quick` leaves out. tools/check-release runs them under the sanitizers.
tests_of_further = tests/fuzz/% tests/apply/hardships tests/apply/parallel tests/crash/fetch tests/crash/folders \
	tests/crash/store tests/sim/island_test $(addprefix tests/e2e/,$(addsuffix .py,adapters base bridges early_staging island \
	pool_continue pool_retries put_projected rented replays rewind small_disks stopping watch))
SELECTIONS = $(TEST_LAYERS) further plain quick
# Test scripts run the programs of the ordinary build, so a selection that has scripts builds those first.
# `all` starts another make, so a goal beside it would compile the same objects at the same time.
$(SELECTIONS:%=build-%): build-%:
	@$(if $(filter %.py %.sh,$(tests_of_$*)),$(MAKE) $(AM_MAKEFLAGS) all)
	@$(MAKE) $(AM_MAKEFLAGS) $(if $(filter %.py %.sh,$(tests_of_$*)),$(check_LTLIBRARIES)) $(filter $(tests_of_$*),$(TESTS))
$(SELECTIONS:%=check-%): check-%: build-%
	@$(MAKE) $(AM_MAKEFLAGS) check-TESTS TESTS='$(filter $(tests_of_$*),$(TESTS))' check_PROGRAMS= check_LTLIBRARIES=
.PHONY: $(SELECTIONS:%=build-%) $(SELECTIONS:%=check-%)

# `make SHORT=yes` gives the long checks the seeds and sizes of tools/check-release. Usage: $(call short_or_long,SHORT,LONG)
short_or_long = $(if $(SHORT),$1,$2)

check-long: check check-long-sim check-long-crash check-long-e2e check-upgrade check-walk check-packages \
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
	rm -rf aarch64 older proxies roots study-runs toolchain venv-openai venv-routers venv-trainers

LAB_TOOLS = src/daemon/godwitd$(EXEEXT) tools/godwit$(EXEEXT) tools/demo_engine$(EXEEXT) tools/lab/forward$(EXEEXT) \
	tools/lab/synth$(EXEEXT)

AM_TESTS_ENVIRONMENT = top_srcdir='$(top_srcdir)'; top_builddir='$(top_builddir)'; PYTHON3='$(PYTHON3)'; \
	CC='$(CC)'; AR='$(AR)'; NM='$(NM)'; PYTHONDONTWRITEBYTECODE=1; CK_DEFAULT_TIMEOUT=60; \
	export top_srcdir top_builddir PYTHON3 CC AR NM PYTHONDONTWRITEBYTECODE CK_DEFAULT_TIMEOUT;

if SANITIZED
# exitcode: by default a sanitizer exits with 1, which a test could take for an expected error.
# quarantine_size_mb: by default 256 MB of freed memory are held back, which breaks the tests' limits on memory.
# verify_asan_link_order: some tests preload tests/e2e/faults.c, which must come before the sanitizer's runtime.
# CK_MAX_MSG_SIZE: libcheck moves a buffer of twice this size for each assertion, and the sanitizer's memmove is slow.
AM_TESTS_ENVIRONMENT += export SANITIZE_FLAGS='$(SANITIZE_FLAGS)' CK_MAX_MSG_SIZE=1024 \
	ASAN_OPTIONS="exitcode=86:quarantine_size_mb=16:verify_asan_link_order=0:$$ASAN_OPTIONS" \
	UBSAN_OPTIONS="exitcode=86:print_stacktrace=1:$$UBSAN_OPTIONS";
SCRIPT_TESTS += tests/check_sanitizers.sh
endif

SCRIPT_TESTS += tests/check_dist.sh tests/check_lint.sh tests/check_release.sh
SCRIPT_TESTS += tests/check_kernels.sh tests/check_layers.sh tests/check_messages.sh tests/check_places.sh \
	tests/check_planted.sh tests/check_trust.sh tests/cli_patch.sh tests/series.sh
dist_check_SCRIPTS += tests/check_gpu.sh
EXTRA_DIST += tests/README tests/data/README tests/data/lr1e-5 tests/data/lr1e-6 tests/data/state-1.tar.xz \
	tests/huge.py tests/memory.sh
.PHONY: check-huge check-long check-memory check-series
