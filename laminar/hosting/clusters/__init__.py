"""Starts agents on Ray, Dask or Kubernetes."""
