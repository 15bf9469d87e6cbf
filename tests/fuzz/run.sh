#!/bin/sh
# Builds the fuzz targets with clang's libFuzzer, runs them from their corpora and what earlier runs found, and says which
# lines of the readers the corpora reach. make fuzz, make fuzz-coverage; not in make check, which replays the corpora.
#   run.sh run          for MINUTES in all, spread over the targets; or FUZZ_RUNS executions a target
#   run.sh build        the programs alone
#   run.sh coverage     of the corpora alone; FUZZ_COVERAGE=found: with what runs found
#   run.sh minimise N   prints what was found for target N, as small as it goes, as lines for N.hex
# Targets and their readers: tests/fuzz/targets; FUZZ_TARGETS picks some.
# Under $FUZZ_DIR (fuzz): NAME, the program; NAME.found, inputs; NAME.log; crash-… where something broke.
set -eu
top=${top_srcdir:-.}
dir=${FUZZ_DIR:-fuzz}
cc=${FUZZ_CC:-clang}
targets=${FUZZ_TARGETS:-$(sed -n 's/^\([a-z]\{1,\}\)	.*/\1/p' "$top/tests/fuzz/targets")}
flags="-std=gnu11 -g -O2 -D_GNU_SOURCE -fno-omit-frame-pointer -I$top/src -I$top -I. $FUZZ_CFLAGS"

sources() {
	for layer in base weights export patch wire trust gate engine board mesh swarm node; do
		ls "$top/src/$layer"/*.c
	done
	ls "$top"/src/io/os/*.c "$top"/src/io/zmq/*.c "$top"/src/config/*.c "$top"/src/daemon/identity.c \
		"$top"/src/daemon/publish_record.c "$top"/tests/bench/memfs.c "$top"/src/io/http/http.c \
		"$top"/src/daemon/mirror_work.c "$top"/tests/crash/crash_*.c
	for c in world net ids store check whole; do
		echo "$top/tests/sim/$c.c"
	done
}

# build SUFFIX FLAGS…: objects of all layers, as far as they are old, then the targets.
build() {
	suffix=$1
	o="$dir/o$suffix"
	shift
	mkdir -p "$o"
	{
		sources | while read -r c; do
			to="$o/$(basename "$(dirname "$c")")_$(basename "$c" .c).o"
			printf 'all.a: %s\n%s: %s\n\t$(COMPILE) -MMD -MP -c $< -o $@\n' "$to" "$to" "$c"
		done
		printf 'all.a:\n\trm -f %s/$@\n\tar rcs %s/$@ $^\n-include %s/*.d\n' "$o" "$o" "$o"
	} >"$o/makefile"
	make -s -j2 -f "$o/makefile" COMPILE="$cc $flags $*" all.a
	for t in $targets; do
		"$cc" $flags "$@" $link "$top/tests/fuzz/$t.c" "$o/all.a" $FUZZ_LIBS -o "$dir/$t$suffix"
	done
}

# Seeds of a target, each in a file.
seed() {
	rm -rf "$dir/$1.seeds"
	mkdir -p "$dir/$1.seeds" "$dir/$1.found"
	"${PYTHON3:-python3}" -c '
import pathlib, sys
for i, line in enumerate(open(sys.argv[1])):
    if line.strip() and line[0] != "#":
        pathlib.Path(sys.argv[2], f"{i:04}").write_bytes(bytes.fromhex(line.lstrip("=")))
' "$top/tests/fuzz/$1.hex" "$dir/$1.seeds"
}

# How many executions there were, of the statistics that a target prints.
executions() {
	sed -n 's/^stat::number_of_executed_units: *//p' "$1"
}

# How many lines of a target's readers were reached; FUZZ_MISSED=1: of which functions not all.
report() {
	llvm-cov-14 export -format=lcov "$dir/$1.cov" -instr-profile="$dir/$1.profdata" 2>/dev/null |
		awk -v target="$1" -v readers="$(sed -n "s/^$1	//p" "$top/tests/fuzz/targets")" -F '[:,]' '
			BEGIN {
				n = split(readers, r, " ")
				for (i = 1; i <= n; i++) {
					parts = split(r[i], p, /[-+]/)
					only[p[1] ".c"] = r[i] ~ /\+/
					wanted[p[1] ".c"] = 1
					for (j = 2; j <= parts; j++)
						named[p[1] ".c", p[j]] = 1
				}
			}
			$1 == "SF" { file = $2; sub(/.*\/src\//, "", file); file = file in wanted ? file : ""; split("", begins) }
			$1 == "FN" { name = $NF; sub(/.*:/, "", name); begins[$2] = name }
			$1 == "DA" && file {
				if ($2 in begins)
					name = begins[$2]
				if (((file, name) in named) != only[file])
					next
				lines++
				missed += !$3
				if (!$3 && !names[file, name]++)
					where = where " " name
			}
			END {
				printf "%-12s %5d lines of readers, %6.2f %% reached\n", target, lines, 100 * (lines - missed) / lines
				if (ENVIRON["FUZZ_MISSED"])
					print "  not all of:" where
			}'
}

build_fuzzers() {
	link=-fsanitize=fuzzer
	# Without the tracing of comparisons, which costs more than all else together and finds no bits of a stack.
	build "" -DFUZZER -fsanitize=fuzzer-no-link,address,undefined -fno-sanitize-recover=all \
		-fno-sanitize-coverage=trace-cmp,trace-div,trace-gep
}

case ${1:-run} in
build)
	build_fuzzers
	;;
run)
	# Memory is kept rather than given back, and nobody asks who took it: both are most of the time of an execution.
	ASAN_OPTIONS=quarantine_size_mb=8:allocator_release_to_os_interval_ms=-1:malloc_context_size=1:max_malloc_fill_size=64:${ASAN_OPTIONS:-}
	export ASAN_OPTIONS
	build_fuzzers
	each=$((${MINUTES:-5} * 60 / $(echo $targets | wc -w) + 1))
	all=0
	for t in $targets; do
		seed "$t"
		dict="$top/tests/fuzz/$t.dict"
		[ -f "$dict" ] && dict="-dict=$dict" || dict=
		"$dir/$t" "$dir/$t.found" "$dir/$t.seeds" -runs="${FUZZ_RUNS:--1}" -max_total_time="$each" -max_len=4096 $dict \
			-entropic=0 -timeout=20 -rss_limit_mb=2048 -malloc_limit_mb=512 -print_final_stats=1 \
			-artifact_prefix="$dir/crash-$t-" >"$dir/$t.log" 2>&1 || { tail -n 60 "$dir/$t.log"; exit 1; }
		n=$(executions "$dir/$t.log")
		all=$((all + n))
		printf '%-12s %12d executions, nothing found\n' "$t" "$n"
	done
	printf '%-12s %12d executions\n' all "$all"
	;;
coverage)
	link=$top/tests/fuzz/replay.c
	build .cov -fprofile-instr-generate -fcoverage-mapping
	for t in $targets; do
		seed "$t"
		LLVM_PROFILE_FILE="$dir/$t.corpus.profraw" "$dir/$t.cov" >/dev/null
		set -- "$dir/$t.corpus.profraw"
		if [ "${FUZZ_COVERAGE:-corpus}" = found ]; then
			LLVM_PROFILE_FILE="$dir/$t.found.profraw" "$dir/$t.cov" "$dir/$t.found" >/dev/null
			set -- "$@" "$dir/$t.found.profraw"
		fi
		llvm-profdata-14 merge -sparse "$@" -o "$dir/$t.profdata"
		report "$t"
	done
	;;
minimise)
	rm -rf "$dir/$2.small"
	mkdir "$dir/$2.small"
	seed "$2"
	"$dir/$2" -merge=1 -use_counters=0 "$dir/$2.small" "$dir/$2.seeds" "$dir/$2.found" >"$dir/$2.log" 2>&1
	# Long ones are replayed only as they are, and all that take milliseconds each.
	[ "$2" = node ] || [ "$2" = mirror ] && most=0 || most=200
	"${PYTHON3:-python3}" -c '
import pathlib, sys
for p in sorted(pathlib.Path(sys.argv[1]).iterdir(), key=lambda p: (p.stat().st_size, p.name)):
    print(("=" if p.stat().st_size > int(sys.argv[2]) else "") + p.read_bytes().hex())
' "$dir/$2.small" $most
	;;
*)
	echo "run.sh: run, build, coverage or minimise NAME" >&2
	exit 2
	;;
esac
