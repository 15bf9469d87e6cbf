libgw_daemon_la_SOURCES += src/daemon/attach/driver.c src/daemon/attach/engines.c src/daemon/attach/engines.h \
	src/daemon/attach/busy.c src/daemon/attach/driver_report.c \
	src/daemon/attach/inner.h src/daemon/attach/instance.c src/daemon/attach/job.c src/daemon/attach/job.h \
	src/daemon/attach/job_stage.c src/daemon/attach/job_verify.c src/daemon/attach/owner.h \
	src/daemon/attach/rank_connection.c src/daemon/attach/rank_memory.c src/daemon/attach/reader.c \
	src/daemon/attach/reader.h src/daemon/attach/startup_check.c src/daemon/attach/table_files.c \
	src/daemon/attach/table_files.h src/daemon/attach/versions.c src/daemon/attach/versions.h

EXTRA_DIST += src/daemon/attach/README
libgw_daemon_la_SOURCES += src/daemon/attach/held.c src/daemon/attach/held.h
