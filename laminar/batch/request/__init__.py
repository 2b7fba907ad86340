"""Turns the arguments of a batch job into a validated ``JobSpec``.

- ``options``: the keyword arguments of the Python functions, in groups.
- ``worker_options``: the group for the workers, with its flags.
- ``keywords``: the types and the help of the groups.
- ``inputs``: the caller's data as named inputs; data in memory is written to files.
- ``distributed_input``: writes Ray Datasets and Dask DataFrames to files.
- ``sizing``: the defaults and limits for workers, threads and memory.
- ``hosts``: requests room for the workers on a cluster.
- ``spec``: ``JobSpec``, the validated request. The driver derives the workers' settings from it.
"""
