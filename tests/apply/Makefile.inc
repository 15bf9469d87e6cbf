check_PROGRAMS += tests/apply/parallel
tests_apply_parallel_SOURCES = tests/apply/parallel.c tests/apply/decoder.c tests/apply/decoder.h \
	tests/apply/emulated_gpu.cc tests/apply/emulated_gpu.h tests/apply/trickle.c tests/apply/trickle.h
tests_apply_parallel_CPPFLAGS = $(AM_CPPFLAGS) -DGW_EMU
tests_apply_parallel_LDADD = libgw_gpu.la libgw_engine.la libgw_os.la libgw_patch.la libgw_trust.la libgw_wire.la libgw_weights.la \
	libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS)

# Kernels run on the CPU, by the whole CUDA row over a driver made in the test.
check_PROGRAMS += tests/apply/emulated
tests_apply_emulated_SOURCES = tests/apply/emulated.cc tests/apply/driver.h tests/apply/streams.hh \
	tests/apply/lists.c tests/apply/lists.h
tests_apply_emulated_CPPFLAGS = $(AM_CPPFLAGS) -DGW_EMU
tests_apply_emulated_LDADD = libgw_gpu.la libgw_patch.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS)

check_PROGRAMS += tests/apply/hardships
tests_apply_hardships_SOURCES = tests/apply/hardships.cc tests/apply/driver.h tests/apply/streams.hh \
	tests/apply/lists.c tests/apply/lists.h tests/apply/sectors.hh
tests_apply_hardships_CPPFLAGS = $(AM_CPPFLAGS) -DGW_EMU
tests_apply_hardships_LDADD = $(tests_apply_emulated_LDADD)

# The same driver for real processes.
check_LTLIBRARIES += tests/apply/libcuda.la
tests_apply_libcuda_la_SOURCES = tests/apply/libcuda.cc tests/apply/driver.h tests/apply/streams.hh tests/apply/wrong.hh \
	tests/apply/finding.hh
tests_apply_libcuda_la_CPPFLAGS = $(AM_CPPFLAGS) -DGW_EMU
tests_apply_libcuda_la_LDFLAGS = $(AM_LDFLAGS) -rpath /nowhere -version-info 1:0:0

check_PROGRAMS += tests/apply/broken_kernels
tests_apply_broken_kernels_SOURCES = tests/apply/broken.cc tests/apply/lists.c tests/apply/lists.h
tests_apply_broken_kernels_CPPFLAGS = $(AM_CPPFLAGS) -DGW_EMU
tests_apply_broken_kernels_LDADD = libgw_patch.la libgw_base.la $(SODIUM_LIBS)

noinst_PROGRAMS += tests/apply/dump
tests_apply_dump_SOURCES = tests/apply/dump.c tests/apply/lists.c tests/apply/lists.h
tests_apply_dump_LDADD = libgw_patch.la libgw_base.la $(SODIUM_LIBS)

EXTRA_DIST += tests/apply/README tests/apply/broken/block_race.cu tests/apply/broken/divergent_barrier.cu \
	tests/apply/broken/divergent_shuffle.cu tests/apply/broken/misaligned_access.cu \
	tests/apply/broken/missing_syncwarp.cu tests/apply/broken/nibble_race.cu tests/apply/broken/outside.cu \
	tests/apply/broken/overrun.cu tests/apply/broken/write_race.cu
