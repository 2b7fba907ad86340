"""Control bus: small at-most-once messages between nodes, separate from the data plane."""
