if HAVE_CHECK
check_PROGRAMS += tests/unit/privileges
tests_unit_privileges_SOURCES = tests/unit/layers/daemon/privileges.c tests/unit/support/os.h \
	tests/unit/support/unit.h
tests_unit_privileges_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_privileges_LDADD = libgw_daemon.la libgw_os.la libgw_trust.la libgw_wire.la libgw_base.la $(SODIUM_LIBS) \
	$(CHECK_LIBS)

check_PROGRAMS += tests/unit/crash
tests_unit_crash_SOURCES = tests/unit/layers/daemon/crash.c src/daemon/crash.c
tests_unit_crash_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_crash_LDADD = $(DAEMON_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/unit/hang
tests_unit_hang_SOURCES = tests/unit/layers/daemon/hang.c tools/cli/host/processes.c
tests_unit_hang_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_hang_LDADD = libgw_base.la $(CHECK_LIBS)

DAEMON_WORLD = tests/unit/layers/daemon/daemon_world.c tests/unit/layers/daemon/daemon_world.h \
	tests/unit/support/model.c tests/unit/support/model.h tests/unit/support/os.h \
	tests/unit/support/trust_fixture.c tests/unit/support/trust_fixture.h tests/unit/support/unit.h

check_PROGRAMS += tests/unit/daemon
tests_unit_daemon_SOURCES = tests/unit/layers/daemon/daemon.c tests/unit/layers/daemon/daemon.h \
	tests/unit/layers/daemon/daemon_core.c tests/unit/layers/daemon/daemon_identity.c \
	tests/unit/layers/daemon/daemon_large.c \
	tests/unit/layers/daemon/daemon_objects.c tests/unit/layers/daemon/daemon_publish.c \
	tests/unit/layers/daemon/daemon_verify.c tests/unit/layers/daemon/daemon_versions.c $(DAEMON_WORLD)
tests_unit_daemon_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_daemon_LDADD = $(DAEMON_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/unit/proxy
tests_unit_proxy_SOURCES = tests/unit/layers/daemon/proxy.c tests/unit/layers/daemon/proxy.h \
	tests/unit/layers/daemon/proxy_noise.c tests/unit/layers/daemon/proxy_versioned.c \
	tests/unit/layers/daemon/proxy_world.c tests/unit/layers/daemon/proxy_world.h tests/unit/support/unit.h
tests_unit_proxy_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_proxy_LDADD = $(DAEMON_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/unit/base64_numbers
tests_unit_base64_numbers_SOURCES = tests/unit/layers/daemon/base64_numbers.c
tests_unit_base64_numbers_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_base64_numbers_LDADD = $(DAEMON_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/unit/object_table
tests_unit_object_table_SOURCES = tests/unit/layers/daemon/object_table.c tests/unit/support/model.c \
	tests/unit/support/model.h $(CRASH_FS) tests/unit/support/unit.h
tests_unit_object_table_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_object_table_LDADD = $(DAEMON_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/unit/spare_buffers
tests_unit_spare_buffers_SOURCES = tests/unit/layers/daemon/spare_buffers.c
tests_unit_spare_buffers_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_spare_buffers_LDADD = $(DAEMON_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/unit/tunnel_limits
tests_unit_tunnel_limits_SOURCES = tests/unit/layers/daemon/tunnel_limits.c
tests_unit_tunnel_limits_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_tunnel_limits_LDADD = $(DAEMON_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/unit/tunnel_pair
tests_unit_tunnel_pair_SOURCES = tests/unit/layers/daemon/tunnel_pair.c
tests_unit_tunnel_pair_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_tunnel_pair_LDADD = $(DAEMON_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/unit/pool_greeting
tests_unit_pool_greeting_SOURCES = tests/unit/layers/daemon/pool_greeting.c tests/unit/support/os.h \
	tests/unit/support/unit.h
tests_unit_pool_greeting_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_pool_greeting_LDADD = $(DAEMON_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/unit/tunnels
tests_unit_tunnels_SOURCES = tests/unit/layers/daemon/tunnels.c
tests_unit_tunnels_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_tunnels_LDADD = $(DAEMON_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/unit/web
tests_unit_web_SOURCES = tests/unit/layers/daemon/web.c tests/unit/support/unit.h
tests_unit_web_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_web_LDADD = libgw_daemon.la libgw_gate.la libgw_os.la libgw_base.la $(CHECK_LIBS)

check_PROGRAMS += tests/unit/gates
tests_unit_gates_SOURCES = tests/unit/layers/daemon/gates.c tests/unit/layers/daemon/proxy_world.c \
	tests/unit/layers/daemon/proxy_world.h tests/unit/support/unit.h
tests_unit_gates_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_gates_LDADD = $(DAEMON_LIBS) $(CHECK_LIBS)
endif
