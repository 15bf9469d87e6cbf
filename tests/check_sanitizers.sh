#!/bin/bash
# Checks that a build with sanitizers stops at the faults planted in tests/probe/planted.c, with an exit status that no test
# can mistake for one of Godwit's own.
set -euo pipefail
planted=${top_builddir:-.}/tests/probe/planted
checked=0

# expect SANITIZER FAULT REPORT
expect() {
	local output status=0
	[[ ${SANITIZE_FLAGS:-} == *$1* ]] || return 0
	output=$("$planted" "$2" 2>&1) || status=$?
	if [ $status != 86 ] || [[ $output != *"$3"* ]]; then
		printf 'FAILED: %s: expected status 86 and "%s", but got status %s and:\n%s\n' "$2" "$3" $status "$output"
		exit 1
	fi
	echo "- $2: $3"
	checked=$((checked + 1))
}

"$planted" none
expect address overrun "AddressSanitizer: heap-buffer-overflow"
expect address leak "LeakSanitizer: detected memory leaks"
expect undefined overflow "runtime error: signed integer overflow"
expect undefined misaligned "runtime error: member access within misaligned address"
if [ $checked = 0 ]; then
	echo "SKIP: this build has neither the address nor the undefined-behaviour sanitizer"
	exit 77
fi
