"""Attaches a worker to the daemon, and follows its versions."""
