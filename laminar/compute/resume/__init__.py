"""Keeps the finished partitions of ``map_partitions`` for a later run."""
