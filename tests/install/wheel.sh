#!/bin/bash
# Usage: wheel.sh [--all]
#
# Checks that a build of contrib/python names what the machine lacks, and that NVRTC accepts the kernels. With --all, it also
# builds the wheel through its sdist, leaves it in dist/, and tests every way to install. That needs root and a git clone.
# BARE and KEEP are described in the README.
set -euo pipefail
# shellcheck source=tests/install/root.sh
. "$(dirname "$0")/root.sh"
build=$(realpath "${top_builddir:-.}")
python=${PYTHON3:-/usr/bin/python3}
unset GODWIT_LIBRARY GODWIT_CUDA PYTHONPATH PYTHONDONTWRITEBYTECODE
export PIP_DISABLE_PIP_VERSION_CHECK=1
[ -z "${SHORT:-}" ] || export CFLAGS=-O0

# new_venv NAME: makes an empty environment. One pip serves all of them, through `pip_in NAME ARGUMENT…`.
new_venv() { "$python" -m venv --without-pip "$work/$1"; }
pip_in() { "$work/tools/bin/pip" --python "$work/$1/bin/python" "${@:2}"; }

# imports NAME MODULES: the modules can be imported in that environment.
imports() { "$work/$1/bin/python" -c "import $2" || fail "$1 cannot import $2"; }

# uses NAME: the environment has a complete, working installation.
uses() {
	step "$1-contents" "$work/$1/bin/python" "$top/tests/install/wheel_contents.py" "$top"
	step "$1-demo" env PATH="$work/$1/bin:/usr/bin" godwit demo
}

builds_through_the_sdist() {
	touch "$work/before"
	step build "$work/tools/bin/python" -m build --outdir "$work/dist" "$top/contrib/python"
	wheel=$(echo "$work"/dist/godwit-*-py3-none-manylinux*.whl)
	# Tests that run at the same time may leave bytecode elsewhere.
	written=$(find "$top/contrib/python" -newer "$work/before" ! -type d \( -path '*/backend/*' -o ! -name '*.pyc' \) ! -name '*.log' ! -name '*.trs')
	[ -z "$written" ] || fail "the build wrote into the source tree: $written"
	new_venv wheel
	step install pip_in wheel install --no-compile "$wheel"
	uses wheel
}

names_all_missing_packages() {
	new_venv lacking
	if PKG_CONFIG_LIBDIR=/nonexistent PKG_CONFIG_PATH='' CC=/nonexistent pip_in lacking install "$top/contrib/python" &>"$work/lacking.log"; then
		fail "a build without a compiler and libraries succeeded"
	fi
	for package in $BUILD_PACKAGES; do
		[[ $package != gcc && $package != *-dev ]] || grep -Eq "apt-get install.* $package( |$)" "$work/lacking.log" ||
			fail "the build did not ask for $package: $(cat "$work/lacking.log")"
	done
}

prefers_cuda_12() {
	local release asked
	mkdir -p "$work/cuda/bin"
	for release in 11.8 12.4 13.0; do
		printf '#!/bin/sh\necho "Cuda compilation tools, release %s, V0"\n' "$release" >"$work/cuda/bin/nvcc"
		chmod +x "$work/cuda/bin/nvcc"
		asked=$(NVCC='' GODWIT_CUDA=yes CUDA_HOME=$work/cuda PATH=$work/cuda/bin:$PATH PYTHONPATH=$top/contrib/python/backend \
			"$python" -c 'import godwit_build; print(*godwit_build.get_requires_for_build_wheel()[2:])')
		case $release:$asked in
		12.4: | 1[13].?:'nvidia-cuda-nvrtc-cu12==12.8.* nvidia-nvfatbin-cu12==12.8.*') ;;
		*) fail "with nvcc $release, the build asks for: $asked" ;;
		esac
	done
}

# The versions are those of Ubuntu 22.04's libcurl and zstd, and of RHEL 9's Autoconf.
names_all_outdated_packages() {
	mkdir "$work/old"
	printf 'Name: curl\nDescription:\nVersion: 7.81.0\n' >"$work/old/libcurl.pc"
	printf 'Name: zstd\nDescription:\nVersion: 1.4.8\n' >"$work/old/libzstd.pc"
	printf '#!/bin/sh\necho "autoconf (GNU Autoconf) 2.69"\n' >"$work/old/autoconf"
	chmod +x "$work/old/autoconf"
	if PKG_CONFIG_PATH=$work/old PATH=$work/old:$PATH pip_in lacking install "$top/contrib/python" &>"$work/outdated.log"; then
		fail "a build with outdated libraries succeeded"
	fi
	for line in 'libcurl is 7.81.0, but 7.85 or' 'libzstd is 1.4.8, but 1.5 or' 'autoconf is 2.69, but 2.71 or' 'Getting requirements.*error'; do
		grep -q "$line" "$work/outdated.log" || fail "the build did not say \"$line\": $(cat "$work/outdated.log")"
	done
}

# contrib/engines and contrib/trainers need no compiler, and share no file with each other or with the wheel.
parts_are_independent() {
	step parts env CC=/nonexistent CXX=/nonexistent "$work/tools/bin/pip" wheel --no-deps --wheel-dir "$work/parts" \
		"$top/contrib/engines" "$top/contrib/trainers"
	step add-parts pip_in wheel install --no-compile "$work"/parts/*.whl
	shared=$(cut -d , -f 1 "$work"/wheel/lib/*/site-packages/godwit*.dist-info/RECORD | sort | uniq -d)
	[ -z "$shared" ] || fail "several distributions own $shared"
	step wheel-comes-first "$work/wheel/bin/python" "$top/tests/install/wheel_contents.py" "$top"
	step remove-wheel pip_in wheel uninstall --yes godwit
	imports wheel "godwit, godwit_engines, godwit_trainers"
	step remove-engines pip_in wheel uninstall --yes godwit-engines
	imports wheel "godwit, godwit_trainers"
	step reinstall pip_in wheel install --no-compile "$wheel" "$work"/parts/godwit_engines*.whl
	step remove-parts pip_in wheel uninstall --yes godwit-engines godwit-trainers
	step wheel-is-intact "$work/wheel/bin/python" "$top/tests/install/wheel_contents.py" "$top"
}

# NVRTC refuses some code that nvcc takes, such as GCC's built-in functions in headers.
nvrtc_accepts_the_kernels() {
	new_venv nvrtc
	grep -o 'nvidia-[^"]*==[^"]*' "$top/gpu/nvrtc.py" >"$work/nvrtc.txt"
	step install-nvrtc pip_in nvrtc install --no-compile -r "$work/nvrtc.txt"
	step nvrtc "$work/nvrtc/bin/python" "$top/gpu/nvrtc.py" --check
}

# The machine's nvcc is hidden, so the build has to take NVRTC from PyPI.
installs_from_git() {
	new_venv git
	step git env -u NVCC CC="$(command -v "${CC:-gcc}")" PATH=/usr/bin CUDA_HOME=/nonexistent \
		"$work/tools/bin/pip" --python "$work/git/bin/python" install "git+file://$top#subdirectory=contrib/python"
	uses git
}

runs_where_there_is_only_python() {
	local root=$work/root
	[ -e "$bare/etc/godwit-bare" ] || make_bare
	new_root "$root"
	step python inside "$root" sh -c 'apt-get update && apt-get install -y --no-install-recommends python3-venv && useradd -m user'
	step download "$work/tools/bin/pip" download --dest "$root/opt/wheels" "$wheel"
	step minimal-root inside "$root" su - user -c \
		'python3 -m venv venv && . venv/bin/activate && pip install --no-index --find-links /opt/wheels godwit && godwit demo'
}

work=$(mktemp -d)
trap 'if [ $? = 0 ] && [ -z "${KEEP:-}" ]; then rm -rf --one-file-system "$work"; else echo "kept: $work"; fi' EXIT
cd "$work"
if [ "${1:-}" = --all ]; then
	[ "$(id -u)" = 0 ] || fail "only root can make a root file system"
	NVCC=${NVCC:-$(find_nvcc "$build/nvcc")}
	export NVCC
fi
"$python" -m venv tools
step tools tools/bin/pip install --no-compile build 'pip>=22.3'

names_all_missing_packages
names_all_outdated_packages
prefers_cuda_12
nvrtc_accepts_the_kernels
[ "${1:-}" = --all ] || exit 0

builds_through_the_sdist
parts_are_independent
step mirror env top_builddir="$build" unshare --mount "$python" -B "$top/tests/install/wheel_mirror.py" "$work/wheel/bin"
runs_where_there_is_only_python
installs_from_git
[ -z "${SHORT:-}" ] || exit 0 # Nobody should distribute an unoptimised wheel.
mkdir -p "$build/dist"
cp -v "$work"/dist/* "$build/dist/"
