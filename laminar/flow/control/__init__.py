"""The supervisor side of a streaming job: submission, workers and failover."""
