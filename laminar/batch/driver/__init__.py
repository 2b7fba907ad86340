"""The side of the driver: a pool of workers, and the job that runs on it."""
