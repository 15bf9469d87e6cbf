libgw_daemon_la_SOURCES += src/daemon/front/client.c src/daemon/front/listen.c src/daemon/front/request.c \
	src/daemon/front/token.c
