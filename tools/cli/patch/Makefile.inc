VERBS += tools/cli/patch/cmd_apply.c tools/cli/patch/cmd_diff.c tools/cli/patch/cmd_fingerprint.c \
	tools/cli/patch/cmd_fold.c tools/cli/patch/cmd_inspect.c tools/cli/patch/cmd_project.c \
	tools/cli/patch/patch_report.c tools/cli/patch/patch_report.h
VERBS += tools/cli/patch/overwrite.c tools/cli/patch/overwrite.h
