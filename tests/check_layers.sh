#!/bin/sh
# Arrows between layers run one way (src/README). Three views of it: the #include lines of the sources, the names
# that each library takes from others, and what pure libraries ask of the system.
#   tests/check_layers.sh       the tree at $top_srcdir, the libraries built in $top_builddir
set -eu
src=${top_srcdir:-.}
build=${top_builddir:-.}
nm=${NM:-nm}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
: >"$work/bad"

bad() {
	echo "$*" | tee -a "$work/bad"
}

# Each subdirectory of src/daemon counts as a layer, in an order in which each uses only earlier ones.
subsystems="common state attach stream net derive publish ranks tunnel front gate pool rollout steps control monitor"
below_daemon="base config weights export patch trust wire report planner mesh swarm board engine island gate pool publish node io/os io/zmq io/http gpu lib"

# layer: what it may use, itself aside
allowed() {
	case $1 in
	base) echo "" ;;
	weights | trust | wire) echo "base wire" ;;
	config) echo "base trust" ;;
	patch | export) echo "base weights" ;;
	report) echo "base trust wire" ;;
	planner) echo "base" ;;
	mesh | swarm | engine | gate | publish) echo "base weights patch trust wire" ;;
	board) echo "base weights patch trust wire planner" ;;
	pool) echo "base weights patch trust wire report gate" ;;
	island) echo "base weights patch trust wire mesh swarm board engine" ;;
	node) echo "base weights patch trust wire report mesh swarm board" ;;
	io/os) echo "base weights patch trust wire" ;;
	io/http) echo "base weights patch trust wire io/os" ;;
	io/zmq) echo "base weights patch trust wire io/os io/http" ;;
	gpu) echo "base weights patch" ;;
	lib) echo "base weights patch trust wire engine io/os gpu" ;;
	daemon) echo "$below_daemon $(printf 'daemon/%s ' $subsystems)" ;;
	daemon/common) echo "$below_daemon" ;;
	daemon/state | daemon/derive) echo "$below_daemon daemon/common" ;;
	daemon/net | daemon/attach) echo "$below_daemon daemon/common daemon/state" ;;
	daemon/stream) echo "$below_daemon daemon/common daemon/state daemon/attach" ;;
	daemon/publish) echo "$below_daemon daemon/common daemon/state daemon/derive" ;;
	daemon/ranks) echo "$below_daemon daemon/common daemon/derive daemon/publish" ;;
	daemon/tunnel) echo "$below_daemon daemon/common" ;;
	daemon/front) echo "$below_daemon daemon/common daemon/tunnel" ;;
	daemon/gate) echo "$below_daemon daemon/common daemon/attach daemon/tunnel daemon/front" ;;
	daemon/pool) echo "$below_daemon daemon/common daemon/publish daemon/tunnel daemon/front" ;;
	daemon/rollout) echo "$below_daemon daemon/common daemon/state daemon/net daemon/attach daemon/stream daemon/front daemon/gate daemon/pool" ;;
	daemon/steps) echo "$below_daemon daemon/common daemon/state daemon/net daemon/publish daemon/pool" ;;
	daemon/control | daemon/monitor)
		echo "$below_daemon daemon/common daemon/state daemon/net daemon/publish daemon/attach daemon/front daemon/gate daemon/pool daemon/rollout"
		;;
	tools) echo "base config weights export patch trust wire report io/os io/http gpu lib" ;;
	*) bad "$1: a layer that tests/check_layers.sh does not know" >&2 ;;
	esac
}
pure="weights export patch trust wire report planner mesh swarm board engine island gate pool publish node"

# Sets $layer to the layer of a path as #include lines spell it.
layer_of() {
	layer=${1%%/*}
	case $1 in
	io/os/* | io/zmq/* | io/http/* | daemon/*/*) below=${1#*/} layer=$layer/${below%%/*} ;;
	esac
}

# --- what sources include ---
files=$(cd "$src" && find src gpu tools -name '*.[chS]' -o -name '*.def' -o -name '*.cu' -o -name '*.hh' | sort)
[ -n "$files" ] || bad "no sources below $src"
(cd "$src" && grep -H '' /dev/null $files) |
	sed -n 's/^\([^:]*\):[[:space:]]*#[[:space:]]*include[[:space:]]*["<]\([^">]*\/[^">]*\)[">].*/\1 \2/p' >"$work/includes"
from=
while read -r f inc; do
	layer_of "${f#src/}"
	[ "$layer" = "$from" ] || from=$layer may=$(allowed "$layer")
	layer_of "$inc"
	to=$layer
	case $f:$inc in tools/man/*:*.def) continue ;; esac # the manual is made from the tables of all layers
	case $inc in
	proto/*) to=wire ;; # tables that belong to the wire layer, and are fit for messages everywhere
	../* | */../*) bad "$f includes $inc: write the path from the top" && continue ;;
	*) [ -d "$src/src/$to" ] || [ -d "$src/$to" ] || continue ;; # a system header
	esac
	case " $from $may " in
	*" $to "*) ;;
	*) [ "$inc" = proto/messages.def ] || bad "$f includes $inc: $from may not use $to" ;;
	esac
done <"$work/includes"

# --- what libraries take from each other ---
layers="base weights export patch trust wire report config planner mesh swarm board engine island gate pool publish node io/os io/http io/zmq gpu"
layers="$layers $(printf 'daemon/%s ' $subsystems)daemon"
mkdir "$work/io" "$work/daemon"
for layer in $layers; do
	[ -d "$src/src/$layer" ] || [ -d "$src/$layer" ] || continue
	case $layer in
	daemon*) lib=$build/.libs/libgw_daemon.a ;;
	*) lib=$build/.libs/libgw_$(basename "$layer").a ;;
	esac
	if ! $nm -A "$lib" >"$work/$layer.nm" 2>"$work/err" || ! [ -s "$work/$layer.nm" ]; then
		bad "$lib: not there, or $nm cannot read it; run make first" "$(head -n 1 "$work/err")"
		continue
	fi
	case $layer in
	daemon*) # They share one library, so keep only the members whose sources are in this directory.
		for c in "$src/src/$layer"/*.c "$build/src/$layer"/*.c; do
			grep -F ".a:$(basename "$c" .c).o:" "$work/$layer.nm" || true
		done | sort -u >"$work/members"
		[ -s "$work/members" ] || bad "$lib has no code from src/$layer"
		mv "$work/members" "$work/$layer.nm"
		;;
	esac
	# A line of nm -A: library:member:[address] type name. Versions of symbols do not count.
	awk '{sub(/@.*/, "", $NF); print ($(NF - 1) ~ /^[Uwv]$/ ? "U" : "D"), $NF}' "$work/$layer.nm" |
		sort -u >"$work/$layer.all"
	sed -n 's/^D //p' "$work/$layer.all" >"$work/$layer.defined"
	sed -n 's/^U //p' "$work/$layer.all" | grep -vxF -f "$work/$layer.defined" >"$work/$layer.wanted" || true
	: >"$work/reach"
	for to in $(allowed "$layer"); do
		[ ! -f "$work/$to.defined" ] || cat "$work/$to.defined" >>"$work/reach"
	done
	for name in $(grep '^gw_' "$work/$layer.wanted" | grep -vxF -f "$work/reach" || true); do
		bad "$layer takes $name from a layer that $layer may not use"
	done
done

# --- cycles of calls, and tags that name two types ---
"$(dirname "$0")/py/check_structure.py" 2>"$work/err" || bad "$(cat "$work/err")"

# --- what they ask of the system ---
# Pure libraries want memory, text, arithmetic, hashes and compression; names with two underscores come from compilers
# and sanitizers.
innocent='_.*|(mem|str).*|aligned_alloc|calloc|malloc|realloc|reallocarray|free|v?snprintf|sprintf|qsort(_r)?|bsearch|abort'
innocent="$innocent|(log|exp|pow|sqrt|floor|ceil|round|lround|fma)[0-9]*f?|ZSTD_.*|crypto_generichash.*|msgpack_.*|gw_.*"
suspect='__(read|pread|pread64|recv|recvfrom|open|open64|openat|openat64|poll|ppoll|v?f?printf)(_2)?(_chk)?'
for layer in $pure; do
	[ -f "$work/$layer.wanted" ] || continue
	more='-'
	case $layer in
	gate) more='crypto_aead_.*|crypto_kdf_.*' ;; # the records of tunnels
	trust) more='crypto_.*|randombytes_buf|sodium_.*' ;; # keys are made here, by libsodium
	weights) more='fnmatch' ;;
	pool) more='XXH.*' ;;
	export) more='XXH.*|adler32_z|reg(comp|exec|free)' ;;
	patch) more='pthread_once' ;;                        # which instructions the processor has
	esac
	for name in $(grep -vxE "($innocent|$more)" "$work/$layer.wanted" || true
		grep -xE "$suspect" "$work/$layer.wanted" || true); do
		bad "libgw_$layer is not pure: it calls $name"
	done
done
# What changes a disk goes through the table of base/file.h, so that tests can cut it anywhere (tests/crash). Besides there are the
# lock or claim that ends with its process, memory without a name, sockets, the log, and the kernel's files of limits.
# mapped_writer.c is part of that table's implementation in fs_os.c.
by_path='open(at)?(64)?|__open(at)?(64)?_2|creat(64)?|f(re)?open(64)?|mk(dir|nod|fifo)(at)?|rmdir|unlink(at)?|remove'
by_path="$by_path|(sym)?link(at)?|f?truncate(64)?|mk[sd]temp(64)?|f?chmod(at)?|pwritev?(64)?|(posix_)?fallocate(64)?|copy_file_range"
aside='libgw_os\.a:(claim|fs_os|lock|log_queue|mapped_writer|memfd|resources|seqpacket)\.o|libgw_daemon\.a:server\.o'
for layer in $layers; do
	[ -f "$work/$layer.nm" ] || continue
	grep -E " U ($by_path)(@.*)?$" "$work/$layer.nm" | grep -vE "$aside" >"$work/found" || true
	[ ! -s "$work/found" ] || bad "files are for the table of base/file.h alone: $(cat "$work/found")"
done
# One file of io/os publishes and syncs; libzmq stays in io/zmq and libcurl in io/http, out of what engines load.
for layer in $layers; do
	[ -f "$work/$layer.nm" ] || continue
	grep -E ' U (rename|renameat2?|fsync|fdatasync|syncfs|sync_file_range)(@.*)?$' "$work/$layer.nm" |
		grep -v 'libgw_os\.a:fs_os\.o:' >"$work/found" || true
	[ ! -s "$work/found" ] || bad "only io/os/files/fs_os.c may rename and sync: $(cat "$work/found")"
	for owner in zmq:io/zmq curl:io/http; do
		[ "$layer" != "${owner#*:}" ] && grep "^${owner%:*}_" "$work/$layer.wanted" >"$work/found" || continue
		bad "$layer calls lib${owner%:*}, which is ${owner#*:}'s alone:" $(cat "$work/found")
	done
done

[ -s "$work/bad" ] && exit 1
echo "layers: all arrows run the right way"
