libgw_daemon_la_SOURCES += src/daemon/tunnel/chunk_cache.c src/daemon/tunnel/chunk_cache.h \
	src/daemon/tunnel/base64_numbers.c src/daemon/tunnel/base64_numbers.h \
	src/daemon/tunnel/tunnel.c src/daemon/tunnel/tunnel.h \
	src/daemon/tunnel/chunk_index.c src/daemon/tunnel/chunk_index.h src/daemon/tunnel/tunnel_inside.h \
	src/daemon/tunnel/tunnel_budget.c src/daemon/tunnel/tunnel_stream.c \
	src/daemon/tunnel/tunnel_reader.c src/daemon/tunnel/tunnel_receive.c \
	src/daemon/tunnel/tunnel_send.c src/daemon/tunnel/tunnel_writer.c \
	src/daemon/tunnel/tunnel_codec.c src/daemon/tunnel/tunnel_codec.h \
	src/daemon/tunnel/tunnel_end.h src/daemon/tunnel/tunnel_record.c src/daemon/tunnel/tunnel_record.h \
	src/daemon/tunnel/tunnel_set.c src/daemon/tunnel/tunnel_set.h src/daemon/tunnel/tunnels.c \
	src/daemon/tunnel/tunnels.h
