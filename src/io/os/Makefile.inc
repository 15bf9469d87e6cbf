noinst_LTLIBRARIES += libgw_os.la
libgw_os_la_SOURCES = src/io/os/clock.c src/io/os/clock.h src/io/os/linux_abi.h
libgw_os_la_SOURCES += src/io/os/files/claim.c src/io/os/files/claim.h src/io/os/files/fs_os.c \
	src/io/os/files/fs_os.h src/io/os/files/fs_waits.c src/io/os/files/fs_waits.h src/io/os/files/guard.c \
	src/io/os/files/guard.h src/io/os/files/home.c src/io/os/files/home.h src/io/os/files/lock.c \
	src/io/os/files/lock.h src/io/os/files/mapped_writer.c src/io/os/files/mapped_writer.h \
	src/io/os/files/write_lock.c src/io/os/files/write_lock.h
libgw_os_la_SOURCES += src/io/os/store/audit.c src/io/os/store/draft.c src/io/os/store/group_sync.c \
	src/io/os/store/have.c src/io/os/store/object.c src/io/os/store/pieces.c src/io/os/store/store.c \
	src/io/os/store/small_file.c src/io/os/store/store.h src/io/os/store/store_impl.h src/io/os/store/view.c \
	src/io/os/store/damage.c src/io/os/store/descriptors.c src/io/os/store/borrow.c src/io/os/store/borrow.h
libgw_os_la_SOURCES += src/io/os/sockets/channel.c src/io/os/sockets/channel.h src/io/os/sockets/memfd.c \
	src/io/os/sockets/memfd.h src/io/os/sockets/parcel.h src/io/os/sockets/seqpacket.c src/io/os/sockets/seqpacket.h \
	src/io/os/sockets/socket_file.c src/io/os/sockets/socket_file.h src/io/os/sockets/stream.c \
	src/io/os/sockets/stream.h src/io/os/sockets/upstream.c src/io/os/sockets/upstream.h
libgw_os_la_SOURCES += src/io/os/threads/background.c src/io/os/threads/background.h \
	src/io/os/threads/foreground.c src/io/os/threads/foreground.h src/io/os/threads/loop.c src/io/os/threads/loop.h \
	src/io/os/threads/pool.c src/io/os/threads/pool.h src/io/os/threads/thread.c src/io/os/threads/thread.h \
	src/io/os/threads/worker.c src/io/os/threads/worker.h
libgw_os_la_SOURCES += src/io/os/process/bar.c src/io/os/process/bar.h src/io/os/process/log_queue.c \
	src/io/os/process/log_queue.h src/io/os/process/notify.c src/io/os/process/notify.h src/io/os/process/pidfd.c \
	src/io/os/process/pidfd.h src/io/os/process/private.c src/io/os/process/private.h src/io/os/process/resources.c \
	src/io/os/process/resources.h

EXTRA_DIST += src/io/os/README
