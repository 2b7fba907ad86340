"""Compresses Arrow IPC bodies for a link or a spill file, and decides when that pays."""
