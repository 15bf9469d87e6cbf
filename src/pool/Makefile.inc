noinst_LTLIBRARIES += libgw_pool.la
libgw_pool_la_SOURCES = src/pool/routing.c src/pool/routing.h

EXTRA_DIST += src/pool/README
