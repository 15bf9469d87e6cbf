noinst_LTLIBRARIES += libgw_http.la
libgw_http_la_SOURCES = src/io/http/bucket.c src/io/http/bucket.h src/io/http/http.c src/io/http/http.h \
	src/io/http/s3_text.c src/io/http/s3_text.h

EXTRA_DIST += src/io/http/README
