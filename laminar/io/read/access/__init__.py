"""Opens input files. Every byte that a job reads from object storage passes through here."""
