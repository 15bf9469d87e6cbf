"""Follows versions in an engine that runs inside your own process (contrib/engines/README)."""

from .base.turns import Follower

__all__ = ["Follower"]
