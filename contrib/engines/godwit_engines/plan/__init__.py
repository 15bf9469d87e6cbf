"""Turns what was watched into a route for each tensor, and into memory that the daemon can write."""
