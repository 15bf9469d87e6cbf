#!/usr/bin/python3
"""The manual has the rows of `make bench`, and a row that fails says why without losing the others. Nothing is timed."""

import io
import os
import re
import tempfile
import unittest
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path
from unittest import mock

import table


def benchmark(name: str, script: str) -> table.Benchmark:
    row = table.Row(name, "A pause", "ms", table.rival("a reload"), lambda results: results.worst("pause.*", "value", "reload"))
    return table.Benchmark(name, ["sh", "-c", script], "RELOAD=300", [row])


GOOD = benchmark("good", "echo A remark; echo RESULT pause.a ${PAUSE:-36} ms reload=$RELOAD")
GOOD_LINE = "| `good` | A pause | 36 ms | 300 ms | rival | 12 % of a reload |"


def printed(benchmarks: list[table.Benchmark], *names: str) -> tuple[int, list[str]]:
    with tempfile.TemporaryDirectory() as logs, redirect_stdout(io.StringIO()) as out:
        status = table.print_table(benchmarks, list(names), Path(logs))
    return status, out.getvalue().replace(logs, "LOGS").splitlines()[len(table.HEAD):]


class Table(unittest.TestCase):
    def test_the_manual_opens_with_the_same_rows(self) -> None:
        def without_figures(line: str) -> list[str]:
            name, title, *cells = line.split(" | ")
            return [name, title, *(re.sub(r"^\d[\d.,]* (% of |times )?", "N ", cell) for cell in cells)]

        opening = (table.HERE.parents[1] / "contrib/docs/performance.md").read_text().split("\n## ")[0]
        expected = table.HEAD + [table.measured_line(row, 1, 2) for each in table.BENCHMARKS for row in each.rows]
        self.assertEqual(list(map(without_figures, re.findall(r"(?m)^\|.*", opening))), list(map(without_figures, expected)))

    def test_the_worst_case_counts(self) -> None:
        cases = benchmark("two", "echo RESULT pause.a 9000 ms reload=9000; echo RESULT pause.b 1234 ms reload=617")
        self.assertEqual(printed([cases]), (0, ["| `two` | A pause | 1,230 ms | 617 ms | rival | 2.00 times a reload |"]))

    def test_the_callers_variables_do_not_change_a_row(self) -> None:
        with mock.patch.dict(os.environ, PAUSE="1", RELOAD="1"):
            self.assertEqual(printed([GOOD]), (0, [GOOD_LINE]))

    def test_a_failed_row_says_why_and_the_next_is_measured(self) -> None:
        for bad, reason in (
            (benchmark("bad", "echo RESULT pause.a 1 ms reload=2; echo 'wrong | bits' >&2; exit 3"),
             "wrong / bits (status 3, see LOGS/bad.log)"),
            (benchmark("bad", "echo RESULT pause.a 1 ms"), "`pause.*` has no positive `reload`"),
            (benchmark("bad", "echo RESULT pause.a nan ms reload=2"), "`pause.*` has no positive `value`"),
            (benchmark("bad", "true")._replace(programs=["no-such-rival"]), "no-such-rival is not installed"),
        ):
            self.assertEqual(printed([bad, GOOD]),
                             (1, [f"| `bad` | A pause | | | rival | Not measured: {reason} |", GOOD_LINE]))

    def test_a_benchmark_that_hangs_is_ended(self) -> None:
        with mock.patch.object(table, "TIME_LIMIT_S", 0):
            self.assertEqual(printed([benchmark("bad", "sleep 1000")]),
                             (1, ["| `bad` | A pause | | | rival | Not measured: it did not end within 0 s (see LOGS/bad.log) |"]))

    def test_rows_can_be_selected(self) -> None:
        self.assertEqual(printed([benchmark("bad", "false"), GOOD], "good"), (0, [GOOD_LINE]))
        with redirect_stderr(io.StringIO()) as error:
            self.assertEqual(printed([GOOD], "good", "typo"), (2, []))
        self.assertIn("There is no row typo", error.getvalue())


if __name__ == "__main__":
    unittest.main()
