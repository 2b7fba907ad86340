"""``map_partitions`` as stages of tasks: plan, partition each input, and call the function."""
