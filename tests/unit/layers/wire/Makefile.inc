if HAVE_CHECK
check_PROGRAMS += tests/unit/wire
tests_unit_wire_SOURCES = tests/unit/layers/wire/wire.c tests/unit/layers/wire/wire_random.c \
	tests/unit/layers/wire/wire_random.h
tests_unit_wire_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_wire_LDADD = libgw_wire.la libgw_base.la $(MSGPACK_LIBS) $(CHECK_LIBS)
endif
