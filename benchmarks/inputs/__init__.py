"""What it costs to find, open and decode inputs."""
