libgw_daemon_la_SOURCES += src/daemon/state/bootstraps.c src/daemon/state/bootstraps.h \
	src/daemon/state/format.c src/daemon/state/format.h src/daemon/state/history.c \
	src/daemon/state/history.h src/daemon/state/identity.c src/daemon/state/identity.h \
	src/daemon/state/inventory.c src/daemon/state/inventory.h src/daemon/state/members.c \
	src/daemon/state/members.h src/daemon/state/objects.c src/daemon/state/objects.h src/daemon/state/slots.c \
	src/daemon/state/slots.h src/daemon/state/gather.c src/daemon/state/gather.h \
	src/daemon/state/objects_blocks.c src/daemon/state/objects_inside.h src/daemon/state/kept.c \
	src/daemon/state/kept.h
