#!/bin/bash
# Checks that the tarball of `make dist` holds every file that git tracks.
set -euo pipefail
top=$(cd "${top_srcdir:-.}" && pwd -P)

if [ "$(git -C "$top" rev-parse --show-toplevel 2>/dev/null)" != "$top" ]; then
	echo "SKIP: the source tree is not a git clone, so there is no list of tracked files"
	exit 77
fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# These directories are copied whole, which fails if another test renames a new file of bytecode meanwhile.
"${PYTHON3:-python3}" -m compileall -q "$top"/contrib/engines/{godwit_engines,tests}
MAKEFLAGS='' make -s -C "${top_builddir:-.}" distdir distdir="$work/dist"
missing=$(comm -23 <(git -C "$top" -c core.quotePath=off ls-files -- ':!.gitignore' | sort) \
	<(find "$work/dist" ! -type d -printf '%P\n' | sort))
if [ -n "$missing" ]; then
	printf 'FAILED: make dist leaves out these files; list each in the Makefile.inc of its directory:\n%s\n' "$missing"
	exit 1
fi
