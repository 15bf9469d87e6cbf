"""Reaches into a framework where it has no extension point, and stops the job if a release has moved what a hook relies on."""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from typing import Any

_KNOWN_RELEASES = {
    "TRL": "1.20 and 1.21",
    "verl": "0.9.1 and 0.10",
    "SkyRL": "0.5.0",
    "AReaL": "1.0.4 to 2.1",
    "vime": "at commit 46fc6323",
    "slime": "from commit 624b824a to commit d07f0eb1",
    "prime-rl": "at commit a7bcde8e (release 0.13.0 needs no hook)",
}


def _unsupported(framework: str, reason: str) -> RuntimeError:
    return RuntimeError(f"Godwit's hook cannot send the weights of this {framework} job, because {reason}. The hook supports "
                        f"{framework} {_KNOWN_RELEASES[framework]}; install such a release, or upgrade Godwit")


def _locate(framework: str, owner: Any, names: str) -> tuple[Any, str]:
    try:
        owner = import_module(owner) if isinstance(owner, str) else owner
    except ImportError as error:
        raise _unsupported(framework, f"{owner} cannot be imported ({error})") from error
    for name in names.split():
        if hasattr(owner, name):
            return owner, name
    raise _unsupported(framework, f"{getattr(owner, '__name__', type(owner).__name__)} has no {' or '.join(names.split())}")


def find(framework: str, owner: Any, names: str) -> Any:
    """`owner` is an object or a module's name. `names` are those that releases have for one of its attributes, newest first."""
    return getattr(*_locate(framework, owner, names))


class Replacement:
    """Replaces what `find` would return. `function` gets the original, and then the framework's arguments.

    As a context manager, it restores the original at the end of the block, which must have called it."""

    def __init__(self, framework: str, owner: Any, names: str, function: Callable[..., Any]) -> None:
        self._owner, self._name = _locate(framework, owner, names)
        self._framework, self._original, self._was_called = framework, getattr(self._owner, self._name), False

        def call(*args: Any, **kwargs: Any) -> Any:
            self._was_called = True
            return function(self._original, *args, **kwargs)

        setattr(self._owner, self._name, call)

    def check(self) -> None:
        """Call it as soon as the framework must have used the name."""
        if not self._was_called:
            raise _unsupported(self._framework, f"the job has not called {self._name}, which the hook replaces")

    def check_before(self, name: str, when: Callable[[], bool] = lambda: True) -> None:
        """Checks whenever the framework calls that other function of the same owner."""
        def checked(original: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
            if when():
                self.check()
            return original(*args, **kwargs)

        Replacement(self._framework, self._owner, name, checked)

    def restore(self) -> None:
        setattr(self._owner, self._name, self._original)

    def __enter__(self) -> None:
        pass

    def __exit__(self, error: object, *_: object) -> None:
        self.restore()
        if not error:
            self.check()
