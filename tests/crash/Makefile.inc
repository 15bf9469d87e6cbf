# A disk that forgets, for tests.
CRASH_FS = tests/crash/crash_fs.c tests/crash/crash_fs.h tests/crash/crash_cut.c tests/crash/crash_inside.h

if HAVE_CHECK
check_PROGRAMS += tests/crash/inplace
tests_crash_inplace_SOURCES = tests/crash/inplace.c $(CRASH_FS) tests/unit/support/model.c tests/unit/support/model.h \
	tests/unit/support/unit.h
tests_crash_inplace_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_crash_inplace_LDADD = libgw_patch.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/crash/publish
tests_crash_publish_SOURCES = tests/crash/publish.c tests/crash/mirror_check.c tests/crash/mirror_check.h $(CRASH_FS) \
	$(DAEMON_WORLD)
tests_crash_publish_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_crash_publish_LDADD = $(DAEMON_LIBS) $(CHECK_LIBS)

CRASH_HOST = tests/crash/host.c tests/crash/host.h tests/crash/clock.c tests/crash/clock.h tests/crash/mirror_check.c \
	tests/crash/mirror_check.h $(CRASH_FS) $(DAEMON_WORLD)

check_PROGRAMS += tests/crash/whole
tests_crash_whole_SOURCES = tests/crash/whole.c $(CRASH_HOST)
tests_crash_whole_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_crash_whole_LDADD = $(DAEMON_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/crash/harm
tests_crash_harm_SOURCES = tests/crash/harm.c $(CRASH_HOST)
tests_crash_harm_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_crash_harm_LDADD = $(DAEMON_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/crash/clocks
tests_crash_clocks_SOURCES = tests/crash/clocks.c $(CRASH_HOST)
tests_crash_clocks_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_crash_clocks_LDADD = $(DAEMON_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/crash/fetch
tests_crash_fetch_SOURCES = tests/crash/fetch.c $(CRASH_HOST)
tests_crash_fetch_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_crash_fetch_LDADD = $(DAEMON_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/crash/folders
tests_crash_folders_SOURCES = tests/crash/folders.c $(CRASH_FS) $(DAEMON_WORLD)
tests_crash_folders_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_crash_folders_LDADD = $(DAEMON_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/crash/store
tests_crash_store_SOURCES = tests/crash/store.c tests/crash/store_rules.c tests/crash/sample.c tests/crash/sample.h \
	$(CRASH_FS) tests/unit/support/os.h tests/unit/support/unit.h
tests_crash_store_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_crash_store_LDADD = libgw_os.la libgw_trust.la libgw_base.la $(SODIUM_LIBS) $(CHECK_LIBS)
endif

check-long-crash: tests/crash/publish tests/crash/store tests/crash/inplace tests/crash/folders tests/crash/whole tests/crash/harm
	for t in $^; do $(AM_TESTS_ENVIRONMENT) \
		CK_TIMEOUT_MULTIPLIER=10 $(call short_or_long,SEED=2,CRASH_STATES=256) $$t || exit 1; done

EXTRA_DIST += tests/crash/README
.PHONY: check-long-crash
