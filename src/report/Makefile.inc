noinst_LTLIBRARIES += libgw_report.la
libgw_report_la_SOURCES = src/report/claims.c src/report/claims.h src/report/inside.h src/report/ledger.c \
	src/report/ledger.h src/report/ledger_pack.c src/report/out.c src/report/out.h src/report/phases.c \
	src/report/phases.h src/report/record.c src/report/record.h src/report/report.c src/report/report.h \
	src/report/report_health.c src/report/report_ledger.c src/report/trouble.def \
	src/report/exits.c src/report/exits.h
libgw_report_la_SOURCES += src/report/fleet_view.c src/report/fleet_view.h src/report/island_rows.c \
	src/report/island_rows.h src/report/precisions.c src/report/precisions.h src/report/report_fleet.c
libgw_report_la_SOURCES += src/report/delivery.c src/report/delivery.h src/report/document.c src/report/steps.c \
	src/report/steps.h src/report/steps_json.c src/report/steps_pack.c
libgw_report_la_SOURCES += src/report/runs.c src/report/runs.h src/report/runs_pack.c src/report/sealed.h \
	src/report/step_logs.c
libgw_report_la_SOURCES += src/report/wait_list.c src/report/waits.c src/report/waits.h

EXTRA_DIST += src/report/README
