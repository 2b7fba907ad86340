"""Keyed state: columns, hash index and incremental snapshots."""
