"""A table of the names by which an adapter hooks into its engine, and of what is lost without each of them.

    TABLE = Table("vLLM", "vllm", oldest="0.24")
    IN_PLACE = TABLE.loss(Outcome.RELOAD, "Each version is reloaded from disk")
    OFFLOAD = IN_PLACE.row("config.offload:OffloadConfig.offload_backend", "Offloaded weights cannot be patched.")

base/sources.py has the forms of names. The table is compared with the engine's files and not with its objects, so every process
gets the same answer, and so does a command that imports nothing. An access through a row still raises if the object lacks the name.
"""

from __future__ import annotations

import enum
import importlib
import re
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from functools import cached_property, reduce, wraps
from typing import Any
from unittest import mock

from .sources import Sources
from .versions import parse

__all__ = ["Hook", "Loss", "Outcome", "Table"]

Release = tuple[int, ...]
_NEWEST: Release = (sys.maxsize,)


def _numbers(version: str) -> Release:
    return tuple(map(int, re.findall(r"\d+", re.split(r"[^\d.]", version)[0])))


class Outcome(enum.IntEnum):
    """What becomes of an engine that lacks a row. Each outcome is safe without the rows that declare it."""

    FEATURE = 0
    """The weights are updated and tested as usual, and only something else is lost."""
    RELOAD = 1
    """Nothing is patched in place. Each version is reloaded, if the self-test finds that safe."""
    RESTART = 2
    """The weights of a running engine never change."""
    REFUSAL = 3
    """The engine does not start with Godwit."""


@dataclass(eq=False)
class Hook:
    """One row. It is true if the installed engine has the name."""

    loss: Loss
    name: str
    purpose: str
    since: str = ""
    """Earlier releases may lack the name, because they lack what it stands for."""
    until: str = ""
    """From this release on, the name is gone together with what it stood for."""
    older: Mapping[str, str] = field(default_factory=dict)
    """Earlier names, each with the first release in which it no longer counts. A newer release may use it for something else."""

    @cached_property
    def found(self) -> str:
        """The name that the installed engine has, or ""."""
        table = self.loss.table
        names = [self.name, *(name for name, end in self.older.items() if table.release < _numbers(end))]
        return next(filter(table.sources.file_that_defines, names), "")

    def __bool__(self) -> bool:
        return bool(self.found)

    def is_expected_in(self, release: Release) -> bool:
        return _numbers(self.since) <= release and not (self.until and _numbers(self.until) <= release)

    @cached_property
    def attribute(self) -> str:
        """The last word of the name."""
        return str(re.findall(r"\w+", self.found or self.name)[-1])

    @property
    def path(self) -> str:
        """The name in full, as Python spells it."""
        return f"{self.loss.table.sources.package}.{(self.found or self.name).replace(':', '.')}"

    @property
    def _module(self) -> str:
        return f"{self.loss.table.sources.package}.{(self.found or self.name).partition(':')[0]}"

    def _holder(self) -> Any:
        return reduce(getattr, (self.found or self.name).partition(":")[2].split(".")[:-1], importlib.import_module(self._module))

    def get(self) -> Any:
        """Imports a member of a module or of a class."""
        return self.of(self._holder())

    @property
    def is_imported(self) -> bool:
        """Whether this process has imported the name's module."""
        return self._module in sys.modules

    def of(self, holder: Any) -> Any:
        """The holder may also be a dictionary of an object's fields."""
        return holder[self.attribute] if isinstance(holder, dict) else getattr(holder, self.attribute)

    def read(self, holder: Any, default: Any = None) -> Any:
        """Returns the default only if the table knows that the name is missing, and has drawn the consequence."""
        return self.of(holder) if self else default

    def is_on(self, holder: Any) -> bool:
        """For holders of several kinds, of which only some have the name. It is the table that notices a new name."""
        return hasattr(holder, self.attribute)

    def find(self, holder: Any, default: Any = None) -> Any:
        return self.of(holder) if self.is_on(holder) else default

    def set(self, holder: Any, value: Any) -> None:
        """Raises AttributeError instead of adding an attribute that the engine would never read."""
        self.of(holder)
        setattr(holder, self.attribute, value)

    def replace(self, value: Any) -> None:
        """Replaces a member of a module or of a class for good."""
        self.set(self._holder(), value)

    def replaced(self, value: Any, holder: Any = None) -> AbstractContextManager[object]:
        return mock.patch.object(self._holder() if holder is None else holder, self.attribute, value)

    def wrap(self, around: Callable[..., Any]) -> None:
        """`around` is called instead of the function, and gets that before its arguments."""
        original = self.get()
        self.replace(wraps(original)(lambda *args, **named: around(original, *args, **named)))


@dataclass(eq=False)
class Loss:
    """The rows that one thing needs. It is true if the adapter can use that thing in the installed engine."""

    table: Table
    outcome: Outcome
    text: str
    """A sentence, without its full stop, that says what is lost."""
    only_with: str = ""
    """An engine that does not use this has the outcome FEATURE instead."""
    since: str = ""
    """Nothing is reported for earlier releases, which never had the thing."""
    rows: list[Hook] = field(default_factory=list)

    def row(self, name: str, purpose: str, since: str = "", until: str = "", older: Mapping[str, str] | None = None) -> Hook:
        self.rows.append(Hook(self, name, purpose, since, until, older or {}))
        return self.rows[-1]

    def public(self, start: str, members: str, purpose: str, since: str = "") -> list[Hook]:
        """Adds a row for each of the `members`, which the adapter spells out in its imports, overrides and plain accesses."""
        return [self.row(start + member, purpose, since) for member in members.split()]

    @cached_property
    def missing(self) -> list[Hook]:
        return [row for row in self.rows if row.is_expected_in(self.table.release) and not row]

    def __bool__(self) -> bool:
        return not self.missing

    def outcome_with(self, uses: Collection[str]) -> Outcome:
        return self.outcome if not self.only_with or self.only_with in uses else Outcome.FEATURE


class Table:
    """`oldest` is the first release that the rows were compared with."""

    def __init__(self, title: str, package: str, oldest: str) -> None:
        self.title, self.sources, self._oldest = title, Sources(package), _numbers(oldest)
        self.losses: list[Loss] = []

    def loss(self, outcome: Outcome, text: str, only_with: str = "", since: str = "") -> Loss:
        self.losses.append(Loss(self, outcome, text, only_with, since))
        return self.losses[-1]

    def release_of(self, version: str) -> Release:
        """A build without git's tags calls itself 0.1.dev1 or the like. Nothing is forgiven it, since it may be of any age."""
        return parse(version) or (_numbers(version) if _numbers(version) >= self._oldest else _NEWEST)

    @cached_property
    def release(self) -> Release:
        return self.release_of(self.sources.version)

    def lost(self) -> list[Loss]:
        """The worst come first."""
        return sorted((loss for loss in self.losses if _numbers(loss.since) <= self.release and not loss),
                      key=lambda loss: -loss.outcome)

    def lack(self, losses: Sequence[Loss]) -> str:
        """Names what is missing, briefly enough for a notice."""
        first, *others = (row for loss in losses for row in loss.missing)
        return first.name.partition(":")[2].removeprefix("*.") + f" and {len(others)} more of the plugin's hooks" * bool(others)

    def describe(self, losses: Sequence[Loss]) -> str:
        """The name comes first, since a notice may be cut short. There is no full stop at the end."""
        return ". ".join([f"This release of {self.title} lacks {self.lack(losses)} (see python3 -m godwit_engines.hooks)",
                          *(loss.text for loss in losses)]) if losses else ""
