"""``Context``, which keeps workers between calls, and the functions that are one such call."""
