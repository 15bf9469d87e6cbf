# A minimal Debian 12 in a folder, and commands run inside it. Sourced, in the build folder; needs root.
#   BARE=DIR   the untouched one, which is made once and then copied (default: ./roots/bare)
#   KEEP=1     the folder of the test stays also when all went well
top=$(realpath "${top_srcdir:-$(dirname "${BASH_SOURCE[0]}")/../..}")
bare=$(realpath -m "${BARE:-roots/bare}")
. "$top/tools/packages.sh"

fail() {
	echo "FAILED: $*" >&2
	exit 1
}

# begin NAME: $work is an empty folder, which stays where the test fails
begin() {
	[ "$(id -u)" = 0 ] || fail "only root can make a root file system"
	work=$PWD/roots/$1
	rm -rf --one-file-system "$work"
	mkdir -p "$work"
	trap 'if [ $? = 0 ] && [ -z "${KEEP:-}" ]; then rm -rf --one-file-system "$work"; else echo "kept: $work"; fi' EXIT
	[ -e "$bare/etc/godwit-bare" ] || make_bare
}

# step NAME COMMAND…: quiet, into $work/NAME.log
step() {
	local name=$1 from=$SECONDS
	shift
	"$@" >"$work/$name.log" 2>&1 || { tail -n 60 "$work/$name.log"; fail "$name; the whole log: $work/$name.log"; }
	echo "- $name: $((SECONDS - from)) s"
}

# From this machine's mirror, through its proxy.
make_bare() {
	local mirror proxy=${http_proxy:-}
	[ ! -e "$bare" ] || fail "$bare is not a finished root of these tests: remove it"
	install_packages debootstrap
	mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Origin: Debian' 'Codename: bookworm' | sed -n 1p)
	eval "$(apt-config shell proxy Acquire::http::Proxy)"
	step debootstrap env ${proxy:+"http_proxy=$proxy"} unshare --mount debootstrap --variant=minbase bookworm "$bare" $mirror
	rm -f "$bare"/var/cache/apt/archives/*.deb "$bare"/var/lib/apt/lists/*_*
	touch "$bare/etc/godwit-bare"
}

# new_root DIR: a copy of the bare one that reaches the network as this machine does
new_root() {
	local security
	cp -a "$bare" "$1"
	# An ordinary installation has the security updates, which debootstrap leaves out. clang-22 is only there.
	security=$(apt-get indextargets --format '$(REPO_URI)' 'Codename: bookworm-security' | sed -n 1p)
	[ -n "$security" ] || fail "apt has no index of bookworm-security on this machine; add that source, and run apt-get update"
	echo "deb $security bookworm-security main" >"$1/etc/apt/sources.list.d/security.list"
	cp -L --remove-destination /etc/hosts /etc/resolv.conf "$1/etc/"
	apt-config dump | sed -n '/^Acquire::https\?::Proxy/Ip' >"$1/etc/apt/apt.conf.d/proxy"
	[ ! -d /usr/local/share/ca-certificates ] || cp -rL /usr/local/share/ca-certificates "$1/usr/local/share/"
	echo force-unsafe-io >"$1/etc/dpkg/dpkg.cfg.d/no-sync"
	[ ! -e /etc/pip.conf ] || cp /etc/pip.conf "$1/etc/"
}

# inside DIR COMMAND…
inside() {
	"$top/tests/install/enter.sh" "$@"
}
