"""Reads macro calls out of C: the rows of the .def tables, and the arguments of calls in sources."""
import json
import os
import re
from pathlib import Path
from typing import Iterator

SRC = Path(os.environ.get("top_srcdir", ".")).resolve()
BUILD = Path(os.environ.get("top_builddir", ".")).resolve()
STRING = r'"(?:[^"\\\n]|\\.)*"'
TOKEN = re.compile(STRING + r"|'(?:[^'\\]|\\.)'|/\*.*?\*/|[(){},]", re.S)


def source(path: Path) -> str:
    """Without comments."""
    return TOKEN.sub(lambda m: "" if m[0].startswith("/*") else m[0], path.read_text())


def calls(text: str, name: str) -> Iterator[list[str]]:
    """The arguments, as they are written, of each call of what the expression `name` matches."""
    for call in re.finditer(rf"\b(?:{name})\(", text):
        depth, start, args = 1, call.end(), []
        for t in TOKEN.finditer(text, start):
            depth += (t[0] in "({") - (t[0] in ")}")
            if depth == 0 or (depth == 1 and t[0] == ","):
                args.append(text[start:t.start()].strip())
                start = t.end()
            if depth == 0:
                break
        yield args


def value(arg: str) -> str:
    return "".join(json.loads(s) for s in re.findall(STRING, arg)) if arg.startswith('"') else arg


def rows(path: str, macro: str) -> list[list[str]]:
    found = [[value(a) for a in args] for args in calls(source(SRC / path), macro)]
    assert found, f"no {macro} in {path}"
    return found
