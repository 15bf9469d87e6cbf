libgw_daemon_la_SOURCES += src/daemon/attach/attach.c src/daemon/attach/attach.h src/daemon/attach/attach_act.c \
	src/daemon/attach/attach_conn.c src/daemon/attach/attach_fault.c src/daemon/attach/attach_files.c \
	src/daemon/attach/attach_early.c src/daemon/attach/table_files.c src/daemon/attach/table_files.h \
	src/daemon/attach/attach_inside.h src/daemon/attach/attach_job.c \
	src/daemon/attach/attach_memory.c src/daemon/attach/engines.c src/daemon/attach/engines.h \
	src/daemon/attach/reader.c src/daemon/attach/reader.h src/daemon/attach/scrub.c src/daemon/attach/scrub.h \
	src/daemon/attach/versions.c src/daemon/attach/versions.h
