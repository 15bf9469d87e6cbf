if HAVE_CHECK
check_PROGRAMS += tests/unit/board
tests_unit_board_SOURCES = tests/unit/layers/board/board.c tests/unit/layers/board/board.h \
	tests/unit/layers/board/board_net.c tests/unit/layers/board/board_net.h tests/unit/layers/board/board_long.c \
	tests/unit/layers/board/board_path.c tests/unit/layers/board/board_policies.c \
	tests/unit/layers/board/board_rebuild.c tests/unit/layers/board/board_shortcut.c \
	tests/unit/layers/board/board_supply.c tests/unit/support/unit.h
tests_unit_board_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_board_LDADD = libgw_board.la libgw_planner.la libgw_trust.la libgw_wire.la libgw_base.la $(SODIUM_LIBS) $(CHECK_LIBS) -lm
endif
