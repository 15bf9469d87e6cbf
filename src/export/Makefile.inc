noinst_LTLIBRARIES += libgw_export.la
libgw_export_la_SOURCES = src/export/cover.c src/export/cover.h src/export/delta.c src/export/delta.h \
	src/export/delta_folder.c src/export/delta_index.c src/export/keep.c src/export/keep.h src/export/lora.c \
	src/export/lora.h src/export/lora_ranks.c src/export/model_config.c src/export/model_config.h src/export/restate.c \
	src/export/restate.h src/export/json_digest.c src/export/startup.c src/export/startup.def src/export/startup.h \
	src/export/startup_inside.h src/export/startup_roles.h src/export/startup_settings.c \
	src/export/tokens.c src/export/tokens.h
libgw_export_la_LIBADD = $(CHECKSUMS_LIBS) $(ZSTD_LIBS)

EXTRA_DIST += src/export/README
