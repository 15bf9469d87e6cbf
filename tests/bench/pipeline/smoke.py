#!/usr/bin/python3
"""The pipeline benchmark runs with a tiny model, and prints every case and every ratio. Nothing here depends on a time."""
import io
import os
import re
import sys
from contextlib import redirect_stdout
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2] / "e2e"))
sys.path.append(str(Path(__file__).parents[1] / "scale"))
import budget
from harness import check, main, run, together


def prints(patterns: list[str], script: str = "main.py", **settings: str) -> None:
    done = run([sys.executable, str(Path(__file__).parent / script)], 240, {**os.environ, "OLD": "", "STEPS": "1", **settings})
    missing = [p for p in patterns if not re.search(p, done.stdout)]
    check(not done.returncode and not missing,
          f"the benchmark ended with status {done.returncode} and did not print {missing}:\n{done.stdout}{done.stderr}")


def all_ways() -> None:
    ways = ("directory", "watcher", "slime", "publisher")
    prints([*(rf"{way}, {case}: serving after" for way in ways for case in ("restart", "steady")),
            *(rf"pipeline\.{way}\.{figure} \S+ \S+ " for way in ways for figure in ("step.cpu", "step.wall")),
            r"directory\+watcher\+slime\+publisher\.average\.written \S+ models ",
            *(rf"pipeline\.{way}\.serial\.{work} " for way in ways for work in ("publishing", "staging")), r"trainer +comparing",
            r"border\.late_host 0\.0", *(rf"border\.{job}_job 0\.0[0-4]" for job in ("resumed", "next")),
            r"directory\.anchor\.size 0\.[67]", "publisher, newcomer: serving after", "Budget: computed", r"500 GB +slime +steady"],
           SIZES="0.004", WAYS=" ".join(ways), SHARE_FROM="0")


def two_sizes() -> None:
    prints([rf"publisher\.{case}\.growth " for case in ("first", "restart", "steady", "newcomer")]
           + [r"base\.up_to_serving \S+ \S+ ", r"disk\.with_base ", r"disk\.without_base "],
           SIZES="0.002 0.004", WAYS="publisher")


def sums_of_the_budget() -> None:
    """Decoding hides one second of receiving."""
    whole = dict.fromkeys([*budget.ITEMS, "kernels", "while_arriving", "staging_few_cores", "overlap_few_cores", "patch_gb"], 1.0)
    with redirect_stdout(io.StringIO()) as out:
        budget.print_table({"whole": whole | {"receiving": 7, "pause": 2}, "part": {"ranks": 1}})
    found = re.findall(r"budget\.(\w+) (\S+) s model=(\w+) largest=(\w+)", out.getvalue())
    check(found == [("step", "21", "whole", "receiving"), ("from_serving", "5", "whole", "pause")], out.getvalue())


def scripted_ranks() -> None:
    prints([r"patch\.publishing .* tensors=12 ", r"step\.incomplete .* lacks=gpu,masters,plugin"], "../scale/scale.py", PARTS="patch",
           FORMATS="bf16", SHARE="0.002")


def test() -> None:
    sums_of_the_budget()
    together(all_ways, two_sizes, scripted_ranks)


if __name__ == "__main__":
    main(test)
