libgw_daemon_la_SOURCES += src/daemon/proxy/adapters_engine.c src/daemon/proxy/adapters_engine.h \
	src/daemon/proxy/gate.c src/daemon/proxy/gate.h src/daemon/proxy/gate_adapter.c src/daemon/proxy/gate_client.c \
	src/daemon/proxy/gate_control.c src/daemon/proxy/gate_engine.c src/daemon/proxy/gate_inside.h \
	src/daemon/proxy/gate_listen.c src/daemon/proxy/gate_metrics.c src/daemon/proxy/gate_own.c \
	src/daemon/proxy/gate_reply.c src/daemon/proxy/gate_request.c src/daemon/proxy/gate_rules.c \
	src/daemon/proxy/gate_socket.c src/daemon/proxy/gate_socket.h src/daemon/proxy/gate_versioned.c \
	src/daemon/proxy/endpoint.h src/daemon/proxy/gates.c src/daemon/proxy/gates.h
libgw_daemon_la_SOURCES += src/daemon/proxy/endpoint.c src/daemon/proxy/endpoint_calls.def \
	src/daemon/proxy/endpoint_control.c src/daemon/proxy/endpoint_errand.c src/daemon/proxy/endpoint_inside.h \
	src/daemon/proxy/endpoint_request.c src/daemon/proxy/endpoint_update.c src/daemon/proxy/gate_abort.c \
	src/daemon/proxy/gate_token.c src/daemon/proxy/gate_tunnels.c src/daemon/proxy/tunnel.c src/daemon/proxy/tunnel.h
