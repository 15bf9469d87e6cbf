VERBS += tools/cli/seed/cmd_seed.c tools/cli/seed/cmd_seed_status.c tools/cli/seed/cmd_seed_watch.c \
	tools/cli/seed/preset.c tools/cli/seed/preset.h tools/cli/seed/seed.h \
	tools/cli/seed/archive.c tools/cli/seed/archive.h tools/cli/seed/cmd_export.c tools/cli/seed/cmd_keep.c \
	tools/cli/seed/cmd_rollback.c
