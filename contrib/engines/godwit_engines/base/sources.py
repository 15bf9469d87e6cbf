"""Finds out from an installed package's source files whether it defines a name, without importing it.

An import would not do for the engines. It takes many seconds, some modules need a GPU, and it does not show the attributes that a
constructor sets. Parsing the files would add a second to every process, so they are searched as text, which relies on the usual
indentation of four spaces. A definition that is overlooked counts as missing, which is the safe side.

| Name | What must exist |
| --- | --- |
| `a.b:name` | A function, class or variable of the module `a.b`, or an import of that name |
| `a.b:Class.member` | A method, field or attribute of `self`, in that class or in one of its bases |
| `a.b:Class.method(parameter)` | A parameter of that method |
| `a.b:*.member` | Such a member of any class, or an assignment to it on any object, in a module or in the modules of a package |
| `a.b:"text"` | That string in the module's code |
"""

from __future__ import annotations

import importlib.metadata
import importlib.util
import re
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property
from pathlib import Path

__all__ = ["Sources"]

_PROSE = re.compile(r'""".*?"""|#[^\n]*', re.DOTALL)
_NEXT_STATEMENT = re.compile(r"\n(?=[A-Za-z_@])")
_HEAD = re.compile(r"(?:class|def|async def) (\w+)")
_IMPORT = re.compile(r"from (\.*)([\w.]*) import (\([^)]*\)|.*)")


class _Module:
    """A file without its comments and docstrings, split into its classes and functions, and the rest."""

    def __init__(self, file: Path) -> None:
        self.file, self.text = file, _PROSE.sub("", file.read_text(errors="replace"))
        statements = [(_HEAD.match(text), text) for text in _NEXT_STATEMENT.split(self.text)]
        self.blocks = {head[1]: text for head, text in statements if head}
        self.rest = "\n".join(text for head, text in statements if not head)


def _has_member(text: str, member: str, holder: str = "self") -> bool:
    name, _, parameter = member.removesuffix(")").partition("(")
    if parameter:
        return any(re.search(rf"\b{parameter} ?[:=,)]", head) for head in re.findall(rf"(?s)def {name}\(.*?:\n", text))
    return name in text and bool(re.search(rf"\n    (?:(?:async )?def {name}\(|{name}(?:: | = ))", text)
                                 or re.search(rf"{holder}\.{name}(?:, \w+\.\w+)*(?:: \S| = )", text))


class Sources:
    """`package` may be a subpackage. The modules in names are relative to it."""

    def __init__(self, package: str) -> None:
        self.package, self._top = package, package.partition(".")[0]
        self._modules: dict[Path, _Module] = {}

    @cached_property
    def directory(self) -> Path | None:
        """Where the top package is installed, if it is."""
        spec = importlib.util.find_spec(self._top)
        return Path(spec.origin).parent if spec and spec.origin else None

    @cached_property
    def version(self) -> str:
        """It is empty if it is not known."""
        generated = self.directory and self._read(self.directory / "_version.py")
        if generated and (found := re.search(r"__version__ =.*?['\"](.+?)['\"]", generated.text)):
            return found[1]
        with suppress(importlib.metadata.PackageNotFoundError):
            return importlib.metadata.version(self._top)
        return ""

    def file_that_defines(self, name: str) -> Path | None:
        if self.directory is None:
            return None
        module, _, inner = name.partition(":")
        path = self.directory.joinpath(*self.package.split(".")[1:], *module.split("."))
        owner, _, member = inner.rpartition(".")
        if inner.startswith('"'):
            return found.file if (found := self._module(path)) and inner in found.text else None
        if owner == "*":
            files = sorted(path.glob("*.py")) or [path.with_suffix(".py")]
            return next((each.file for each in map(self._read, files) if each and _has_member(each.text, member, "")), None)
        if owner:
            return next((each.file for each, text in self._with_bases(path, owner) if _has_member(text, member)), None)
        found, statement = self._module(path), rf"(?m)^ *(?:(?:def|class|import) {member}\b|{member}(?:: | = ))"
        if found and (member in found.blocks or re.search(statement, found.rest) or self._imported(found, member)):
            return found.file
        return None

    def _read(self, file: Path) -> _Module | None:
        if file not in self._modules and file.is_file():
            self._modules[file] = _Module(file)
        return self._modules.get(file)

    def _module(self, path: Path) -> _Module | None:
        return self._read(path / "__init__.py") or self._read(path.with_suffix(".py"))

    def _imported(self, module: _Module, name: str) -> tuple[Path, str] | None:
        """Returns the module from which this one imports the name, and the name there."""
        assert self.directory
        for dots, origin, names in _IMPORT.findall(module.rest):
            if found := re.search(rf"\b(\w+) as {name}\b|\b({name})\b(?! as )", names):
                start = module.file.parents[len(dots) - 1] if dots else self.directory.parent
                return start.joinpath(*origin.split(".")), found[1] or found[2]
        return None

    def _with_bases(self, path: Path, name: str) -> Iterator[tuple[_Module, str]]:
        """Yields the text of a class and of its bases, each with its module."""
        if (module := self._module(path)) is None:
            return
        if text := module.blocks.get(name):
            yield module, text
            for base in re.findall(r"\w+", text.partition(":\n")[0].partition("(")[2]):
                if base != name:
                    yield from self._with_bases(path, base)
        elif (origin := self._imported(module, name)) and origin != (path, name):
            yield from self._with_bases(*origin)
