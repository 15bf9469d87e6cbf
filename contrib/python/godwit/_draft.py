"""How a checkpoint carries the draft model of its speculative decoding (proto/FOLDERS.md, "A draft model")."""

PREFIX = "draft_model."
"""It comes before the name that a tensor has in the draft's own checkpoint."""
CONFIG = "config.draft.json"
"""The draft's config.json. Daemons take every config.*.json for a start-up file."""


def is_draft(name: str) -> bool:
    return name.startswith(PREFIX)
