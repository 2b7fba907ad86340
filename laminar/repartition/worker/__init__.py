"""The worker of a batch job: reads splits, exchanges rows and writes its partitions."""
