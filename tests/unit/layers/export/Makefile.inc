if HAVE_CHECK
check_PROGRAMS += tests/unit/startup
tests_unit_startup_SOURCES = tests/unit/layers/export/startup.c tests/unit/support/unit.h
tests_unit_startup_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_startup_LDADD = libgw_export.la libgw_weights.la libgw_base.la $(CHECK_LIBS)
endif
