"""Rules for subqueries."""
