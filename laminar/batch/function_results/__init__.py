"""Converts what a function returns, in batch maps and in streams."""
