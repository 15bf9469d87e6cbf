#!/bin/bash
# Usage: manylinux.sh [x86_64] [aarch64]
#
# Builds the wheels with tools/wheel, and leaves them in dist/. Each is installed with the oldest Python that it allows and the
# newest that conda-forge has, in a root file system whose C library is glibc 2.28. There it must pass `godwit demo`.
# TOOLCHAIN and KEEP are described in the README. WHEELS=DIR tests the wheels in DIR instead of building them.
set -euo pipefail
# shellcheck source=tests/install/root.sh
. "$(dirname "$0")/root.sh"
# shellcheck source=tools/manylinux.sh
. "$top/tools/manylinux.sh"
build=$(realpath "${top_builddir:-.}")
toolchain=$(realpath -m "${TOOLCHAIN:-$build/toolchain}") wheels=$(realpath -m "${WHEELS:-$build/dist}")
version=$(sed -n 's/^version = "\(.*\)"/\1/p' "$top/contrib/python/pyproject.toml")
oldest_python=$(sed -n 's/^requires-python = ">=\(.*\)"/\1/p' "$top/contrib/python/pyproject.toml")
unset GODWIT_LIBRARY GODWIT_CUDA PYTHONPATH CC AR NM
export PIP_DISABLE_PIP_VERSION_CHECK=1

# in_root ARCH ROOT COMMAND…: the PID namespace ends whatever the command leaves behind.
in_root() {
	local namespaces=(unshare --map-root-user --mount)
	[ "$1" = x86_64 ] || namespaces=("$top/tests/install/emulate.sh")
	# shellcheck disable=SC2016 # The inner shell expands them.
	"${namespaces[@]}" unshare --pid --fork --kill-child sh -ec '
		for name in dev sys; do mount --rbind /$name "$0/$name"; done
		mount -t proc proc "$0/proc"
		env -i HOME=/tmp PATH=/nonexistent/bin QEMU_CPU=neoverse-n1 /usr/sbin/chroot "$0" "$@"; exit' "${@:2}"
}

# The files must load on kernels with pages of 64 KiB, which GH200 and GB200 hosts use, and look for nothing outside the wheel.
is_self_contained() {
	local arch=$1 wheel=$2 file
	python3 -m zipfile --extract "$wheel" "$work/$arch"
	for file in "$work/$arch"/godwit/{bin,lib}/* "$work/$arch"/godwit.libs/*; do
		! readelf --dynamic "$file" | grep -P '\((RPATH|RUNPATH)\).*[[:](?![$]ORIGIN| \[)' || fail "$file searches outside the wheel"
		! grep -aoP "\Q$toolchain\E[^\0]*\.(cnf|pem)" "$file" || fail "$file reads a file of the toolchain"
		[ "$arch" = x86_64 ] || readelf --wide --segments "$file" | while read -r type offset address _; do
			[ "$type" != LOAD ] || (((address - offset) % 65536 == 0)) || fail "$file cannot be loaded with pages of 64 KiB"
		done
	done
	! grep 'no licence text' "$work/$arch"/*.dist-info/licenses/bundled/README || fail "$wheel lacks a licence"
}

# runs_on_the_oldest_system ARCH WHEEL NAME PYTHON-PACKAGE
runs_on_the_oldest_system() {
	local arch=$1 wheel=$2 name=$1-$3 python=$toolchain/$1/python-$3 root=$work/$1-$3 release platforms
	step "$name-python" install_from_conda_forge "$python" "$4 pip libstdcxx" "$(conda_platform "$arch")"
	release=$(basename "$python"/env/conda-meta/python-3*.json | cut -d - -f 2)
	mkdir -p "$root"/{dev,etc,lib64,proc,sys,tmp,wheels}
	ln -s lib64 "$root/lib"
	echo '127.0.0.1 localhost' >"$root/etc/hosts"
	# Besides glibc, the root gets only the two libraries that the wheel expects of a system, and libstdc++ for numpy.
	find "$toolchain/$arch"/compiler/env/*/sysroot/lib64/ -maxdepth 1 -name '*.so*' ! -name 'libstdc++*' -exec cp -a -t "$root/lib64" {} +
	cp -L --remove-destination "$python"/env/lib/lib{z.so.1,gcc_s.so.1,stdc++.so.6} "$root/lib64/"
	cp -a "$python/env" "$root/nonexistent"
	mapfile -t platforms < <(printf -- "--platform=manylinux%s_$arch\n" "_${GLIBC_RELEASE/./_}" 2014)
	step "$name-download" "$toolchain/tools/bin/pip" download --only-binary :all: --python-version "$release" "${platforms[@]}" \
		--dest "$root/wheels" "$wheel"
	step "$name-install" in_root "$arch" "$root" python -m pip install --no-compile --no-index --find-links /wheels godwit
	step "$name-import" in_root "$arch" "$root" python -c "import os, platform, godwit, godwit_client, godwit_engines, godwit_trainers
assert (os.confstr('CS_GNU_LIBC_VERSION'), platform.machine()) == ('glibc $GLIBC_RELEASE', '$arch')"
	step "$name-demo" in_root "$arch" "$root" godwit demo
	echo "${wheel##*/} works with Python $release and glibc $GLIBC_RELEASE"
}

# A later glibc makes other system calls than the wheel's headers know, and the seccomp filter must allow them.
runs_on_this_system() {
	/usr/bin/python3 -m venv --without-pip "$work/venv"
	step install "$toolchain/tools/bin/pip" --python "$work/venv/bin/python" install --no-compile "$1"
	step contents "$work/venv/bin/python" "$top/tests/install/wheel_contents.py" "$top"
	step demo env PATH="$work/venv/bin:/usr/bin" godwit demo
	step mirror env top_builddir="$build" unshare --mount /usr/bin/python3 -B "$top/tests/install/wheel_mirror.py" "$work/venv/bin"
}

[ "$(id -u)" = 0 ] || fail "only root can run this test"
[ $# != 0 ] || [ -z "${SHORT:-}" ] || set -- x86_64
[ $# != 0 ] || set -- x86_64 aarch64
install_packages "$EMULATOR_PACKAGES binutils"
work=$(mktemp -d)
trap 'if [ $? = 0 ] && [ -z "${KEEP:-}" ]; then rm -rf --one-file-system "$work"; else echo "kept: $work"; fi' EXIT
for arch; do
	[ "$arch" = x86_64 ] || "$top/tests/install/emulate.sh" true
	[ -n "${WHEELS:-}" ] || step "$arch-build" "$top/tools/wheel" --toolchain "$toolchain" --output "$wheels" "$arch"
	wheel=$wheels/godwit-$version-py3-none-manylinux_${GLIBC_RELEASE/./_}_$arch.whl
	is_self_contained "$arch" "$wheel"
	runs_on_the_oldest_system "$arch" "$wheel" oldest "python=$oldest_python"
	runs_on_the_oldest_system "$arch" "$wheel" newest python
	[ "$arch" != x86_64 ] || runs_on_this_system "$wheel"
done
