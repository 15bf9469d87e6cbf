if HAVE_CHECK
check_PROGRAMS += tests/unit/os
tests_unit_os_SOURCES = tests/unit/layers/io/os.c tests/unit/layers/io/os_loop.c tests/unit/support/os.h \
	tests/unit/support/unit.h
tests_unit_os_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_os_LDADD = libgw_os.la libgw_base.la $(CHECK_LIBS)

check_PROGRAMS += tests/unit/io_http
tests_unit_io_http_SOURCES = tests/unit/layers/io/io_http.c tests/unit/support/unit.h
tests_unit_io_http_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_io_http_LDADD = libgw_http.la libgw_os.la libgw_base.la $(CURL_LIBS) $(SODIUM_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/unit/zmq_direct
tests_unit_zmq_direct_SOURCES = tests/unit/layers/io/zmq_direct.c
tests_unit_zmq_direct_CFLAGS = $(tests_unit_zmq_CFLAGS)
tests_unit_zmq_direct_LDADD = $(tests_unit_zmq_LDADD)

check_PROGRAMS += tests/unit/zmq_dialler
tests_unit_zmq_dialler_SOURCES = tests/unit/layers/io/zmq_dialler.c tests/unit/layers/io/curve_server.h
tests_unit_zmq_dialler_CFLAGS = $(tests_unit_zmq_CFLAGS)
tests_unit_zmq_dialler_LDFLAGS = $(AM_LDFLAGS) -Wl,--wrap=gw_clock_mono_ns
tests_unit_zmq_dialler_LDADD = $(tests_unit_zmq_LDADD)

check_PROGRAMS += tests/unit/zmq
tests_unit_zmq_SOURCES = tests/unit/layers/io/zmq.c tests/unit/layers/io/zmq_crowd.c tests/unit/layers/io/zmq_host.h \
	tests/unit/layers/io/zmq_join.c tests/unit/layers/io/zmq_net.h tests/unit/layers/io/crowd.c \
	tests/unit/layers/io/crowd.h tests/unit/layers/io/curve_client.h tests/unit/support/unit.h
tests_unit_zmq_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_zmq_LDADD = libgw_zmq.la libgw_http.la libgw_os.la libgw_trust.la libgw_wire.la libgw_base.la \
	$(CURL_LIBS) $(ZMQ_LIBS) $(MSGPACK_LIBS) \
	$(SODIUM_LIBS) $(CHECK_LIBS)
endif
