"""Tests the routes on the running model, and chooses among those that pass."""
