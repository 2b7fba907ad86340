"""Shared cluster keys and datagram encryption."""
