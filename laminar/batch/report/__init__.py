"""What a job tells about itself: its stages, what limited it, the dashboard and the report."""
