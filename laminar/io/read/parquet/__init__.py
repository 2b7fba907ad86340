"""The Parquet reader: footers, pages and row groups."""
