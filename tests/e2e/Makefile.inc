# An admitted member that lies, floods and sends noise.
noinst_PROGRAMS += tests/e2e/hostile_peer
tests_e2e_hostile_peer_SOURCES = tests/e2e/hostile_peer.c tests/unit/layers/wire/wire_random.c \
	tests/unit/layers/wire/wire_random.h
tests_e2e_hostile_peer_LDADD = libgw_zmq.la libgw_http.la libgw_os.la libgw_trust.la libgw_wire.la libgw_base.la \
	$(CURL_LIBS) $(ZMQ_LIBS) \
	$(MSGPACK_LIBS) $(SODIUM_LIBS)

check-upgrade: $(LAB_TOOLS) tests/gate/engine$(EXEEXT)
	$(AM_TESTS_ENVIRONMENT) . $(srcdir)/tools/packages.sh; olds='$(OLD)'; for old in $${olds:-$$RELEASES}; do \
		echo "From $$old:"; \
		OLD=$$old $(srcdir)/tests/e2e/upgrade.py && OLD=$$old $(srcdir)/tests/e2e/pool_elastic.py --with-older || exit 1; \
	done

bench-run: all
	@$(AM_TESTS_ENVIRONMENT) STEPS=$${STEPS:-300} BYTES=$${BYTES:-64M} DENSITY=$${DENSITY:-0.005} $(srcdir)/tests/e2e/whole_run.py

bench-bucket: all
	@$(AM_TESTS_ENVIRONMENT) $(srcdir)/tests/e2e/bucket_speed.py

check-long-e2e: all tests/e2e/faults.la
	$(AM_TESTS_ENVIRONMENT) HOST_KILLS=$(call short_or_long,40,200) $(srcdir)/tests/e2e/kills.py
	$(AM_TESTS_ENVIRONMENT) ISLAND_KILLS=$(call short_or_long,15,200) $(srcdir)/tests/e2e/island.py
	$(AM_TESTS_ENVIRONMENT) PUT_KILLS=$(call short_or_long,40,200) $(srcdir)/tests/e2e/put_bad.py
	$(AM_TESTS_ENVIRONMENT) KILLS=$(call short_or_long,200,1000) $(srcdir)/tests/e2e/engine.py
	$(AM_TESTS_ENVIRONMENT) env SECONDS=$(call short_or_long,120,600) $(srcdir)/tests/e2e/soak.py
	$(AM_TESTS_ENVIRONMENT) $(srcdir)/tests/e2e/plateau.py

check_LTLIBRARIES += tests/e2e/faults.la
tests_e2e_faults_la_SOURCES = tests/e2e/faults.c
tests_e2e_faults_la_LDFLAGS = $(AM_LDFLAGS) -rpath /nowhere -module -avoid-version

check_LTLIBRARIES += tests/e2e/other_node.la
tests_e2e_other_node_la_SOURCES = tests/e2e/other_node.c
tests_e2e_other_node_la_LDFLAGS = $(tests_e2e_faults_la_LDFLAGS)
SCRIPT_TESTS += tests/e2e/sharing.py

SCRIPT_TESTS += tests/e2e/adapters.py tests/e2e/behind.py tests/e2e/borders.py tests/e2e/bridges.py tests/e2e/bugreport.py \
	tests/e2e/churn.py tests/e2e/config.py tests/e2e/costs.py tests/e2e/daemons.py tests/e2e/device.py \
	tests/e2e/arrival.py tests/e2e/compact.py tests/e2e/steps.py tests/e2e/directories.py tests/e2e/fitting.py \
	tests/e2e/doctor.py tests/e2e/drills.py tests/e2e/engine.py tests/e2e/engine_lies.py tests/e2e/folders.py \
	tests/e2e/gate.py tests/e2e/gate_island.py tests/e2e/gate_mesh.py tests/e2e/gates.py tests/e2e/health.py \
	tests/e2e/health_screen.py tests/e2e/history.py tests/e2e/hostile.py tests/e2e/hostile_peer.py \
	tests/e2e/island.py tests/e2e/kills.py tests/e2e/lanes.py tests/e2e/local.py tests/e2e/mainjob.py \
	tests/e2e/mirror.py tests/e2e/mirror_bad.py tests/e2e/monitor.py tests/e2e/page.py tests/e2e/policies.py \
	tests/e2e/readme.py tests/e2e/refusals.py tests/e2e/reload.py tests/e2e/rewind.py \
	tests/e2e/runs.py tests/e2e/seed.py tests/e2e/slow.py \
	tests/e2e/gpu_selftest.py tests/e2e/state.py tests/e2e/trust.py tests/e2e/watch.py
SCRIPT_TESTS += tests/e2e/draft.py tests/e2e/following.py tests/e2e/full.py tests/e2e/prepared.py \
	tests/e2e/put.py tests/e2e/put_bad.py \
	tests/e2e/progress.py tests/e2e/put_projected.py
SCRIPT_TESTS += tests/e2e/demo_command.py tests/e2e/device_faults.py tests/e2e/real_driver.py
SCRIPT_TESTS += tests/e2e/bucket.py tests/e2e/non_finite.py tests/e2e/damage.py tests/e2e/early_staging.py
EXTRA_DIST += tests/e2e/bucket_speed.py tests/e2e/seaweed.py
SCRIPT_TESTS += tests/e2e/addresses.py tests/e2e/clones.py tests/e2e/pool_elastic.py \
	tests/e2e/spreading.py tests/e2e/whole_run.py
SCRIPT_TESTS += tests/e2e/pool.py tests/e2e/replays.py tests/e2e/serve.py tests/e2e/start_files.py tests/e2e/up.py
SCRIPT_TESTS += tests/e2e/rented.py tests/e2e/stopping.py tests/e2e/base.py tests/e2e/small_disks.py
SCRIPT_TESTS += tests/e2e/pool_retries.py
SCRIPT_TESTS += tests/e2e/pool_continue.py
SCRIPT_TESTS += tests/e2e/pool_broken.py tests/e2e/pool_cluster.py
SCRIPT_TESTS += tests/e2e/crashes.py
EXTRA_DIST += tests/e2e/holding.py tests/e2e/pool_parts.py tests/e2e/serving.py
dist_check_SCRIPTS += tests/e2e/upgrade.py
EXTRA_DIST += tests/e2e/README tests/e2e/browser.py tests/e2e/common.py tests/e2e/debian.py tests/e2e/exports.py \
	tests/e2e/host.py tests/e2e/monitored.py tests/e2e/plateau.py tests/e2e/putting.py tests/e2e/soak.py \
	tests/e2e/sanitizer.py tests/e2e/spans.py tests/e2e/truth.py
CLEANFILES += screenshots/*.png
.PHONY: bench-bucket bench-run check-long-e2e check-upgrade
