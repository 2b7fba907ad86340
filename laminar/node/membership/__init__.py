"""Finds the other members of the cluster, and tracks which of them are alive."""
