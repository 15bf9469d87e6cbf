noinst_LTLIBRARIES += libgw_island.la
libgw_island_la_SOURCES = src/island/flip.c src/island/flip.h src/island/flip_inside.h src/island/flip_lead.c \
	src/island/flip_member.c src/island/flip_wait.c src/island/team.c src/island/team.h
