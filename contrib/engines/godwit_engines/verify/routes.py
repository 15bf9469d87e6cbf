"""The ways by which a tensor's next version can reach an engine, and the tests that decide among them (contrib/engines/ROUTES.md).

Every tensor begins on the fastest route. choice.py walks FALLBACKS from the top, and what fails a row's test moves to that row's
next route. Nothing ever moves back.
"""

from __future__ import annotations

from enum import Enum, IntEnum
from typing import NamedTuple

__all__ = ["FALLBACKS", "Fallback", "Route", "Test"]


class Route(IntEnum):
    """From the fastest to the slowest."""

    IN_PLACE = 1
    FAST_PATH = 2
    LOADER = 3
    RELOAD = 4
    RESTART = 5
    NONE = 6
    """The engine does not serve. Its next start remembers the failure, and avoids the cause."""


class Test(Enum):
    """Each value says what must hold."""

    EARLIER_START = "No earlier start has died before it served."
    SETTINGS = "The engine's settings leave its weights where they are."
    RECORD = "The engine only moves the tensor's bits."
    TWINS = "Every twin is like the recorded layer."
    GROUP = "The loader can take the tensor's group alone, and nothing outside the model keeps a copy."
    DEVICE = "Godwit's kernels pass their test on this GPU."
    HOST_MEMORY = "If they do not, copies of all weights fit into half of the host's or the container's memory."
    PREDICTION = "A fast path predicts the loader's results bit for bit."
    WARM_UP = "What warm-up has derived from the tensor can be made again, if need be by running without CUDA graphs."
    LOADER = "The loader passes the self-test."
    OTHER_HOSTS = "The tensor's parts on other hosts fit into half of this host's memory."
    WORTH_TESTING = "More than the tables in host memory, which training leaves alone, needs the reload."
    RELOAD_ALLOWED = "The engine's settings allow a reload, and its loader exchanges no values between hosts."
    RELOAD = "The reload passes the self-test."
    NO_DAMAGE = "The self-test has left the weights as they were."


class Fallback(NamedTuple):
    routes: tuple[Route, ...]
    test: Test
    next: Route


_BY_COPIES = (Route.FAST_PATH, Route.LOADER)
_FROM_MEMORY = (Route.IN_PLACE, *_BY_COPIES)

FALLBACKS = (
    Fallback((*_FROM_MEMORY, Route.RELOAD), Test.EARLIER_START, Route.RESTART),
    Fallback(_FROM_MEMORY, Test.SETTINGS, Route.RELOAD),
    Fallback((Route.IN_PLACE,), Test.RECORD, Route.FAST_PATH),
    Fallback(_FROM_MEMORY, Test.TWINS, Route.NONE),
    Fallback(_BY_COPIES, Test.GROUP, Route.RELOAD),
    Fallback((Route.IN_PLACE, Route.FAST_PATH), Test.DEVICE, Route.LOADER),
    Fallback((Route.LOADER,), Test.HOST_MEMORY, Route.RELOAD),
    Fallback((Route.FAST_PATH,), Test.PREDICTION, Route.LOADER),
    Fallback(_FROM_MEMORY, Test.WARM_UP, Route.RELOAD),
    Fallback(_BY_COPIES, Test.LOADER, Route.RELOAD),
    Fallback(_FROM_MEMORY, Test.OTHER_HOSTS, Route.RELOAD),
    Fallback((Route.RELOAD,), Test.WORTH_TESTING, Route.RESTART),
    Fallback((Route.RELOAD,), Test.RELOAD_ALLOWED, Route.RESTART),
    Fallback((Route.RELOAD,), Test.RELOAD, Route.RESTART),
    Fallback((Route.RESTART,), Test.NO_DAMAGE, Route.NONE),
)
assert [row.test for row in FALLBACKS] == list(Test)
assert all(max(row.routes) < row.next for row in FALLBACKS)
