"""Hooks that publish from training frameworks. See contrib/docs/trainers.md."""
