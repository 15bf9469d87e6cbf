if HAVE_CHECK
check_PROGRAMS += tests/unit/island
tests_unit_island_SOURCES = tests/unit/layers/island/island.c tests/unit/support/unit.h
tests_unit_island_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_island_LDADD = libgw_island.la libgw_engine.la $(NODE_LIBS) $(SODIUM_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/unit/island_reload
tests_unit_island_reload_SOURCES = tests/unit/layers/island/reload.c tests/unit/support/unit.h
tests_unit_island_reload_CFLAGS = $(tests_unit_island_CFLAGS)
tests_unit_island_reload_LDFLAGS = $(AM_LDFLAGS) -Wl,--wrap=gw_board_manifest
tests_unit_island_reload_LDADD = libgw_island.la libgw_engine.la libgw_patch.la $(NODE_LIBS) $(SODIUM_LIBS) $(CHECK_LIBS)
endif
