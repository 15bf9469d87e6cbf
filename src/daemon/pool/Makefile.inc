libgw_daemon_la_SOURCES += src/daemon/pool/attempt.c src/daemon/pool/continuation.c src/daemon/pool/pool_precisions.c \
	src/daemon/pool/island_pool.c src/daemon/pool/pool_demand.c \
	src/daemon/pool/island_pool.h src/daemon/pool/pool_call.c src/daemon/pool/pool_calls.def \
	src/daemon/pool/pool_control.c src/daemon/pool/pool_errand.c src/daemon/pool/pool_inside.h \
	src/daemon/pool/pool_islands.c src/daemon/pool/pool_publish.c src/daemon/pool/pool_publish.h \
	src/daemon/pool/pool_holds.c src/daemon/pool/pool_request.c src/daemon/pool/pool_update.c
libgw_daemon_la_SOURCES += src/daemon/pool/pool_crashes.c src/daemon/pool/pool_outliers.c src/daemon/pool/pool_promises.c
libgw_daemon_la_SOURCES += src/daemon/pool/pool_body.c src/daemon/pool/pool_job.c src/daemon/pool/pool_reply.c
libgw_daemon_la_SOURCES += src/daemon/pool/pool_fleet.c src/daemon/pool/pool_models.c src/daemon/pool/pool_pause.c src/daemon/pool/pool_abort.c src/daemon/pool/pool_call.h src/daemon/pool/pool_request.h
libgw_daemon_la_SOURCES += src/daemon/pool/pool_adapter_calls.c src/daemon/pool/pool_adapters.c src/daemon/pool/pool_update.h
libgw_daemon_la_SOURCES += src/daemon/pool/pool_step_watch.c src/daemon/pool/pool_steps.c src/daemon/pool/pool_steps.h
libgw_daemon_la_SOURCES += src/daemon/pool/pool_waits.c src/daemon/pool/pool_waits.h
EXTRA_DIST += src/daemon/pool/README
