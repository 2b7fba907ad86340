"""The worker side of a streaming job: reads sources and executes stages."""
