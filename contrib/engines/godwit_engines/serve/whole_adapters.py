"""The error with which an engine refuses a LoRA adapter of which it would leave out a part.

Both engines report such an adapter as loaded, and then compute other weights than the trainer has. Which modules they adapt depends
on the model and on their options, so only the engine can tell. src/gate/adapter_refusal.c knows these errors by their words.
"""

from __future__ import annotations

__all__ = ["refusal"]


def refusal(engine: str, ignored: list[str], kind: str = "modules") -> ValueError:
    more = f" and {len(ignored) - 1} more" if len(ignored) > 1 else ""
    return ValueError(f"{engine} would ignore the adapter's {kind} {min(ignored)}{more}")
