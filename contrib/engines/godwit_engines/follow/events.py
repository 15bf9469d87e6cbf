"""What goes into a worker's state machine (machine.py), and what comes out.

`Started`, `Turn`, `Listen`, `Background` and `Leave` each begin a task. The machine then asks for one `Action` at a time, and gets
`Done` or `Failed` for it, until it asks for none.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, IntEnum, auto
from typing import Any, NamedTuple

__all__ = ["Action", "Attach", "Background", "Do", "Done", "Event", "Exchange", "Failed", "Leave", "Listen", "Side", "Started", "Turn",
           "Work"]


class Side(IntEnum):
    """A worker's two connections to the daemon, in the order of their ranks."""

    WEIGHTS = 0
    """For the memory that the engine computes with, which may be on a GPU."""
    COPIES = 1
    """For the host copies of tensors that go through the engine's loader."""


class Exchange(Enum):
    """Whether the workers exchange values as they load, as when they agree on a scale. They must then load in the same turn."""

    NONE = auto()
    ON_ONE_HOST = auto()
    ACROSS_HOSTS = auto()


class Attach(Enum):
    """The result of an attempt to attach."""

    NOT_YET = auto()
    VERIFIED = auto()
    UNRECOGNISED = auto()
    LOAD_FIRST = auto()
    """The daemon wants a reload, whose directory is the next thing to be read."""


class Work(Enum):
    """What the preparation of a staged version needs next."""

    NONE = auto()
    BEGIN = auto()
    BETWEEN_STEPS = auto()
    IN_BACKGROUND = auto()


class Do(IntEnum):
    """Each member's comment names its argument, and the value that `Done` brings back."""

    PROBE = auto()  # Returns whether a daemon listens.
    WAIT = auto()  # For the seconds, or until the daemon speaks. Returns whether it has.
    SLEEP = auto()  # For the seconds.
    ATTACH = auto()  # The Side, without blocking. Returns an Attach.
    READ = auto()  # From the Side. Returns a godwit.Event, or None.
    SAY_PAUSED = auto()  # On the Side.
    SAY_LOADED = auto()  # On the Side.
    SAY_RESUMED = auto()  # On the Side.
    DETACH = auto()  # Both sides, for good.
    CHECK_TWINS = auto()  # Gets whether the daemon has recognised the weights, and fails if the twins' map is wrong.
    LOAD = auto()  # The directory, into the memory of both sides.
    UPDATE = auto()  # What is derived from the weights, with what is exchanged if the argument is true. Returns (run, version).
    EXCHANGE = auto()  # Loads what UPDATE has left out.
    GATHER = auto()  # Gets this worker's vote, and returns those of all workers that compute together.
    BEGIN_PREPARATION = auto()
    PREPARE = auto()  # One batch. Returns a Work.
    REPORT_PROGRESS = auto()  # So that the daemon keeps waiting for the preparation.
    START_THREAD = auto()  # It brings the event Background.
    RING = auto()  # Asks the engine for another turn.
    REPORT_FAILURE = auto()  # Gets the Action that has failed, and the error.


class Action(NamedTuple):
    do: Do
    argument: Any = None


@dataclass(frozen=True)
class Started:
    """The routes are chosen. By default, that has shown that the engine must not serve."""

    may_serve: bool = False
    may_serve_alone: bool = False
    exchange: Exchange = Exchange.NONE
    has_twins: bool = False
    """Some layers have taken over another's map, which nothing has verified yet."""


@dataclass(frozen=True)
class Turn:
    """The engine's own thread calls, between two steps. All workers that compute together get the same stopped turns."""

    is_stopped: bool
    """No worker computes, and none will before all of them serve the same version."""
    wait_s: float = 0
    any_in_background: bool = False


@dataclass(frozen=True)
class Listen:
    """The listener's thread calls, while the engine may compute."""


@dataclass(frozen=True)
class Background:
    """The thread of START_THREAD calls, while the engine may compute."""


@dataclass(frozen=True)
class Leave:
    """The engine is about to release or overwrite its weights."""


@dataclass(frozen=True)
class Done:
    value: Any = None


@dataclass(frozen=True)
class Failed:
    error: BaseException


Event = Started | Turn | Listen | Background | Leave | Done | Failed
