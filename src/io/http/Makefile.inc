noinst_LTLIBRARIES += libgw_http.la
libgw_http_la_LIBADD = $(EXPAT_LIBS)
libgw_http_la_SOURCES = src/io/http/bucket.c src/io/http/bucket.h src/io/http/http.c src/io/http/http.h \
	src/io/http/connect.c src/io/http/connect.h \
	src/io/http/s3_text.c src/io/http/s3_text.h src/io/http/sigv4.c src/io/http/sigv4.h

EXTRA_DIST += src/io/http/README
