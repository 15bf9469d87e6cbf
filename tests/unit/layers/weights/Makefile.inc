if HAVE_CHECK
check_PROGRAMS += tests/unit/weights
tests_unit_weights_SOURCES = tests/unit/layers/weights/weights.c tests/unit/layers/weights/weights.h \
	tests/unit/layers/weights/weights_checkpoint.c tests/unit/layers/weights/weights_json.c \
	tests/unit/layers/weights/weights_rounding.c tests/unit/layers/weights/weights_safetensors.c \
	tests/unit/support/fakefs.h tests/unit/support/unit.h
tests_unit_weights_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_weights_LDADD = libgw_weights.la libgw_base.la $(CHECK_LIBS)
endif
