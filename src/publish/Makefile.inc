noinst_LTLIBRARIES += libgw_publish.la
libgw_publish_la_SOURCES = src/publish/actions.c src/publish/admission.c src/publish/bystanders.c \
	src/publish/jobs.c src/publish/machine.c \
	src/publish/machine.h src/publish/newcomers.c src/publish/passes.c src/publish/queue.c src/publish/request.c \
	src/publish/request.h src/publish/rules.h src/publish/state.h src/publish/succession.c src/publish/version.c

EXTRA_DIST += src/publish/README
