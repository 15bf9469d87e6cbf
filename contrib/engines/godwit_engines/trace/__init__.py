"""Watches an engine's loader and its warm-up, and notes where each byte goes."""
