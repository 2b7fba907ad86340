"""Types and metadata that other tools store in Parquet and Arrow files."""
