noinst_LTLIBRARIES += libgw_zmq.la
libgw_zmq_la_SOURCES = src/io/zmq/cipher.c src/io/zmq/cipher.h src/io/zmq/lane.c src/io/zmq/lane.h \
	src/io/zmq/lane_count.c src/io/zmq/lane_count.h src/io/zmq/record.c src/io/zmq/record.h \
	src/io/zmq/guard.c src/io/zmq/guard.h src/io/zmq/handover.c src/io/zmq/handover.h \
	src/io/zmq/inbound.c src/io/zmq/inbound.h src/io/zmq/join.c \
	src/io/zmq/join.h src/io/zmq/net.c src/io/zmq/net.h src/io/zmq/peers.c src/io/zmq/peers.h \
	src/io/zmq/peers_direct.c src/io/zmq/peers_inside.h src/io/zmq/peers_link.c src/io/zmq/pump.c \
	src/io/zmq/pump.h src/io/zmq/tcp.c src/io/zmq/tcp.h src/io/zmq/throttle.c src/io/zmq/throttle.h \
	src/io/zmq/adopt.c src/io/zmq/adopt.h src/io/zmq/opening.c src/io/zmq/opening.h src/io/zmq/relay.c \
	src/io/zmq/relay.h src/io/zmq/routes.c src/io/zmq/routes.h src/io/zmq/shared_port.c src/io/zmq/shared_port.h \
	src/io/zmq/relay_client.c src/io/zmq/relay_client.h src/io/zmq/zap.c src/io/zmq/zap.h

EXTRA_DIST += src/io/zmq/README
