VERBS += tools/cli/status/base_status.c tools/cli/status/base_status.h \
	tools/cli/status/cmd_drain.c tools/cli/status/cmd_engine.c tools/cli/status/cmd_health.c tools/cli/status/cmd_hold.c \
	tools/cli/status/cmd_ledger.c tools/cli/status/cmd_status.c tools/cli/status/cmd_wait.c \
	tools/cli/status/follow.c tools/cli/status/follow.h \
	tools/cli/status/health_table.c tools/cli/status/health_table.h tools/cli/status/screen.c \
	tools/cli/status/screen.h tools/cli/status/sheet.c tools/cli/status/sheet.h tools/cli/status/survey.c \
	tools/cli/status/survey.h \
	tools/cli/status/fleet_table.c tools/cli/status/fleet_table.h
VERBS += tools/cli/status/step_table.c tools/cli/status/step_table.h
VERBS += tools/cli/status/run_table.c tools/cli/status/run_table.h
