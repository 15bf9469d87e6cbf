check_PROGRAMS += tests/fuzz/safetensors tests/fuzz/index
tests_fuzz_safetensors_SOURCES = tests/fuzz/safetensors.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_safetensors_LDADD = libgw_weights.la libgw_base.la
tests_fuzz_index_SOURCES = tests/fuzz/index.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_index_LDADD = libgw_weights.la libgw_base.la

check_PROGRAMS += tests/fuzz/delta
tests_fuzz_delta_SOURCES = tests/fuzz/delta.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_delta_LDADD = libgw_export.la libgw_weights.la libgw_base.la

check_PROGRAMS += tests/fuzz/model_config
tests_fuzz_model_config_SOURCES = tests/fuzz/model_config.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_model_config_LDADD = libgw_export.la libgw_weights.la libgw_base.la

check_PROGRAMS += tests/fuzz/startup
tests_fuzz_startup_SOURCES = tests/fuzz/startup.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_startup_LDADD = libgw_export.la libgw_weights.la libgw_base.la

check_PROGRAMS += tests/fuzz/patch
tests_fuzz_patch_SOURCES = tests/fuzz/patch.c tests/fuzz/patch_base.h tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_patch_LDADD = libgw_patch.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS)

check_PROGRAMS += tests/fuzz/tile tests/fuzz/diff
tests_fuzz_tile_SOURCES = tests/fuzz/tile.c tests/fuzz/elements.h tests/fuzz/meddle.h tests/fuzz/replay.c \
	tests/fuzz/fuzz.h
tests_fuzz_tile_LDADD = libgw_patch.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS)
tests_fuzz_diff_SOURCES = tests/fuzz/diff.c tests/fuzz/elements.h tests/fuzz/replay.c tests/fuzz/fuzz.h \
	tests/bench/memfs.c tests/bench/memfs.h tests/unit/support/fakefs.h
tests_fuzz_diff_LDADD = libgw_patch.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS)

check_PROGRAMS += tests/fuzz/redo tests/fuzz/list
tests_fuzz_redo_SOURCES = tests/fuzz/redo.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_redo_LDADD = libgw_patch.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS)
tests_fuzz_list_SOURCES = tests/fuzz/list.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_list_LDADD = libgw_patch.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS)

check_PROGRAMS += tests/fuzz/batch
tests_fuzz_batch_SOURCES = tests/fuzz/batch.c tests/fuzz/replay.c tests/fuzz/fuzz.h tests/unit/support/fakefs.h
tests_fuzz_batch_LDADD = libgw_patch.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS)

# Not built unless asked for: it prints patch.hex.
EXTRA_PROGRAMS = tests/fuzz/patch_corpus
tests_fuzz_patch_corpus_SOURCES = tests/fuzz/patch_corpus.c tests/fuzz/patch_base.h tests/fuzz/elements.h \
	tests/bench/memfs.c tests/bench/memfs.h tests/unit/support/fakefs.h
tests_fuzz_patch_corpus_LDADD = libgw_patch.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS)

# `make fuzz MINUTES=n` builds the same programs with clang's libFuzzer and runs them. run.sh lists further settings.
FUZZ_ENVIRONMENT = MINUTES='$(MINUTES)' top_srcdir='$(top_srcdir)' PYTHON3='$(PYTHON3)'

fuzz:
	@$(FUZZ_ENVIRONMENT) $(top_srcdir)/tests/fuzz/run.sh run

fuzz-build:
	@$(FUZZ_ENVIRONMENT) $(top_srcdir)/tests/fuzz/run.sh build

fuzz-coverage:
	@$(FUZZ_ENVIRONMENT) $(top_srcdir)/tests/fuzz/run.sh coverage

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

check_PROGRAMS += tests/fuzz/message
tests_fuzz_message_SOURCES = tests/fuzz/message.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_message_LDADD = libgw_wire.la libgw_base.la

check_PROGRAMS += tests/fuzz/http
tests_fuzz_http_SOURCES = tests/fuzz/http.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_http_LDADD = libgw_gate.la libgw_base.la

check_PROGRAMS += tests/fuzz/calls
tests_fuzz_calls_SOURCES = tests/fuzz/calls.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_calls_LDADD = libgw_daemon.la libgw_gate.la libgw_weights.la libgw_base.la $(SODIUM_LIBS)
EXTRA_DIST += tests/fuzz/calls.hex

check_PROGRAMS += tests/fuzz/compression
tests_fuzz_compression_SOURCES = tests/fuzz/compression.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_compression_LDADD = libgw_daemon.la libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS)
EXTRA_DIST += tests/fuzz/compression.hex

check_PROGRAMS += tests/fuzz/splice tests/fuzz/stamp
tests_fuzz_splice_SOURCES = tests/fuzz/splice.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_splice_LDADD = libgw_gate.la libgw_weights.la libgw_base.la
tests_fuzz_stamp_SOURCES = tests/fuzz/stamp.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_stamp_LDADD = libgw_gate.la libgw_base.la

check_PROGRAMS += tests/fuzz/generation
tests_fuzz_generation_SOURCES = tests/fuzz/generation.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_generation_LDADD = libgw_pool.la libgw_gate.la libgw_weights.la libgw_base.la

check_PROGRAMS += tests/fuzz/gate
tests_fuzz_gate_SOURCES = tests/fuzz/gate.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_gate_LDADD = libgw_gate.la libgw_weights.la libgw_base.la

check_PROGRAMS += tests/fuzz/adapters
tests_fuzz_adapters_SOURCES = tests/fuzz/adapters.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_adapters_LDADD = libgw_gate.la libgw_weights.la libgw_base.la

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

check_PROGRAMS += tests/fuzz/config tests/fuzz/state
tests_fuzz_config_SOURCES = tests/fuzz/config.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_config_LDADD = libgw_config.la libgw_trust.la libgw_base.la $(INIH_LIBS) $(SODIUM_LIBS)
tests_fuzz_state_SOURCES = tests/fuzz/state.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_state_LDADD = $(DAEMON_LIBS)

check_PROGRAMS += tests/fuzz/fresh tests/fuzz/mirror
tests_fuzz_fresh_SOURCES = tests/fuzz/fresh.c tests/fuzz/replay.c tests/fuzz/fuzz.h $(CRASH_FS)
tests_fuzz_fresh_LDADD = libgw_os.la libgw_trust.la libgw_base.la $(SODIUM_LIBS)
tests_fuzz_mirror_SOURCES = tests/fuzz/mirror.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_mirror_LDADD = $(DAEMON_LIBS)

check_PROGRAMS += tests/fuzz/s3
tests_fuzz_s3_SOURCES = tests/fuzz/s3.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_s3_LDADD = libgw_config.la libgw_http.la libgw_base.la $(CURL_LIBS)

check_PROGRAMS += tests/fuzz/lane
tests_fuzz_lane_SOURCES = tests/fuzz/lane.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_lane_LDADD = libgw_zmq.la libgw_base.la $(SODIUM_LIBS)

check_PROGRAMS += tests/fuzz/ports
tests_fuzz_ports_SOURCES = tests/fuzz/ports.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_ports_LDADD = libgw_zmq.la libgw_trust.la libgw_base.la $(SODIUM_LIBS)
EXTRA_DIST += tests/fuzz/ports.hex

check_PROGRAMS += tests/fuzz/channel
tests_fuzz_channel_SOURCES = tests/fuzz/channel.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_channel_LDADD = libgw_os.la libgw_trust.la libgw_wire.la libgw_base.la $(SODIUM_LIBS)

check_PROGRAMS += tests/fuzz/health
tests_fuzz_health_SOURCES = tests/fuzz/health.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_health_LDADD = libgw_report.la libgw_trust.la libgw_wire.la libgw_base.la $(SODIUM_LIBS) $(JANSSON_LIBS)

check_PROGRAMS += tests/fuzz/steps
tests_fuzz_steps_SOURCES = tests/fuzz/steps.c tests/fuzz/replay.c tests/fuzz/fuzz.h
tests_fuzz_steps_LDADD = $(tests_fuzz_health_LDADD)
EXTRA_DIST += tests/fuzz/steps.hex

check_PROGRAMS += tests/fuzz/node
tests_fuzz_node_SOURCES = $(SIM_SOURCES) tests/sim/whole.c tests/sim/whole.h tests/fuzz/node.c tests/fuzz/replay.c \
	tests/fuzz/fuzz.h
tests_fuzz_node_LDADD = $(NODE_LIBS) $(SODIUM_LIBS)

EXTRA_DIST += tests/fuzz/README tests/fuzz/adapters.hex tests/fuzz/attach.hex tests/fuzz/batch.hex \
	tests/fuzz/client.hex tests/fuzz/config.dict tests/fuzz/config.hex tests/fuzz/delta.hex tests/fuzz/diff.hex \
	tests/fuzz/model_config.hex tests/fuzz/startup.hex tests/fuzz/s3.hex \
	tests/fuzz/engine.hex tests/fuzz/fresh.hex tests/fuzz/gate.dict tests/fuzz/gate.hex tests/fuzz/http.dict \
	tests/fuzz/http.hex tests/fuzz/index.dict tests/fuzz/index.hex tests/fuzz/lane.hex tests/fuzz/list.hex \
	tests/fuzz/member.hex tests/fuzz/message.hex tests/fuzz/mirror.dict tests/fuzz/mirror.hex tests/fuzz/node.hex \
	tests/fuzz/patch.hex tests/fuzz/record.hex tests/fuzz/redo.hex tests/fuzz/root.hex tests/fuzz/run.sh \
	tests/fuzz/safetensors.dict tests/fuzz/safetensors.hex tests/fuzz/splice.dict tests/fuzz/splice.hex \
	tests/fuzz/stamp.dict tests/fuzz/stamp.hex tests/fuzz/state.hex tests/fuzz/targets tests/fuzz/tile.hex \
	tests/fuzz/token.hex tests/fuzz/channel.hex tests/fuzz/health.hex tests/fuzz/generation.hex
.PHONY: fuzz fuzz-build fuzz-coverage
