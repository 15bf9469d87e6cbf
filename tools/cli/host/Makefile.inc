VERBS += tools/cli/host/cmd_down.c tools/cli/host/cmd_serve.c tools/cli/host/cmd_up.c tools/cli/host/daemon.c \
	tools/cli/host/defaults.c tools/cli/host/engine.c tools/cli/host/engine.h tools/cli/host/host.c \
	tools/cli/host/foreground.c tools/cli/host/host.h tools/cli/host/invite.c tools/cli/host/listeners.c \
	tools/cli/host/ports.c
VERBS += tools/cli/host/base.c tools/cli/host/cmd_demo.c tools/cli/host/meshes.c tools/cli/host/probe.c \
	tools/cli/host/permissions.c tools/cli/host/relays.c tools/cli/host/secrets.c
VERBS += tools/cli/host/observe.c tools/cli/host/supervise.c tools/cli/host/supervise.h
VERBS += tools/cli/host/backoff.h tools/cli/host/supervisor.c tools/cli/host/supervisor.h tools/cli/host/supervisor_causes.c
VERBS += tools/cli/host/serve_console.c tools/cli/host/serve_stop.c tools/cli/host/start_files.c tools/cli/host/start_files.h
VERBS += tools/cli/host/ending.c tools/cli/host/ending.h
VERBS += tools/cli/host/cmd_remove.c tools/cli/host/cmd_supervise.c tools/cli/host/crashes.c
VERBS += tools/cli/host/cluster.c tools/cli/host/cmd_try.c tools/cli/host/precisions.c tools/cli/host/python.c
VERBS += tools/cli/host/engine_output.c tools/cli/host/engine_output.h tools/cli/host/processes.c tools/cli/host/processes.h
VERBS += tools/cli/host/first_load.c tools/cli/host/first_load.h
VERBS += tools/cli/host/precision_choice.c tools/cli/host/precision_choice.h
VERBS += tools/cli/host/serve_precision.c
VERBS += tools/cli/host/cmd_logs.c tools/cli/host/log_reader.c tools/cli/host/log_reader.h tools/cli/host/serve_lock.c
VERBS += tools/cli/host/hiding.c tools/cli/host/hiding.h
