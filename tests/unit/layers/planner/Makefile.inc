if HAVE_CHECK
check_PROGRAMS += tests/unit/planner
tests_unit_planner_SOURCES = tests/unit/layers/planner/planner.c tests/unit/support/unit.h
tests_unit_planner_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_planner_LDADD = libgw_planner.la libgw_base.la $(CHECK_LIBS)
endif
