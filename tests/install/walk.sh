#!/bin/bash
# The newcomer's walk: the committed tree on a minimal Debian 12, the two commands of the README, and whether they and
# the examples print what tools/README and the manual show. UNTIL=quickstart leaves tools/check out. BARE, KEEP: root.sh.
set -euo pipefail
. "$(dirname "$0")/root.sh"

there() {
	inside "$work/root" sh -c "cd /root/godwit && $1"
}

git -C "$top" cat-file -e HEAD:./tools/quickstart || fail "the walk takes what is committed, and $top is no clone"
begin walk
new_root "$work/root"
git clone --quiet --no-local "$top" "$work/root/root/godwit"
step quickstart there tools/quickstart
same=yes
there 'top_builddir=build-quickstart python3 -B tests/e2e/readme.py -' <"$work/quickstart.log" || same=no
if [ "${UNTIL:-}" != quickstart ]; then
	step check there tools/check
	grep -E '^(SKIP|===.* took|[0-9]+ s  )' "$work/check.log"
	tail -n 1 "$work/check.log" | grep -Ex '[1-9][0-9]* passed, 0 failed, [0-9]+ skipped' || fail "tools/check has no closing line"
fi
[ $same = yes ] || fail "tools/README or contrib/docs/getting-started.md does not show what is printed"
