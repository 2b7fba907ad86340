"""Hosts that start a job's worker processes, on this machine or on a cluster."""
