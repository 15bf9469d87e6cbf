if HAVE_CHECK
check_PROGRAMS += tests/unit/gate
tests_unit_gate_SOURCES = tests/unit/layers/gate/engine_routes.def tests/unit/layers/gate/gate.c \
	tests/unit/layers/gate/gate.h tests/unit/layers/gate/gate_admit.c tests/unit/layers/gate/gate_control.c \
	tests/unit/layers/gate/gate_refuse.c tests/unit/layers/gate/gate_route.c tests/unit/layers/gate/gate_splice.c \
	tests/unit/layers/gate/gate_stamp.c tests/unit/layers/gate/gate_want.c tests/unit/layers/gate/gate_names.c \
	tests/unit/layers/gate/gate_kept_cache.c tests/unit/layers/gate/gate_pick.c tests/unit/support/unit.h
tests_unit_gate_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_gate_LDADD = libgw_gate.la libgw_weights.la libgw_base.la $(CHECK_LIBS)

check_PROGRAMS += tests/unit/http
tests_unit_http_SOURCES = tests/unit/layers/gate/http.c tests/unit/support/unit.h
tests_unit_http_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_http_LDADD = libgw_gate.la libgw_base.la $(CHECK_LIBS)
endif
