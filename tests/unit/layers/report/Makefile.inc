if HAVE_CHECK
check_PROGRAMS += tests/unit/report
tests_unit_report_SOURCES = tests/unit/layers/report/report.c tests/unit/support/unit.h
tests_unit_report_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_report_LDADD = libgw_report.la libgw_trust.la libgw_wire.la libgw_base.la $(SODIUM_LIBS) $(JANSSON_LIBS) $(CHECK_LIBS)
endif
