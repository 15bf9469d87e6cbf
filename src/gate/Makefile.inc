noinst_LTLIBRARIES += libgw_gate.la
libgw_gate_la_SOURCES = src/gate/adapters.c src/gate/adapters.h src/gate/adapters_take.c src/gate/admit.c \
	src/gate/admit.h src/gate/control.c src/gate/control.h src/gate/http.c src/gate/http.h src/gate/http_body.c \
	src/gate/http_char.h src/gate/refuse.c src/gate/refuse.h src/gate/route.c src/gate/route.def src/gate/route.h \
	src/gate/skim.c src/gate/skim.h src/gate/splice.c src/gate/splice.h src/gate/stamp.c src/gate/stamp.h \
	src/gate/trace.c src/gate/trace.h src/gate/want.c src/gate/want.h
libgw_gate_la_SOURCES += src/gate/abort.c src/gate/abort.h src/gate/info.c src/gate/info.h src/gate/pick.c \
	src/gate/pick.h src/gate/event_stamp.c src/gate/event_stamp.h src/gate/kept_cache.c src/gate/kept_cache.h
libgw_gate_la_SOURCES += src/gate/adapter_name.c src/gate/adapter_name.h src/gate/adapter_refusal.c \
	src/gate/adapter_refusal.h src/gate/adapter_report.c src/gate/adapter_report.h \
	src/gate/adapter_misreading.c src/gate/adapter_misreading.h src/gate/model_list.c src/gate/model_list.h \
	src/gate/reply_name.c src/gate/reply_name.h

EXTRA_DIST += src/gate/README
