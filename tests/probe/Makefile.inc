noinst_PROGRAMS += tests/probe/log
tests_probe_log_SOURCES = tests/probe/log.c
tests_probe_log_LDADD = libgw_base.la

# What tests run but is no test: the C reader's listing, and the header bench.
noinst_PROGRAMS += tests/probe/safetensors tests/probe/checkpoint
tests_probe_checkpoint_SOURCES = tests/probe/checkpoint.c
tests_probe_checkpoint_LDADD = libgw_weights.la libgw_os.la libgw_base.la
tests_probe_safetensors_SOURCES = tests/probe/safetensors.c
tests_probe_safetensors_LDADD = libgw_weights.la libgw_os.la libgw_base.la

noinst_PROGRAMS += tests/probe/http
tests_probe_http_SOURCES = tests/probe/http.c
tests_probe_http_LDADD = libgw_gate.la libgw_base.la

noinst_PROGRAMS += tests/probe/splice
tests_probe_splice_SOURCES = tests/probe/splice.c
tests_probe_splice_LDADD = libgw_gate.la libgw_weights.la libgw_base.la

# A gate without a mesh, for tests and the benchmark.
noinst_PROGRAMS += tests/probe/gate
tests_probe_gate_SOURCES = tests/probe/gate.c
tests_probe_gate_LDADD = $(src_daemon_godwitd_LDADD)

# Faults for the sanitizers to find: tests/check_sanitizers.sh.
noinst_PROGRAMS += tests/probe/planted
tests_probe_planted_SOURCES = tests/probe/planted.c
tests_probe_planted_LDADD = libgw_base.la

FAULTY = $(AM_LDFLAGS) -Wl,--wrap=gw_clock_wall_ns,--wrap=adjtimex,--wrap=statfs

noinst_PROGRAMS += tests/probe/godwit tests/probe/godwitd
tests_probe_godwit_SOURCES = tests/probe/faulty.c $(tools_godwit_SOURCES)
tests_probe_godwit_LDADD = $(tools_godwit_LDADD)
tests_probe_godwit_LDFLAGS = $(FAULTY)
tests_probe_godwitd_SOURCES = tests/probe/faulty.c $(src_daemon_godwitd_SOURCES)
tests_probe_godwitd_LDADD = $(src_daemon_godwitd_LDADD)
tests_probe_godwitd_LDFLAGS = $(FAULTY)

EXTRA_DIST += tests/probe/README
