"""Several processes behind one address, started, supervised and stopped together."""
