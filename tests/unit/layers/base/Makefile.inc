if HAVE_CHECK
check_PROGRAMS += tests/unit/base
tests_unit_base_SOURCES = tests/unit/layers/base/base.c tests/unit/support/unit.h
tests_unit_base_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_base_LDADD = libgw_base.la $(CHECK_LIBS)
endif
