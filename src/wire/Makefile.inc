noinst_LTLIBRARIES += libgw_wire.la
libgw_wire_la_SOURCES = src/wire/activity.h src/wire/script_name.h src/wire/source_match.h src/wire/stream_wish.h \
	src/wire/codec.c src/wire/codec.h src/wire/follows.c src/wire/follows.h src/wire/frame.c \
	src/wire/frame.h src/wire/handover.h src/wire/poll_header.h src/wire/host_state.c src/wire/host_state.h src/wire/msg.h src/wire/msg_nofields.h \
	src/wire/msg_undef.h src/wire/step.c src/wire/step.h src/wire/table.c
libgw_wire_la_SOURCES += src/wire/engine_notice.c src/wire/engine_notice.def src/wire/engine_notice.h

EXTRA_DIST += src/wire/README
