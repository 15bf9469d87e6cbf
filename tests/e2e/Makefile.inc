# An admitted member that lies, floods and sends noise.
noinst_PROGRAMS += tests/e2e/hostile_peer
tests_e2e_hostile_peer_SOURCES = tests/e2e/hostile_peer.c tests/unit/layers/wire/wire_random.c \
	tests/unit/layers/wire/wire_random.h
tests_e2e_hostile_peer_LDADD = libgw_zmq.la libgw_http.la libgw_os.la libgw_trust.la libgw_wire.la libgw_base.la \
	$(CURL_LIBS) $(ZMQ_LIBS) \
	$(MSGPACK_LIBS) $(SODIUM_LIBS)

check-upgrade: all-am $(LAB_TOOLS) tests/gate/engine$(EXEEXT) tests/e2e/faults.la tests/apply/libcuda.la venv-trainers/ready
	$(AM_TESTS_ENVIRONMENT) $(srcdir)/tests/e2e/upgrade.py
	$(AM_TESTS_ENVIRONMENT) $(srcdir)/tests/e2e/upgrade_programs.py '$(VENV)/bin/python'

bench-run: all-am
	@$(AM_TESTS_ENVIRONMENT) STEPS=$${STEPS:-300} BYTES=$${BYTES:-64M} DENSITY=$${DENSITY:-0.005} $(srcdir)/tests/e2e/whole_run.py

bench-bucket: all-am
	@$(AM_TESTS_ENVIRONMENT) $(srcdir)/tests/e2e/bucket_speed.py

check-long-e2e: all-am tests/e2e/faults.la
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

EXTRA_DIST += tests/e2e/bucket_speed.py tests/e2e/gpu_trainer.py tests/e2e/seaweed.py
EXTRA_DIST += $(addprefix tests/e2e/harness/,README __init__.py client.py commands.py demo.py fleet.py host.py mock_engine.py \
	marked_engine.py processes.py training.py \
	kubernetes.py mock_faults.py mock_process.py paths.py plugin_modules.py publishing.py scripted.py serving.py slurm.py stories.py \
	streams.py unsynced.py versions.py)
dist_check_SCRIPTS += tests/e2e/upgrade.py tests/e2e/upgrade_programs.py tests/e2e/record_state.py
EXTRA_DIST += tests/e2e/README tests/e2e/browser.py tests/e2e/debian.py tests/e2e/exports.py tests/e2e/old_build.py \
	tests/e2e/plateau.py tests/e2e/soak.py tests/e2e/sanitizer.py tests/e2e/spans.py tests/e2e/truth.py
CLEANFILES += screenshots/*.png
.PHONY: bench-bucket bench-run check-long-e2e check-upgrade

# By hand. It tests the second device with the torch of each engine.
check-second-device: tests/apply/libcuda.la $(VENV)/ready
	$(AM_TESTS_ENVIRONMENT) for path in '' '$(VENV)/sglang-torch'; do \
		PYTHONPATH=$$path GLOO_SOCKET_IFNAME=lo $(RUN_IN_VENV) $(srcdir)/tests/e2e/second_device/check.py || exit 1; \
	done
EXTRA_DIST += $(addprefix tests/e2e/second_device/,__init__.py check.py device.cc) tests/e2e/torch_cuda.py
CLEANFILES += second-device/*
.PHONY: check-second-device
