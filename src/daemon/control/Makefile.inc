libgw_daemon_la_SOURCES += src/daemon/control/control.c src/daemon/control/control.h \
	src/daemon/control/engine_requests.c src/daemon/control/engine_requests.h src/daemon/control/requests.c \
	src/daemon/control/requests.h src/daemon/control/seed_requests.c src/daemon/control/seed_requests.h \
	src/daemon/control/archive_requests.c src/daemon/control/archive_requests.h
