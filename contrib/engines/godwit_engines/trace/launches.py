"""Finds the tensors that kernels make of weights during warm-up, where torch does not show what a kernel writes.

A launch is a call of a custom operator or of a compiled function, or the addresses that one Python call has taken for a raw kernel.
Nearly all launches that are given weights compute activations, and their workspaces and indices do not matter. Those are also given
memory that is freed after the forward pass. If a launch has nothing but weights and memory that stays, it has derived that memory.
A chain of such launches may also pass through memory that is freed, which `Watch` follows in origins.py.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from torch.multiprocessing.reductions import StorageWeakRef

__all__ = ["Launches"]


@dataclass(frozen=True, slots=True)
class _Launch:
    weights: frozenset[int]
    others: tuple[StorageWeakRef, ...]


class Launches:
    """Storages are named by their keys."""

    def __init__(self) -> None:
        self._launches: dict[frozenset[int], _Launch] = {}
        self._sweep_at = 0

    def add(self, weights: Collection[int], others: Collection[StorageWeakRef]) -> None:
        if not weights or not others:
            return
        if len(self._launches) > self._sweep_at:
            self._sweep()
        self._launches[frozenset([*weights, *(each.cdata for each in others)])] = _Launch(frozenset(weights), tuple(others))

    def _sweep(self) -> None:
        self._launches = {key: launch for key, launch in self._launches.items() if not any(each.expired() for each in launch.others)}
        self._sweep_at = 2 * len(self._launches) + 4096

    def derived(self) -> dict[int, set[int]]:
        """The storages that were derived, each with the weights that it comes from."""
        self._sweep()
        found: dict[int, set[int]] = {}
        for launch in self._launches.values():
            for storage in launch.others:
                found.setdefault(storage.cdata, set()).update(launch.weights)
        return found
