"""The coordinator of a shuffle: assigns splits, replaces workers and commits the output."""
