if HAVE_CHECK
check_PROGRAMS += tests/unit/swarm
tests_unit_swarm_SOURCES = tests/unit/layers/swarm/swarm.c tests/unit/layers/swarm/swarm_net.c \
	tests/unit/layers/swarm/swarm_net.h tests/unit/layers/swarm/swarm_peers.c tests/unit/layers/swarm/swarm_flow.c \
	tests/unit/layers/swarm/swarm_storm.c tests/unit/layers/swarm/swarm_subscriptions.c \
	tests/unit/layers/swarm/swarm_waits.c tests/unit/support/unit.h
tests_unit_swarm_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_swarm_LDADD = libgw_swarm.la libgw_trust.la libgw_wire.la libgw_base.la $(SODIUM_LIBS) $(CHECK_LIBS)
endif
