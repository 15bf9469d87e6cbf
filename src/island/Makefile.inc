noinst_LTLIBRARIES += libgw_island.la
libgw_island_la_SOURCES = src/island/drain.c src/island/flip.c src/island/flip.h src/island/flip_inside.h \
	src/island/flip_lead.c src/island/flip_member.c src/island/flip_wait.c src/island/inner.h src/island/island.c \
	src/island/island.h src/island/island_flip.c src/island/island_load.c src/island/island_steps.c \
	src/island/ports.h src/island/team.c src/island/team.h src/island/view.c

EXTRA_DIST += src/island/README
