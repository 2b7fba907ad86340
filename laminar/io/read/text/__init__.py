"""CSV and JSON readers, with type inference."""
