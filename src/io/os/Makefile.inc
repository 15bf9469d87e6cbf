noinst_LTLIBRARIES += libgw_os.la
libgw_os_la_SOURCES = src/io/os/bar.c src/io/os/bar.h \
	src/io/os/channel.c src/io/os/channel.h src/io/os/clock.c src/io/os/clock.h src/io/os/draft.c \
	src/io/os/fs_os.c src/io/os/fs_os.h src/io/os/guard.c src/io/os/guard.h src/io/os/have.c src/io/os/lock.c \
	src/io/os/lock.h src/io/os/loop.c src/io/os/loop.h src/io/os/memfd.c src/io/os/memfd.h src/io/os/notify.c \
	src/io/os/notify.h src/io/os/object.c src/io/os/linux_abi.h src/io/os/audit.c \
	src/io/os/parcel.h src/io/os/pidfd.c src/io/os/pidfd.h src/io/os/pool.c src/io/os/pool.h \
	src/io/os/private.c src/io/os/private.h src/io/os/resources.c src/io/os/resources.h src/io/os/seqpacket.c \
	src/io/os/seqpacket.h src/io/os/store.c src/io/os/store.h src/io/os/store_impl.h src/io/os/stream.c \
	src/io/os/stream.h src/io/os/thread.c src/io/os/thread.h src/io/os/upstream.c src/io/os/upstream.h \
	src/io/os/worker.c src/io/os/worker.h
libgw_os_la_SOURCES += src/io/os/claim.c src/io/os/claim.h src/io/os/home.c src/io/os/home.h \
	src/io/os/foreground.c src/io/os/foreground.h
libgw_os_la_SOURCES += src/io/os/background.c src/io/os/background.h src/io/os/fs_waits.c src/io/os/fs_waits.h \
	src/io/os/log_queue.c src/io/os/log_queue.h src/io/os/socket_file.c src/io/os/socket_file.h

EXTRA_DIST += src/io/os/README
