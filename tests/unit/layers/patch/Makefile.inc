if HAVE_CHECK
check_PROGRAMS += tests/unit/patch_file
tests_unit_patch_file_SOURCES = tests/unit/layers/patch/patch_file.c tests/unit/layers/patch/patch_file.h \
	tests/unit/layers/patch/patch_assembly.c tests/unit/layers/patch/patch_share.c \
	tests/unit/layers/patch/patch_damage.c tests/unit/layers/patch/patch_disk.c \
	tests/unit/layers/patch/patch_world.c tests/unit/layers/patch/patch_world.h \
	tests/unit/layers/patch/patch_coder.c tests/unit/layers/patch/patch_fold.c \
	tests/unit/layers/patch/patch_scan.c tests/unit/layers/patch/patch_tile.c \
	tests/unit/layers/patch/patch_vectors.c tests/unit/support/model.c tests/unit/support/model.h $(CRASH_FS) \
	tests/unit/support/unit.h
tests_unit_patch_file_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_patch_file_LDADD = libgw_patch.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) $(ZSTD_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/unit/patch_property
tests_unit_patch_property_SOURCES = tests/unit/layers/patch/patch_property.c tests/unit/support/model.c \
	tests/unit/support/model.h $(CRASH_FS) tests/unit/support/unit.h
tests_unit_patch_property_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_patch_property_LDADD = libgw_os.la libgw_patch.la libgw_weights.la libgw_base.la $(SODIUM_LIBS) \
	$(ZSTD_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/unit/patch_apply tests/unit/patch_list tests/unit/patch_print
tests_unit_patch_apply_SOURCES = tests/unit/layers/patch/patch_apply.c tests/apply/lists.c tests/apply/lists.h
tests_unit_patch_apply_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_patch_apply_LDADD = libgw_patch.la libgw_base.la $(SODIUM_LIBS) $(CHECK_LIBS)
tests_unit_patch_list_SOURCES = tests/unit/layers/patch/patch_list.c tests/apply/lists.c tests/apply/lists.h
tests_unit_patch_list_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_patch_list_LDADD = libgw_patch.la libgw_base.la $(SODIUM_LIBS) $(CHECK_LIBS)

check_PROGRAMS += tests/unit/patch_layout
tests_unit_patch_layout_SOURCES = tests/unit/layers/patch/patch_layout.c tests/unit/layers/patch/patch_layout.h \
	tests/unit/layers/patch/patch_layout_device.c tests/unit/layers/patch/patch_layout_worked.c
tests_unit_patch_layout_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_patch_layout_LDADD = libgw_os.la libgw_patch.la libgw_base.la $(SODIUM_LIBS) $(CHECK_LIBS)
tests_unit_patch_print_SOURCES = tests/unit/layers/patch/patch_print.c
tests_unit_patch_print_CFLAGS = $(AM_CFLAGS) $(CHECK_CFLAGS)
tests_unit_patch_print_LDADD = libgw_patch.la libgw_base.la $(SODIUM_LIBS) $(CHECK_LIBS)
endif
