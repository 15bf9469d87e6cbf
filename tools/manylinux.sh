# The toolchain of the manylinux_2_28 wheels. tools/wheel and tests/install/aarch64.sh source this after tools/packages.sh.
# It runs on Debian 12 for x86_64, builds for x86_64 or aarch64, and installs nothing outside its directory.
# shellcheck shell=bash
# shellcheck disable=SC2013,SC2046,SC2086 # Lists of packages and of their files are split into words on purpose.
# shellcheck disable=SC2016 # apt-get and dpkg-deb expand their own formats.

GLIBC_RELEASE=2.28
CONDA_GCC=">=15,<17" # The cross compiler for aarch64 may be a release behind.
HARDENED_CFLAGS="-O2 -fstack-protector-strong -U_FORTIFY_SOURCE -D_FORTIFY_SOURCE=2"
CONDA_LIBRARIES="libsodium openssl=3 zlib zstd"
# These are compiled from Debian's sources. conda-forge's curl and libzmq need a newer libstdc++ than manylinux_2_28 allows,
# and some of its mirrors lack Expat's headers for aarch64.
DEBIAN_SOURCES="curl expat zeromq3"
# conda-forge has no inih. Debian's builds of these small libraries use nothing that is newer than glibc 2.17, which auditwheel
# confirms for every wheel. Only the unit tests use check.
DEBIAN_LIBRARIES="libinih1 libinih-dev libjansson4 libjansson-dev libxxhash0 libxxhash-dev libmsgpackc2 libmsgpack-dev \
check libsubunit0 libsubunit-dev"

conda_platform() {
	case $1 in
	x86_64) echo linux-64 ;;
	aarch64) echo linux-aarch64 ;;
	*) echo "the architecture must be x86_64 or aarch64, but it is $1" >&2 && return 1 ;;
	esac
}

# private_apt DIR ARCH ARGUMENT…: runs apt-get in DIR, with this machine's Debian mirrors but with package lists of its own.
private_apt() {
	local dir=$1 arch=${2/x86_64/amd64}
	arch=${arch/aarch64/arm64}
	mkdir -p "$dir/lists/partial" "$dir/cache"
	apt-get indextargets --format '$(REPO_URI) $(RELEASE) main' 'Origin: Debian' | sort -u | sed 's/.*/deb &\ndeb-src &/' \
		>"$dir/sources.list"
	(cd "$dir" && apt-get -qq -o "APT::Architecture=$arch" -o "APT::Architectures=$arch" -o "APT::Sandbox::User=$(id -un)" \
		-o "Dir::Etc::SourceList=$dir/sources.list" -o Dir::Etc::SourceParts=/dev/null -o "Dir::Cache=$dir/cache" \
		-o "Dir::State::Lists=$dir/lists" -o Dir::State::Status=/dev/null "${@:3}")
}

# record_origin PREFIX LIBRARY PACKAGE ORIGIN LICENCE…: writes what the build backend reads to credit a bundled library.
record_origin() {
	local dir=$1/origins/$2
	mkdir -p "$dir/$3"
	echo "$4" >"$dir/origin"
	[ $# = 4 ] || cp -rL "${@:5}" "$dir/$3/"
}

add_conda_libraries() {
	local conda=$1 prefix=$2 record package library
	cp -a "$conda/env/include" "$prefix/"
	cp -a "$conda"/env/lib/lib{crypto,sodium,ssl,z,zstd}.so* "$conda/env/lib/pkgconfig" "$prefix/lib/"
	sed -i "s|/nonexistent|$prefix|g" "$prefix"/lib/pkgconfig/*.pc
	for record in "$conda"/env/conda-meta/*.json; do
		package=$(basename "$record" .json)
		for library in $(grep -oP '"lib/\K[^/"]+\.so[^/"]*' "$record" | sort -u); do
			record_origin "$prefix" "$library" "${package%-*-*}" "conda-forge $package" \
				$(find "$conda/licenses" -path "*/licenses/$package/*" -type f)
		done
	done
}

add_debian_libraries() {
	local debs=$1 prefix=$2 arch=$3 deb package copyright library
	private_apt "$debs" "$arch" download $DEBIAN_LIBRARIES
	for deb in "$debs"/*.deb; do
		dpkg-deb --extract "$deb" "$debs/root"
		package=$(dpkg-deb --field "$deb" Package) copyright=$debs/root/usr/share/doc/$package/copyright
		for library in $(dpkg-deb --contents "$deb" | grep -oP '^-.*/\K[^/]+\.so[^/]*$'); do
			record_origin "$prefix" "$library" "$package" \
				"Debian $(dpkg-deb --show --showformat='${source:Package} ${source:Version}' "$deb")" \
				"$copyright" $(grep -oP '/usr/share/common-licenses/[\w.-]*\w' "$copyright" | sort -u)
		done
	done
	sed -i "s|/lib/$arch-linux-gnu|/lib|; s|=/usr|=$prefix|" "$debs/root/usr/lib/$arch-linux-gnu"/pkgconfig/*.pc
	cp -a "$debs/root/usr/include" "$prefix/"
	cp -a "$debs/root/usr/lib/$arch-linux-gnu"/* "$prefix/lib/"
}

# compile_library SOURCE PREFIX ARCH NAME OPTION…: configures and installs the library NAME, from an unpacked Debian package.
compile_library() {
	local source=$1 prefix=$2 arch=$3 name=$4 library
	(cd "$source" && autoreconf -fi && ./configure --host="$arch-linux-gnu" --prefix="$prefix" --disable-static \
		--disable-dependency-tracking "${@:5}" && make -j"$(nproc)" && make install) &>"$source.log" ||
		{ tail -n 30 "$source.log" >&2 && return 1; }
	# libtool would otherwise put the prefix into the search path of the programs.
	rm "$prefix/lib/$name.la"
	library=$(realpath "$prefix/lib/$name.so")
	"$STRIP" --strip-unneeded "$library"
	record_origin "$prefix" "${library##*/}" "$name" \
		"Debian $(sed -n '1s/\(.*\) (\(.*\)).*/\1 \2/p' "$source/debian/changelog")" \
		"$source/debian/copyright" "$source"/COPYING*
}

add_compiled_libraries() {
	local dir=$1 prefix=$2 arch=$3 curl expat name
	private_apt "$dir" "$arch" source $DEBIAN_SOURCES >/dev/null
	# The flag hides the static libstdc++. It would also hide all of Expat, which is linked from an archive of its own.
	LDFLAGS="$LDFLAGS -Wl,--exclude-libs,ALL" \
		compile_library "$(realpath "$dir"/zeromq3-*/)" "$prefix" "$arch" libzmq --with-libsodium \
		--disable-Werror --disable-drafts --disable-perf --disable-curve-keygen --disable-libbsd --disable-libunwind \
		--without-docs
	expat=$(realpath "$dir"/expat-*/expat)
	ln -s ../debian "$expat/debian"
	compile_library "$expat" "$prefix" "$arch" libexpat --without-{docbook,examples,tests,xmlwf}
	curl=$(realpath "$dir"/curl-*/)
	# Debian's last two patches are for its variants with other TLS libraries.
	for name in 99_nss 90_gnutls; do
		patch --silent --reverse -p1 --directory "$curl" <"$curl/debian/patches/$name.patch"
	done
	compile_library "$curl" "$prefix" "$arch" libcurl --with-openssl="$prefix" --enable-threaded-resolver --enable-ipv6 \
		--with-ca-bundle=/etc/ssl/certs/ca-certificates.crt --without-ca-path --without-{brotli,libidn2,libpsl,librtmp,nghttp2,zstd} \
		--disable-{dict,ftp,gopher,imap,ldap,manual,mqtt,ntlm-wb,pop3,rtsp,smb,smtp,telnet,tftp}
}

# use_manylinux_toolchain DIR ARCH: installs the toolchain in DIR unless it is there (about 1 GB), and exports the variables that
# make configure and the build backend use it. DIR/tools is a virtual environment with build and auditwheel. It needs `set -e`.
use_manylinux_toolchain() {
	local dir=$1/$2 arch=$2 platform programs prefix=$1/$2/prefix wanted
	wanted="$CONDA_GCC $CONDA_LIBRARIES $DEBIAN_LIBRARIES $DEBIAN_SOURCES"
	platform=$(conda_platform "$arch")
	install_packages "autoconf automake dpkg-dev libtool make pkg-config python3-venv"
	if ! [ -e "$1/tools/ready" ]; then
		/usr/bin/python3 -m venv --clear "$1/tools"
		"$1/tools/bin/pip" install --quiet --disable-pip-version-check build 'auditwheel>=6.8' 'pip>=22.3' 'wheel>=0.43'
		touch "$1/tools/ready"
	fi
	install_from_conda_forge "$dir/compiler" "gxx_impl_$platform$CONDA_GCC sysroot_$platform=$GLIBC_RELEASE"
	programs=$dir/compiler/env/bin/$arch-conda-linux-gnu
	export CC=$programs-gcc AR=$programs-ar NM=$programs-nm RANLIB=$programs-ranlib STRIP=$programs-strip
	! command -v ccache >/dev/null || CC="ccache $CC"
	export SYSROOT=$dir/compiler/env/$arch-conda-linux-gnu/sysroot GODWIT_LIBRARIES=$prefix
	export PKG_CONFIG_LIBDIR=$prefix/lib/pkgconfig PKG_CONFIG_PATH='' CPPFLAGS="-isystem $prefix/include"
	export LDFLAGS="-Wl,-z,relro -Wl,-z,now -Wl,--as-needed -Wl,-rpath-link,$prefix/lib"
	[ "$(cat "$prefix/ready" 2>/dev/null)" != "$wanted" ] || return 0

	echo "preparing the libraries for $arch in $prefix" >&2
	rm -rf "$prefix" "$dir/downloads"
	mkdir -p "$prefix/lib"
	install_from_conda_forge "$dir/downloads/conda" "$CONDA_LIBRARIES" "$platform"
	add_conda_libraries "$dir/downloads/conda" "$prefix"
	private_apt "$dir/downloads/debian" "$arch" update
	add_debian_libraries "$dir/downloads/debian" "$prefix" "$arch"
	# conda-forge's compiler would put its own directory into the library search path of everything that it links.
	find "$dir/compiler/env/lib/gcc" -name '*specs' -exec sed -i 's/-rpath [^ }]*//' {} +
	# The linker then finds only the static libstdc++, which becomes a private part of libzmq.
	find "$dir/compiler/env/lib/gcc" "$dir/compiler/env/$arch-conda-linux-gnu" -name libstdc++.so -delete
	CXX=$programs-g++ CFLAGS=$HARDENED_CFLAGS CXXFLAGS=$HARDENED_CFLAGS \
		add_compiled_libraries "$dir/downloads/debian" "$prefix" "$arch"
	rm -rf "$dir/downloads"
	echo "$wanted" >"$prefix/ready"
}
