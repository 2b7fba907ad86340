"""Metadata: a linearizable store for small, cluster-wide state."""
