"""Contests of the two bounded shuffles: ``node.shuffle`` and retained output."""
