"""File and table I/O for every job: discovery, readers, writers and atomic commits."""
