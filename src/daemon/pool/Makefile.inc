libgw_daemon_la_SOURCES += src/daemon/pool/island_pool.c src/daemon/pool/island_pool.h \
	src/daemon/pool/pool_calls.def src/daemon/pool/pool_control.c src/daemon/pool/pool_errand.c \
	src/daemon/pool/pool_inside.h src/daemon/pool/pool_request.c src/daemon/pool/pool_update.c
