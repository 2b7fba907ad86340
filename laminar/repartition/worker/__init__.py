"""The worker of a shuffle: reads splits, exchanges rows and writes its partitions."""
