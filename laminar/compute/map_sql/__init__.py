"""The DuckDB query of ``laminar map``: what it reads, whether it is correct, and its execution."""
