"""Input: file discovery, Parquet and Arrow readers, table scans and row filters."""
