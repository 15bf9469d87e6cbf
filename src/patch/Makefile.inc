noinst_LTLIBRARIES += libgw_patch.la
libgw_patch_la_SOURCES = src/patch/ahead.h src/patch/element.h src/patch/fingerprint.c src/patch/fingerprint.h \
	src/patch/fingerprint_impl.h src/patch/fingerprint_neon.c src/patch/fingerprint_x86.c

EXTRA_DIST += src/patch/README
