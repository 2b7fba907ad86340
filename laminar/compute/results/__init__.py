"""The results of a function: what it may return, and how all results get one schema."""
