#!/usr/bin/python3
"""The README stays short. It and contrib/docs name only things that exist, and agree on the headline figures."""
import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path

TOP = Path(os.environ.get("top_srcdir", Path(__file__).parents[2])).resolve()
BUILD = Path(os.environ.get("top_builddir", TOP / "build")).resolve()
README = TOP / "README"
PAGES = sorted((TOP / "contrib/docs").glob("*.md"))
MAX_README_LINES = MAX_COLUMNS = 120
HEADLINE_FIGURES = 5


def check_shape(page: Path) -> Iterator[str]:
    lines = page.read_text().splitlines()
    if page == README and len(lines) > MAX_README_LINES:
        yield f"has {len(lines)} lines, more than {MAX_README_LINES}"
    for number, line in enumerate(lines, 1):
        if len(line) > MAX_COLUMNS and (page == README or not line.startswith("|")):
            yield f"line {number} has more than {MAX_COLUMNS} columns"


def anchors(page: Path) -> set[str]:
    headings = re.findall(r"^#+ (.*)", page.read_text(), re.M)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def check_links(page: Path) -> Iterator[str]:
    for file, anchor in re.findall(r"\]\((?!https?:)([^)#]*)#?([^)]*)\)", page.read_text()):
        target = page.parent / file if file else page
        if not target.exists():
            yield f"links to {file}, which does not exist"
        elif anchor and anchor not in anchors(target):
            yield f"links to {file}#{anchor}, but there is no such heading"


def check_paths(page: Path) -> Iterator[str]:
    """A path names a source file, or a program that the Makefile builds. An upper-case directory is a placeholder."""
    makefile = (BUILD / "Makefile").read_text()
    for path in re.findall(r"(?<![\w/.-])(?:\./)?((?:contrib|gpu|proto|src|tests|tools)/[\w./*-]*[\w/*])", page.read_text()):
        if not re.search(r"/[A-Z]+/", path) and not any(TOP.glob(path)) and f"\n{path}$(EXEEXT):" not in makefile:
            yield f"names {path}, which does not exist"


def check_targets(page: Path) -> Iterator[str]:
    """A target with an upper-case part, such as check-LAYER, is a placeholder."""
    makefile = (BUILD / "Makefile").read_text().replace("\\\n", " ")
    known = {target for rule in re.findall(r"^([^\s#:=][^:=\n]*):(?!=)", makefile, re.M) for target in rule.split()}
    known |= {f"check-{name}" for name in " ".join(re.findall(r"^(?:TEST_LAYERS|SELECTIONS) = (.*)", makefile, re.M)).split()}
    for target in re.findall(r"(?:`|^    |&& |sudo )make (?:-\S+ )*([a-z][\w-]*)", page.read_text(), re.M):
        if target not in known and target.islower():
            yield f"names `make {target}`, which is not a target"


def check_table_of_pages() -> Iterator[str]:
    listed = set(re.findall(r"^\| (contrib/docs/\S+)", README.read_text(), re.M))
    for page in PAGES:
        if str(page.relative_to(TOP)) not in listed:
            yield f"does not list {page.name} in its table"


def numbers(text: str) -> set[str]:
    return set(re.findall(r"(?<![\w.])\d+(?:[.,]\d+)*", text))


def table_rows(text: str) -> list[list[str]]:
    """Returns the cells below the header of a text's only table."""
    return [[cell.strip() for cell in row.split("|")] for row in re.findall(r"^\|(.*)\|$", text, re.M)[2:]]


def check_figures() -> Iterator[str]:
    """Each headline figure is a row of the performance page's first table, and its conditions are that row's."""
    figures = table_rows(README.read_text().split("\nWhat it saves\n")[1].split("\n---")[0])
    if len(figures) != HEADLINE_FIGURES:
        yield f"has {len(figures)} headline figures, not {HEADLINE_FIGURES}"
    opening, methods, *_ = (TOP / "contrib/docs/performance.md").read_text().split("\n## ")
    row_names = {(row[1], row[-1]): row[0] for row in table_rows(opening)}
    for cost, figure, conditions in figures:
        name = row_names.get((cost, figure))
        if not name:
            yield f"has a figure that the table of performance.md lacks: {cost}, {figure}"
        elif not any(name in method and numbers(conditions) <= numbers(method) for method in methods.split("\n- ")):
            yield f"gives other conditions for the row {name} than performance.md: {conditions}"


def main() -> int:
    faults = [f"README {fault}" for check in (check_table_of_pages, check_figures) for fault in check()]
    for page in [README, *PAGES]:
        for check in check_shape, check_links, check_paths, check_targets:
            faults += [f"{page.relative_to(TOP)} {fault}" for fault in check(page)]
    faults += [f"make help {fault}" for check in (check_paths, check_targets) for fault in check(TOP / "tools/make-help.txt")]
    faults += [f"line {number} of the changelog has more than 80 columns, which lintian refuses"
               for number, line in enumerate((TOP / "contrib/debian/changelog").read_text().splitlines(), 1) if len(line) > 80]
    print(*faults, f"{len(faults)} faults in the README and {len(PAGES)} pages", sep="\n")
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
