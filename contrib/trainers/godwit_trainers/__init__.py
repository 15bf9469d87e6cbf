"""Hooks that publish from training frameworks. See contrib/trainers/README."""
