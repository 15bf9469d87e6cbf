"""Everything that knows SGLang."""

from typing import Any

RUNNERS: list[Any] = []
"""The model runners of this process, in the order in which they begin to load: the target's, then draft models'."""
