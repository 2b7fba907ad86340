"""Sinks whose rows all workers stage in the store, and one committer applies."""
