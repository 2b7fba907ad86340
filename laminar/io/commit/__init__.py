"""Atomic publishing of written files to a folder, a bucket, or a Delta or Iceberg table."""
