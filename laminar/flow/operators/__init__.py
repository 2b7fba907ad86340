"""Streaming operators: aggregates, windows and joins. They perform no I/O."""
