"""The worker process, which runs the tasks of one job after another."""
