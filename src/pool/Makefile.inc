noinst_LTLIBRARIES += libgw_pool.la
libgw_pool_la_SOURCES = src/pool/routing.c src/pool/routing.h
libgw_pool_la_SOURCES += src/pool/engine_load.c src/pool/engine_load.h src/pool/outlier.c src/pool/outlier.h

EXTRA_DIST += src/pool/README
