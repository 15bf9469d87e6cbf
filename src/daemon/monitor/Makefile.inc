libgw_daemon_la_SOURCES += src/daemon/monitor/metrics_host.c src/daemon/monitor/metrics_host.h \
	src/daemon/monitor/monitor.c src/daemon/monitor/monitor.h src/daemon/monitor/monitored.h \
	src/daemon/monitor/page.c src/daemon/monitor/page.h src/daemon/monitor/status_line.c \
	src/daemon/monitor/status_line.h src/daemon/monitor/web.c src/daemon/monitor/web.h

PAGE = src/daemon/monitor/page/embed.sh src/daemon/monitor/page/map.js src/daemon/monitor/page/page.css \
	src/daemon/monitor/page/page.html src/daemon/monitor/page/page.js src/daemon/monitor/page/parts.js \
	src/daemon/monitor/page/versions.js src/daemon/monitor/page/fleet.js src/daemon/monitor/page/steps.js
nodist_libgw_daemon_la_SOURCES = src/daemon/monitor/page_text.c

src/daemon/monitor/page_text.c: $(PAGE)
	$(AM_V_GEN)$(MKDIR_P) $(@D) && \
		$(SHELL) $(srcdir)/$(@D)/page/embed.sh $(srcdir)/$(@D)/page >$@.new && mv $@.new $@

EXTRA_DIST += $(PAGE) src/daemon/monitor/page/README
CLEANFILES += src/daemon/monitor/page_text.c
