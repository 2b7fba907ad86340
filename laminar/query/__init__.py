"""``laminar.sql``: DataFusion plans and executes a query, and Laminar runs its exchanges."""
