libgw_gpu_la_SOURCES += gpu/verify/bench.c gpu/verify/bench.h gpu/verify/compare.c gpu/verify/compare.h \
	gpu/verify/compare_find.c gpu/verify/compare_kept.c gpu/verify/tile_batch.h \
	gpu/verify/compare_layouts.c gpu/verify/compare_lists.c gpu/verify/compare_tiles.c gpu/verify/compare_windows.c \
	gpu/verify/comparison.c gpu/verify/comparison.h gpu/verify/selftest.c gpu/verify/selftest.h gpu/verify/survey.c gpu/verify/survey.h

EXTRA_DIST += gpu/verify/README
