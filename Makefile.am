# One Makefile for the whole house. Each layer is a convenience library; arrows between them are checked by
# tests/check_layers.sh. Add a source file to its layer's list, in alphabetical order.

AM_CPPFLAGS = -I$(top_srcdir)/src -I$(top_srcdir) -I$(top_builddir) -D_GNU_SOURCE
AM_CFLAGS = -std=gnu11 $(WARN_CFLAGS) $(SANITIZE_FLAGS) \
	$(SODIUM_CFLAGS) $(ZSTD_CFLAGS) $(ZMQ_CFLAGS) $(MSGPACK_CFLAGS) $(INIH_CFLAGS) $(JANSSON_CFLAGS) $(CURL_CFLAGS) $(CHECKSUMS_CFLAGS)
AM_CXXFLAGS = -std=gnu++17 $(WARN_CXXFLAGS) $(SANITIZE_FLAGS)
AM_LDFLAGS = $(SANITIZE_FLAGS)

noinst_LTLIBRARIES =
lib_LTLIBRARIES =
bin_PROGRAMS =
sbin_PROGRAMS =
noinst_PROGRAMS =
check_PROGRAMS =
check_LTLIBRARIES =
dist_check_SCRIPTS =
TESTS =
EXTRA_DIST = .clang-format .ci/run AUTHORS LICENSE README
CLEANFILES =

# --- base -----------------------------------------------------------------------------------------
noinst_LTLIBRARIES += libgw_base.la
libgw_base_la_SOURCES = \
	src/base/arena.c src/base/arena.h \
	src/base/buf.c src/base/buf.h \
	src/base/err.c src/base/err.def src/base/err.h \
	src/base/file.h \
	src/base/heap.c src/base/heap.h \
	src/base/hex.c src/base/hex.h \
	src/base/log.c src/base/log.def src/base/log.h src/base/log_table.c \
	src/base/map.c src/base/map.h \
	src/base/num.h \
	src/base/pool.c src/base/pool.h \
	src/base/progress.h \
	src/base/publish.c src/base/publish.h \
	src/base/quiet.c src/base/quiet.h \
	src/base/rng.c src/base/rng.h \
	src/base/utf8.c src/base/utf8.h
EXTRA_DIST += src/base/README tests/py/tables.py
noinst_PROGRAMS += tests/probe/log
tests_probe_log_SOURCES = tests/probe/log.c
tests_probe_log_LDADD = libgw_base.la
dist_check_SCRIPTS += tests/py/check_log.py
TESTS += tests/py/check_log.py

# --- weights --------------------------------------------------------------------------------------
noinst_LTLIBRARIES += libgw_weights.la
libgw_weights_la_SOURCES = \
	src/weights/checkpoint.c src/weights/checkpoint.h \
	src/weights/index.c src/weights/index.h \
	src/weights/json.c src/weights/json.h \
	src/weights/dtype.c src/weights/dtype.def src/weights/dtype.h \
	src/weights/format.c src/weights/format.h \
	src/weights/project.c src/weights/project.h \
	src/weights/project_config.c src/weights/project_inside.h src/weights/project_plan.c \
	src/weights/quantise.c src/weights/quantise.h \
	src/weights/rounding.c src/weights/rounding.h src/weights/rounding_x86.c \
	src/weights/safetensors.c src/weights/safetensors.h src/weights/safetensors_write.c \
	src/weights/slicing.c src/weights/slicing.h
EXTRA_DIST += src/weights/README tests/data/README tests/data/lr1e-5 tests/data/lr1e-6

if HAVE_CHECK
check_PROGRAMS += tests/unit/weights
tests_unit_weights_SOURCES = tests/unit/weights.c tests/unit/weights.h tests/unit/weights_checkpoint.c \
	tests/unit/weights_json.c tests/unit/weights_rounding.c tests/unit/weights_safetensors.c tests/unit/fakefs.h tests/unit/unit.h
tests_unit_weights_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_weights_LDADD = libgw_weights.la libgw_base.la $(CHECK_LIBS)
endif
check_PROGRAMS += tests/fuzz/safetensors tests/fuzz/index
tests_fuzz_safetensors_SOURCES = tests/fuzz/safetensors.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_safetensors_LDADD = libgw_weights.la libgw_base.la
tests_fuzz_index_SOURCES = tests/fuzz/index.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_index_LDADD = libgw_weights.la libgw_base.la
EXTRA_DIST += tests/fuzz/safetensors.hex tests/fuzz/index.hex tests/fuzz/safetensors.dict tests/fuzz/index.dict
EXTRA_DIST += tools/lab/README
# What tests run but is no test: the C reader's listing, and the header bench.
noinst_PROGRAMS += tests/probe/safetensors tests/probe/checkpoint tests/bench/header
tests_probe_checkpoint_SOURCES = tests/probe/checkpoint.c
tests_probe_checkpoint_LDADD = libgw_weights.la libgw_os.la libgw_base.la
tests_probe_safetensors_SOURCES = tests/probe/safetensors.c
tests_probe_safetensors_LDADD = libgw_weights.la libgw_os.la libgw_base.la
tests_bench_header_SOURCES = tests/bench/header.c
tests_bench_header_LDADD = libgw_weights.la libgw_base.la
noinst_PROGRAMS += tools/lab/synth
tools_lab_synth_SOURCES = tools/lab/synth.c \
	tools/lab/synth_model.c tools/lab/synth_model.h \
	tools/lab/synth_stats.c tools/lab/synth_stats.h \
	tools/lab/synth_write.c tools/lab/synth_write.h
# A seed gives the same bytes everywhere, so multiplications and additions stay apart.
tools_lab_synth_CFLAGS = $(AM_CFLAGS) -O3 -ffp-contract=off
tools_lab_synth_LDADD = libgw_weights.la libgw_os.la libgw_base.la
dist_check_SCRIPTS += tests/py/check_safetensors.py tests/py/check_checkpoints.py
TESTS += tests/py/check_safetensors.py tests/py/check_checkpoints.py
EXTRA_DIST += tests/bench/RESULTS.md tests/bench/codec.svg tests/bench/README tests/probe/README tests/py/safetensors_ref.py tests/py/checkpoint_ref.py
dist_check_SCRIPTS += tests/py/check_project.py
TESTS += tests/py/check_project.py
EXTRA_DIST += proto/PROJECT.md tests/py/project_ref.py tests/py/projecting.py
noinst_PROGRAMS += tests/bench/project
tests_bench_project_SOURCES = tests/bench/project.c tests/bench/clock.c tests/bench/clock.h
tests_bench_project_LDADD = libgw_weights.la libgw_base.la
bench-project: tests/bench/project
	@tests/bench/project
.PHONY: bench-project
dist_check_SCRIPTS += tests/py/check_study.py
TESTS += tests/py/check_study.py

# --- export ---------------------------------------------------------------------------------------
noinst_LTLIBRARIES += libgw_export.la
libgw_export_la_SOURCES = \
	src/export/cover.c src/export/cover.h \
	src/export/delta.c src/export/delta.h src/export/delta_folder.c src/export/delta_index.c \
	src/export/lora.c src/export/lora.h
libgw_export_la_LIBADD = $(CHECKSUMS_LIBS) $(ZSTD_LIBS)
check_PROGRAMS += tests/fuzz/delta
tests_fuzz_delta_SOURCES = tests/fuzz/delta.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_delta_LDADD = libgw_export.la libgw_weights.la libgw_base.la
EXTRA_DIST += src/export/README proto/FOLDERS.md proto/ADAPTERS.md tests/fuzz/delta.hex

# --- patch ----------------------------------------------------------------------------------------
noinst_LTLIBRARIES += libgw_patch.la
libgw_patch_la_SOURCES = \
	src/patch/ahead.h src/patch/apply.h \
	src/patch/assembly.c src/patch/assembly.h src/patch/assembly_inside.h \
	src/patch/assembly_code.c src/patch/assembly_spool.c src/patch/assembly_take.c \
	src/patch/batch.c src/patch/batch.h \
	src/patch/box.c src/patch/box.h \
	src/patch/device_cpu.c src/patch/device_cpu.h src/patch/device_cpu_list.c \
	src/patch/body.c src/patch/body.h \
	src/patch/companion.c src/patch/companion.h \
	src/patch/coder.c src/patch/coder.h src/patch/coder_inside.h \
	src/patch/decode.c \
	src/patch/diff.c src/patch/diff.h \
	src/patch/diff_inside.h src/patch/diff_pair.c src/patch/diff_run.c src/patch/diff_sample.c src/patch/diff_write.c \
	src/patch/disk.c src/patch/disk.h \
	src/patch/element.h \
	src/patch/fingerprint.c src/patch/fingerprint.h \
	src/patch/fingerprint_impl.h src/patch/fingerprint_x86.c \
	src/patch/fold.c src/patch/fold.h \
	src/patch/fold_chain.c src/patch/fold_inside.h src/patch/fold_resident.c \
	src/patch/image.c src/patch/image.h \
	src/patch/inplace.c \
	src/patch/inside.h \
	src/patch/device_layout.c src/patch/device_layout.h \
	src/patch/layout.c src/patch/layout.h \
	src/patch/layout_codec.c src/patch/layout_codec.h src/patch/layout_compose.c src/patch/layout_new.c \
	src/patch/list.c src/patch/list.h \
	src/patch/list_build.c src/patch/list_check.c src/patch/list_impl.h \
	src/patch/match.c src/patch/match.h \
	src/patch/model.c \
	src/patch/patch.c src/patch/patch.h \
	src/patch/rebuild.c src/patch/rebuild.h \
	src/patch/redo.c src/patch/redo.h \
	src/patch/scan.c src/patch/scan.h \
	src/patch/scan_impl.h src/patch/scan_x86.c \
	src/patch/scratch.c src/patch/scratch.h \
	src/patch/share.h \
	src/patch/step.c \
	src/patch/survey.c src/patch/survey_x86.c \
	src/patch/tables.c \
	src/patch/tile.c src/patch/tile.h
EXTRA_DIST += src/patch/README proto/FINGERPRINT.md proto/LIST.md proto/MAP.md proto/REDO.md

# A disk that forgets, for tests.
CRASH_FS = tests/crash/crash_fs.c tests/crash/crash_fs.h tests/crash/crash_cut.c tests/crash/crash_inside.h
if HAVE_CHECK
check_PROGRAMS += tests/unit/patch_file
tests_unit_patch_file_SOURCES = tests/unit/patch_file.c tests/unit/patch_file.h \
	tests/unit/patch_damage.c tests/unit/patch_disk.c tests/unit/patch_world.c tests/unit/patch_world.h \
	tests/unit/patch_coder.c tests/unit/patch_fold.c tests/unit/patch_scan.c tests/unit/patch_tile.c tests/unit/patch_vectors.c \
	tests/unit/model.c tests/unit/model.h $(CRASH_FS) tests/unit/unit.h
tests_unit_patch_file_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_patch_file_LDADD = libgw_patch.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/unit/patch_property
tests_unit_patch_property_SOURCES = tests/unit/patch_property.c tests/unit/model.c tests/unit/model.h \
	$(CRASH_FS) tests/unit/unit.h
tests_unit_patch_property_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_patch_property_LDADD = libgw_os.la libgw_patch.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS) \
	$(CHECK_LIBS)

check_PROGRAMS += tests/crash/inplace
tests_crash_inplace_SOURCES = tests/crash/inplace.c $(CRASH_FS) \
	tests/unit/model.c tests/unit/model.h tests/unit/unit.h
tests_crash_inplace_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_crash_inplace_LDADD = libgw_patch.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS) $(CHECK_LIBS)
endif

check_PROGRAMS += tests/fuzz/patch
tests_fuzz_patch_SOURCES = tests/fuzz/patch.c tests/fuzz/patch_base.h tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_patch_LDADD = libgw_patch.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS)
check_PROGRAMS += tests/fuzz/tile tests/fuzz/diff
tests_fuzz_tile_SOURCES = tests/fuzz/tile.c tests/fuzz/elements.h tests/fuzz/meddle.h tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_tile_LDADD = libgw_patch.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS)
tests_fuzz_diff_SOURCES = tests/fuzz/diff.c tests/fuzz/elements.h tests/fuzz/replay.c tests/fuzz/fuzz.h \
	tests/bench/memfs.c tests/bench/memfs.h tests/unit/fakefs.h
tests_fuzz_diff_LDADD = libgw_patch.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS)
check_PROGRAMS += tests/fuzz/redo tests/fuzz/list
tests_fuzz_redo_SOURCES = tests/fuzz/redo.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_redo_LDADD = libgw_patch.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS)
tests_fuzz_list_SOURCES = tests/fuzz/list.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_list_LDADD = libgw_patch.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS)
EXTRA_DIST += tests/fuzz/redo.hex tests/fuzz/list.hex
check_PROGRAMS += tests/fuzz/batch
tests_fuzz_batch_SOURCES = tests/fuzz/batch.c tests/fuzz/replay.c tests/fuzz/fuzz.h tests/unit/fakefs.h
tests_fuzz_batch_LDADD = libgw_patch.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS)
EXTRA_DIST += tests/fuzz/batch.hex
# Not built unless asked for: it prints patch.hex.
EXTRA_PROGRAMS = tests/fuzz/patch_corpus
tests_fuzz_patch_corpus_SOURCES = tests/fuzz/patch_corpus.c tests/fuzz/patch_base.h tests/fuzz/elements.h \
	tests/bench/memfs.c tests/bench/memfs.h tests/unit/fakefs.h
tests_fuzz_patch_corpus_LDADD = libgw_patch.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS)
EXTRA_DIST += tests/fuzz/patch.hex tests/fuzz/tile.hex tests/fuzz/diff.hex tests/fuzz/run.sh tests/fuzz/targets
# Fuzzing, where clang and its libFuzzer are: make fuzz MINUTES=n; what else can be said, run.sh tells.
FUZZ_ENVIRONMENT = FUZZ_CFLAGS='$(CHECKSUMS_CFLAGS) $(CURL_CFLAGS) $(ZMQ_CFLAGS) $(INIH_CFLAGS) $(SODIUM_CFLAGS) $(ZSTD_CFLAGS) $(MSGPACK_CFLAGS)' \
	FUZZ_LIBS='$(CHECKSUMS_LIBS) $(CURL_LIBS) $(ZMQ_LIBS) $(INIH_LIBS) $(SODIUM_LIBS) $(ZSTD_LIBS) $(MSGPACK_LIBS)' MINUTES='$(MINUTES)' top_srcdir='$(top_srcdir)' PYTHON3='$(PYTHON3)'
fuzz:
	@$(FUZZ_ENVIRONMENT) $(top_srcdir)/tests/fuzz/run.sh run
fuzz-coverage:
	@$(FUZZ_ENVIRONMENT) $(top_srcdir)/tests/fuzz/run.sh coverage
.PHONY: fuzz fuzz-coverage

dist_check_SCRIPTS += tests/cli_patch.sh tests/py/check_patch.py tests/series.sh
TESTS += tests/cli_patch.sh tests/py/check_patch.py tests/series.sh
EXTRA_DIST += tests/memory.sh tests/py/patch_ref.py tests/py/peak_private.py proto/vectors/patch.txt

check-series: tools/godwit
	@[ -n "$(SERIES)" ] || { echo "make check-series SERIES=DIR"; exit 1; }
	@SERIES='$(SERIES)' top_srcdir='$(top_srcdir)' top_builddir='$(top_builddir)' $(top_srcdir)/tests/series.sh
# A tensor of more than 2^31 elements: minutes, and 9 GB of disk.
check-huge: tools/godwit
	@top_srcdir='$(top_srcdir)' top_builddir='$(top_builddir)' $(PYTHON3) $(top_srcdir)/tests/huge.py
.PHONY: check-huge
EXTRA_DIST += tests/huge.py
check-memory: tools/godwit tools/lab/synth
	@top_srcdir='$(top_srcdir)' top_builddir='$(top_builddir)' PYTHON3='$(PYTHON3)' $(top_srcdir)/tests/memory.sh
noinst_PROGRAMS += tests/bench/scan
tests_bench_scan_SOURCES = tests/bench/scan.c tests/bench/ceiling.c tests/bench/ceiling.h \
	tests/bench/clock.c tests/bench/clock.h
tests_bench_scan_LDADD = libgw_patch.la libgw_base.la $(SODIUM_LIBS)
bench-scan: tests/bench/scan
	tests/bench/scan
noinst_PROGRAMS += tests/bench/codec
tests_bench_codec_SOURCES = tests/bench/codec.c \
	tests/bench/bound.c tests/bench/bound.h \
	tests/bench/ceiling.c tests/bench/ceiling.h \
	tests/bench/clock.c tests/bench/clock.h \
	tests/bench/godwit.c tests/bench/godwit.h \
	tests/bench/kernels.c tests/bench/kernels.h \
	tests/bench/memfs.c tests/bench/memfs.h \
	tests/bench/pair.c tests/bench/pair.h \
	tests/bench/result.c tests/bench/result.h \
	tests/bench/rivals.c tests/bench/rivals.h tests/bench/rivals_xor.c \
	tests/bench/tiles.c tests/bench/tiles.h \
	tests/bench/tools.c tests/bench/tools.h
tests_bench_codec_CFLAGS = $(AM_CFLAGS) -O3
tests_bench_codec_LDADD = libgw_os.la libgw_patch.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS) -lm
EXTRA_DIST += tests/bench/codec.sh tools/lab/bench_svg.py \
	tools/lab/bench_table.py
CLEANFILES += tests/bench/codec.lines
dist_check_SCRIPTS += tests/bench/check_codec.sh
TESTS += tests/bench/check_codec.sh
bench-codec: tests/bench/codec tools/lab/synth
	@top_srcdir='$(top_srcdir)' top_builddir='$(top_builddir)' $(top_srcdir)/tests/bench/codec.sh \
		>tests/bench/codec.lines
	@$(PYTHON3) $(top_srcdir)/tools/lab/bench_table.py tests/bench/codec.lines
bench-codec-results: bench-codec
	@$(PYTHON3) $(top_srcdir)/tools/lab/bench_table.py tests/bench/codec.lines \
		--markdown $(top_srcdir)/tests/bench/RESULTS.md --svg $(top_srcdir)/tests/bench/codec.svg >/dev/null
.PHONY: check-series check-memory bench-codec bench-codec-results bench-scan

# --- trust ----------------------------------------------------------------------------------------
noinst_LTLIBRARIES += libgw_trust.la
libgw_trust_la_SOURCES = \
	src/trust/freshness.c src/trust/freshness.h \
	src/trust/head.c \
	src/trust/join.c src/trust/join.h \
	src/trust/key.c src/trust/key.h \
	src/trust/manifest.c src/trust/manifest.h \
	src/trust/member.c src/trust/member.h \
	src/trust/name.c src/trust/name.h \
	src/trust/notice.c src/trust/notice.h \
	src/trust/notices.c src/trust/notices.h \
	src/trust/role.c src/trust/role.def src/trust/role.h \
	src/trust/root.c src/trust/root.h \
	src/trust/signed.c src/trust/signed.h \
	src/trust/tensor_table.c src/trust/tensor_table.h \
	src/trust/token.c src/trust/token.h
EXTRA_DIST += src/trust/README

if HAVE_CHECK
check_PROGRAMS += tests/unit/trust
tests_unit_trust_SOURCES = \
	tests/unit/trust.c tests/unit/trust_tests.h \
	tests/unit/trust_fixture.c tests/unit/trust_fixture.h \
	tests/unit/trust_member.c \
	tests/unit/trust_notice.c \
	tests/unit/trust_root.c \
	tests/unit/trust_vectors.c
tests_unit_trust_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_trust_LDADD = libgw_trust.la libgw_wire.la libgw_base.la $(SODIUM_LIBS) $(CHECK_LIBS)
endif
check_PROGRAMS += tests/fuzz/record
tests_fuzz_record_SOURCES = tests/fuzz/record.c tests/fuzz/seal.h tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_record_LDADD = libgw_trust.la libgw_wire.la libgw_base.la $(SODIUM_LIBS)
check_PROGRAMS += tests/fuzz/root tests/fuzz/member tests/fuzz/token
tests_fuzz_root_SOURCES = tests/fuzz/root.c tests/fuzz/seal.h tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_root_LDADD = libgw_trust.la libgw_wire.la libgw_base.la $(SODIUM_LIBS)
tests_fuzz_member_SOURCES = tests/fuzz/member.c tests/fuzz/seal.h tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_member_LDADD = libgw_trust.la libgw_wire.la libgw_base.la $(SODIUM_LIBS)
tests_fuzz_token_SOURCES = tests/fuzz/token.c tests/fuzz/seal.h tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_token_LDADD = libgw_trust.la libgw_wire.la libgw_base.la $(SODIUM_LIBS)
EXTRA_DIST += tests/fuzz/root.hex tests/fuzz/member.hex tests/fuzz/token.hex
dist_check_SCRIPTS += tests/check_trust.sh
TESTS += tests/check_trust.sh
EXTRA_DIST += proto/MANIFEST.md proto/TRUST.md proto/vectors/trust.txt tests/fuzz/record.hex \
	tests/py/trust_ref.py tests/py/trust_tools.py

# --- wire -----------------------------------------------------------------------------------------
noinst_LTLIBRARIES += libgw_wire.la
libgw_wire_la_SOURCES = \
	src/wire/codec.c src/wire/codec.h \
	src/wire/frame.c src/wire/frame.h \
	src/wire/msg.h src/wire/msg_nofields.h src/wire/msg_undef.h \
	src/wire/host_state.c src/wire/host_state.h \
	src/wire/step.c src/wire/step.h \
	src/wire/table.c
EXTRA_DIST += src/wire/README

if HAVE_CHECK
check_PROGRAMS += tests/unit/wire
tests_unit_wire_SOURCES = tests/unit/wire.c tests/unit/wire_random.c tests/unit/wire_random.h
tests_unit_wire_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_wire_LDADD = libgw_wire.la libgw_base.la $(MSGPACK_LIBS) $(CHECK_LIBS)
endif
check_PROGRAMS += tests/fuzz/message
tests_fuzz_message_SOURCES = tests/fuzz/message.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_message_LDADD = libgw_wire.la libgw_base.la
dist_check_SCRIPTS += tests/check_messages.sh
TESTS += tests/check_messages.sh
EXTRA_DIST += proto/MESSAGES.md tests/fuzz/message.hex tests/py/messages_ref.py

# --- config ---------------------------------------------------------------------------------------
noinst_LTLIBRARIES += libgw_config.la
libgw_config_la_SOURCES = src/config/check.c src/config/config.c src/config/config.def src/config/config.h \
	src/config/keys.c src/config/keys.h src/config/print.c
EXTRA_DIST += src/config/README

# --- mesh -----------------------------------------------------------------------------------------
noinst_LTLIBRARIES += libgw_mesh.la
libgw_mesh_la_SOURCES = \
	src/mesh/inner.h \
	src/mesh/known.c \
	src/mesh/borders.c src/mesh/forget.c src/mesh/links.c \
	src/mesh/mesh.c src/mesh/mesh.h \
	src/mesh/news.c src/mesh/notices.c \
	src/mesh/probe.c \
	src/mesh/record.c src/mesh/record.h \
	src/mesh/roster.c src/mesh/roster.h \
	src/mesh/sync.c \
	src/mesh/verify.c
EXTRA_DIST += src/mesh/README
if HAVE_CHECK
check_PROGRAMS += tests/unit/mesh
tests_unit_mesh_SOURCES = tests/unit/mesh.c tests/unit/mesh_bench.c tests/unit/mesh_bench.h tests/unit/mesh_churn.c tests/unit/mesh_many.c tests/unit/mesh_notices.c \
	tests/unit/trust_fixture.c tests/unit/trust_fixture.h tests/unit/unit.h
tests_unit_mesh_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_mesh_LDADD = libgw_mesh.la libgw_trust.la libgw_wire.la libgw_base.la $(SODIUM_LIBS) $(CHECK_LIBS)
endif

# --- swarm ----------------------------------------------------------------------------------------
noinst_LTLIBRARIES += libgw_swarm.la
libgw_swarm_la_SOURCES = \
	src/swarm/advance.c \
	src/swarm/aside.c \
	src/swarm/blame.c src/swarm/fetch.c \
	src/swarm/holders.c \
	src/swarm/inner.h \
	src/swarm/objects.c \
	src/swarm/peers.c \
	src/swarm/pick.c \
	src/swarm/serve.c \
	src/swarm/sources.c \
	src/swarm/stripes.c \
	src/swarm/swarm.c src/swarm/swarm.h \
	src/swarm/tree.c \
	src/swarm/turns.c \
	src/swarm/word.c
EXTRA_DIST += src/swarm/README

if HAVE_CHECK
check_PROGRAMS += tests/unit/swarm
tests_unit_swarm_SOURCES = tests/unit/swarm.c tests/unit/swarm_net.c tests/unit/swarm_net.h tests/unit/swarm_peers.c \
	tests/unit/swarm_flow.c tests/unit/swarm_storm.c tests/unit/swarm_waits.c tests/unit/unit.h
tests_unit_swarm_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_swarm_LDADD = libgw_swarm.la libgw_trust.la libgw_wire.la libgw_base.la $(SODIUM_LIBS) $(CHECK_LIBS)
endif

# --- board ----------------------------------------------------------------------------------------
noinst_LTLIBRARIES += libgw_board.la
libgw_board_la_SOURCES = \
	src/board/board.c src/board/board.h \
	src/board/contradict.c \
	src/board/heads.c \
	src/board/inner.h \
	src/board/path.c \
	src/board/reach.c \
	src/board/shelf.c \
	src/board/shortcut.c src/board/shortcut.h \
	src/board/slot.c
EXTRA_DIST += src/board/README proto/BOARD.md

if HAVE_CHECK
check_PROGRAMS += tests/unit/board
tests_unit_board_SOURCES = tests/unit/board.c tests/unit/board.h tests/unit/board_net.c tests/unit/board_net.h \
	tests/unit/board_long.c tests/unit/board_path.c tests/unit/board_policies.c tests/unit/board_shortcut.c tests/unit/unit.h
tests_unit_board_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_board_LDADD = libgw_board.la libgw_trust.la libgw_wire.la libgw_base.la $(SODIUM_LIBS) $(CHECK_LIBS) -lm
endif

# --- gate -----------------------------------------------------------------------------------------
noinst_LTLIBRARIES += libgw_gate.la
libgw_gate_la_SOURCES = \
	src/gate/adapters.c src/gate/adapters.h src/gate/adapters_take.c \
	src/gate/admit.c src/gate/admit.h \
	src/gate/control.c src/gate/control.h \
	src/gate/http.c src/gate/http.h src/gate/http_body.c src/gate/http_char.h \
	src/gate/refuse.c src/gate/refuse.h \
	src/gate/route.c src/gate/route.def src/gate/route.h \
	src/gate/skim.c src/gate/skim.h \
	src/gate/splice.c src/gate/splice.h \
	src/gate/stamp.c src/gate/stamp.h \
	src/gate/trace.c src/gate/trace.h \
	src/gate/want.c src/gate/want.h
EXTRA_DIST += src/gate/README proto/GATE.md
if HAVE_CHECK
check_PROGRAMS += tests/unit/gate
tests_unit_gate_SOURCES = tests/unit/engine_routes.def tests/unit/gate.c tests/unit/gate.h tests/unit/gate_admit.c \
	tests/unit/gate_control.c \
	tests/unit/gate_refuse.c tests/unit/gate_route.c tests/unit/gate_splice.c tests/unit/gate_stamp.c \
	tests/unit/gate_want.c tests/unit/unit.h
tests_unit_gate_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_gate_LDADD = libgw_gate.la libgw_weights.la libgw_base.la $(CHECK_LIBS)
endif
if HAVE_CHECK
check_PROGRAMS += tests/unit/http
tests_unit_http_SOURCES = tests/unit/http.c tests/unit/unit.h
tests_unit_http_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_http_LDADD = libgw_gate.la libgw_base.la $(CHECK_LIBS)
endif
check_PROGRAMS += tests/fuzz/http
tests_fuzz_http_SOURCES = tests/fuzz/http.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_http_LDADD = libgw_gate.la libgw_base.la
EXTRA_DIST += tests/fuzz/http.hex
check_PROGRAMS += tests/fuzz/splice tests/fuzz/stamp
tests_fuzz_splice_SOURCES = tests/fuzz/splice.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_splice_LDADD = libgw_gate.la libgw_weights.la libgw_base.la
tests_fuzz_stamp_SOURCES = tests/fuzz/stamp.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_stamp_LDADD = libgw_gate.la libgw_base.la
check_PROGRAMS += tests/fuzz/gate
tests_fuzz_gate_SOURCES = tests/fuzz/gate.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_gate_LDADD = libgw_gate.la libgw_weights.la libgw_base.la
check_PROGRAMS += tests/fuzz/adapters
tests_fuzz_adapters_SOURCES = tests/fuzz/adapters.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_adapters_LDADD = libgw_gate.la libgw_weights.la libgw_base.la
EXTRA_DIST += tests/fuzz/adapters.hex
EXTRA_DIST += tests/fuzz/splice.hex tests/fuzz/stamp.hex tests/fuzz/gate.hex tests/fuzz/gate.dict tests/fuzz/http.dict \
	tests/fuzz/splice.dict tests/fuzz/stamp.dict
noinst_PROGRAMS += tests/probe/http
tests_probe_http_SOURCES = tests/probe/http.c
tests_probe_http_LDADD = libgw_gate.la libgw_base.la
noinst_PROGRAMS += tests/probe/splice
tests_probe_splice_SOURCES = tests/probe/splice.c
tests_probe_splice_LDADD = libgw_gate.la libgw_base.la
dist_check_SCRIPTS += tests/py/check_http.py tests/py/check_splice.py
TESTS += tests/py/check_http.py tests/py/check_splice.py
check_PROGRAMS += tests/sim/gate_check
tests_sim_gate_check_SOURCES = tests/sim/gate_check.c
tests_sim_gate_check_LDADD = libgw_gate.la libgw_weights.la libgw_base.la

# --- engine ---------------------------------------------------------------------------------------
noinst_LTLIBRARIES += libgw_engine.la
libgw_engine_la_SOURCES = \
	src/engine/alias.c src/engine/alias.h \
	src/engine/client.c src/engine/client.h \
	src/engine/commit.c src/engine/commit.h \
	src/engine/decl.c src/engine/decl.h \
	src/engine/engine.c src/engine/engine.h src/engine/engine_commit.c src/engine/engine_inside.h \
	src/engine/flip.c src/engine/flip.h src/engine/flip_inside.h src/engine/flip_lead.c src/engine/flip_member.c \
	src/engine/flip_wait.c \
	src/engine/map.c src/engine/map.h \
	src/engine/op.c src/engine/op.h \
	src/engine/overlay.c src/engine/overlay.h \
	src/engine/plan.c src/engine/plan.h \
	src/engine/proof.c src/engine/proof.h \
	src/engine/stage.c src/engine/stage.h \
	src/engine/stage_ahead.c src/engine/stage_ahead.h \
	src/engine/stage_put.c src/engine/stage_put.h \
	src/engine/stage_tile.c src/engine/stage_tile.h \
	src/engine/table.c src/engine/table.h \
	src/engine/team.c src/engine/team.h
EXTRA_DIST += src/engine/README proto/ATTACH.md proto/ISLAND.md

if HAVE_CHECK
check_PROGRAMS += tests/unit/engine
tests_unit_engine_SOURCES = tests/unit/engine.c tests/unit/engine.h tests/unit/engine_alias.c tests/unit/engine_map.c tests/unit/engine_plan.c \
	tests/unit/engine_stage.c tests/unit/engine_story.c tests/unit/engine_team.c tests/unit/engine_world.c tests/unit/engine_world.h \
	tests/unit/random_layout.c tests/unit/random_layout.h tests/unit/unit.h
tests_unit_engine_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_engine_LDADD = libgw_engine.la libgw_os.la libgw_patch.la libgw_trust.la libgw_wire.la libgw_weights.la \
	libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS) $(CHECK_LIBS)
endif
check_PROGRAMS += tests/fuzz/attach tests/fuzz/engine
tests_fuzz_engine_SOURCES = tests/fuzz/engine.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_engine_LDADD = libgw_engine.la libgw_os.la libgw_patch.la libgw_trust.la libgw_wire.la libgw_weights.la \
	libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS)
tests_fuzz_attach_SOURCES = tests/fuzz/attach.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_attach_LDADD = libgw_engine.la libgw_os.la libgw_patch.la libgw_trust.la libgw_wire.la libgw_weights.la \
	libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS)
check_PROGRAMS += tests/fuzz/client
tests_fuzz_client_SOURCES = tests/fuzz/client.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_client_LDADD = $(tests_fuzz_engine_LDADD)
EXTRA_DIST += tests/fuzz/attach.hex tests/fuzz/engine.hex tests/fuzz/client.hex
check_PROGRAMS += tests/apply/parallel
tests_apply_parallel_SOURCES = tests/apply/parallel.c tests/apply/decoder.c tests/apply/decoder.h
tests_apply_parallel_LDADD = libgw_engine.la libgw_os.la libgw_patch.la libgw_trust.la libgw_wire.la libgw_weights.la \
	libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS)

# --- report ---------------------------------------------------------------------------------------
noinst_LTLIBRARIES += libgw_report.la
libgw_report_la_SOURCES = \
	src/report/inside.h \
	src/report/ledger.c src/report/ledger.h src/report/ledger_pack.c \
	src/report/out.c src/report/out.h \
	src/report/record.c src/report/record.h \
	src/report/report.c src/report/report.h src/report/report_health.c src/report/report_ledger.c \
	src/report/claims.c src/report/claims.h \
	src/report/trouble.def
EXTRA_DIST += src/report/README proto/HEALTH.md tests/e2e/truth.py
if HAVE_CHECK
check_PROGRAMS += tests/unit/report
tests_unit_report_SOURCES = tests/unit/report.c tests/unit/unit.h
tests_unit_report_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_report_LDADD = libgw_report.la libgw_wire.la libgw_base.la $(JANSSON_LIBS) $(CHECK_LIBS)
endif
dist_check_SCRIPTS += tests/e2e/health.py tests/e2e/health_screen.py
TESTS += tests/e2e/health.py tests/e2e/health_screen.py

# --- node -----------------------------------------------------------------------------------------
noinst_LTLIBRARIES += libgw_node.la
libgw_node_la_SOURCES = \
	src/node/gatherers.c \
	src/node/health.c \
	src/node/inner.h \
	src/node/island.c \
	src/node/keep.c \
	src/node/node.c src/node/node.h \
	src/node/progress.c \
	src/node/status.c \
	src/node/trouble.c \
	src/node/wave.c \
	src/node/wishes.c \
	src/node/words.c
EXTRA_DIST += src/node/README
NODE_LIBS = libgw_node.la libgw_report.la libgw_swarm.la libgw_board.la libgw_mesh.la libgw_engine.la libgw_trust.la libgw_wire.la libgw_base.la
if HAVE_CHECK
check_PROGRAMS += tests/unit/node
tests_unit_node_SOURCES = tests/unit/node.c tests/unit/unit.h
tests_unit_node_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_node_LDADD = $(NODE_LIBS) $(SODIUM_LIBS) $(CHECK_LIBS)
endif

# --- io/os ----------------------------------------------------------------------------------------
noinst_LTLIBRARIES += libgw_os.la
libgw_os_la_SOURCES = \
	src/io/os/channel.c src/io/os/channel.h \
	src/io/os/clock.c src/io/os/clock.h \
	src/io/os/draft.c \
	src/io/os/fs_os.c src/io/os/fs_os.h \
	src/io/os/guard.c src/io/os/guard.h \
	src/io/os/have.c \
	src/io/os/lock.c src/io/os/lock.h \
	src/io/os/loop.c src/io/os/loop.h \
	src/io/os/memfd.c src/io/os/memfd.h \
	src/io/os/notify.c src/io/os/notify.h \
	src/io/os/object.c \
	src/io/os/pidfd.c src/io/os/pidfd.h \
	src/io/os/pool.c src/io/os/pool.h \
	src/io/os/private.c src/io/os/private.h \
	src/io/os/seqpacket.c src/io/os/seqpacket.h \
	src/io/os/store.c src/io/os/store.h src/io/os/store_impl.h \
	src/io/os/stream.c src/io/os/stream.h \
	src/io/os/thread.c src/io/os/thread.h \
	src/io/os/worker.c src/io/os/worker.h
EXTRA_DIST += src/io/os/README proto/STORE.md

# --- io/zmq ---------------------------------------------------------------------------------------
noinst_LTLIBRARIES += libgw_zmq.la
libgw_zmq_la_SOURCES = \
	src/io/zmq/cipher.c src/io/zmq/cipher.h \
	src/io/zmq/direct.c src/io/zmq/direct.h \
	src/io/zmq/guard.c src/io/zmq/guard.h \
	src/io/zmq/throttle.c src/io/zmq/throttle.h \
	src/io/zmq/inbound.c src/io/zmq/inbound.h \
	src/io/zmq/join.c src/io/zmq/join.h \
	src/io/zmq/net.c src/io/zmq/net.h \
	src/io/zmq/peers.c src/io/zmq/peers.h src/io/zmq/peers_inside.h \
	src/io/zmq/peers_direct.c src/io/zmq/peers_link.c \
	src/io/zmq/pump.c src/io/zmq/pump.h \
	src/io/zmq/tcp.c src/io/zmq/tcp.h \
	src/io/zmq/zap.c src/io/zmq/zap.h
EXTRA_DIST += src/io/zmq/README proto/LANES.md
dist_check_SCRIPTS += tests/py/lanes_ref.py tests/e2e/lanes.py
TESTS += tests/py/lanes_ref.py tests/e2e/lanes.py

# --- io/http --------------------------------------------------------------------------------------
noinst_LTLIBRARIES += libgw_http.la
libgw_http_la_SOURCES = src/io/http/http.c src/io/http/http.h
EXTRA_DIST += src/io/http/README

# --- gpu ------------------------------------------------------------------------------------------
noinst_LTLIBRARIES += libgw_gpu.la
libgw_gpu_la_SOURCES = gpu/cuda.c gpu/cuda.h gpu/driver.c gpu/driver.h gpu/inside.h gpu/kernels.h \
	gpu/lists.c gpu/share.c gpu/tiles.c gpu/windows.c
KERNELS = gpu/decode.cu gpu/device.h gpu/kernels.cu gpu/layout.h gpu/overwrite.cu gpu/warp.h
EXTRA_DIST += gpu/README gpu/emu.h $(KERNELS)
# The kernels travel inside the library, for the architectures that configure found and as PTX for later ones. Host code is
# C.
if HAVE_NVCC
libgw_gpu_la_SOURCES += gpu/image.S
gpu/image.lo: gpu/kernels.fatbin
gpu/kernels.fatbin: $(KERNELS) gpu/kernels.h src/patch/apply.h src/patch/layout.h src/patch/list.h
	$(AM_V_GEN)$(MKDIR_P) gpu && $(NVCC) -fatbin -std=c++17 -I$(top_srcdir)/src -I$(top_srcdir) \
		$(NVCC_TARGETS) -o $@ $(top_srcdir)/gpu/kernels.cu
CLEANFILES += gpu/kernels.fatbin
else
libgw_gpu_la_SOURCES += gpu/image_none.c
endif

# Kernels run on the CPU, by the whole CUDA row over a driver made in the test.
check_PROGRAMS += tests/apply/emulated
tests_apply_emulated_SOURCES = tests/apply/emulated.cc tests/apply/driver.h tests/apply/compare.c tests/apply/compare.h \
	tests/apply/layouts.c tests/apply/layouts.h tests/apply/lists.c tests/apply/lists.h tests/apply/tiles.c tests/apply/tiles.h
tests_apply_emulated_CPPFLAGS = $(AM_CPPFLAGS) -DGW_EMU
tests_apply_emulated_LDADD = libgw_gpu.la libgw_patch.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS)
# The same driver for real processes.
check_LTLIBRARIES += tests/apply/libcuda.la
tests_apply_libcuda_la_SOURCES = tests/apply/libcuda.cc tests/apply/driver.h
tests_apply_libcuda_la_CPPFLAGS = $(AM_CPPFLAGS) -DGW_EMU
tests_apply_libcuda_la_LDFLAGS = $(AM_LDFLAGS) -rpath /nowhere -version-info 1:0:0
check_PROGRAMS += tests/apply/broken_kernels
tests_apply_broken_kernels_SOURCES = tests/apply/broken.cc tests/apply/lists.c tests/apply/lists.h
tests_apply_broken_kernels_CPPFLAGS = $(AM_CPPFLAGS) -DGW_EMU
tests_apply_broken_kernels_LDADD = libgw_patch.la libgw_base.la $(SODIUM_LIBS)
check_PROGRAMS += tests/apply/gpu
tests_apply_gpu_SOURCES = tests/apply/gpu.c tests/apply/compare.c tests/apply/compare.h tests/apply/layouts.c \
	tests/apply/layouts.h tests/apply/lists.c tests/apply/lists.h tests/apply/tiles.c tests/apply/tiles.h
tests_apply_gpu_LDADD = libgw_gpu.la libgw_patch.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS)
noinst_PROGRAMS += tests/bench/commit tests/bench/stage
tests_bench_commit_SOURCES = tests/bench/commit.c tests/bench/clock.c tests/bench/clock.h tests/apply/lists.c tests/apply/lists.h
tests_bench_commit_CPPFLAGS = $(AM_CPPFLAGS) -I$(top_srcdir)/tests
tests_bench_commit_LDADD = libgw_engine.la libgw_os.la libgw_patch.la libgw_trust.la libgw_wire.la libgw_weights.la \
	libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS)
tests_bench_stage_SOURCES = tests/bench/stage.c \
	tests/bench/clock.c tests/bench/clock.h \
	tests/bench/godwit.c tests/bench/godwit.h \
	tests/bench/memfs.c tests/bench/memfs.h \
	tests/bench/pair.c tests/bench/pair.h
tests_bench_stage_LDADD = $(tests_bench_commit_LDADD)
EXTRA_DIST += tests/bench/engine.sh tests/bench/engine_memory.py
bench-engine: tests/bench/commit$(EXEEXT) tests/bench/stage$(EXEEXT) tools/lab/synth$(EXEEXT) tools/godwit$(EXEEXT) \
	tools/demo_engine$(EXEEXT) src/daemon/godwitd$(EXEEXT)
	@top_builddir='$(top_builddir)' $(top_srcdir)/tests/bench/engine.sh
	@top_builddir='$(top_builddir)' $(PYTHON3) $(top_srcdir)/tests/bench/engine_memory.py
.PHONY: bench-engine
# On a device, by hand: make check-gpu, make bench-gpu.
noinst_PROGRAMS += tests/bench/gpu
tests_bench_gpu_SOURCES = tests/bench/gpu.c tests/apply/lists.c tests/apply/lists.h
tests_bench_gpu_CPPFLAGS = $(AM_CPPFLAGS) -I$(top_srcdir)/tests
tests_bench_gpu_LDADD = libgw_gpu.la libgw_patch.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS)
check-gpu: tests/apply/gpu$(EXEEXT)
	$(top_srcdir)/tests/check_gpu.sh tests/apply/gpu$(EXEEXT)
bench-gpu: tests/bench/gpu$(EXEEXT)
	tests/bench/gpu$(EXEEXT)
.PHONY: check-gpu bench-gpu
dist_check_SCRIPTS += tests/check_gpu.sh
dist_check_SCRIPTS += tests/check_kernels.sh
TESTS += tests/check_kernels.sh
EXTRA_DIST += tests/apply/README tests/apply/broken/block_race.cu tests/apply/broken/divergent_barrier.cu \
	tests/apply/broken/divergent_shuffle.cu tests/apply/broken/misaligned_access.cu \
	tests/apply/broken/missing_syncwarp.cu tests/apply/broken/nibble_race.cu \
	tests/apply/broken/outside.cu tests/apply/broken/overrun.cu tests/apply/broken/write_race.cu
# Tests of what devices do, row 0 and the formats that devices read included.
EXTRA_DIST += tests/py/fingerprint_ref.py tests/py/list_ref.py
noinst_PROGRAMS += tests/apply/dump
tests_apply_dump_SOURCES = tests/apply/dump.c tests/apply/lists.c tests/apply/lists.h
tests_apply_dump_LDADD = libgw_patch.la libgw_base.la $(SODIUM_LIBS)
noinst_PROGRAMS += tests/bench/fingerprint
tests_bench_fingerprint_SOURCES = tests/bench/fingerprint.c tests/bench/ceiling.c tests/bench/ceiling.h \
	tests/bench/clock.c tests/bench/clock.h
tests_bench_fingerprint_LDADD = libgw_patch.la libgw_base.la $(SODIUM_LIBS)
bench: bench-fingerprint bench-codec
bench-fingerprint: tests/bench/fingerprint
	tests/bench/fingerprint
.PHONY: bench bench-fingerprint
dist_check_SCRIPTS += tests/check_places.sh
TESTS += tests/check_places.sh

if HAVE_CHECK
check_PROGRAMS += tests/unit/patch_apply tests/unit/patch_list tests/unit/patch_print
tests_unit_patch_apply_SOURCES = tests/unit/patch_apply.c tests/apply/lists.c tests/apply/lists.h
tests_unit_patch_apply_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_patch_apply_LDADD = libgw_patch.la libgw_base.la $(SODIUM_LIBS) $(CHECK_LIBS)
tests_unit_patch_list_SOURCES = tests/unit/patch_list.c tests/apply/lists.c tests/apply/lists.h
tests_unit_patch_list_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_patch_list_LDADD = libgw_patch.la libgw_base.la $(SODIUM_LIBS) $(CHECK_LIBS)
check_PROGRAMS += tests/unit/patch_layout
tests_unit_patch_layout_SOURCES = tests/unit/patch_layout.c tests/unit/patch_layout.h \
	tests/unit/patch_layout_device.c tests/unit/patch_layout_worked.c
tests_unit_patch_layout_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_patch_layout_LDADD = libgw_os.la libgw_patch.la libgw_base.la $(SODIUM_LIBS) $(CHECK_LIBS)
tests_unit_patch_print_SOURCES = tests/unit/patch_print.c
tests_unit_patch_print_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_patch_print_LDADD = libgw_patch.la libgw_base.la $(SODIUM_LIBS) $(CHECK_LIBS)
endif

# --- lib: libgodwit.so ----------------------------------------------------------------------------
lib_LTLIBRARIES += libgodwit.la
include_HEADERS = src/lib/godwit.h
pkgconfigdir = $(libdir)/pkgconfig
pkgconfig_DATA = src/lib/godwit.pc
libgodwit_la_SOURCES = src/lib/device.c src/lib/engine.c src/lib/godwit.h src/lib/link.c src/lib/object.h src/lib/reader.c \
	src/lib/publisher.c src/lib/publisher.h src/lib/publisher_link.c src/lib/publisher_project.c src/lib/publisher_put.c
libgodwit_la_LIBADD = libgw_engine.la libgw_gpu.la libgw_os.la libgw_patch.la libgw_trust.la libgw_wire.la libgw_weights.la \
	libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS)
libgodwit_la_LDFLAGS = $(AM_LDFLAGS) -version-info 0:0:0 -export-symbols-regex '^godwit_'
if !SANITIZED
# A sanitizer's own symbols come from the program.
libgodwit_la_LDFLAGS += -Wl,-z,defs
endif
EXTRA_DIST += src/lib/README

# --- daemon ---------------------------------------------------------------------------------------
noinst_LTLIBRARIES += libgw_daemon.la
libgw_daemon_la_LIBADD = libgw_config.la
libgw_daemon_la_SOURCES = \
	src/daemon/adapters.c src/daemon/adapters.h src/daemon/adapters_engine.c src/daemon/adapters_engine.h \
	src/daemon/alone.c src/daemon/alone.h \
	src/daemon/attach.c src/daemon/attach.h src/daemon/attach_inside.h \
	src/daemon/attach_act.c \
	src/daemon/attach_conn.c \
	src/daemon/attach_job.c \
	src/daemon/attach_memory.c \
	src/daemon/confine.c src/daemon/confine.h src/daemon/syscalls.def \
	src/daemon/control.c src/daemon/control.h \
	src/daemon/core.c src/daemon/core.h \
	src/daemon/engine_requests.c src/daemon/engine_requests.h \
	src/daemon/engines.c src/daemon/engines.h \
	src/daemon/folders.c src/daemon/folders.h \
	src/daemon/format.c src/daemon/format.h \
	src/daemon/gate.c src/daemon/gate.h src/daemon/gate_inside.h \
	src/daemon/gate_adapter.c \
	src/daemon/gate_client.c \
	src/daemon/gate_control.c \
	src/daemon/gate_engine.c \
	src/daemon/gate_listen.c \
	src/daemon/gate_metrics.c \
	src/daemon/gate_own.c \
	src/daemon/gate_reply.c \
	src/daemon/gate_request.c \
	src/daemon/gate_rules.c \
	src/daemon/gate_socket.c src/daemon/gate_socket.h \
	src/daemon/gate_versioned.c \
	src/daemon/gates.c src/daemon/gates.h \
	src/daemon/history.c src/daemon/history.h \
	src/daemon/held.c src/daemon/held.h \
	src/daemon/identity.c src/daemon/identity.h \
	src/daemon/inventory.c src/daemon/inventory.h \
	src/daemon/island.c src/daemon/island.h src/daemon/island_flip.c src/daemon/island_inside.h \
	src/daemon/island_gates.c src/daemon/island_load.c src/daemon/island_report.c src/daemon/island_steps.c \
	src/daemon/links.c src/daemon/links.h \
	src/daemon/local.c src/daemon/local.h \
	src/daemon/members.c src/daemon/members.h \
	src/daemon/metrics.c src/daemon/metrics.def src/daemon/metrics.h \
	src/daemon/metrics_host.c src/daemon/metrics_host.h \
	src/daemon/mirror.c src/daemon/mirror.h src/daemon/mirror_inside.h src/daemon/mirror_work.c \
	src/daemon/monitor.c src/daemon/monitor.h \
	src/daemon/notices.c src/daemon/notices.h \
	src/daemon/objects.c src/daemon/objects.h \
	src/daemon/page.c src/daemon/page.h \
	src/daemon/publish.c src/daemon/publish.h src/daemon/publish_inside.h \
	src/daemon/publish_adapter.c src/daemon/publish_adapter.h \
	src/daemon/publish_begin.c \
	src/daemon/publish_job.c src/daemon/publish_job.h \
	src/daemon/publish_mirror.c src/daemon/publish_mirror.h \
	src/daemon/publish_record.c src/daemon/publish_record.h \
	src/daemon/publish_shorten.c \
	src/daemon/publish_source.c src/daemon/publish_source.h \
	src/daemon/publish_way.c src/daemon/publish_way.h \
	src/daemon/reader.c src/daemon/reader.h \
	src/daemon/release.c src/daemon/release.h \
	src/daemon/requests.c src/daemon/requests.h \
	src/daemon/scrub.c src/daemon/scrub.h \
	src/daemon/seed_requests.c src/daemon/seed_requests.h \
	src/daemon/server.c src/daemon/server.h \
	src/daemon/service.c src/daemon/service.h \
	src/daemon/shortcuts.c src/daemon/shortcuts.h \
	src/daemon/sink.h \
	src/daemon/slots.c src/daemon/slots.h \
	src/daemon/tally.c src/daemon/tally.h \
	src/daemon/trainers.c src/daemon/trainers.h src/daemon/trainers_inside.h \
	src/daemon/trainers_base.c src/daemon/trainers_rank.c src/daemon/trainers_round.c \
	src/daemon/surveys.c src/daemon/surveys.h \
	src/daemon/status_line.c src/daemon/status_line.h \
	src/daemon/trim.c src/daemon/trim.h \
	src/daemon/start.c \
	src/daemon/upkeep.c src/daemon/upkeep.h \
	src/daemon/verify.c src/daemon/verify.h \
	src/daemon/versions.c src/daemon/versions.h \
	src/daemon/web.c src/daemon/web.h
EXTRA_DIST += src/daemon/README proto/MONITOR.md

PAGE = src/daemon/page/embed.sh src/daemon/page/map.js src/daemon/page/page.css src/daemon/page/page.html \
	src/daemon/page/page.js src/daemon/page/parts.js src/daemon/page/versions.js
nodist_libgw_daemon_la_SOURCES = src/daemon/page_text.c
src/daemon/page_text.c: $(PAGE)
	$(AM_V_GEN)$(MKDIR_P) src/daemon && $(SHELL) $(srcdir)/src/daemon/page/embed.sh $(srcdir)/src/daemon/page >$@.new && mv $@.new $@
CLEANFILES += src/daemon/page_text.c screenshots/*.png
EXTRA_DIST += $(PAGE) src/daemon/page/README tests/e2e/browser.py tests/e2e/monitored.py
dist_check_SCRIPTS += tests/e2e/monitor.py tests/e2e/page.py
TESTS += tests/e2e/monitor.py tests/e2e/page.py

# A gate without a mesh, for tests and the benchmark.
noinst_PROGRAMS += tests/probe/gate
tests_probe_gate_SOURCES = tests/probe/gate.c
tests_probe_gate_LDADD = libgw_daemon.la libgw_gate.la libgw_os.la libgw_weights.la libgw_base.la

sbin_PROGRAMS += src/daemon/godwitd
src_daemon_godwitd_SOURCES = src/daemon/godwitd.c src/daemon/options.def
src_daemon_godwitd_LDADD = libgw_daemon.la libgw_export.la libgw_gate.la libgw_node.la libgw_report.la libgw_mesh.la libgw_swarm.la libgw_board.la libgw_engine.la \
	libgw_zmq.la libgw_http.la libgw_gpu.la libgw_os.la libgw_patch.la libgw_trust.la libgw_wire.la libgw_weights.la libgw_base.la \
	$(ZMQ_LIBS) $(CURL_LIBS) $(INIH_LIBS) $(SODIUM_LIBS) $(ZSTD_LIBS)

DAEMON_LIBS = libgw_daemon.la libgw_export.la libgw_gate.la libgw_node.la libgw_report.la libgw_mesh.la libgw_swarm.la libgw_board.la libgw_engine.la libgw_zmq.la \
	libgw_http.la libgw_gpu.la libgw_os.la libgw_patch.la libgw_trust.la libgw_wire.la libgw_weights.la libgw_base.la $(ZMQ_LIBS) \
	$(CURL_LIBS) $(INIH_LIBS) $(SODIUM_LIBS) $(ZSTD_LIBS) $(MSGPACK_LIBS)
if HAVE_CHECK
check_PROGRAMS += tests/unit/config
tests_unit_config_SOURCES = tests/unit/config.c
tests_unit_config_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_config_LDADD = libgw_config.la libgw_trust.la libgw_base.la $(INIH_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/unit/privileges
tests_unit_privileges_SOURCES = tests/unit/privileges.c tests/unit/os.h tests/unit/unit.h
tests_unit_privileges_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_privileges_LDADD = libgw_daemon.la libgw_os.la libgw_trust.la libgw_wire.la libgw_base.la $(SODIUM_LIBS) $(CHECK_LIBS)

DAEMON_WORLD = tests/unit/daemon_world.c tests/unit/daemon_world.h tests/unit/model.c tests/unit/model.h \
	tests/unit/os.h tests/unit/trust_fixture.c tests/unit/trust_fixture.h tests/unit/unit.h
check_PROGRAMS += tests/unit/daemon
tests_unit_daemon_SOURCES = tests/unit/daemon.c tests/unit/daemon.h tests/unit/daemon_core.c \
	tests/unit/daemon_identity.c tests/unit/daemon_objects.c tests/unit/daemon_publish.c tests/unit/daemon_verify.c \
	tests/unit/daemon_versions.c $(DAEMON_WORLD)
tests_unit_daemon_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_daemon_LDADD = $(DAEMON_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/unit/proxy
tests_unit_proxy_SOURCES = tests/unit/proxy.c tests/unit/proxy.h tests/unit/proxy_noise.c tests/unit/proxy_versioned.c tests/unit/proxy_world.c \
	tests/unit/proxy_world.h tests/unit/unit.h
tests_unit_proxy_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_proxy_LDADD = libgw_daemon.la libgw_gate.la libgw_os.la libgw_weights.la libgw_base.la $(CHECK_LIBS)

check_PROGRAMS += tests/unit/web
tests_unit_web_SOURCES = tests/unit/web.c tests/unit/unit.h
tests_unit_web_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_web_LDADD = libgw_daemon.la libgw_gate.la libgw_os.la libgw_base.la $(CHECK_LIBS)

check_PROGRAMS += tests/unit/gates
tests_unit_gates_SOURCES = tests/unit/gates.c tests/unit/proxy_world.c tests/unit/proxy_world.h tests/unit/unit.h
tests_unit_gates_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_gates_LDADD = $(DAEMON_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/unit/island
tests_unit_island_SOURCES = tests/unit/island.c tests/unit/unit.h
tests_unit_island_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_island_LDADD = $(DAEMON_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/crash/publish
tests_crash_publish_SOURCES = tests/crash/publish.c tests/crash/mirror_check.c tests/crash/mirror_check.h $(CRASH_FS) $(DAEMON_WORLD)
tests_crash_publish_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_crash_publish_LDADD = $(DAEMON_LIBS) $(CHECK_LIBS)

CRASH_HOST = tests/crash/host.c tests/crash/host.h tests/crash/clock.c tests/crash/clock.h \
	tests/crash/mirror_check.c tests/crash/mirror_check.h $(CRASH_FS) $(DAEMON_WORLD)
check_PROGRAMS += tests/crash/whole
tests_crash_whole_SOURCES = tests/crash/whole.c $(CRASH_HOST)
tests_crash_whole_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_crash_whole_LDADD = $(DAEMON_LIBS) $(CHECK_LIBS)
check_PROGRAMS += tests/crash/harm
tests_crash_harm_SOURCES = tests/crash/harm.c $(CRASH_HOST)
tests_crash_harm_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_crash_harm_LDADD = $(DAEMON_LIBS) $(CHECK_LIBS)
check_PROGRAMS += tests/crash/clocks
tests_crash_clocks_SOURCES = tests/crash/clocks.c $(CRASH_HOST)
tests_crash_clocks_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_crash_clocks_LDADD = $(DAEMON_LIBS) $(CHECK_LIBS)
check_PROGRAMS += tests/crash/fetch
tests_crash_fetch_SOURCES = tests/crash/fetch.c $(CRASH_HOST)
tests_crash_fetch_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_crash_fetch_LDADD = $(DAEMON_LIBS) $(CHECK_LIBS)
check_PROGRAMS += tests/crash/folders
tests_crash_folders_SOURCES = tests/crash/folders.c $(CRASH_FS) $(DAEMON_WORLD)
tests_crash_folders_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_crash_folders_LDADD = $(DAEMON_LIBS) $(CHECK_LIBS)
endif
check_PROGRAMS += tests/fuzz/config tests/fuzz/state
tests_fuzz_config_SOURCES = tests/fuzz/config.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_config_LDADD = libgw_config.la libgw_trust.la libgw_base.la $(INIH_LIBS)
tests_fuzz_state_SOURCES = tests/fuzz/state.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_state_LDADD = $(DAEMON_LIBS)
EXTRA_DIST += tests/fuzz/config.hex tests/fuzz/config.dict tests/fuzz/state.hex
check_PROGRAMS += tests/fuzz/fresh tests/fuzz/mirror
tests_fuzz_fresh_SOURCES = tests/fuzz/fresh.c tests/fuzz/replay.c tests/fuzz/fuzz.h $(CRASH_FS)
tests_fuzz_fresh_LDADD = libgw_os.la libgw_trust.la libgw_base.la $(SODIUM_LIBS)
tests_fuzz_mirror_SOURCES = tests/fuzz/mirror.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_mirror_LDADD = $(DAEMON_LIBS)
EXTRA_DIST += tests/fuzz/fresh.hex tests/fuzz/mirror.hex tests/fuzz/mirror.dict
check_PROGRAMS += tests/fuzz/lane
tests_fuzz_lane_SOURCES = tests/fuzz/lane.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_lane_LDADD = libgw_zmq.la libgw_base.la $(SODIUM_LIBS)
EXTRA_DIST += tests/fuzz/lane.hex

# --- tools: the godwit command --------------------------------------------------------------------
bin_PROGRAMS += tools/godwit
tools_godwit_SOURCES = tools/godwit.c tools/exits.def $(VERBS)
VERBS = tools/commands.c tools/cmd.c tools/cmd.h tools/commands.def \
	tools/cmd_apply.c tools/cmd_diff.c tools/cmd_drain.c \
	tools/cmd_engine.c tools/cmd_fingerprint.c tools/cmd_fold.c tools/cmd_health.c \
	tools/cmd_inspect.c tools/cmd_seed.c tools/cmd_status.c \
	tools/control.c tools/control.h \
	tools/manifest_report.c tools/manifest_report.h \
	tools/patch_report.c tools/patch_report.h \
	tools/cmd_keygen.c \
	tools/cmd_members.c tools/members.c tools/members.h \
	tools/cmd_mesh.c \
	tools/cmd_config.c tools/settings.h \
	tools/cmd_bugreport.c tools/redact.c tools/redact.h \
	tools/cmd_doctor.c tools/doctor.def tools/doctor.h tools/doctor_engines.c tools/doctor_keys.c tools/doctor_ports.c \
	tools/doctor_regions.c tools/doctor_system.c \
	tools/cmd_project.c \
	tools/cmd_rotate.c \
	tools/cmd_seed_status.c tools/cmd_seed_watch.c tools/seed.h tools/preset.c tools/preset.h \
	tools/cmd_ledger.c tools/health_table.c tools/health_table.h tools/survey.c tools/survey.h \
	tools/screen.c tools/screen.h tools/sheet.c tools/sheet.h \
	tools/cmd_wait.c \
	tools/cmd_sign.c \
	tools/cmd_study.c tools/study.h tools/study_count.c tools/study_floats.c tools/study_plot.c tools/study_report.c \
	tools/cmd_verify.c tools/verify.h tools/verify_checkpoint.c \
	tools/records.c tools/records.h
tools_godwit_LDADD = libgw_config.la $(INIH_LIBS) \
	libgw_report.la libgw_os.la libgw_export.la libgw_patch.la libgw_weights.la libgw_trust.la libgw_wire.la libgw_base.la \
	$(JANSSON_LIBS) $(SODIUM_LIBS) $(ZSTD_LIBS) $(MSGPACK_LIBS) -lm

FAULTY = $(AM_LDFLAGS) -Wl,--wrap=gw_clock_wall_ns,--wrap=adjtimex,--wrap=statfs
noinst_PROGRAMS += tests/probe/godwit tests/probe/godwitd
tests_probe_godwit_SOURCES = tests/probe/faulty.c $(tools_godwit_SOURCES)
tests_probe_godwit_LDADD = $(tools_godwit_LDADD)
tests_probe_godwit_LDFLAGS = $(FAULTY)
tests_probe_godwitd_SOURCES = tests/probe/faulty.c $(src_daemon_godwitd_SOURCES)
tests_probe_godwitd_LDADD = $(src_daemon_godwitd_LDADD)
tests_probe_godwitd_LDFLAGS = $(FAULTY)
dist_check_SCRIPTS += tests/e2e/bugreport.py tests/e2e/doctor.py
TESTS += tests/e2e/bugreport.py tests/e2e/doctor.py

# Manual pages. Which there are follows from the tables, so they are installed by pattern.
MANUAL = $(srcdir)/tools/man/verbs.md $(srcdir)/tools/man/pages.md $(srcdir)/proto/*.md
EXTRA_DIST += tools/man/README tools/man/pages.md tools/man/verbs.md contrib/completions/README
dist_check_SCRIPTS += tests/e2e/config.py tests/py/check_manual.py
TESTS += tests/e2e/config.py tests/py/check_manual.py
CLEANFILES += man/*
if NATIVE
noinst_PROGRAMS += tools/man/mkman
tools_man_mkman_SOURCES = tools/man/markdown.c tools/man/mkman.c tools/man/remedies.def tools/man/roff.c tools/man/roff.h \
	tools/man/tables.c tools/man/tables.h $(VERBS)
tools_man_mkman_LDADD = $(tools_godwit_LDADD)
noinst_DATA = man/made
endif
man/made: tools/man/mkman$(EXEEXT) $(MANUAL)
	$(AM_V_GEN)rm -rf man && $(MKDIR_P) man && tools/man/mkman man $(MANUAL) && touch $@
completiondir = $(datadir)/bash-completion/completions
dist_completion_DATA = contrib/completions/godwit
install-data-local: $(noinst_DATA)
	for s in 1 5 7 8; do [ -f man/made ] || break; \
		$(MKDIR_P) "$(DESTDIR)$(mandir)/man$$s" && $(INSTALL_DATA) man/*.$$s "$(DESTDIR)$(mandir)/man$$s" || exit; done
	$(MKDIR_P) "$(DESTDIR)$(completiondir)" && ln -sf godwit "$(DESTDIR)$(completiondir)/godwitd"
uninstall-local: $(noinst_DATA)
	for p in man/*.[1578]; do rm -f "$(DESTDIR)$(mandir)/man$${p##*.}/$${p#man/}"; done
	rm -f "$(DESTDIR)$(completiondir)/godwitd"

# Holds weights and computes with them, for tests and the quickstart. As engines do, it uses the shared library.
noinst_PROGRAMS += tools/demo_engine
tools_demo_engine_SOURCES = tools/demo_engine.c tools/demo_device.c tools/demo_device.h tools/demo_model.c tools/demo_model.h
tools_demo_engine_LDADD = libgodwit.la libgw_os.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) -lm
dist_check_SCRIPTS += tests/e2e/device.py tests/e2e/engine.py tests/e2e/engine_lies.py
TESTS += tests/e2e/device.py tests/e2e/engine.py tests/e2e/engine_lies.py
EXTRA_DIST += tests/e2e/README tests/e2e/host.py

# An engine that speaks HTTP, for the gate, and load for it.
noinst_PROGRAMS += tests/gate/engine tests/gate/load
tests_gate_engine_SOURCES = tests/gate/engine.c tests/gate/engine.h tests/gate/engine_conn.c tests/gate/engine_control.c \
	tests/gate/engine_lora.c \
	tests/gate/engine_reply.c tests/gate/engine_weights.c tools/demo_device.c tools/demo_device.h tools/demo_model.c \
	tools/demo_model.h
tests_gate_engine_LDADD = libgodwit.la libgw_os.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) -lm
tests_gate_load_SOURCES = tests/gate/load.c tests/gate/reply.c tests/gate/reply.h tests/gate/usage.c tests/gate/usage.h
EXTRA_DIST += tests/gate/README tests/gate/client.py tests/gate/load.py tests/gate/parts.py tests/gate/versions.py \
	tests/gate/whole.py tests/bench/gate.py tests/bench/gate_commit.py
dist_check_SCRIPTS += tests/e2e/gate.py tests/e2e/gate_island.py tests/e2e/gate_mesh.py tests/e2e/gates.py
TESTS += tests/e2e/gate.py tests/e2e/gate_island.py tests/e2e/gate_mesh.py tests/e2e/gates.py
bench-gate: all
	@$(AM_TESTS_ENVIRONMENT) $(PYTHON3) $(top_srcdir)/tests/bench/gate.py
	@$(AM_TESTS_ENVIRONMENT) $(PYTHON3) $(top_srcdir)/tests/bench/gate_commit.py
.PHONY: bench-gate

# The daemon with pieces sealed once, for bench-swarm.
noinst_PROGRAMS += tests/bench/sealed
tests_bench_sealed_SOURCES = tests/bench/sealed.c $(src_daemon_godwitd_SOURCES)
tests_bench_sealed_LDADD = $(src_daemon_godwitd_LDADD)
tests_bench_sealed_LDFLAGS = -Wl,--wrap=gw_draft_file,--wrap=gw_piece_bytes_for,--wrap=gw_object_put \
	-Wl,--wrap=gw_peers_new,--wrap=gw_peers_send,--wrap=gw_cipher_encrypt,--wrap=gw_cipher_decrypt

# From one host to another, and what that takes bare.
noinst_PROGRAMS += tests/bench/carry
tests_bench_carry_SOURCES = tests/bench/carry.c tests/bench/clock.c tests/bench/clock.h
tests_bench_carry_LDADD = $(ZMQ_LIBS) $(SODIUM_LIBS)
EXTRA_DIST += tests/bench/carry.py
bench-carry: all
	@$(AM_TESTS_ENVIRONMENT) $(PYTHON3) $(top_srcdir)/tests/bench/carry.py
.PHONY: bench-carry
noinst_PROGRAMS += tests/bench/crowd
tests_bench_crowd_SOURCES = tests/bench/crowd.c tests/unit/crowd.c tests/unit/crowd.h
tests_bench_crowd_LDADD = libgw_os.la libgw_base.la
EXTRA_DIST += tests/bench/crowd.py
bench-crowd: all
	@$(AM_TESTS_ENVIRONMENT) $(PYTHON3) $(top_srcdir)/tests/bench/crowd.py
.PHONY: bench-crowd

# An admitted member that lies, floods and sends noise.
noinst_PROGRAMS += tests/e2e/hostile_peer
tests_e2e_hostile_peer_SOURCES = tests/e2e/hostile_peer.c tests/unit/wire_random.c tests/unit/wire_random.h
tests_e2e_hostile_peer_LDADD = libgw_zmq.la libgw_os.la libgw_trust.la libgw_wire.la libgw_base.la $(ZMQ_LIBS) \
	$(MSGPACK_LIBS) $(SODIUM_LIBS)
dist_check_SCRIPTS += tests/e2e/hostile_peer.py tests/e2e/local.py tests/e2e/policies.py tests/e2e/slow.py tests/e2e/trust.py
TESTS += tests/e2e/hostile_peer.py tests/e2e/local.py tests/e2e/policies.py tests/e2e/slow.py tests/e2e/trust.py

noinst_PROGRAMS += tools/lab/forward
tools_lab_forward_SOURCES = tools/lab/forward.c
noinst_PROGRAMS += tools/lab/wan/delay
tools_lab_wan_delay_SOURCES = tools/lab/wan/delay.c
EXTRA_DIST += tools/lab/wan/__init__.py tools/lab/wan/lab.py tools/lab/wan/regions.py \
	tools/lab/wan/rivals.py tools/lab/wan/torrent.py tests/bench/swarm.py
dist_check_SCRIPTS += tests/e2e/borders.py
TESTS += tests/e2e/borders.py
bench-swarm: all
	@$(AM_TESTS_ENVIRONMENT) $(PYTHON3) $(top_srcdir)/tests/bench/swarm.py
.PHONY: bench-swarm

EXTRA_DIST += tools/lint tools/mypy.ini tools/ruff.toml
EXTRA_DIST += tools/README tools/check tools/packages.sh tools/quickstart tools/lab/demo.py tools/lab/fleet.py \
	tools/lab/front.py tools/lab/gated.py tools/lab/mainjob.py tools/lab/mesh.py tools/lab/noise.py tools/lab/procs.py tools/lab/story.py

# --- contrib --------------------------------------------------------------------------------------
systemdunitdir = $(prefix)/lib/systemd/system
sysusersdir = $(prefix)/lib/sysusers.d
tmpfilesdir = $(prefix)/lib/tmpfiles.d
dist_systemdunit_DATA = contrib/systemd/godwitd.service contrib/systemd/godwit-sign.service
dist_sysusers_DATA = contrib/systemd/sysusers.d/godwit.conf
dist_tmpfiles_DATA = contrib/systemd/tmpfiles.d/godwit.conf
dist_pkgdata_DATA = contrib/systemd/gpu.conf
dist_doc_DATA = README
install-data-hook:
	cd '$(DESTDIR)$(systemdunitdir)' && sed -i 's|=/usr/sbin/|=$(sbindir)/|; s|=/usr/bin/|=$(bindir)/|' godwitd.service godwit-sign.service
dist_check_SCRIPTS += contrib/systemd/test_figures.py contrib/systemd/test_boot.sh
TESTS += contrib/systemd/test_figures.py contrib/systemd/test_boot.sh
EXTRA_DIST += contrib/systemd/README
EXTRA_DIST += tests/install/README tests/install/enter.sh tests/install/root.sh tests/install/walk.sh
dist_check_SCRIPTS += tests/e2e/readme.py
TESTS += tests/e2e/readme.py
check-walk:
	$(AM_TESTS_ENVIRONMENT) $(srcdir)/tests/install/walk.sh
EXTRA_DIST += contrib/debian tests/install/installed.sh tests/install/packages.sh
check-packages: dist
	$(AM_TESTS_ENVIRONMENT) $(srcdir)/tests/install/packages.sh $(distdir).tar.xz
EXTRA_DIST += .dockerignore contrib/container/Containerfile contrib/container/README contrib/container/island.yaml
dist_check_SCRIPTS += contrib/container/test_pod.py tests/install/container.sh
TESTS += contrib/container/test_pod.py
check-container: dist $(LAB_TOOLS)
	$(AM_TESTS_ENVIRONMENT) $(srcdir)/tests/install/container.sh $(distdir).tar.xz
check-long: check-walk check-packages check-container
.PHONY: check-walk check-packages check-container
EXTRA_DIST += contrib/README contrib/python/README contrib/python/example.py contrib/python/godwit/__init__.py \
	contrib/python/godwit/errors.py contrib/python/godwit/library.py contrib/python/godwit/publisher.py contrib/python/godwit/tensors.py contrib/python/godwit_client.py
dist_check_SCRIPTS += contrib/python/test_client.py contrib/python/test_godwit.py contrib/python/test_openai.py tests/e2e/draft.py
dist_check_SCRIPTS += tests/e2e/following.py
TESTS += contrib/python/test_client.py contrib/python/test_openai.py
EXTRA_DIST += contrib/monitoring/README contrib/monitoring/alerts.yml contrib/monitoring/alerts_test.yml \
	contrib/monitoring/dashboard.json contrib/monitoring/prometheus.yml contrib/monitoring/targets.yml
dist_check_SCRIPTS += contrib/monitoring/test_prometheus.py
check-long: check-monitoring
check-monitoring: $(LAB_TOOLS) tests/gate/engine$(EXEEXT)
	$(AM_TESTS_ENVIRONMENT) $(srcdir)/contrib/monitoring/test_prometheus.py
.PHONY: check-monitoring

EXTRA_DIST += contrib/gate/README contrib/gate/envoy.yaml contrib/gate/haproxy.cfg contrib/gate/nginx.conf
dist_check_SCRIPTS += contrib/gate/test_proxies.py contrib/gate/test_routers.py
TESTS += contrib/gate/test_proxies.py
# By hand: they come from PyPI.
check-routers: tests/probe/gate$(EXEEXT) tests/gate/engine$(EXEEXT)
	$(AM_TESTS_ENVIRONMENT) $(srcdir)/contrib/gate/test_routers.py
.PHONY: check-routers
distclean-local:
	rm -rf older proxies roots study-runs venv-openai venv-routers venv-trainers
if !SANITIZED
# A plain Python cannot load an instrumented library.
TESTS += contrib/python/test_godwit.py tests/e2e/draft.py tests/e2e/following.py
TESTS += tests/e2e/put.py tests/e2e/put_bad.py tests/e2e/put_projected.py tests/e2e/full.py
endif
dist_check_SCRIPTS += tests/e2e/put.py tests/e2e/put_bad.py tests/e2e/put_projected.py tests/e2e/full.py
EXTRA_DIST += proto/PUBLISH.md tests/bench/publish.py tests/e2e/putting.py
check_LTLIBRARIES += tests/bench/ceiling.la
tests_bench_ceiling_la_SOURCES = tests/bench/ceiling.c tests/bench/ceiling.h tests/bench/clock.c tests/bench/clock.h
tests_bench_ceiling_la_CFLAGS = $(AM_CFLAGS) -O3
tests_bench_ceiling_la_LDFLAGS = $(AM_LDFLAGS) -rpath /nowhere -module -avoid-version
LAB_TOOLS = src/daemon/godwitd$(EXEEXT) tools/godwit$(EXEEXT) tools/demo_engine$(EXEEXT) tools/lab/forward$(EXEEXT) \
	tools/lab/synth$(EXEEXT)
bench-publish: $(LAB_TOOLS) tests/bench/ceiling.la
	@$(AM_TESTS_ENVIRONMENT) $(PYTHON3) $(top_srcdir)/tests/bench/publish.py
.PHONY: bench-publish
noinst_PROGRAMS += tests/bench/members
tests_bench_members_SOURCES = tests/bench/members.c
tests_bench_members_LDADD = libgw_zmq.la libgw_os.la libgw_trust.la libgw_wire.la libgw_base.la $(ZMQ_LIBS) $(SODIUM_LIBS)
EXTRA_DIST += tests/bench/daemon.py
bench-daemon: $(LAB_TOOLS) tests/bench/members$(EXEEXT)
	@$(AM_TESTS_ENVIRONMENT) $(PYTHON3) $(top_srcdir)/tests/bench/daemon.py
.PHONY: bench-daemon
dist_check_SCRIPTS += tests/e2e/history.py
TESTS += tests/e2e/history.py
dist_check_SCRIPTS += tests/e2e/state.py tests/e2e/upgrade.py
TESTS += tests/e2e/state.py
EXTRA_DIST += proto/UPGRADE.md tests/data/state-1.tar.xz
check-upgrade: $(LAB_TOOLS)
	$(AM_TESTS_ENVIRONMENT) OLD='$(OLD)' $(srcdir)/tests/e2e/upgrade.py
check-long: check-upgrade
.PHONY: check-upgrade

EXTRA_DIST += contrib/engines/README contrib/engines/pyproject.toml contrib/engines/venv.sh \
	contrib/engines/godwit_engines/__init__.py contrib/engines/godwit_engines/disk.py \
	contrib/engines/godwit_engines/geometry.py contrib/engines/godwit_engines/loading.py \
	contrib/engines/godwit_engines/moves.py contrib/engines/godwit_engines/placement.py contrib/engines/godwit_engines/py.typed \
	contrib/engines/godwit_engines/recorder.py contrib/engines/godwit_engines/routes.py \
	contrib/engines/godwit_engines/sglang_adapter.py contrib/engines/godwit_engines/sglang_control.py \
	contrib/engines/godwit_engines/sglang_internals.py \
	contrib/engines/godwit_engines/sglang_plugin.py contrib/engines/godwit_engines/turns.py \
	contrib/engines/godwit_engines/versions.py contrib/engines/godwit_engines/vllm_adapter.py \
	contrib/engines/godwit_engines/vllm_control.py contrib/engines/godwit_engines/vllm_plugin.py \
	contrib/engines/godwit_engines/vllm_prefixes.py contrib/engines/godwit_engines/caches.py \
	contrib/engines/godwit_engines/checkpoint.py contrib/engines/godwit_engines/groups.py \
	contrib/engines/godwit_engines/host_copies.py contrib/engines/godwit_engines/lineage.py \
	contrib/engines/godwit_engines/models.py contrib/engines/godwit_engines/notices.py \
	contrib/engines/godwit_engines/reachable.py contrib/engines/godwit_engines/selftest.py \
	contrib/engines/godwit_engines/session.py contrib/engines/godwit_engines/sorting.py \
	contrib/engines/godwit_engines/unloaded.py contrib/engines/godwit_engines/vllm_core.py \
	contrib/engines/tests/bench_vllm.py contrib/engines/tests/serve_vllm.py contrib/engines/tests/served.py \
	contrib/engines/tests/sharded.py contrib/engines/tests/test_gate.py \
	contrib/engines/tests/small.py contrib/engines/tests/stubs/sgl_kernel.py contrib/engines/tests/test_recorder.py contrib/engines/tests/test_routes.py \
	contrib/engines/tests/test_sglang.py contrib/engines/tests/test_sharded.py contrib/engines/tests/test_vllm.py \
	contrib/engines/tests/toy.py contrib/engines/tests/test_updates.py contrib/engines/tests/test_following.py \
	contrib/engines/tests/workers.py contrib/engines/tests/zoo.py contrib/engines/tests/zoo_cases.py \
	contrib/engines/tests/test_zoo.py contrib/engines/tests/engines.py contrib/engines/tests/forkserver.py \
	contrib/engines/tests/probe/__init__.py contrib/engines/tests/probe/batch_kernels.py \
	contrib/engines/tests/probe/for_sglang.py contrib/engines/tests/probe/for_vllm.py contrib/engines/tests/probe/report.py \
	contrib/engines/tests/probe/torch_kernels.py contrib/engines/tests/probe/walk.py
dist_check_SCRIPTS += contrib/engines/tests/test_plain.py
TESTS += contrib/engines/tests/test_plain.py
# By hand: needs PyTorch, vLLM and SGLang, which are fetched where VENV has none.
VENV = $(abs_top_builddir)/venv-engines
ENGINE_TESTS = test_routes test_gate test_recorder test_sharded test_updates test_following test_vllm test_sglang test_zoo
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
EXTRA_DIST += contrib/engines/tests/test_real_model.py contrib/engines/tests/real_steps.py
.PHONY: check-real-model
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
bench-engines: all $(VENV)/ready
	for b in bench_moe bench_attach bench_vllm; do \
		$(AM_TESTS_ENVIRONMENT) '$(VENV)/bin/python' $(srcdir)/contrib/engines/tests/$$b.py || exit 1; \
	done
EXTRA_DIST += contrib/engines/tests/bench_moe.py contrib/engines/tests/bench_attach.py contrib/engines/tests/load_timer.py
CLEANFILES += zoo.json zoo-release-*.json engine-cache/*.json
.PHONY: check-engines check-engine-releases bench-engines
EXTRA_DIST += tests/py/check_quantisers.py contrib/engines/tests/test_projected.py
check-quantisers: tools/godwit $(VENV)/ready
	$(AM_TESTS_ENVIRONMENT) '$(VENV)/bin/python' $(srcdir)/tests/py/check_quantisers.py
	for e in vllm sglang; do \
		$(AM_TESTS_ENVIRONMENT) '$(VENV)/bin/python' $(srcdir)/contrib/engines/tests/test_projected.py $$e || exit 1; \
	done
.PHONY: check-quantisers
EXTRA_DIST += tools/lab/study.py tools/lab/study_svg.py tools/lab/train.py
EXTRA_DIST += tests/bench/STUDY.md tests/bench/study.svg tests/bench/study_run.svg
study-runs/runs.json: tools/lab/train.py $(VENV)/ready
	'$(VENV)/bin/python' $(srcdir)/tools/lab/train.py study-runs
study: tools/godwit study-runs/runs.json
	$(PYTHON3) -B $(srcdir)/tools/lab/study.py tools/godwit study-runs $(srcdir)/tests/bench
.PHONY: study

EXTRA_DIST += contrib/trainers/README contrib/trainers/grpo.py contrib/trainers/packages.txt contrib/trainers/pyproject.toml \
	contrib/trainers/godwit_trainers/__init__.py contrib/trainers/godwit_trainers/common.py \
	contrib/trainers/godwit_trainers/fsdp.py contrib/trainers/godwit_trainers/slime.py \
	contrib/trainers/godwit_trainers/trl.py contrib/trainers/godwit_trainers/verl.py contrib/trainers/tests/test_hooks.py
# By hand. TRL and verl lie beside VENV, since engines behave otherwise where they find Ray.
venv-trainers/ready: contrib/trainers/packages.txt $(VENV)/ready
	rm -rf venv-trainers
	'$(VENV)/bin/pip' --quiet --disable-pip-version-check install --no-deps --no-compile --target venv-trainers \
		-r $(srcdir)/contrib/trainers/packages.txt
	touch $@
check-trainers: $(LAB_TOOLS) venv-trainers/ready
	$(AM_TESTS_ENVIRONMENT) PYTHONPATH=venv-trainers '$(VENV)/bin/python' $(srcdir)/contrib/trainers/tests/test_hooks.py
	$(AM_TESTS_ENVIRONMENT) '$(VENV)/bin/python' $(srcdir)/contrib/trainers/grpo.py $(top_builddir)
.PHONY: check-trainers

# --- proto: pages and tables ----------------------------------------------------------------------
EXTRA_DIST += proto/messages.def proto/README proto/MIRROR.md proto/PATCH.md proto/THREATS.md

# --- tests ----------------------------------------------------------------------------------------
# Unit tests: one program a layer, tests/unit/LAYER.c and more, with libcheck.
EXTRA_DIST += src/README src/io/README tests/README tests/crash/README tests/fuzz/README tests/py/README tests/unit/README
CHECK_LIBS_ALL = $(CHECK_LIBS)

if HAVE_CHECK
check_PROGRAMS += tests/unit/base
tests_unit_base_SOURCES = tests/unit/base.c tests/unit/unit.h
tests_unit_base_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_base_LDADD = libgw_base.la $(CHECK_LIBS)

check_PROGRAMS += tests/unit/os
tests_unit_os_SOURCES = tests/unit/os.c tests/unit/os_loop.c tests/unit/os.h tests/unit/unit.h
tests_unit_os_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_os_LDADD = libgw_os.la libgw_base.la $(CHECK_LIBS)

check_PROGRAMS += tests/crash/store
tests_crash_store_SOURCES = tests/crash/store.c tests/crash/store_rules.c tests/crash/sample.c tests/crash/sample.h $(CRASH_FS) tests/unit/os.h tests/unit/unit.h
tests_crash_store_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_crash_store_LDADD = libgw_os.la libgw_trust.la libgw_base.la $(SODIUM_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/unit/io_http
tests_unit_io_http_SOURCES = tests/unit/io_http.c tests/unit/unit.h
tests_unit_io_http_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_io_http_LDADD = libgw_http.la libgw_os.la libgw_base.la $(CURL_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/unit/zmq_direct
tests_unit_zmq_direct_SOURCES = tests/unit/zmq_direct.c
tests_unit_zmq_direct_CFLAGS = $(tests_unit_zmq_CFLAGS)
tests_unit_zmq_direct_LDADD = $(tests_unit_zmq_LDADD)

check_PROGRAMS += tests/unit/zmq_dialler
tests_unit_zmq_dialler_SOURCES = tests/unit/zmq_dialler.c tests/unit/curve_server.h
tests_unit_zmq_dialler_CFLAGS = $(tests_unit_zmq_CFLAGS)
tests_unit_zmq_dialler_LDFLAGS = $(AM_LDFLAGS) -Wl,--wrap=gw_clock_mono_ns
tests_unit_zmq_dialler_LDADD = $(tests_unit_zmq_LDADD)

check_PROGRAMS += tests/unit/zmq
tests_unit_zmq_SOURCES = tests/unit/zmq.c tests/unit/zmq_crowd.c tests/unit/zmq_host.h tests/unit/zmq_join.c tests/unit/zmq_net.h \
	tests/unit/crowd.c tests/unit/crowd.h tests/unit/curve_client.h tests/unit/unit.h
tests_unit_zmq_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_zmq_LDADD = libgw_zmq.la libgw_os.la libgw_trust.la libgw_wire.la libgw_base.la $(ZMQ_LIBS) $(MSGPACK_LIBS) \
	$(SODIUM_LIBS) $(CHECK_LIBS)
endif
TESTS += $(check_PROGRAMS)

# Simulation: the machines in virtual time.
SIM_SOURCES = tests/sim/sim.h tests/sim/check.c tests/sim/ids.c tests/sim/liar.c tests/sim/net.c tests/sim/store.c tests/sim/stories.c \
	tests/sim/stories.h tests/sim/world.c
check_PROGRAMS += tests/sim/mesh_test
tests_sim_mesh_test_SOURCES = $(SIM_SOURCES) tests/sim/mesh_only.c tests/sim/mesh_test.c
tests_sim_mesh_test_LDADD = libgw_mesh.la libgw_trust.la libgw_wire.la libgw_base.la $(SODIUM_LIBS)
check_PROGRAMS += tests/sim/many_test
tests_sim_many_test_SOURCES = $(SIM_SOURCES) tests/sim/mesh_only.c tests/sim/many_test.c
tests_sim_many_test_LDADD = $(tests_sim_mesh_test_LDADD)
check_PROGRAMS += tests/sim/sim_test
tests_sim_sim_test_SOURCES = $(SIM_SOURCES) tests/sim/sim_test.c tests/sim/telling.c tests/sim/telling.h tests/sim/whole.c \
	tests/sim/whole.h
tests_sim_sim_test_LDADD = $(NODE_LIBS) $(SODIUM_LIBS)
check_PROGRAMS += tests/fuzz/node
tests_fuzz_node_SOURCES = $(SIM_SOURCES) tests/sim/whole.c tests/sim/whole.h tests/fuzz/node.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_node_LDADD = $(NODE_LIBS) $(SODIUM_LIBS)
EXTRA_DIST += tests/fuzz/node.hex
noinst_PROGRAMS += tests/sim/scale
tests_sim_scale_SOURCES = $(SIM_SOURCES) tests/sim/mesh_only.c tests/sim/asking.c tests/sim/asking.h tests/sim/scale.c tests/sim/whole.c \
	tests/sim/whole.h
tests_sim_scale_LDADD = $(NODE_LIBS) $(SODIUM_LIBS)
# Huge pages, and more freed events at hand: these runs wait for memory most of the time.
SIM_MALLOC = GLIBC_TUNABLES=glibc.malloc.hugetlb=1:glibc.malloc.tcache_count=4096
bench-sim: tests/sim/scale$(EXEEXT)
	@$(SIM_MALLOC) tests/sim/scale
.PHONY: bench-sim
check_PROGRAMS += tests/sim/field_test
tests_sim_field_test_SOURCES = $(SIM_SOURCES) tests/sim/field_test.c tests/sim/telling.c tests/sim/telling.h tests/sim/whole.c \
	tests/sim/whole.h
tests_sim_field_test_LDADD = $(NODE_LIBS) $(SODIUM_LIBS)
check_PROGRAMS += tests/sim/cap_test
tests_sim_cap_test_SOURCES = $(SIM_SOURCES) tests/sim/cap_test.c tests/sim/telling.c tests/sim/telling.h \
	tests/sim/whole.c tests/sim/whole.h
tests_sim_cap_test_LDADD = $(NODE_LIBS) $(SODIUM_LIBS)
check_PROGRAMS += tests/sim/hostile_test
tests_sim_hostile_test_SOURCES = $(SIM_SOURCES) tests/sim/hostile_test.c tests/sim/telling.c tests/sim/telling.h tests/sim/whole.c \
	tests/sim/whole.h
tests_sim_hostile_test_LDADD = $(NODE_LIBS) $(SODIUM_LIBS)
bench-liars: tests/sim/hostile_test
	@FIGURES=1 tests/sim/hostile_test
.PHONY: bench-liars
check_PROGRAMS += tests/sim/health_test
tests_sim_health_test_SOURCES = $(SIM_SOURCES) tests/sim/health_test.c tests/sim/asking.c tests/sim/asking.h tests/sim/whole.c \
	tests/sim/whole.h
tests_sim_health_test_LDADD = $(NODE_LIBS) $(SODIUM_LIBS)
check_PROGRAMS += tests/sim/store_test
tests_sim_store_test_SOURCES = $(SIM_SOURCES) tests/sim/store_test.c tests/sim/telling.c tests/sim/telling.h tests/sim/whole.c \
	tests/sim/whole.h
tests_sim_store_test_LDADD = $(NODE_LIBS) $(SODIUM_LIBS)
check_PROGRAMS += tests/sim/flip_test
tests_sim_flip_test_SOURCES = $(SIM_SOURCES) tests/sim/flip_test.c tests/sim/whole.c tests/sim/whole.h
tests_sim_flip_test_LDADD = $(NODE_LIBS) $(SODIUM_LIBS)
# A model check: the machine itself is part of the program, with smaller tables.
check_PROGRAMS += tests/sim/island_test
tests_sim_island_test_SOURCES = tests/sim/island_test.c tests/sim/island.h tests/sim/island_happen.c tests/sim/island_host.c
tests_sim_island_test_LDADD = libgw_engine.la libgw_base.la
EXTRA_DIST += tests/sim/README
check-long: check-long-sim
check-long-sim: tests/sim/cap_test tests/sim/many_test
check-long-sim: tests/sim/health_test tests/sim/mesh_test tests/sim/sim_test tests/sim/field_test tests/sim/store_test tests/sim/hostile_test tests/sim/scale tests/sim/island_test
	HOSTS=2 FAULTS=2 LIMIT=3000000 tests/sim/island_test
	HOSTS=2 FAULTS=3 LIMIT=2000000 LINGER=1 tests/sim/island_test
	HOSTS=3 FAULTS=2 LIMIT=3000000 tests/sim/island_test
	SEEDS=500 tests/sim/mesh_test
	SEEDS=20 tests/sim/many_test
	SEEDS=200 tests/sim/sim_test
	SEEDS=20 tests/sim/health_test
	SEEDS=10 tests/sim/cap_test
	SEEDS=200 tests/sim/field_test
	SEEDS=200 tests/sim/hostile_test
	SEEDS=200 tests/sim/store_test
	HOSTS=1000 STORY=idle SEED=1 tests/sim/sim_test
	HOSTS=1000 STORY='half replaced' SEED=1 $(SIM_MALLOC) tests/sim/field_test
	HOSTS=1000 STORY='all restart' SEED=1 $(SIM_MALLOC) tests/sim/field_test
	HOSTS=1000 REGIONS=4 ONLY=churn $(SIM_MALLOC) tests/sim/scale
	HOSTS=1000 REGIONS=4 ONLY=restart $(SIM_MALLOC) tests/sim/scale
	HOSTS=1000 ONLY=partition $(SIM_MALLOC) tests/sim/scale
	HOSTS=1000 ONLY=hours $(SIM_MALLOC) tests/sim/scale
.PHONY: check-long check-long-sim

dist_check_SCRIPTS += tests/check_layers.sh tests/check_planted.sh
TESTS += tests/check_layers.sh tests/check_planted.sh
# End to end: real processes on loopback.
dist_check_SCRIPTS += tests/e2e/mirror.py tests/e2e/mirror_bad.py
TESTS += tests/e2e/mirror.py tests/e2e/mirror_bad.py
EXTRA_DIST += tests/py/mirror_ref.py
dist_check_SCRIPTS += tests/e2e/folders.py tests/e2e/watch.py tests/e2e/seed.py tests/e2e/adapters.py
TESTS += tests/e2e/folders.py tests/e2e/watch.py tests/e2e/seed.py tests/e2e/adapters.py
EXTRA_DIST += tests/e2e/exports.py
dist_check_SCRIPTS += tests/e2e/costs.py tests/e2e/drills.py
TESTS += tests/e2e/costs.py tests/e2e/drills.py
EXTRA_DIST += contrib/fleet/README
dist_check_SCRIPTS += tests/e2e/island.py tests/e2e/reload.py tests/e2e/runs.py tests/e2e/behind.py tests/e2e/churn.py tests/e2e/hostile.py tests/e2e/kills.py tests/e2e/mainjob.py tests/e2e/daemons.py
TESTS += tests/e2e/island.py tests/e2e/reload.py tests/e2e/runs.py tests/e2e/behind.py tests/e2e/churn.py tests/e2e/hostile.py tests/e2e/kills.py tests/e2e/mainjob.py tests/e2e/daemons.py
EXTRA_DIST += tests/e2e/README tests/e2e/common.py tests/e2e/debian.py tests/e2e/spans.py
check-long: check-long-crash
check-long-crash: tests/crash/publish tests/crash/store tests/crash/inplace tests/crash/folders tests/crash/whole tests/crash/harm
	for t in $^; do $(AM_TESTS_ENVIRONMENT) CK_TIMEOUT_MULTIPLIER=10 CRASH_STATES=256 $$t || exit 1; done
.PHONY: check-long-crash
check-long: check check-long-e2e
check-long-e2e: all tests/e2e/faults.la
	$(AM_TESTS_ENVIRONMENT) HOST_KILLS=200 $(srcdir)/tests/e2e/kills.py
	$(AM_TESTS_ENVIRONMENT) ISLAND_KILLS=200 $(srcdir)/tests/e2e/island.py
	[ -n "$(SANITIZE_FLAGS)" ] || { $(AM_TESTS_ENVIRONMENT) PUT_KILLS=200 $(srcdir)/tests/e2e/put_bad.py; }
	$(AM_TESTS_ENVIRONMENT) KILLS=1000 $(srcdir)/tests/e2e/engine.py
	$(AM_TESTS_ENVIRONMENT) $(srcdir)/tests/e2e/soak.py
	$(AM_TESTS_ENVIRONMENT) $(srcdir)/tests/e2e/plateau.py
.PHONY: check-long-e2e
check_LTLIBRARIES += tests/e2e/faults.la
tests_e2e_faults_la_SOURCES = tests/e2e/faults.c
tests_e2e_faults_la_LDFLAGS = $(AM_LDFLAGS) -rpath /nowhere -module -avoid-version
EXTRA_DIST += tests/e2e/plateau.py tests/e2e/soak.py

AM_TESTS_ENVIRONMENT = top_srcdir='$(top_srcdir)'; top_builddir='$(top_builddir)'; PYTHON3='$(PYTHON3)'; \
	CC='$(CC)'; AR='$(AR)'; NM='$(NM)'; PYTHONDONTWRITEBYTECODE=1; CK_DEFAULT_TIMEOUT=60; \
	export top_srcdir top_builddir PYTHON3 CC AR NM PYTHONDONTWRITEBYTECODE CK_DEFAULT_TIMEOUT;
