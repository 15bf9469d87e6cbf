#!/bin/sh
# Does the simulation of publishing find the faults that release 0.4.0 had? Each is planted in a copy of the machine.
set -eu
top=$(cd "${top_srcdir:-.}" && pwd)
build=$(cd "${top_builddir:-.}" && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
failed=0

# shellcheck disable=SC2086 # The variables hold several words.
compile() {
	${CC:-cc} ${SANITIZE_FLAGS:-} -std=gnu23 ${UNION_CFLAGS:-} -w -D_GNU_SOURCE -I"$top/src" -I"$top" -I"$build" "$@"
}

# plant FAULT FILE FUNCTION RESULT STORY WORDS: the function returns that result at once, and the story must fail with the words.
plant() {
	awk -v name="$3" -v result="$4" '
		{ print }
		$0 ~ "^[a-z].*[ *]" name "\\(" { is_found = 1 }
		is_found && $0 == "{" { print "return " result ";"; is_found = 0; planted++ }
		END { exit planted != 1 }' "$top/src/publish/$2.c" >"$work/planted.c" ||
		{ echo "src/publish/$2.c has no function $3" && exit 1; }
	cp -r "$work/sound" "$work/faulty"
	compile -c -o "$work/faulty/$2.o" "$work/planted.c"
	compile -o "$work/test" "$work"/faulty/*.o "$build/.libs/libgw_base.a"
	rm -r "$work/faulty"
	if SEEDS=20000 STORY=$5 "$work/test" >/dev/null 2>"$work/err" || ! grep -q "$6" "$work/err"; then
		echo "not found: $1"
		cat "$work/err"
		failed=1
	else
		echo "found: $1 ($(cat "$work/err"))"
	fi
}

unset SEED
mkdir "$work/sound"
for source in "$top"/src/publish/*.c "$top"/tests/sim/publish_*.c "$top/tests/sim/stories.c"; do
	compile -c -o "$work/sound/$(basename "$source" .c).o" "$source"
done

plant "a restarted job's rank joins the old first version" newcomers came_before_any_trouble 1 restarted "weights\|errors"
plant "a restart by torchrun is not noticed" machine time_before 0 restarted "weights\|errors"
plant "os._exit counts as a restart" newcomers is_late_for_its_step 0 healthy "weights\|errors"
plant "a next step that is early gets an error" succession is_ambiguous "has_unnumbered_successor(f, all)" healthy "errors\|weights"
plant "ranks are matched by their count and turn" admission is_member "rank->index && rank->begin.turn > 1" anything "two jobs"
plant "a frozen rank keeps its place" evidence gw_rank_is_frozen 0 restarted "errors"
plant "a dead job holds up a directory" version gw_version_is_deserted 0 deserted "holds up a directory"
plant "a guess is not reported" version gw_version_note_guess "" anything "without a warning"
exit $failed
