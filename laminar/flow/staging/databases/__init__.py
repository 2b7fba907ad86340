"""The sink for tables of SQLite and PostgreSQL."""
