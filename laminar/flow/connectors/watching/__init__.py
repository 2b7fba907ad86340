"""``flow.folder``: finds new files and table commits, and remembers what it has read."""
