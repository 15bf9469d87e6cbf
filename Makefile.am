# One non-recursive build. Each directory lists its own files in its Makefile.inc, and each layer is a convenience
# library. tests/check_layers.sh checks the dependencies between the layers.
# Targets that need the programs depend on all-am. `all` starts a second make, which under -j races for the same files.

AM_CPPFLAGS = -I$(top_srcdir)/src -I$(top_srcdir) -I$(top_builddir) -D_GNU_SOURCE
AM_CFLAGS = -std=gnu23 $(UNION_CFLAGS) $(WARN_CFLAGS) $(SANITIZE_FLAGS) \
	$(SODIUM_CFLAGS) $(ZSTD_CFLAGS) $(ZMQ_CFLAGS) $(MSGPACK_CFLAGS) $(INIH_CFLAGS) $(JANSSON_CFLAGS) $(CURL_CFLAGS) $(EXPAT_CFLAGS) \
	$(CHECKSUMS_CFLAGS)
# The emulated kernels must round as the real ones do (gpu/Makefile.inc).
AM_CXXFLAGS = -std=gnu++23 -ffp-contract=off $(WARN_CXXFLAGS) $(SANITIZE_FLAGS)
AM_LDFLAGS = $(SANITIZE_FLAGS)
AM_DISTCHECK_CONFIGURE_FLAGS = CC='$(CC)' CXX='$(CXX)'

noinst_LTLIBRARIES =
lib_LTLIBRARIES =
bin_PROGRAMS =
sbin_PROGRAMS =
noinst_PROGRAMS =
check_PROGRAMS =
check_LTLIBRARIES =
# `make check` runs the scripts that tests/Makefile.inc lists by layer, and every program in check_PROGRAMS.
dist_check_SCRIPTS = $(SCRIPT_TESTS)
TESTS = $(SCRIPT_TESTS) $(check_PROGRAMS)
EXTRA_DIST = .clang-format .ci/run AUTHORS LICENSE README
CLEANFILES =

include src/Makefile.inc
include src/base/Makefile.inc
include src/board/Makefile.inc
include src/config/Makefile.inc
include src/daemon/Makefile.inc
include src/daemon/attach/Makefile.inc
include src/daemon/common/Makefile.inc
include src/daemon/control/Makefile.inc
include src/daemon/derive/Makefile.inc
include src/daemon/monitor/Makefile.inc
include src/daemon/net/Makefile.inc
include src/daemon/front/Makefile.inc
include src/daemon/gate/Makefile.inc
include src/daemon/pool/Makefile.inc
include src/daemon/tunnel/Makefile.inc
include src/daemon/publish/Makefile.inc
include src/daemon/ranks/Makefile.inc
include src/daemon/rollout/Makefile.inc
include src/daemon/state/Makefile.inc
include src/daemon/steps/Makefile.inc
include src/daemon/stream/Makefile.inc
include src/engine/Makefile.inc
include src/export/Makefile.inc
include src/gate/Makefile.inc
include src/io/http/Makefile.inc
include src/io/os/Makefile.inc
include src/io/zmq/Makefile.inc
include src/island/Makefile.inc
include src/lib/Makefile.inc
include src/mesh/Makefile.inc
include src/node/Makefile.inc
include src/patch/Makefile.inc
include src/planner/Makefile.inc
include src/pool/Makefile.inc
include src/publish/Makefile.inc
include src/patch/assemble/Makefile.inc
include src/patch/codec/Makefile.inc
include src/patch/device/Makefile.inc
include src/patch/diff/Makefile.inc
include src/patch/disk/Makefile.inc
include src/report/Makefile.inc
include src/swarm/Makefile.inc
include src/trust/Makefile.inc
include src/weights/Makefile.inc
include src/wire/Makefile.inc

include gpu/Makefile.inc
include gpu/verify/Makefile.inc

include tools/Makefile.inc
include tools/cli/Makefile.inc
include tools/cli/doctor/Makefile.inc
include tools/cli/host/Makefile.inc
include tools/cli/keys/Makefile.inc
include tools/cli/patch/Makefile.inc
include tools/cli/seed/Makefile.inc
include tools/cli/status/Makefile.inc
include tools/cli/study/Makefile.inc
include tools/demo/Makefile.inc
include tools/lab/Makefile.inc
include tools/man/Makefile.inc

include proto/Makefile.inc

include tests/Makefile.inc
include tests/apply/Makefile.inc
include tests/bench/Makefile.inc
include tests/bench/pipeline/Makefile.inc
include tests/bench/scale/Makefile.inc
include tests/bench/start/Makefile.inc
include tests/chaos/Makefile.inc
include tests/crash/Makefile.inc
include tests/e2e/Makefile.inc
include tests/fuzz/Makefile.inc
include tests/gate/Makefile.inc
include tests/gpu/Makefile.inc
include tests/install/Makefile.inc
include tests/probe/Makefile.inc
include tests/py/Makefile.inc
include tests/sim/Makefile.inc
include tests/unit/Makefile.inc
include tests/unit/layers/base/Makefile.inc
include tests/unit/layers/board/Makefile.inc
include tests/unit/layers/planner/Makefile.inc
include tests/unit/layers/config/Makefile.inc
include tests/unit/layers/daemon/Makefile.inc
include tests/unit/layers/engine/Makefile.inc
include tests/unit/layers/gate/Makefile.inc
include tests/unit/layers/pool/Makefile.inc
include tests/unit/layers/io/Makefile.inc
include tests/unit/layers/island/Makefile.inc
include tests/unit/layers/export/Makefile.inc
include tests/unit/layers/mesh/Makefile.inc
include tests/unit/layers/node/Makefile.inc
include tests/unit/layers/patch/Makefile.inc
include tests/unit/layers/report/Makefile.inc
include tests/unit/layers/swarm/Makefile.inc
include tests/unit/layers/trust/Makefile.inc
include tests/unit/layers/weights/Makefile.inc
include tests/unit/layers/wire/Makefile.inc

include contrib/Makefile.inc
include contrib/engines/Makefile.inc
include contrib/trainers/Makefile.inc

help:
	@cat '$(top_srcdir)/tools/make-help.txt'
	@echo '    $(TEST_LAYERS)' | fmt -w 100
.PHONY: help
