bench: all-am
	@$(AM_TESTS_ENVIRONMENT) VENV='$(VENV)' $(PYTHON3) $(top_srcdir)/tests/bench/table.py
CLEANFILES += bench-logs/*.log

noinst_PROGRAMS += tests/bench/header
tests_bench_header_SOURCES = tests/bench/header.c
tests_bench_header_LDADD = libgw_weights.la libgw_base.la

noinst_PROGRAMS += tests/bench/project
tests_bench_project_SOURCES = tests/bench/project.c tests/bench/clock.c tests/bench/clock.h
tests_bench_project_LDADD = libgw_weights.la libgw_base.la

bench-project: tests/bench/project
	@tests/bench/project

noinst_PROGRAMS += tests/bench/scan
tests_bench_scan_SOURCES = tests/bench/scan.c tests/bench/ceiling.c tests/bench/ceiling.h tests/bench/clock.c \
	tests/bench/clock.h
tests_bench_scan_LDADD = libgw_patch.la libgw_base.la $(SODIUM_LIBS)

bench-scan: tests/bench/scan
	tests/bench/scan

bench-fingerprint: tests/bench/scan
	tests/bench/scan --fingerprint

noinst_PROGRAMS += tests/bench/codec
tests_bench_codec_SOURCES = tests/bench/codec.c tests/bench/bound.c tests/bench/bound.h tests/bench/ceiling.c \
	tests/bench/ceiling.h tests/bench/clock.c tests/bench/clock.h tests/bench/godwit.c tests/bench/godwit.h \
	tests/bench/kernels.c tests/bench/kernels.h tests/bench/memfs.c tests/bench/memfs.h tests/bench/pair.c \
	tests/bench/pair.h tests/bench/result.c tests/bench/result.h tests/bench/rivals.c tests/bench/rivals.h \
	tests/bench/rivals_gap.c tests/bench/rivals_xor.c tests/bench/tiles.c tests/bench/tiles.h tests/bench/tools.c \
	tests/bench/tools.h
tests_bench_codec_CFLAGS = $(AM_CFLAGS) -O3
tests_bench_codec_LDADD = libgw_os.la libgw_patch.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS) -lm

bench-codec: tests/bench/codec tools/lab/synth
	@top_srcdir='$(top_srcdir)' top_builddir='$(top_builddir)' $(top_srcdir)/tests/bench/codec.sh \
		>tests/bench/codec.lines
	@$(PYTHON3) $(top_srcdir)/tools/lab/bench_table.py tests/bench/codec.lines

bench-codec-results: bench-codec
	@$(PYTHON3) $(top_srcdir)/tools/lab/bench_table.py tests/bench/codec.lines \
		--markdown tests/bench/RESULTS.md --svg tests/bench/codec.svg >/dev/null
	@echo "The tables are in $(abs_top_builddir)/tests/bench/RESULTS.md."

noinst_PROGRAMS += tests/bench/encode
tests_bench_encode_SOURCES = tests/bench/encode.c tests/bench/clock.c tests/bench/clock.h tests/bench/memfs.c \
	tests/bench/memfs.h tests/bench/pair.c tests/bench/pair.h tests/bench/rivals.c tests/bench/rivals.h \
	tests/bench/rivals_gap.c tests/bench/rivals_xor.c
tests_bench_encode_CFLAGS = $(tests_bench_codec_CFLAGS)
tests_bench_encode_LDADD = $(tests_bench_codec_LDADD)
EXTRA_DIST += tests/bench/encode.py
.PHONY: bench-encode

bench-encode: tests/bench/encode$(EXEEXT) tools/lab/synth$(EXEEXT)
	@$(AM_TESTS_ENVIRONMENT) $(PYTHON3) $(top_srcdir)/tests/bench/encode.py

noinst_PROGRAMS += tests/bench/series
tests_bench_series_SOURCES = tests/bench/series.c tests/bench/bound.c tests/bench/bound.h tests/bench/clock.c \
	tests/bench/clock.h tests/bench/godwit.c tests/bench/godwit.h tests/bench/memfs.c tests/bench/memfs.h \
	tests/bench/pair.c tests/bench/pair.h
tests_bench_series_LDADD = libgw_trust.la $(tests_bench_codec_LDADD)

noinst_PROGRAMS += tests/bench/commit tests/bench/stage
tests_bench_commit_SOURCES = tests/bench/commit.c tests/bench/clock.c tests/bench/clock.h tests/apply/lists.c \
	tests/apply/lists.h
tests_bench_commit_CPPFLAGS = $(AM_CPPFLAGS) -I$(top_srcdir)/tests
tests_bench_commit_LDADD = libgw_engine.la libgw_os.la libgw_patch.la libgw_trust.la libgw_wire.la libgw_weights.la \
	libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS)
tests_bench_stage_SOURCES = tests/bench/stage.c tests/bench/clock.c tests/bench/clock.h tests/bench/godwit.c \
	tests/bench/godwit.h tests/bench/memfs.c tests/bench/memfs.h tests/bench/pair.c tests/bench/pair.h \
	tests/bench/ceiling.c tests/bench/ceiling.h tests/bench/kernels.c tests/bench/kernels.h
tests_bench_stage_CFLAGS = $(AM_CFLAGS) -O3
tests_bench_stage_LDADD = $(tests_bench_commit_LDADD)

bench-engine: tests/bench/commit$(EXEEXT) tests/bench/stage$(EXEEXT) $(LAB_TOOLS)
	@top_builddir='$(top_builddir)' $(top_srcdir)/tests/bench/engine.sh
	@top_builddir='$(top_builddir)' $(PYTHON3) $(top_srcdir)/tests/bench/engine_memory.py

bench-staging: $(LAB_TOOLS)
	@$(AM_TESTS_ENVIRONMENT) $(PYTHON3) $(top_srcdir)/tests/bench/staging.py

bench-gpu-traffic: all-am tests/apply/libcuda.la
	@top_builddir='$(top_builddir)' BOTH=1 EXPERTS="$${EXPERTS:-1 4}" $(top_srcdir)/tests/bench/gpu_traffic.py

bench-gate: all-am
	@$(AM_TESTS_ENVIRONMENT) $(PYTHON3) $(top_srcdir)/tests/bench/gate.py
	@$(AM_TESTS_ENVIRONMENT) $(PYTHON3) $(top_srcdir)/tests/bench/gate_commit.py

bench-relay: all-am tools/lab/wan/delay
	@$(AM_TESTS_ENVIRONMENT) $(PYTHON3) $(top_srcdir)/tests/bench/relay.py
EXTRA_DIST += tests/bench/relay.py
.PHONY: bench-relay

bench-rollouts: all-am tools/lab/wan/delay
	@$(AM_TESTS_ENVIRONMENT) $(PYTHON3) $(top_srcdir)/tests/bench/rollouts.py
EXTRA_DIST += tests/bench/rollouts.py tests/bench/rollouts_payloads.py
.PHONY: bench-rollouts

venv-bench/ready:
	$(PYTHON3) -m venv --clear venv-bench
	venv-bench/bin/pip --quiet --disable-pip-version-check install sglang-router==0.3.2
	touch $@

bench-queue: all-am
	@$(AM_TESTS_ENVIRONMENT) $(PYTHON3) $(top_srcdir)/tests/bench/queue_at_pool.py
EXTRA_DIST += tests/bench/queue_at_pool.py
.PHONY: bench-queue

bench-pool: all-am venv-bench/ready
	@$(AM_TESTS_ENVIRONMENT) $(PYTHON3) $(top_srcdir)/tests/bench/pool.py
	@$(AM_TESTS_ENVIRONMENT) $(PYTHON3) $(top_srcdir)/tests/bench/fleet.py
EXTRA_DIST += tests/bench/fleet.py tests/bench/fleet_engines.py

noinst_PROGRAMS += tests/bench/plain_tcp
tests_bench_plain_tcp_SOURCES = tests/bench/plain_tcp.c

bench-border: all-am
	@$(AM_TESTS_ENVIRONMENT) $(PYTHON3) $(top_srcdir)/tests/bench/border.py

bench-border-400: all-am
	@$(AM_TESTS_ENVIRONMENT) PATHS=400:250:0 CONTROLS="cubic bbr" SIZES="30 200" LANES="24 64" GAP_S=5 RIVAL= CELLS=border \
		PARALLEL=1 $(PYTHON3) $(top_srcdir)/tests/bench/border.py

noinst_PROGRAMS += tests/bench/crowd
tests_bench_crowd_SOURCES = tests/bench/crowd.c tests/unit/layers/io/crowd.c tests/unit/layers/io/crowd.h
tests_bench_crowd_LDADD = libgw_os.la libgw_base.la

bench-crowd: all-am
	@$(AM_TESTS_ENVIRONMENT) $(PYTHON3) $(top_srcdir)/tests/bench/crowd.py

bench-carry: all-am
	@$(AM_TESTS_ENVIRONMENT) CONNECTIONS=0 BYTES=$${BYTES:-700M} ROUNDS=$${ROUNDS:-7} $(PYTHON3) $(top_srcdir)/tests/bench/crowd.py

bench-swarm: all-am
	@$(AM_TESTS_ENVIRONMENT) $(PYTHON3) $(top_srcdir)/tests/bench/swarm.py

noinst_PROGRAMS += tests/bench/members
tests_bench_members_SOURCES = tests/bench/members.c
tests_bench_members_LDADD = libgw_zmq.la libgw_http.la libgw_os.la libgw_trust.la libgw_wire.la libgw_base.la \
	$(CURL_LIBS) $(ZMQ_LIBS) \
	$(SODIUM_LIBS)

bench-daemon: $(LAB_TOOLS) tests/bench/members$(EXEEXT)
	@$(AM_TESTS_ENVIRONMENT) $(PYTHON3) $(top_srcdir)/tests/bench/daemon.py

EXTRA_DIST += tests/bench/README tests/bench/STUDY.md tests/bench/border.py \
	tests/bench/codec.sh tests/bench/crowd.py tests/bench/daemon.py tests/bench/engine.sh \
	tests/bench/engine_memory.py tests/bench/gate.py tests/bench/gate_commit.py tests/bench/table.py \
	tests/bench/pool.py tests/bench/staging.py tests/bench/study.svg tests/bench/swarm.py
CLEANFILES += tests/bench/codec.lines tests/bench/codec.svg tests/bench/RESULTS.md
.PHONY: bench-border-400
.PHONY: bench bench-border bench-carry bench-codec bench-codec-results bench-crowd bench-daemon bench-engine bench-fingerprint \
	bench-gate bench-gpu-traffic bench-pool bench-project bench-scan bench-staging bench-swarm
