"""Exactly-once jobs: the coordinator, its decision log and the API for engine authors."""
