"""Durable storage: write-once objects, created atomically in a folder or a bucket."""
