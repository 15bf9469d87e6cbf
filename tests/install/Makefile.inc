check-walk:
	$(AM_TESTS_ENVIRONMENT) $(srcdir)/tests/install/walk.sh

check-packages: dist
	$(AM_TESTS_ENVIRONMENT) $(srcdir)/tests/install/packages.sh $(distdir).tar.xz

check-container: dist $(LAB_TOOLS)
	$(AM_TESTS_ENVIRONMENT) $(srcdir)/tests/install/container.sh $(distdir).tar.xz

check-wheel: $(LAB_TOOLS)
	$(AM_TESTS_ENVIRONMENT) $(srcdir)/tests/install/wheel.sh --all

check-manylinux: $(LAB_TOOLS)
	$(AM_TESTS_ENVIRONMENT) $(srcdir)/tests/install/manylinux.sh

check-aarch64: $(LAB_TOOLS)
	$(AM_TESTS_ENVIRONMENT) $(srcdir)/tests/install/aarch64.sh

if !SANITIZED
scripts_of_deploy += tests/install/wheel.sh
endif

dist_check_SCRIPTS += tests/install/container.sh
EXTRA_DIST += tests/install/README tests/install/enter.sh tests/install/installed.sh tests/install/packages.sh \
	tests/install/root.sh tests/install/walk.sh tests/install/wheel_contents.py tests/install/wheel_mirror.py
EXTRA_DIST += tests/install/aarch64.sh tests/install/emulate.sh tests/install/manylinux.sh
.PHONY: check-aarch64 check-container check-manylinux check-packages check-walk check-wheel
