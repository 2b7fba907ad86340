"""A node's admin HTTP server: health, membership and metrics."""
