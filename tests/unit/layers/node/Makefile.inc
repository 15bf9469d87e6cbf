if HAVE_CHECK
check_PROGRAMS += tests/unit/node
tests_unit_node_SOURCES = tests/unit/layers/node/node.c tests/unit/support/unit.h
tests_unit_node_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_node_LDADD = $(NODE_LIBS) $(SODIUM_LIBS) $(CHECK_LIBS)
endif
