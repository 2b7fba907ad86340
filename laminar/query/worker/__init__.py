"""What a worker runs for a query."""
