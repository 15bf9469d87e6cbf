noinst_LTLIBRARIES += libgw_base.la
libgw_base_la_SOURCES = src/base/arena.c src/base/arena.h src/base/array.h src/base/buf.c src/base/buf.h \
	src/base/err.c src/base/err.def src/base/err.h src/base/file.h src/base/heap.c src/base/heap.h src/base/hex.c src/base/hex.h \
	src/base/log.c src/base/log.def src/base/log.h src/base/log_table.c src/base/map.c src/base/map.h \
	src/base/names.h src/base/num.h src/base/path.c src/base/path.h \
	src/base/pool.c src/base/pool.h src/base/progress.h src/base/publish.c src/base/publish.h \
	src/base/quiet.c src/base/quiet.h src/base/refusal.c src/base/refusal.h src/base/rng.c src/base/rng.h \
	src/base/slist.h src/base/sort.c src/base/sort.h \
	src/base/stall.h src/base/suggest.c src/base/suggest.h src/base/utf8.c src/base/utf8.h src/base/yield.h

EXTRA_DIST += src/base/README
