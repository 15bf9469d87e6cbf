libgw_daemon_la_SOURCES += src/daemon/derive/new_object.c src/daemon/derive/new_object.h \
	src/daemon/derive/object_table.c src/daemon/derive/object_table.h \
	src/daemon/derive/chain.c src/daemon/derive/chain.h \
	src/daemon/derive/bridge_making.c src/daemon/derive/bridge_making.h \
	src/daemon/derive/damage.c src/daemon/derive/damage.h \
	src/daemon/derive/deriver.c src/daemon/derive/deriver.h \
	src/daemon/derive/rebuilder.c src/daemon/derive/rebuilder.h

EXTRA_DIST += src/daemon/derive/README
