libgw_patch_la_SOURCES += src/patch/diff/diff.c src/patch/diff/diff.h src/patch/diff/diff_band.c src/patch/diff/diff_inside.h \
	src/patch/diff/diff_compare.c \
	src/patch/diff/diff_known.c src/patch/diff/diff_pair.c src/patch/diff/diff_run.c src/patch/diff/diff_sample.c src/patch/diff/diff_write.c \
	src/patch/diff/fold.c src/patch/diff/fold.h src/patch/diff/fold_chain.c src/patch/diff/fold_inside.h \
	src/patch/diff/scan.c src/patch/diff/scan.h src/patch/diff/scan_impl.h src/patch/diff/scan_neon.c \
	src/patch/diff/scan_vectors.h src/patch/diff/scan_x86.c
