libgw_daemon_la_SOURCES += src/daemon/ranks/trainers.c src/daemon/ranks/trainers.h src/daemon/ranks/trainers_inside.h \
	src/daemon/ranks/trainers_rank.c src/daemon/ranks/trainers_round.c src/daemon/ranks/trainers_run.c \
	src/daemon/ranks/trainers_passes.c src/daemon/ranks/trainers_stall.c \
	src/daemon/ranks/trainers_join.c
