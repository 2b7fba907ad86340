"""``map_partitions`` as stages of tasks: plan, partition each input, and call the function."""

WORKER_MODULES = (
    "laminar.compute.tasks",
    "laminar.compute.batches.tasks",
    "laminar.compute.planning",
)
"""What a worker imports before it takes the tasks of a function."""
