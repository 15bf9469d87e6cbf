VERBS += tools/cli/doctor/cmd_bugreport.c tools/cli/doctor/cmd_config.c tools/cli/doctor/cmd_doctor.c \
	tools/cli/doctor/doctor.def tools/cli/doctor/doctor.h tools/cli/doctor/doctor_engines.c \
	tools/cli/doctor/doctor_gpu.c tools/cli/doctor/doctor_keys.c tools/cli/doctor/doctor_ports.c \
	tools/cli/doctor/doctor_regions.c tools/cli/doctor/doctor_system.c tools/cli/doctor/redact.c \
	tools/cli/doctor/redact.h tools/cli/doctor/settings.h tools/cli/doctor/start_check.c
