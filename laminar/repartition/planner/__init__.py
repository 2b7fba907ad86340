"""The plan of a shuffle as ``--dry-run`` shows it."""
