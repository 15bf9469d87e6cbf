noinst_LTLIBRARIES += libgw_http.la
libgw_http_la_SOURCES = src/io/http/http.c src/io/http/http.h

EXTRA_DIST += src/io/http/README
