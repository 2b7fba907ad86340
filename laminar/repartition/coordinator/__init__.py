"""The coordinator of a batch job: assigns splits, replaces workers and commits the output."""
