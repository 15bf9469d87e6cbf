#!/bin/sh
# Does the simulation of publishing find faults in the rules? Each is planted in a copy of the machine.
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

plant "a restarted job's rank joins the old first version" newcomers follows_restart 0 restarted "weights\|errors"
plant "a restart by torchrun is not noticed" machine time_before 0 restarted "weights\|errors"
plant "a next step counts as a restart" bystanders gw_bystander_is_next_step 0 healthy "errors"
plant "a second process for a place is overlooked" bystanders gw_version_find_rival 0 anything "weights of two"
plant "a rank that comes after the first version is overlooked" bystanders gw_version_has_twin 0 twice "weights of two"
plant "ranks are matched by their count and turn" admission is_member "rank->index && rank->begin.turn > 1" anything "weights of two"
plant "a frozen job counts as alive" newcomers gw_rank_is_frozen 0 deserted "holds up a directory"
plant "a dead job holds up a directory" version gw_version_is_deserted 0 deserted "holds up a directory"
plant "two jobs publish in turns" admission is_taken_over 0 twice "taken over"
exit $failed
