"""What batch jobs share: stages of tasks, which run on whichever workers are there."""
