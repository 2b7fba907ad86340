"""Commits to Delta tables."""
