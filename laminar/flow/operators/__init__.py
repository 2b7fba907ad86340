"""Streaming operators: aggregates, windows and joins. Pure."""
