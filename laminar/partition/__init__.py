"""Partitioning: maps rows to vnodes and vnodes to nodes, and splits batches accordingly."""
