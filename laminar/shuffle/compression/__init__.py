"""Adaptive compression of Arrow IPC bytes; see ``docs/design/compression.md``."""
