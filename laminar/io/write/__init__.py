"""Output: row buffers, sorting, and Parquet and Arrow writers."""
