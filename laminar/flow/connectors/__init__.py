"""Sources and sinks of streaming jobs."""
