libgw_daemon_la_SOURCES += src/daemon/net/links.c src/daemon/net/links.h src/daemon/net/links_inside.h \
	src/daemon/net/links_join.c src/daemon/net/links_members.c src/daemon/net/mirror.c \
	src/daemon/net/mirror.h src/daemon/net/mirror_inside.h src/daemon/net/mirror_work.c src/daemon/net/notices.c \
	src/daemon/net/notices.h src/daemon/net/rejoin.c src/daemon/net/rejoin.h \
	src/daemon/net/relay_health.c src/daemon/net/relay_health.h \
	src/daemon/net/surveys.c src/daemon/net/surveys.h src/daemon/net/verify.c \
	src/daemon/net/verify.h
