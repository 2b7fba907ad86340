"""Divides a stage of a query into tasks, by the sizes of its inputs. Does no I/O.

- ``partition_count``: the number of partitions of all hash exchanges, from estimates.
- ``builder``: the entry point, which gives each task one partition of the plan and its input files.
- ``groups``: coalesces small shuffle partitions, and splits the skewed partitions of joins.
- ``table_scans``: assigns the files and row groups of a table to the partitions of its scan.
- ``slicing``: cuts a plan for many tasks into smaller plans, so that a worker loads only its part.
"""
