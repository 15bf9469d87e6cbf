#!/bin/bash
# Usage: aarch64.sh, in a build directory that has the programs of tools/lab
#
# Builds Godwit for aarch64 with the wheels' toolchain. Under qemu it then runs the unit tests, which include the format vectors,
# and a mesh whose hosts change between this build and the native one. TOOLCHAIN is described in the README.
# With SHORT set, only the unit tests of the formats and the kernels run.
set -euo pipefail
# shellcheck source=tests/install/root.sh
. "$(dirname "$0")/root.sh"
# shellcheck source=tools/manylinux.sh
. "$top/tools/manylinux.sh"
build=$(realpath "${top_builddir:-.}")
work=$build/aarch64 emulate=$top/tests/install/emulate.sh
unset MAKEFLAGS MAKELEVEL CONFIGURE_FLAGS

install_packages "$EMULATOR_PACKAGES"
"$emulate" true
use_manylinux_toolchain "$(realpath -m "${TOOLCHAIN:-$build/toolchain}")" aarch64
export QEMU_LD_PREFIX=$SYSROOT QEMU_CPU=neoverse-n1
LDFLAGS="$LDFLAGS -Wl,--disable-new-dtags -Wl,-rpath,$GODWIT_LIBRARIES/lib:$(dirname "$($CC -print-file-name=libgcc_s.so.1)")"
cd "$top"
configure_build "$work" --host=aarch64-linux-gnu --with-cuda=no CFLAGS="$HARDENED_CFLAGS"
cd "$work"

# values_of EXPRESSION: prints what make expands it to.
values_of() { make -s --eval "print-values: ; @echo $1" print-values | tail -n 1; }

# run_tests NAME TEST…: runs tests that are already built.
run_tests() {
	step "$1" "$emulate" make -s -j"$(nproc)" check-TESTS check_PROGRAMS= check_LTLIBRARIES= TESTS="${*:2}"
	grep -E '^(PASS|SKIP): ' "$work/$1.log"
}

# tests/unit/privileges is about seccomp, core files, locked memory and /proc, which qemu does not pass on faithfully.
read -ra units < <(values_of "\$(filter-out %/privileges,\$(filter tests/unit/%,\$(check_PROGRAMS)))")
[ -z "${SHORT:-}" ] || units=(tests/unit/{base,patch_apply,patch_file,patch_list,patch_print,trust,weights,wire})
read -ra programs < <(values_of "\$(LAB_TOOLS)")
step build make -s -j"$(nproc)" "${units[@]}" "${programs[@]}"
export CK_TIMEOUT_MULTIPLIER=10
run_tests unit-tests "${units[@]}"
run_tests second-reader tests/py/check_patch.py
# This processor has no dot product extension, so the fingerprint has to do without.
QEMU_CPU=cortex-a72 run_tests oldest-processor tests/unit/patch_print
# The story about ranks is left out, because this machine's Python cannot load a library for aarch64.
step mixed-mesh "$emulate" env OLD="$work" top_srcdir="$top" top_builddir="$build" "$top/tests/e2e/upgrade.py" \
	hosts_change_one_by_one a_pool_keeps_its_islands_and_its_hold
cat mixed-mesh.log
