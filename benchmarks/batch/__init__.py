"""Batch job contests, in modules that can be selected separately."""
