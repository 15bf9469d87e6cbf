libgw_daemon_la_SOURCES += src/daemon/front/abort.c src/daemon/front/client.c src/daemon/front/connection.c \
	src/daemon/front/front.c src/daemon/front/front.h src/daemon/front/listen.c src/daemon/front/reply.c \
	src/daemon/front/request.c src/daemon/front/token.c src/daemon/front/token.h
libgw_daemon_la_SOURCES += src/daemon/front/room.c src/daemon/front/spare_buffers.c \
	src/daemon/front/spare_buffers.h
libgw_daemon_la_SOURCES += src/daemon/front/run_names.c src/daemon/front/run_names.h
