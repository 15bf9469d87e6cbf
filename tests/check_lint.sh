#!/bin/bash
# Plants one fault for each checker of tools/lint in a scratch repository, and checks that exactly that checker fails. It also
# checks which files count as new.
set -euo pipefail
top=$(cd "${top_srcdir:-.}" && pwd)
build=$(cd "${top_builddir:-.}" && pwd)
# shellcheck source=tools/packages.sh
. "$top/tools/packages.sh"

if [ ! -e "$build/lint/ready" ]; then
	echo "SKIP: the linters are not installed in this build directory; run tools/lint $build first"
	exit 77
fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
export GIT_CONFIG_GLOBAL=/dev/null GIT_CONFIG_SYSTEM=/dev/null

commit() {
	git add --all
	git -c user.name=test -c user.email=test@example.invalid commit --quiet --message "$1"
}

# expect CHECKERS CASE: tools/lint names exactly these checkers as failed, or passes if there are none.
expect() {
	local output status=0
	output=$(tools/lint "$build" 2>&1) || status=$?
	if [ "$(sed -n 's|^tools/lint: FAILED: ||p' <<<"$output")" != "$1" ] || [ $status != $((${#1} > 0)) ]; then
		printf 'FAILED: %s: expected "%s" to fail, but got status %s and:\n%s\n' "$2" "$1" $status "$output"
		exit 1
	fi
	echo "- $2: ${1:-no checker} fails"
}

# plant CHECKERS FILE CONTENT: adds an untracked file, and removes it after the check.
plant() {
	printf '%b' "$3" >"$2"
	expect "$1" "$2"
	rm "$2"
}

UNFORMATTED='int  answer(void);\n'
UNTYPED='def answer():\n    return 42\n'
# shellcheck disable=SC2016 # This is the text of a script.
UNQUOTED='#!/bin/sh\nls $1\n'

git init --quiet --initial-branch=main
mkdir tools tests moved
cp "$top/.clang-format" .
cp "$top"/tools/{lint,packages.sh,clang-tidy.yaml,mypy.ini,ruff.toml} tools/
echo /ignored.c >.gitignore
printf '%b' "$UNFORMATTED" >old.c
printf '%b' "import os\n$UNTYPED" >old.py
printf '%b' "$UNQUOTED" >old.sh
commit released
git tag "$RELEASED"

printf 'int answer(void);\n\nint answer(void)\n{\n\treturn 42;\n}\n' >clean.c
printf 'static inline int one(void)\n{\n\treturn 1;\n}\n' >clean.h
printf 'def answer() -> int:\n    return 42\n' >clean.py
printf '#!/bin/sh\nls\n' >clean.sh
expect "" "faults in old files, and clean new files"
rm clean.*

plant clang-format format.c "$UNFORMATTED"
plant clang-format tests/format.h "$UNFORMATTED"
plant -Werror tests/warning.c 'char narrow(int n);\n\nchar narrow(int n)\n{\n\treturn n;\n}\n'
plant -Werror warning.h 'static inline char narrow(int wide)\n{\n\treturn wide;\n}\n'
plant clang-tidy tests/leak.c '#include <stdlib.h>\n\nint leak(void);\n\nint leak(void)\n{\n\treturn !malloc(1);\n}\n'
plant clang-tidy macro.h '#define TWICE(x) x * 2\n'
plant ruff tests/unused.py 'import os\n'
plant mypy untyped.py "$UNTYPED"
plant "" tests/untyped.py "$UNTYPED"
plant shellcheck tests/unquoted.sh "$UNQUOTED"
plant shellcheck unquoted "$UNQUOTED"
plant "" ignored.c "$UNFORMATTED"

git switch --quiet --create layout
git mv old.c moved/
expect "" "an old file whose move is staged"
commit move
git switch --quiet main
echo text >README
commit unrelated
git -c user.name=test -c user.email=test@example.invalid merge --quiet --no-ff --no-edit layout
printf 'long  nothing_in_common(long a,long b);\n' >moved/old.c
commit rewrite
expect "" "an old file that was moved on a branch and then rewritten"
plant clang-format old.c "$UNFORMATTED"

printf '%b' "$UNFORMATTED" >new.c
commit add
git mv new.c moved/
commit "move again"
expect clang-format "a new file that was committed and then moved"
