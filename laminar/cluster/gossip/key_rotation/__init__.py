"""The deprecated online key rotation, through gossip entries."""
