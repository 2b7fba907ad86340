"""Consensus: a log replicated with the Raft algorithm. The core performs no I/O."""
