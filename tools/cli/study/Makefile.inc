VERBS += tools/cli/study/cmd_study.c tools/cli/study/study.h tools/cli/study/study_count.c \
	tools/cli/study/study_floats.c tools/cli/study/study_plot.c tools/cli/study/study_report.c
