noinst_LTLIBRARIES += libgw_config.la
libgw_config_la_SOURCES = src/config/check.c src/config/config.c src/config/config.def src/config/config.h \
	src/config/edit.c src/config/edit.h src/config/keys.c src/config/keys.h src/config/print.c src/config/s3.c \
	src/config/s3.h src/config/precisions.c src/config/precisions.h
libgw_config_la_SOURCES += src/config/allow.c src/config/allow.h src/config/budgets.c src/config/budgets.h

EXTRA_DIST += src/config/README
