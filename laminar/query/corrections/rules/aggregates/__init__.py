"""Rules for aggregates."""
