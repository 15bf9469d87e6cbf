if HAVE_CHECK
check_PROGRAMS += tests/unit/sessions
tests_unit_sessions_SOURCES = tests/unit/layers/pool/sessions.c tests/unit/support/unit.h
tests_unit_sessions_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_sessions_LDADD = libgw_pool.la libgw_gate.la libgw_weights.la libgw_base.la $(CHECK_LIBS)

check_PROGRAMS += tests/unit/adapter_list
tests_unit_adapter_list_SOURCES = tests/unit/layers/pool/adapter_list.c tests/unit/support/unit.h
tests_unit_adapter_list_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_adapter_list_LDADD = libgw_pool.la libgw_gate.la libgw_weights.la libgw_base.la $(CHECK_LIBS)

check_PROGRAMS += tests/unit/step_meter
tests_unit_step_meter_SOURCES = tests/unit/layers/pool/step_meter.c tests/unit/support/unit.h
tests_unit_step_meter_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_step_meter_LDADD = libgw_pool.la libgw_gate.la libgw_weights.la libgw_base.la $(CHECK_LIBS)

check_PROGRAMS += tests/unit/pause_owner
tests_unit_pause_owner_SOURCES = tests/unit/layers/pool/pause_owner.c tests/unit/support/unit.h
tests_unit_pause_owner_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_pause_owner_LDADD = libgw_pool.la libgw_base.la $(CHECK_LIBS)

check_PROGRAMS += tests/unit/attempts
tests_unit_attempts_SOURCES = tests/unit/layers/pool/attempts.c tests/unit/support/unit.h
tests_unit_attempts_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_attempts_LDADD = libgw_pool.la libgw_base.la $(CHECK_LIBS)

check_PROGRAMS += tests/unit/crashes
tests_unit_crashes_SOURCES = tests/unit/layers/pool/crashes.c tests/unit/support/unit.h
tests_unit_crashes_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_crashes_LDADD = libgw_pool.la libgw_gate.la libgw_weights.la libgw_base.la $(CHECK_LIBS)

check_PROGRAMS += tests/unit/outlier
tests_unit_outlier_SOURCES = tests/unit/layers/pool/outlier.c tests/unit/support/unit.h
tests_unit_outlier_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_outlier_LDADD = libgw_pool.la libgw_gate.la libgw_weights.la libgw_base.la $(CHECK_LIBS)

check_PROGRAMS += tests/unit/quarantine
tests_unit_quarantine_SOURCES = tests/unit/layers/pool/quarantine.c tests/unit/support/unit.h
tests_unit_quarantine_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_quarantine_LDADD = libgw_pool.la libgw_gate.la libgw_weights.la libgw_base.la $(CHECK_LIBS)

check_PROGRAMS += tests/unit/generation
tests_unit_generation_SOURCES = tests/unit/layers/pool/generation.c tests/unit/support/unit.h
tests_unit_generation_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_generation_LDADD = libgw_pool.la libgw_gate.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) $(CHECK_LIBS)
endif
