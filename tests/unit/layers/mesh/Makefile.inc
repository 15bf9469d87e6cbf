if HAVE_CHECK
check_PROGRAMS += tests/unit/mesh
tests_unit_mesh_SOURCES = tests/unit/layers/mesh/mesh.c tests/unit/layers/mesh/mesh_bench.c \
	tests/unit/layers/mesh/mesh_bench.h tests/unit/layers/mesh/mesh_churn.c tests/unit/layers/mesh/mesh_many.c \
	tests/unit/layers/mesh/mesh_notices.c tests/unit/support/trust_fixture.c tests/unit/support/trust_fixture.h \
	tests/unit/layers/mesh/mesh_clones.c tests/unit/support/unit.h
tests_unit_mesh_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_mesh_LDADD = libgw_mesh.la libgw_trust.la libgw_wire.la libgw_base.la $(SODIUM_LIBS) $(CHECK_LIBS)
endif
