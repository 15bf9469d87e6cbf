lib_LTLIBRARIES += libgodwit.la

include_HEADERS = src/lib/godwit.h
pkgconfigdir = $(libdir)/pkgconfig
pkgconfig_DATA = src/lib/godwit.pc
libgodwit_la_SOURCES = src/lib/device.c src/lib/engine.c src/lib/files.c src/lib/godwit.h src/lib/link.c src/lib/object.h \
	src/lib/list_intake.c \
	src/lib/prepare.c src/lib/reader.c src/lib/publisher.h src/lib/publisher_address.c src/lib/publisher_address.h \
	src/lib/publisher_calls.c src/lib/publisher_connection.c src/lib/publisher_connection.h src/lib/publisher_exit.c \
	src/lib/publisher_exit.h src/lib/publisher_fork.c src/lib/publisher_fork.h src/lib/publisher_gpu.c src/lib/publisher_identity.c \
	src/lib/publisher_identity.h src/lib/publisher_progress.c src/lib/publisher_project.c src/lib/publisher_put.c \
	src/lib/publisher_rename.c src/lib/publisher_sender.c src/lib/publisher_sender.h src/lib/publisher_sender_begin.c \
	src/lib/publisher_sender_inside.h src/lib/publisher_sender_pings.c src/lib/publisher_sender_state.c src/lib/publisher_served.c \
	src/lib/publisher_steps.c src/lib/publisher_steps.h src/lib/publisher_watcher.c src/lib/publisher_watcher.h src/lib/publisher_work.c
libgodwit_la_LIBADD = libgw_engine.la libgw_gpu.la libgw_os.la libgw_patch.la libgw_trust.la libgw_wire.la \
	libgw_weights.la libgw_base.la $(SODIUM_LIBS)
libgodwit_la_LDFLAGS = $(AM_LDFLAGS) -version-info 0:0:0 -export-symbols-regex '^godwit_' -Wl,-z,nodelete \
	$(ZSTD_PRIVATE_LIBS)

if !SANITIZED
# A sanitizer's own symbols come from the program.
libgodwit_la_LDFLAGS += -Wl,-z,defs
endif

EXTRA_DIST += src/lib/README
