#!/bin/bash
# Checks the table and the exit status of tools/check-release, in a scratch tree whose make targets pass, fail or skip at once.
set -euo pipefail
top=$(cd "${top_srcdir:-.}" && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
unset MAKEFLAGS MAKELEVEL

mkdir tools build-release venv
cp "$top"/tools/{check-release,packages.sh} tools/
echo 'install_packages() { :; }; configure_build() { :; }' >>tools/packages.sh
touch venv/ready
cat >build-release/Makefile <<'END'
check-routers: ; echo it went wrong; false
check-slow: ; echo there is no room; exit 77
check-monitoring: ; echo SKIP: one part
check-engines: $(VENV)/ready ; echo environment $(VENV)
check-quantisers: ; test -e venv-trainers/ready
check-long-sim: ; echo short=$(SHORT)
check-handover: ; echo flags=$(HANDOVER_FLAGS)
$(VENV)/ready: always ; echo the environment was rebuilt; false
always:
all tests/apply/libcuda.la: ; test ! -e broken
END

# expect FILE PATTERN
expect() {
	grep -Eq -- "$2" "$1" || { echo "FAILED: no line of $1 matches \"$2\":"; cat "$1"; exit 1; }
}

# run STATUS ARGUMENT…
run() {
	local status=0
	tools/check-release "${@:2}" >output 2>&1 || status=$?
	[ $status = "$1" ] || { echo "FAILED: ${*:2}: the exit status is $status, not $1:"; cat output; exit 1; }
}

GIT_DIR=none run 1 routers slow upgrade monitoring
expect output '^routers +FAILED +[0-9]+m[0-9]+s +build-release/logs/routers.log$'
expect build-release/logs/routers.log 'it went wrong'
expect output '^slow +not run: there is no room '
expect output '^upgrade +not run: it needs a git clone'
expect output '^monitoring +passed \(1 skipped\) '
expect output '^1 of 4 checks passed in [0-9]+ minutes$'
run 1 slow

run 0 --engines-venv venv engines
expect build-release/logs/engines.log '^environment /.*/venv$'
run 0 --trainers-venv venv quantisers
run 2 --engines-venv tools engines
run 2 no-such-check

run 0 long-sim handover
expect build-release/logs/long-sim.log '^short=yes$'
expect build-release/logs/handover.log '^flags=vllm$'
run 0 --long long-sim handover
expect build-release/logs/long-sim.log '^short=$'
expect build-release/logs/handover.log '^flags=$'

touch build-release/broken
run 1 long-sim handover
expect output 'the build failed, so no check was run'

# Every check that --help lists has a function, and the reverse.
run 0 --help
diff <(sed '1,/^Checks:/d' output | awk '/^ / {print $1}' | sort) <(sed -n 's/^check_\(.*\)() {.*/\1/p' tools/check-release | sort)
