"""Gossip: decentralized membership and dissemination of each node's keys."""
