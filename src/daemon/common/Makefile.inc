libgw_daemon_la_SOURCES += src/daemon/common/env.h src/daemon/common/metrics.c src/daemon/common/metrics.def \
	src/daemon/common/metrics.h src/daemon/common/server.c src/daemon/common/server.h src/daemon/common/sink.h \
	src/daemon/common/meter.c src/daemon/common/meter.h src/daemon/common/stopwatch.c src/daemon/common/stopwatch.h \
	src/daemon/common/tally.c src/daemon/common/tally.h src/daemon/common/bounded.c src/daemon/common/bounded.h \
	src/daemon/common/trim.c src/daemon/common/trim.h src/daemon/common/job_events.h \
	src/daemon/common/incoming.c src/daemon/common/incoming.h src/daemon/common/s3_signer.h src/daemon/common/gate_socket.c src/daemon/common/gate_socket.h
libgw_daemon_la_SOURCES += src/daemon/common/startup_files.c src/daemon/common/startup_files.h
libgw_daemon_la_SOURCES += src/daemon/common/checkpoint_stamp.c src/daemon/common/checkpoint_stamp.h
libgw_daemon_la_SOURCES += src/daemon/common/hub_cache.c src/daemon/common/hub_cache.h src/daemon/common/disk_usage.c src/daemon/common/disk_usage.h
