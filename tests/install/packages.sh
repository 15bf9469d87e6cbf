#!/bin/bash
# packages.sh TARBALL: builds contrib/debian from it and asks lintian; then installed.sh, on a minimal Debian 12.
# BARE, KEEP: root.sh.
set -euo pipefail
. "$(dirname "$0")/root.sh"

begin packages
install_packages "$BUILD_PACKAGES $DEBIAN_PACKAGES"
use_gcc "$top/build-gcc"
tar -xf "$1" -C "$work"
cd "$work"/godwit-*/
cp -r contrib/debian debian
[ "godwit-$(dpkg-parsechangelog -S Version)" = "${PWD##*/}" ] || fail "contrib/debian/changelog is not of ${PWD##*/}"
step build env -u MAKEFLAGS -u MAKELEVEL DPKG_GENSYMBOLS_CHECK_LEVEL=4 dpkg-buildpackage --no-sign -z1
step lintian lintian --allow-root --no-cfg --no-override --display-info --fail-on error,warning "$work"/*.changes
cat "$work/lintian.log"

new_root "$work/root"
mkdir "$work/root/story"
rm -f "$work"/*-dbgsym_*
cp -r "$work"/*.deb tests/data/lr1e-6/bf16/v[01] contrib/python/example.py tests/install/installed.sh "$work/root/story/"
step use inside "$work/root" bash /story/installed.sh
grep '^- ' "$work/use.log"
