libgw_daemon_la_SOURCES += src/daemon/steps/completion.c src/daemon/steps/recorder.c src/daemon/steps/recorder.h \
	src/daemon/steps/recorder_inside.h
