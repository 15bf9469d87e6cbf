if HAVE_CHECK
check_PROGRAMS += tests/unit/report
tests_unit_report_SOURCES = tests/unit/layers/report/report.c tests/unit/support/unit.h
tests_unit_report_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_report_LDADD = libgw_report.la libgw_trust.la libgw_wire.la libgw_base.la $(SODIUM_LIBS) $(JANSSON_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/unit/steps
tests_unit_steps_SOURCES = tests/unit/layers/report/steps.c tests/unit/support/unit.h
tests_unit_steps_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_steps_LDADD = $(tests_unit_report_LDADD)
endif
