"""``map_batches``: calls a function on consecutive slices of one input, without a shuffle."""
