#!/bin/sh
# make check-gpu: the CUDA row against row 0 on this host's devices, also under the sanitizers that CUDA brings.
# 77 where there is no device; 1 where something fails.
set -eu
set -- "${1:-tools/godwit}" doctor --gpu --bench-memory 0 --json
status=0
report=$("$@") || status=$?
if echo "$report" | grep -q '"gpus": *\[\]'; then
	echo "check-gpu: nothing was checked, there is no device here"
	exit 77
elif [ "$status" != 0 ]; then
	echo "check-gpu: the CUDA row failed"
	exit 1
fi
PATH=$PATH:/usr/local/cuda/bin
if ! command -v compute-sanitizer >/dev/null; then
	echo "check-gpu: good; compute-sanitizer was not found, so nothing was checked under it"
	exit 0
fi
for tool in memcheck initcheck racecheck synccheck; do
	echo "check-gpu: under compute-sanitizer, $tool"
	if ! compute-sanitizer --tool "$tool" --error-exitcode 1 "$@"; then
		echo "check-gpu: $tool found something"
		exit 1
	fi
done
echo "check-gpu: good, under compute-sanitizer too"
