# Packages that the build and the tests need, and how they are installed. Sourced by tools/check, tools/quickstart and .ci/run;
# not run. The Containerfile and contrib/engines/venv.sh source it with /bin/sh, so it must not need bash.
BUILD_PACKAGES="gcc libc6-dev make autoconf automake libtool pkg-config libzmq3-dev libsodium-dev libzstd-dev \
libmsgpack-dev libinih-dev libjansson-dev libcurl4-openssl-dev libexpat1-dev libxxhash-dev zlib1g-dev pandoc"
RUN_PACKAGES="python3 procps ca-certificates"
# Of nginx and HAProxy, which tests/e2e/debian.py unpacks: installed, they would start services.
PROXY_LIBRARIES="liblua5.3-0 libopentracing-c-wrapper0 libpcre2-8-0 libssl3"
TEST_PACKAGES="$RUN_PACKAGES check g++ python3-cryptography python3-h11 python3-numpy python3-venv python3-zstandard clang-22 libclang-rt-22-dev valgrind iproute2 strace \
bindfs git man-db mandoc openssl python3-xxhash python3-yaml tinyproxy-bin rsync systemd xz-utils chromium-headless-shell fonts-dejavu-core $PROXY_LIBRARIES"
LINT_PACKAGES="clang-format clang-tidy-22 git python3-venv shellcheck"
# For a virtual environment with engines: make check-engines.
ENGINE_PACKAGES="python3-venv python3-dev curl libibverbs1 iproute2"
# For make check-packages and check-container.
DEBIAN_PACKAGES="build-essential debhelper dh-python lintian"
CONTAINER_PACKAGES="buildah python3-venv python3-yaml"
# For make check-kubernetes, from conda-forge.
KUBERNETES_PACKAGES="kubernetes-server=1.34 kubernetes-client=1.34 etcd"
# For make check-slurm and check-launchers.
SLURM_PACKAGES="slurmctld slurmd slurm-client"
# For make check-aarch64 and check-manylinux.
EMULATOR_PACKAGES="qemu-user-static"
# Rivals of make bench-codec, bench-gate and bench-swarm, where what is missing is left out.
BENCH_PACKAGES="zstd xdelta3 bsdiff nginx-light haproxy aria2 curl rsync"

# The first released commit. tools/lint exempts its files.
RELEASED=1af9e97
# make check-upgrade moves a mesh from this commit. tests/data/states has what each release has stored.
LAST_RELEASE=7a1f253b

# install_packages "a b c": only what is missing, so that a second run needs no network.
install_packages() {
	local missing="" p
	for p in $1; do
		dpkg-query -W -f '${Status}' "$p" 2>/dev/null | grep -q "install ok installed" || missing="$missing $p"
	done
	[ -n "$missing" ] || return 0
	local sudo=""
	if [ "$(id -u)" != 0 ]; then
		command -v sudo >/dev/null || { echo "not root and no sudo: please install:$missing" >&2; return 1; }
		sudo=sudo
	fi
	echo "installing:$missing"
	# apt fails while another one runs, and tools/check-release runs two checks at once.
	flock --close /var/lib/dpkg $sudo apt-get update -qq
	flock --close /var/lib/dpkg $sudo env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $missing >/dev/null
}

# Kernels load only on drivers that know the compiler's major release of CUDA. 12.8 is the oldest release that has sm_100.
NVCC_RELEASE=12.8
NVCC_PACKAGES="cuda-nvcc-impl=$NVCC_RELEASE"
# NVIDIA's own libcuda, for tests/e2e/real_driver.py.
DRIVER_PACKAGES="cuda-compat=12.9"
# An S3 server that checks signatures, for tests/e2e/bucket.py.
S3_PACKAGES="seaweedfs=4.18"
CONDA_CLIENT="py-rattler==0.28.0"

# install_from_conda_forge DIR "a b c" [PLATFORM]: installs them in DIR/env, unless they are there, and copies their licences to
# DIR/licenses. It uses micromamba if that is installed. Debian has no conda client, so it otherwise takes one from PyPI.
# With PLATFORM, the files are meant for other machines. The paths in them then begin with /nonexistent, and not with DIR, where
# any user of such a machine might be able to put a configuration file or a plugin.
install_from_conda_forge() {
	local platform=${3:-} info
	[ "$(cat "$1/ready" 2>/dev/null)" != "$2" ] || return 0
	rm -rf "$1/env" "$1/licenses" "$1/ready"
	if command -v micromamba >/dev/null; then
		CONDA_PKGS_DIRS=$1/cache micromamba create --yes --quiet --root-prefix "$1/cache" --prefix "$1/env" \
			--override-channels -c conda-forge ${platform:+--platform "$platform" --relocate-prefix /nonexistent --no-pyc} $2
	else
		install_packages "ca-certificates python3-venv" &&
			/usr/bin/python3 -m venv "$1" &&
			"$1/bin/python" -m pip install --quiet --disable-pip-version-check "$CONDA_CLIENT" &&
			"$1/bin/python" - "$1" "$platform" $2 <<-'END'
				import asyncio, os, pathlib, sys
				import rattler
				top, other = pathlib.Path(sys.argv[1]), sys.argv[2]
				platform = rattler.Platform(other) if other else rattler.Platform.current()
				found = asyncio.run(rattler.solve(["conda-forge"], sys.argv[3:], platforms=[platform, "noarch"],
				                                  virtual_packages=rattler.VirtualPackage.detect()))
				asyncio.run(rattler.install(found, top / "env", cache_dir=top / "cache", platform=platform, show_progress=False,
				                            alternative_target_prefix="/nonexistent" if other else None))
				os._exit(0)  # The client's threads can crash an interpreter that is shutting down.
			END
	fi || { echo "cannot install these from conda-forge${platform:+ for $platform}: $2" >&2 && return 1; }
	mkdir -p "$1/licenses"
	find "$1/cache" -type d -path '*/info/licenses' -prune | while read -r info; do
		cp -r "$info" "$1/licenses/$(basename "${info%/info/licenses}")" || exit
	done || return
	rm -rf "$1/cache" && echo "$2" >"$1/ready"
}

GCC_RELEASE=16

# use_gcc [DIR]: unless CC is set or the machine's GCC is new enough, installs GCC $GCC_RELEASE in DIR (default: ./build-gcc, about
# 500 MB), and exports CC and CXX. It builds against the machine's own headers and libraries, and what it builds runs without DIR,
# except under a sanitizer.
use_gcc() {
	local dir=${1:-$PWD/build-gcc} arch programs name
	[ -z "${CC:-}" ] || return 0
	[ "$(gcc -dumpversion 2>/dev/null | cut -d . -f 1)" -ge $GCC_RELEASE ] 2>/dev/null && return
	arch=$(uname -m)
	programs=$dir/env/bin/$arch-conda-linux-gnu
	if ! "$dir/g++" -dumpversion 2>/dev/null | grep -q "^$GCC_RELEASE"; then
		rm -f "$dir/ready" # An installation that was interrupted or moved starts again, since it contains its own path.
		install_from_conda_forge "$dir" "gxx_impl_linux-${arch#x86_}=$GCC_RELEASE" >&2 || return
		# These would take the place of the machine's libraries.
		rm -rf "$dir/env/$arch-conda-linux-gnu/sysroot" "$dir"/env/lib/libz.* "$dir"/env/lib/libzstd.*
		# The machine's libstdc++ is too old, so programs get a private copy. Only sanitized ones load libraries from DIR.
		# They share their runtime's libstdc++, because it would report memory that passes between two copies as misused.
		find "$dir/env/lib" -name libstdc++.so -delete
		mkdir -p "$dir/sanitized"
		ln -sf ../env/lib/libstdc++.so.6 "$dir/sanitized/libstdc++.so"
		sed -i 's/-rpath [^ }]*/--exclude-libs libstdc++.a %{fsanitize=*:&}/' "$dir"/env/lib/gcc/*/*/specs
		for name in gcc g++; do
			cat >"$dir/$name" <<-END
				#!/bin/sh
				case " \$*" in *" -fsanitize="*) set -- -L'$dir/sanitized' "\$@" ;; esac
				exec '$programs-$name' --sysroot=/ -B/usr/lib/$arch-linux-gnu -idirafter /usr/include/$arch-linux-gnu "\$@"
			END
			chmod +x "$dir/$name"
		done
	fi
	export CC="$dir/gcc" CXX="$dir/g++"
}

# find_nvcc DIR: prints the path of nvcc $NVCC_RELEASE. If the machine's is another one, it is installed in DIR (about 500 MB).
find_nvcc() {
	local nvcc
	for nvcc in "$(command -v nvcc)" "${CUDA_HOME:-/usr/local/cuda}/bin/nvcc"; do
		case $("$nvcc" --version 2>/dev/null) in *"release $NVCC_RELEASE,"*) echo "$nvcc" && return ;; esac
	done
	{ install_packages g++ && install_from_conda_forge "$1" "$NVCC_PACKAGES"; } >&2 && ls "$1/env/bin/nvcc"
}

# find_cuda_driver DIR: installs a libcuda.so.1 in DIR, and prints its path.
find_cuda_driver() {
	install_from_conda_forge "$1" "$DRIVER_PACKAGES" >&2 && ls "$1/env/cuda-compat/libcuda.so.1"
}

# find_weed DIR: installs SeaweedFS in DIR, and prints the path of its program.
find_weed() {
	install_from_conda_forge "$1" "$S3_PACKAGES" >&2 && ls "$1/env/bin/weed"
}

# For make's LIBTOOL. It is a long script, which sh runs in half of the time that bash takes.
QUICK_LIBTOOL='/bin/sh $(top_builddir)/libtool'

# configure_build DIR [OPTION…]: configures a build directory unless it already is. The current directory must be the source
# tree. CONFIGURE_FLAGS holds further options.
configure_build() {
	local source=$PWD dir=$1
	shift
	use_gcc || return
	[ -x configure ] && [ configure -nt configure.ac ] || autoreconf -fi || return
	# The .gitignore keeps tools/lint out of a build directory of any name.
	[ -d "$dir" ] || { mkdir -p "$dir" && echo '*' >"$dir/.gitignore"; }
	[ -f "$dir/config.status" ] || (cd "$dir" && "$source/configure" --quiet ${CONFIGURE_FLAGS:-} "$@") || return 1
}
