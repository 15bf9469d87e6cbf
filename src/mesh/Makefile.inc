noinst_LTLIBRARIES += libgw_mesh.la
libgw_mesh_la_SOURCES = src/mesh/borders.c src/mesh/clones.c src/mesh/rejoin.c \
	src/mesh/forget.c src/mesh/inner.h src/mesh/known.c src/mesh/links.c \
	src/mesh/mesh.c src/mesh/mesh.h src/mesh/news.c src/mesh/notices.c src/mesh/probe.c src/mesh/record.c \
	src/mesh/record.h src/mesh/roster.c src/mesh/roster.h src/mesh/sync.c src/mesh/verify.c

EXTRA_DIST += src/mesh/README
