libgw_daemon_la_SOURCES += src/daemon/ranks/checkpoint_check.c src/daemon/ranks/disconnection.c src/daemon/ranks/intake.c \
	src/daemon/ranks/listeners.c src/daemon/ranks/rank_messages.c src/daemon/ranks/sending.c \
	src/daemon/ranks/server.h src/daemon/ranks/stall_check.c src/daemon/ranks/step_records.c src/daemon/ranks/trainers.h \
	src/daemon/ranks/version_driver.c src/daemon/ranks/version_work.c

EXTRA_DIST += src/daemon/ranks/README
