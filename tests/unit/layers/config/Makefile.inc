if HAVE_CHECK
check_PROGRAMS += tests/unit/config
tests_unit_config_SOURCES = tests/unit/layers/config/config.c
tests_unit_config_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_config_LDADD = libgw_config.la libgw_trust.la libgw_base.la $(INIH_LIBS) $(SODIUM_LIBS) $(CHECK_LIBS)
endif
