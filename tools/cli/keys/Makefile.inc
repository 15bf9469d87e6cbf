VERBS += tools/cli/keys/cmd_keygen.c tools/cli/keys/cmd_members.c tools/cli/keys/cmd_mesh.c \
	tools/cli/keys/cmd_rotate.c tools/cli/keys/cmd_sign.c tools/cli/keys/cmd_verify.c \
	tools/cli/keys/manifest_report.c tools/cli/keys/manifest_report.h tools/cli/keys/members.c \
	tools/cli/keys/members.h tools/cli/keys/records.c tools/cli/keys/records.h tools/cli/keys/verify.h \
	tools/cli/keys/verify_checkpoint.c
