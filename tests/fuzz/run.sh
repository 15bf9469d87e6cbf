#!/bin/sh
# Builds the fuzz targets with clang's libFuzzer, runs them from their corpora and what earlier runs found, and says which
# lines of the readers the corpora reach. make fuzz, make fuzz-coverage; not in make check, which replays the corpora.
#   run.sh run          for MINUTES in all, spread over the targets; or FUZZ_RUNS executions a target
#   run.sh build        the programs alone
#   run.sh coverage     of the corpora alone; FUZZ_COVERAGE=found: with what runs found
#   run.sh minimise N   prints what was found for target N, as small as it goes, as lines for N.hex
# Every tests/fuzz/NAME.hex is the corpus of a target; FUZZ_TARGETS picks some. FUZZ_CC and FUZZ_CFLAGS replace clang and -g -O2.
# Under $FUZZ_DIR (fuzz): build/tests/fuzz/NAME, the program; NAME.found, inputs; NAME.log; crash-… where something broke.
set -eu
top=$(cd "${top_srcdir:-.}" && pwd)
dir=${FUZZ_DIR:-fuzz}
targets=${FUZZ_TARGETS:-$(cd "$top/tests/fuzz" && basename -s .hex -- *.hex)}

# build NAME LDFLAGS CONFIGURE-ARGUMENTS…: builds the targets with clang and the project's own Makefile, in $dir/NAME.
build() {
	into=$dir/$1
	ldflags=$2
	shift 2
	source=$top
	mkdir -p "$into"
	if [ -e "$top/config.status" ]; then
		# A source tree that is configured in place cannot serve a second build directory.
		source=$(cd "$dir" && pwd)/source
		make -s -C "$top" distdir distdir="$source"
	fi
	set -- --quiet --with-cuda=no --disable-shared --enable-static CC="${FUZZ_CC:-clang-22}" "$@"
	if [ "$(cat "$into/arguments" 2>/dev/null)" != "$*" ]; then
		rm -rf "$into"
		mkdir "$into"
		(cd "$into" && "$source/configure" "$@" >/dev/null && echo "$*" >arguments)
	fi
	MAKEFLAGS= make -s -C "$into" -j"$(nproc)" AM_LDFLAGS="\$(SANITIZE_FLAGS) $ldflags" \
		$(printf 'tests/fuzz/%s ' $targets) >/dev/null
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
	llvm-cov-22 export -format=lcov "$dir/coverage/tests/fuzz/$1" -instr-profile="$dir/$1.profdata" 2>/dev/null |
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
	# Without the tracing of comparisons, which costs more than all else together and finds no bits of a stack.
	build build -fsanitize=fuzzer --with-sanitizer=address,undefined,fuzzer-no-link CPPFLAGS=-DFUZZER \
		CFLAGS="${FUZZ_CFLAGS:--g -O2} -fno-sanitize-coverage=trace-cmp,trace-div,trace-gep"
}
fuzzers=$dir/build/tests/fuzz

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
	failed=
	for t in $targets; do
		seed "$t"
		dict="$top/tests/fuzz/$t.dict"
		[ -f "$dict" ] && dict="-dict=$dict" || dict=
		"$fuzzers/$t" "$dir/$t.found" "$dir/$t.seeds" -runs="${FUZZ_RUNS:--1}" -max_total_time="$each" -max_len=4096 $dict \
			-entropic=0 -timeout=20 -rss_limit_mb=2048 -malloc_limit_mb=512 -print_final_stats=1 \
			-artifact_prefix="$dir/crash-$t-" >"$dir/$t.log" 2>&1 || {
			tail -n 60 "$dir/$t.log"
			failed="$failed $t"
			continue
		}
		n=$(executions "$dir/$t.log")
		all=$((all + n))
		printf '%-12s %12d executions, nothing found\n' "$t" "$n"
	done
	printf '%-12s %12d executions\n' all "$all"
	[ -z "$failed" ] || { echo "these targets failed:$failed (logs and inputs are in $dir)"; exit 1; }
	;;
coverage)
	build coverage "" CFLAGS="-g -O2 -fprofile-instr-generate -fcoverage-mapping"
	for t in $targets; do
		seed "$t"
		LLVM_PROFILE_FILE="$dir/$t.corpus.profraw" "$dir/coverage/tests/fuzz/$t" >/dev/null
		set -- "$dir/$t.corpus.profraw"
		if [ "${FUZZ_COVERAGE:-corpus}" = found ]; then
			LLVM_PROFILE_FILE="$dir/$t.found.profraw" "$dir/coverage/tests/fuzz/$t" "$dir/$t.found" >/dev/null
			set -- "$@" "$dir/$t.found.profraw"
		fi
		llvm-profdata-22 merge -sparse "$@" -o "$dir/$t.profdata"
		report "$t"
	done
	;;
minimise)
	rm -rf "$dir/$2.small"
	mkdir "$dir/$2.small"
	seed "$2"
	"$fuzzers/$2" -merge=1 -use_counters=0 "$dir/$2.small" "$dir/$2.seeds" "$dir/$2.found" >"$dir/$2.log" 2>&1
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
