noinst_LTLIBRARIES += libgw_daemon.la
libgw_daemon_la_LIBADD = libgw_config.la libgw_publish.la
libgw_daemon_la_SOURCES = src/daemon/alone.c src/daemon/alone.h src/daemon/confine.c src/daemon/confine.h \
	src/daemon/core.c src/daemon/core.h src/daemon/core_inside.h src/daemon/start.c src/daemon/stopping.c \
	src/daemon/stopping.h src/daemon/syscalls.def

sbin_PROGRAMS += src/daemon/godwitd
src_daemon_godwitd_SOURCES = src/daemon/crash.c src/daemon/crash.h src/daemon/godwitd.c src/daemon/options.def
src_daemon_godwitd_LDADD = libgw_daemon.la libgw_export.la libgw_pool.la libgw_gate.la libgw_island.la libgw_node.la libgw_report.la libgw_mesh.la \
	libgw_swarm.la libgw_board.la libgw_planner.la libgw_engine.la libgw_zmq.la libgw_http.la libgw_gpu.la \
	libgw_os.la libgw_patch.la libgw_trust.la libgw_wire.la libgw_weights.la libgw_base.la $(ZMQ_LIBS) \
	$(CURL_LIBS) $(INIH_LIBS) $(SODIUM_LIBS) $(ZSTD_LIBS)

DAEMON_LIBS = libgw_daemon.la libgw_export.la libgw_pool.la libgw_gate.la libgw_island.la libgw_node.la libgw_report.la libgw_mesh.la libgw_swarm.la \
	libgw_board.la libgw_planner.la libgw_engine.la libgw_zmq.la libgw_http.la libgw_gpu.la libgw_os.la \
	libgw_patch.la libgw_trust.la libgw_wire.la libgw_weights.la libgw_base.la $(ZMQ_LIBS) $(CURL_LIBS) \
	$(INIH_LIBS) $(SODIUM_LIBS) $(ZSTD_LIBS) $(MSGPACK_LIBS)

EXTRA_DIST += src/daemon/README
