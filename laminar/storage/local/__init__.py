"""Crash-safe storage on a file system: object store, append log and superblock."""
