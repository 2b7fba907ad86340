"""The worker process of a SQL job."""
