if HAVE_CHECK
check_PROGRAMS += tests/unit/trust
tests_unit_trust_SOURCES = tests/unit/layers/trust/trust.c tests/unit/layers/trust/trust_tests.h \
	tests/unit/support/trust_fixture.c tests/unit/support/trust_fixture.h tests/unit/layers/trust/trust_member.c \
	tests/unit/layers/trust/trust_notice.c tests/unit/layers/trust/trust_root.c \
	tests/unit/layers/trust/trust_vectors.c
tests_unit_trust_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_trust_LDADD = libgw_trust.la libgw_wire.la libgw_base.la $(SODIUM_LIBS) $(CHECK_LIBS)
endif
