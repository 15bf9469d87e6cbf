noinst_LTLIBRARIES += libgw_board.la
libgw_board_la_SOURCES = src/board/board.c src/board/board.h src/board/bridges.c src/board/contradict.c src/board/heads.c \
	src/board/inner.h src/board/planning.c src/board/queries.c src/board/reach.c src/board/shelf.c src/board/shortcut.c \
	src/board/shortcut.h src/board/slot.c src/board/supply.c src/board/disk_facts.c src/board/archive.c \
	src/board/archive.h

EXTRA_DIST += src/board/README
