"""Benchmarks of a whole exchange, in which every process sends to every other."""
