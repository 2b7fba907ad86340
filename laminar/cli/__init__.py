"""The command line. ``main`` parses it; each command imports its dependencies when it runs."""
